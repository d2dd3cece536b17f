//! Finds the problems of the certificate of the cluster's domain.

use fleet_proto::{
    convert::api::timestamp,
    v1::{Domain, GetDomainResponse, Problem},
};
use fleet_types::Timestamp;

use super::problems::problem;

/// Returns a problem from the first failed order on, when a third of the lifetime is still left.
pub(crate) fn find(shown: &GetDomainResponse, now: Timestamp) -> Option<Problem> {
    let Domain { host, acme_directory, .. } = shown.domain.as_ref()?;
    if acme_directory.is_empty() {
        let action = "name the files of such a certificate in config.toml, and restart that daemon; \
                      `fleet-cluster domain get` checks at once";
        let failure = Some(shown.failure.clone()).filter(|it| !it.is_empty());
        return failure.map(|it| problem("DOMAIN_DOWN", it, action));
    }
    let action = "check that the leader reaches the authority, and that port 443 of each address \
                  of the name leads to a serving node; the leader keeps trying, and \
                  `fleet-cluster domain renew` tries at once";
    let why = if shown.failure.is_empty() { "an order is under way" } else { &shown.failure };
    let Some(end) = shown.expire_time.filter(|it| it.seconds > timestamp(now).seconds) else {
        let message = format!("{host} has no valid certificate: {why}");
        return Some(problem("DOMAIN_DOWN", message, action));
    };
    let message = format!("the certificate of {host} ends at {end}, and its renewal fails: {why}");
    (!shown.failure.is_empty()).then(|| problem("RENEWAL_FAILING", message, action))
}
