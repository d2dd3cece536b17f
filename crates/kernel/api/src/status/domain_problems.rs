//! Finds the problems of the certificates of the cluster's domain and of agents' host names.

use std::collections::BTreeMap;

use fleet_proto::{
    convert::api::timestamp,
    problems::reasons,
    v1::{Domain, GetDomainResponse, HostNameStatus, Problem},
};
use fleet_types::Timestamp;

use super::problems::{about, problem};

/// Returns the problems of the domain, and those of the first affected name of each agent.
pub(crate) fn find(shown: &GetDomainResponse, now: Timestamp) -> Vec<Problem> {
    let found = shown.host_names.iter().rev().filter_map(|it| of_host_name(it, now));
    let of_agents: BTreeMap<(String, String), Problem> =
        found.map(|it| ((it.subject.clone(), it.reason.clone()), it)).collect();
    of_domain(shown, now).into_iter().chain(of_agents.into_values()).collect()
}

fn of_host_name(shown: &HostNameStatus, now: Timestamp) -> Option<Problem> {
    let HostNameStatus { host, agent, expire_time, ordering, failure } = shown;
    let why: &str = if failure.is_empty() { "an order is under way" } else { failure };
    let (reason, message) = match expire_time.filter(|it| it.seconds > timestamp(now).seconds) {
        Some(end) if !failure.is_empty() => (
            reasons::HOST_NAME_RENEWAL_FAILING,
            format!("the certificate of {host} ends at {end}, and its renewal fails: {why}"),
        ),
        None if *ordering || !failure.is_empty() => {
            (reasons::HOST_NAME_DOWN, format!("{host} has no valid certificate: {why}"))
        }
        _ => return None,
    };
    let action = "check that the name leads to the same addresses as the cluster's domain; the \
                  leader repeats a failed order, at once after an admin's `fleet-cluster domain \
                  renew --failed`";
    Some(about(agent.clone(), problem(reason, message, action)))
}

/// Returns a problem from the first failed order on, when a third of the lifetime is still left.
fn of_domain(shown: &GetDomainResponse, now: Timestamp) -> Option<Problem> {
    let Domain { host, acme_directory, .. } = shown.domain.as_ref()?;
    if acme_directory.is_empty() {
        let action = "name the files of such a certificate in config.toml, and restart that daemon; \
                      `fleet-cluster domain get` checks at once";
        let failure = Some(shown.failure.clone()).filter(|it| !it.is_empty());
        return failure.map(|it| problem(reasons::DOMAIN_DOWN, it, action));
    }
    let action = "check that the leader reaches the authority, and that port 443 of each address \
                  of the name leads to a serving node; the leader keeps trying, and \
                  `fleet-cluster domain renew` tries at once";
    let why = if shown.failure.is_empty() { "an order is under way" } else { &shown.failure };
    let Some(end) = shown.expire_time.filter(|it| it.seconds > timestamp(now).seconds) else {
        let message = format!("{host} has no valid certificate: {why}");
        return Some(problem(reasons::DOMAIN_DOWN, message, action));
    };
    let message = format!("the certificate of {host} ends at {end}, and its renewal fails: {why}");
    (!shown.failure.is_empty()).then(|| problem(reasons::RENEWAL_FAILING, message, action))
}
