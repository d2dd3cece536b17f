//! Keeps log filters working that name a module by the crate in which release 0.3.0 had the module.

/// The released and the present name of each module. Both also stand for the modules below them.
const MOVED: [(&str, &str); 15] = [
    ("fleet_host::restic", "fleet_restic"),
    ("fleet_host::runtimes", "fleet_definition"),
    ("fleet_server::api", "fleet_api"),
    ("fleet_server::auth", "fleet_control::auth"),
    ("fleet_server::backup", "fleet_control::backup"),
    ("fleet_server::data_dir", "fleet_control::data_dir"),
    ("fleet_server::http_api", "fleet_ingress::http_api"),
    ("fleet_server::leader", "fleet_control::leader"),
    ("fleet_server::lease", "fleet_control::lease"),
    ("fleet_server::membership::registration", "fleet_control::registration"),
    ("fleet_server::models", "fleet_ingress::models"),
    ("fleet_server::network", "fleet_control::network"),
    ("fleet_server::proposer", "fleet_control::proposer"),
    ("fleet_server::recovery", "fleet_control::recovery"),
    ("fleet_server::webhooks", "fleet_ingress::webhooks"),
];

/// Returns the filter with a further directive for each moved module that a directive covers.
pub(crate) fn extend(filter: &str) -> String {
    let mut directives: Vec<(&str, &str)> = filter
        .split(',')
        .map(|text| text.split_at(text.find(['=', '[']).unwrap_or(text.len())))
        .filter(|(target, _)| {
            target.starts_with("fleet_server") || target.starts_with("fleet_host")
        })
        .collect();
    // The last directive for a target counts, so the most specific directive comes last.
    directives.sort_by_key(|(target, _)| target.len());
    let mut added: String = String::new();
    for (target, rest) in directives {
        for (released, present) in MOVED {
            let whole: Option<&str> = released.starts_with(target).then_some("");
            if let Some(below) = whole.or_else(|| target.strip_prefix(released)) {
                added += &format!("{present}{below}{rest},");
            }
        }
    }
    added + filter
}

#[cfg(test)]
mod tests {
    use tracing::{Level, enabled, subscriber::with_default};

    use super::*;

    #[test]
    fn a_released_filter_covers_the_same_code() {
        let filter =
            "warn,fleet_server::lease=error,fleet_server=info,fleet_server::api::task=debug";
        with_default(tracing_subscriber::fmt().with_env_filter(extend(filter)).finish(), || {
            assert!(enabled!(target: "fleet_control::leader::fencing", Level::INFO));
            assert!(enabled!(target: "fleet_server::daemon", Level::INFO));
            assert!(enabled!(target: "fleet_api::task::submit", Level::DEBUG));
            assert!(!enabled!(target: "fleet_api::fleet", Level::DEBUG));
            assert!(!enabled!(target: "fleet_control::lease", Level::WARN));
            assert!(!enabled!(target: "fleet_restic", Level::INFO));
        });
    }
}
