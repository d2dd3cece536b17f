//! Names the nodes whose runtime definitions differ, because operators copy these files by hand.

use std::collections::{BTreeMap, BTreeSet};

use fleet_control::leader::Observed;
use fleet_core::{Role, State};
use fleet_definition::outline::BUILT_IN;
use fleet_proto::{problems::reasons, v1::Problem};

use super::problems::{about, problem};

/// Most nodes that a message names for one definition, and most definitions.
const NAMED_MAX: usize = 5;

/// The definitions of one node.
struct Report {
    node: String,
    is_voter: bool,
    digests: BTreeMap<String, String>,
}

fn some_of(names: &[String], separator: &str) -> String {
    let named: String = names[..names.len().min(NAMED_MAX)].join(separator);
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

fn compare(runtime: &str, reports: &[Report]) -> Option<Problem> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for Report { node, is_voter, digests } in reports {
        let kind: String = match digests.get(runtime).map(String::as_str) {
            Some(BUILT_IN) => BUILT_IN.into(),
            Some(digest) => format!("file {digest:.8}"),
            // Each voter may lead, and the leader checks agents against its own definition.
            None if *is_voter => "missing".into(),
            None => continue,
        };
        groups.entry(kind).or_default().push(node.clone());
    }
    let groups: Vec<String> =
        groups.iter().map(|(kind, nodes)| format!("{kind} on {}", some_of(nodes, ", "))).collect();
    (groups.len() > 1).then(|| {
        let message: String =
            format!("nodes define the runtime {runtime} differently: {}", some_of(&groups, "; "));
        let action: &str = "put one file into /etc/fleet-cluster/runtimes on these nodes, then \
                            `systemctl restart fleet-cluster` there";
        about(format!("runtimes/{runtime}"), problem(reasons::RUNTIME_DIFFERS, message, action))
    })
}

fn differences(reports: &[Report]) -> Vec<Problem> {
    let all = reports.iter().flat_map(|report| &report.digests);
    let in_files: BTreeSet<&String> = all.filter(|it| it.1 != BUILT_IN).map(|it| it.0).collect();
    in_files.into_iter().filter_map(|runtime| compare(runtime, reports)).collect()
}

/// Returns a problem for each runtime with several definitions.
pub(crate) fn find(state: &State, observed: &Observed) -> Vec<Problem> {
    let reports = observed.definitions().into_iter().filter_map(|(id, digests)| {
        // A node without digests has not reported its definitions yet.
        let node: &fleet_core::Node = state.nodes().get(&id).filter(|_| !digests.is_empty())?;
        Some(Report { node: node.name.to_string(), is_voter: node.role == Role::Voter, digests })
    });
    differences(&reports.collect::<Vec<Report>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_files_and_voters_without_the_file_are_named() {
        let said = |digests: [Option<&str>; 3]| {
            let reports = digests.iter().zip(1..).map(|(digest, number)| Report {
                node: format!("n{number}"),
                is_voter: number < 3,
                digests: digest.iter().map(|it| ("r".into(), (*it).into())).collect(),
            });
            differences(&reports.collect::<Vec<_>>()).pop().unwrap_or_default().message
        };
        let (a, b, usual) = (Some("a"), Some("b"), Some(BUILT_IN));
        assert_eq!(said([a, a, None]), "", "a worker need not have the runtime");
        assert_eq!(said([usual, None, usual]), "", "a release brings a new runtime");
        assert!(said([a, a, b]).ends_with("file a on n1, n2; file b on n3"));
        assert!(said([a, None, usual]).ends_with("built in on n3; file a on n1; missing on n2"));
    }
}
