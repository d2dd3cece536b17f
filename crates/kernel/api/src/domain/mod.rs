//! `fleet.v1.DomainService`: the cluster's public name, its certificate and its logins.
//!
//! Only the leader talks to the authority and to the login provider. The results enter the log
//! encrypted, so that any node goes on where another has stopped.
//!
//! - `parse.rs` checks the settings.
//! - `schedule.rs` decides when a certificate is due, and `acme.rs` orders it.
//! - `host_names.rs` gives the host names of agents the same treatment.
//! - `own_certificates.rs` checks the nodes if they bring the certificate.
//! - `oidc.rs` asks the provider who a person is, and `people.rs` finds the person's grant.
//! - `nodes.rs` answers the nodes that serve the domain.
//! - `fetch.rs` sends the requests of both libraries.

mod acme;
mod fetch;
mod host_names;
mod nodes;
mod oidc;
mod own_certificates;
mod parse;
pub(crate) mod people;
mod schedule;

use std::{sync::Mutex, time::Duration};

use fleet_control::auth::sealing::{keyed_number, open_site, seal_site};
use fleet_core::{Operation, State, commands::SetSite, model::SitePart};
use fleet_proto::{
    convert::api::timestamp,
    error::{invalid_field, status},
    storage::{SiteCertificate, SiteDomain, SiteProvider},
    v1::{
        Domain, GetDomainRequest, GetDomainResponse, LoginProvider, SetDomainRequest,
        SetDomainResponse, SetLoginProviderRequest, SetLoginProviderResponse,
        domain_service_server::DomainService,
    },
};
use fleet_runtime::clock;
use fleet_types::{NodeId, Revision, Timestamp};
use prost::Message;
use tonic::{Code, Status};

use self::schedule::Certification;
pub(crate) use self::{acme::keep_certified, own_certificates::Certified};
use crate::Api;

/// The facts that only the present leader needs.
#[derive(Default)]
pub struct Memory {
    /// The certificate and the key that answer the open challenge, in PEM.
    challenge: Mutex<String>,
    logins: oidc::Logins,
}

fn show_provider(provider: SiteProvider) -> LoginProvider {
    let SiteProvider { issuer, client_id, scopes, groups_claim, ca, session_ms, .. } = provider;
    let session_ttl = Duration::from_millis(session_ms).try_into().ok();
    LoginProvider { issuer, client_id, scopes, groups_claim, session_ttl, ca }
}

/// Returns why a name lacks a certificate or its renewal; empty if nothing has failed.
fn failure(state: &State, known: &Certification, certified: &Certified) -> String {
    let of_order = (known.failures() > 0).then(|| known.certificate.failure.clone());
    of_order.or_else(|| own_certificates::failure(state, known, certified)).unwrap_or_default()
}

impl Api {
    fn open_part<T: Message + Default>(
        &self,
        state: &State,
        part: SitePart,
    ) -> Option<(T, Revision)> {
        let value = state.site(part)?;
        Some((open_site(&self.secrets.sealing, value)?, value.revision))
    }

    /// Returns the command that stores or removes a part.
    fn set_part(&self, part: SitePart, value: Option<&impl Message>) -> Operation {
        let sealed = value.map(|it| seal_site(&self.secrets.sealing, part, it));
        Operation::SetSite(SetSite { part, sealed: sealed.unwrap_or_default() })
    }

    fn certification(&self, state: &State) -> Option<Certification> {
        let (domain, revision) = self.open_part(state, SitePart::Domain)?;
        let stored = self.open_part::<SiteCertificate>(state, SitePart::Certificate);
        let certificate = stored.map(|(it, _)| it).unwrap_or_default();
        Some(Certification { domain, revision: revision.0, certificate })
    }

    pub(crate) fn show_domain(&self, state: &State, certified: &Certified) -> GetDomainResponse {
        let provider = self.open_part(state, SitePart::Provider);
        let login_provider = provider.map(|(it, _)| show_provider(it));
        let host_names = self.show_host_names(state, certified);
        let Some(known) = self.certification(state) else {
            return GetDomainResponse { login_provider, host_names, ..Default::default() };
        };
        let SiteDomain { host, acme_directory, acme_ca, workers, without_management, .. } =
            known.domain.clone();
        let name = |id| Some(state.nodes().get(&NodeId(id))?.name.to_string());
        let workers = workers.into_iter().filter_map(name).collect();
        let next = known.next_order_ms(clock::cluster_now().0).map(Timestamp);
        let ordering = next.is_some_and(|it| it <= clock::cluster_now());
        GetDomainResponse {
            domain: Some(Domain { host, acme_directory, acme_ca, workers, without_management }),
            expire_time: known.issued().map(|it| timestamp(Timestamp(it.ends_ms))),
            next_order_time: next.filter(|_| !ordering).map(timestamp),
            ordering,
            failure: failure(state, &known, certified),
            login_provider,
            host_names,
        }
    }
}

#[fleet_proto::service]
impl DomainService for Api {
    async fn set_domain(&self, request: SetDomainRequest) -> Result<SetDomainResponse, Status> {
        let mut domain =
            self.store.read_to_commit(|state| parse::domain(state, &request)).await??;
        if let Some(domain) = &mut domain {
            // A request that omits the setting must not open management.
            let present = self.raft.read(|state| self.certification(state));
            if present.is_some_and(|it| it.domain.without_management) && !domain.without_management
            {
                if !request.renew && !self.store.is_done(&request.request_id, &request).await? {
                    let why = "the domain has no management: add --no-management to keep it so, \
                               or run `fleet-cluster domain clear` first to open management";
                    return Err(invalid_field(
                        "DOMAIN_INVALID",
                        "domain.without_management",
                        "false",
                        why,
                    ));
                }
                domain.without_management = true;
            }
        }
        let set = self.set_part(SitePart::Domain, domain.as_ref());
        self.store.change(&request.request_id, &request, set).await?;
        Ok(SetDomainResponse {})
    }

    async fn get_domain(&self, _: GetDomainRequest) -> Result<GetDomainResponse, Status> {
        let certified = self.ask_for_certificates().await;
        self.store.read(|state| self.show_domain(state, &certified)).await
    }

    async fn set_login_provider(
        &self,
        mut request: SetLoginProviderRequest,
    ) -> Result<SetLoginProviderResponse, Status> {
        let provider = parse::provider(&request)?;
        // The log holds a hash of each request, from which a reader could guess a short secret.
        let hidden = keyed_number(&self.secrets.agent_token_key, request.client_secret.as_bytes());
        request.client_secret = hidden.to_string();
        let mut warnings = Vec::new();
        if let Some(provider) = &provider
            && !self.store.is_done(&request.request_id, &request).await?
        {
            if self.store.read(|state| state.site(SitePart::Domain).is_none()).await? {
                let why = "a login needs a domain: run `fleet-cluster domain set NAME` first";
                return Err(status(Code::FailedPrecondition, "DOMAIN_NEEDED", why, &[]));
            }
            warnings.extend(oidc::unknown_scopes(provider, &oidc::discover(provider).await?));
            if self.raft.read(|state| self.domain_host(state)).is_none() {
                warnings
                    .push("the domain has no page: clear it, and set it with management".into());
            }
        }
        let set = self.set_part(SitePart::Provider, provider.as_ref());
        self.store.change(&request.request_id, &request, set).await?;
        Ok(SetLoginProviderResponse { warnings })
    }
}
