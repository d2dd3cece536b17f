//! Keeps log filters working that name a module by the place where a release had the module.

/// The name of each module in 0.3.0 and in 0.6.0. Both also stand for the modules below them.
const MOVED_CRATES: [(&str, &str); 15] = [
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

/// The modules that 0.6.0 had directly below [`LEADER`], by their present folder.
const LEADER_FOLDERS: [(&str, &str); 5] = [
    ("agents", "balance evictions hosts placing relocation"),
    ("cluster", "fencing healing keys links meeting outages raft_members signs voters"),
    ("homes", "backups copies uncopied"),
    ("hosting", "ledger purges trials usage"),
    ("rollouts", "changes host_view"),
];
const LEADER: &str = "fleet_control::leader::";

/// Returns the filter with a further directive for each moved module that a directive covers.
pub(crate) fn extend(filter: &str) -> String {
    let filter: String = follow_crates(filter);
    let added: String = filter.split(',').filter_map(follow_leader_folders).collect();
    added + &filter
}

/// Returns a directive for the present place of the leader's module that `directive` names.
fn follow_leader_folders(directive: &str) -> Option<String> {
    let below: &str = directive.strip_prefix(LEADER)?;
    let module: &str = below.split([':', '=', '[']).next()?;
    let has_module = |(_, modules): &&(&str, &str)| modules.split(' ').any(|it| it == module);
    let (folder, _) = LEADER_FOLDERS.iter().find(has_module)?;
    Some(format!("{LEADER}{folder}::{below},"))
}

fn follow_crates(filter: &str) -> String {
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
        for (released, present) in MOVED_CRATES {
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
            assert!(enabled!(target: "fleet_control::leader::cluster::fencing", Level::INFO));
            assert!(enabled!(target: "fleet_server::daemon", Level::INFO));
            assert!(enabled!(target: "fleet_api::task::submit", Level::DEBUG));
            assert!(!enabled!(target: "fleet_api::fleet", Level::DEBUG));
            assert!(!enabled!(target: "fleet_control::lease", Level::WARN));
            assert!(!enabled!(target: "fleet_restic", Level::INFO));
        });
    }

    #[test]
    fn a_filter_follows_the_leader_s_loops_into_their_folders() {
        let filter = "warn,fleet_server::leader::fencing=info,fleet_control::leader::copies=info,\
            fleet_control::leader::copies::wishes=debug";
        with_default(tracing_subscriber::fmt().with_env_filter(extend(filter)).finish(), || {
            assert!(enabled!(target: "fleet_control::leader::cluster::fencing", Level::INFO));
            assert!(!enabled!(target: "fleet_control::leader::cluster::voters", Level::INFO));
            assert!(enabled!(target: "fleet_control::leader::homes::copies::wishes", Level::DEBUG));
            assert!(!enabled!(target: "fleet_control::leader::homes::copies::room", Level::DEBUG));
        });
    }
}
