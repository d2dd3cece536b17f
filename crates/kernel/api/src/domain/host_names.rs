//! Finds the certificates of the agents' host names, and refuses names that nobody could serve.
//!
//! Each name has a certificate of its own, so that one wrong entry in the DNS stops no other name.

use std::collections::BTreeSet;

use fleet_client::wait::Standing;
use fleet_core::{AgentSpec, State, model::SitePart, rules::RULES_OF_HOST_NAMES};
use fleet_proto::{
    convert::api::timestamp,
    error::{invalid_field, status},
    resource,
    storage::{SiteCertificate, SiteDomain},
    v1::HostNameStatus,
};
use fleet_runtime::clock;
use fleet_types::Timestamp;
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use super::{own_certificates::Certified, schedule::Certification};
use crate::Api;

/// Time after its last order for which the record of a removed name stays, in milliseconds.
/// Authorities count orders by the week, and a fleet may remove and add a name again and again.
const UNUSED_KEPT_MS: u64 = 7 * 24 * 3_600_000;

/// Returns the part that holds the certificate of a name.
pub(super) fn part_of(name: &str) -> SitePart {
    let hash: [u8; 32] = Sha256::digest(name).into();
    SitePart::Host(u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes")))
}

impl Api {
    /// Returns a host name with its certificate, under the settings of the `domain`.
    pub(super) fn certification_of(
        &self,
        state: &State,
        domain: &Certification,
        name: &str,
    ) -> Certification {
        let stored = self.open_part::<SiteCertificate>(state, part_of(name));
        Certification {
            domain: SiteDomain { host: name.into(), ..domain.domain.clone() },
            revision: domain.revision,
            certificate: stored.map(|(it, _)| it).unwrap_or_default(),
        }
    }

    /// Returns a certificate that the cluster should delete.
    pub(super) fn unused_certificate(&self, state: &State, now: Timestamp) -> Option<SitePart> {
        let mut parts = state.site_parts().map(|it| it.part);
        if state.site(SitePart::Domain).is_none() {
            return parts.find(|it| matches!(it, SitePart::Certificate | SitePart::Host(_)));
        }
        let used: BTreeSet<SitePart> = state.host_names().keys().map(|it| part_of(it)).collect();
        parts.filter(|it| matches!(it, SitePart::Host(_)) && !used.contains(it)).find(|part| {
            self.open_part::<SiteCertificate>(state, *part)
                .is_some_and(|(it, _)| it.ordered_ms.abs_diff(now.0) > UNUSED_KEPT_MS)
        })
    }

    pub(super) fn show_host_names(
        &self,
        state: &State,
        certified: &Certified,
    ) -> Vec<HostNameStatus> {
        let (domain, now) = (self.certification(state), clock::cluster_now());
        let show = |(name, agent): (&String, _)| {
            let (host, agent) = (name.clone(), resource::agent(agent));
            let Some(domain) = &domain else {
                let failure: String = "the cluster has no domain".into();
                return HostNameStatus { host, agent, failure, ..Default::default() };
            };
            let known: Certification = self.certification_of(state, domain, name);
            HostNameStatus {
                host,
                agent,
                expire_time: known.issued().map(|it| timestamp(Timestamp(it.ends_ms))),
                ordering: known.is_due(now.0),
                failure: super::failure(state, &known, certified),
            }
        };
        state.host_names().iter().map(show).collect()
    }

    /// Judges the first host name of an agent that has no valid certificate. A failed order ends a
    /// wait, because the next one may be a day away.
    pub(crate) fn uncertified(
        &self,
        state: &State,
        spec: &AgentSpec,
        certified: &Certified,
    ) -> Option<Standing> {
        spec.host_names.iter().find_map(|(name, _)| {
            let lack = |why: &str| format!("{name} has no valid certificate: {why}");
            let Some(domain) = self.certification(state) else {
                return Some(Standing::Failed(lack("the cluster has no domain")));
            };
            let known: Certification = self.certification_of(state, &domain, name);
            let now_ms: u64 = clock::cluster_now().0;
            if known.issued().is_some_and(|it| it.ends_ms > now_ms) {
                return None;
            }
            let failure: String = super::failure(state, &known, certified);
            if failure.is_empty() || known.is_due(now_ms) {
                return known.uses_acme().then(|| Standing::Waits(lack("an order is under way")));
            }
            let advice: &str = "`fleet-cluster status` names the remedy";
            Some(Standing::Failed(format!("{}; {advice}", lack(&failure))))
        })
    }

    /// Refuses a host name that the cluster cannot serve. A name that is in use passes, so that a
    /// cleared domain blocks no other change of its agent.
    pub(crate) fn check_host_names(&self, spec: &AgentSpec) -> Result<(), Status> {
        for (name, port) in &spec.host_names {
            let invalid = |why: String| {
                Err(invalid_field("HOST_NAME_INVALID", "agent.spec.host_names", name, why))
            };
            if self.runtimes.get(&spec.runtime).is_some_and(|it| it.is_private(*port)) {
                let runtime = &spec.runtime;
                return invalid(format!(
                    "runtime {runtime} keeps port {port} private: name another"
                ));
            }
            if self.raft.read(|state| state.host_names().contains_key(name)) {
                continue;
            }
            self.check_node_rules(RULES_OF_HOST_NAMES)?;
            let Some(domain) = self.raft.read(|state| self.certification(state)) else {
                let why: String = format!(
                    "the host name {name} needs a domain, whose nodes and authority it uses: an \
                     admin must first run `fleet-cluster domain set NAME`, with another name"
                );
                return Err(status(Code::FailedPrecondition, "DOMAIN_NEEDED", why, &[]));
            };
            if domain.name() == name {
                return invalid(format!(
                    "{name} is the cluster's domain, where an agent could act with the login of \
                     each visitor: choose another name"
                ));
            }
        }
        Ok(())
    }
}
