//! The command `agent home list`, and the search for the state that a command names.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Result, bail};
use fleet_client::Client;
use fleet_proto::v1::{
    HomeState, ListHomesRequest, ListHomesResponse, home_service_client::HomeServiceClient,
};

use crate::{
    args::Global,
    client::call,
    lookup::{get_agent, parse_agent},
    output::{age, columns, last, print, size},
};

/// Longest time for a list. The cluster waits some seconds for nodes that do not answer.
const LIST_MAX: Duration = Duration::from_secs(15);

/// Asks all nodes for the states of an agent's HOME.
pub async fn ask(client: &Client, name: &str) -> Result<ListHomesResponse> {
    let (client, request) = (client.with_attempt(LIST_MAX), ListHomesRequest { name: name.into() });
    Ok(call!(client, HomeServiceClient::list_homes, request).await?)
}

fn table(states: &[HomeState]) -> String {
    let rows = states.iter().map(|state| {
        vec![
            state.node_display_name.clone(),
            state.state.clone(),
            age(state.time.as_ref()),
            state.generation.to_string(),
            if state.bytes == 0 { "-".into() } else { size(state.bytes) },
            if state.current { "yes".into() } else { String::new() },
        ]
    });
    columns(&["NODE", "STATE", "AGE", "GENERATION", "SIZE", "CURRENT"], rows)
}

/// Returns the sentence about nodes that did not answer, if there are any.
fn silent(nodes: &[String]) -> Option<String> {
    let named = nodes.join(", ");
    (!nodes.is_empty()).then(|| format!("no answer from {named}: their states are missing"))
}

/// Prints the states of an agent's HOME.
pub async fn list(global: &Global, client: &Client, agent: &str) -> Result<()> {
    let (_, name) = parse_agent(agent)?;
    let answer = ask(client, &name).await?;
    if answer.states.is_empty() {
        // Fails if the agent does not exist, because an empty table would hide that.
        get_agent(client, &name).await?;
    }
    print(global.output, "ListHomesResponse", &answer, |_| table(&answer.states))?;
    if let Some(silent) = silent(&answer.silent_nodes) {
        eprintln!("{silent}");
    }
    Ok(())
}

/// Returns the state that a user named as `STATE` or `NODE/STATE`.
///
/// # Errors
/// When no node has the state, or several nodes have it. The message says what to type.
pub fn find<'a>(
    all: &'a ListHomesResponse,
    typed: &str,
    node: Option<&str>,
) -> Result<&'a HomeState> {
    let (node, wanted) = match (node, typed.split_once('/')) {
        (None, Some((node, state))) => (Some(node), state),
        _ => (node, typed),
    };
    let is_there = |state: &&HomeState| {
        let names = [state.node_display_name.as_str(), &state.node, last(&state.node)];
        node.is_none_or(|node| names.contains(&node))
    };
    let found: Vec<&HomeState> =
        all.states.iter().filter(|it| it.state == wanted).filter(is_there).collect();
    match found.as_slice() {
        [state] if state.current => {
            bail!("{typed} is the HOME that the agent has now; choose another state")
        }
        [state] => Ok(state),
        // An earlier state that has followed the copy is the same on both nodes.
        [state, others @ ..]
            if state.time.is_some() && others.iter().all(|other| other.time == state.time) =>
        {
            Ok(state)
        }
        [] => {
            let at = node.map(|node| format!(" on node {node}")).unwrap_or_default();
            let silent = silent(&all.silent_nodes).map(|it| format!(" ({it})")).unwrap_or_default();
            bail!("there is no state {wanted:?}{at}{silent}; `agent home list` shows all states")
        }
        several => {
            let names = several.iter().map(|it| format!("{}/{wanted}", it.node_display_name));
            let names: BTreeSet<String> = names.collect();
            let names = names.into_iter().collect::<Vec<_>>().join(" or ");
            bail!("several nodes have a state {wanted:?}: write {names}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states() -> ListHomesResponse {
        let state = |number: u64, state: &str, current| HomeState {
            node: format!("nodes/{number}"),
            node_display_name: format!("n{number}"),
            state: state.into(),
            generation: 7,
            bytes: 3 << 20,
            current,
            ..HomeState::default()
        };
        let states = vec![
            state(1, "home", true),
            state(2, "copy", false),
            state(2, "hourly-5", false),
            state(3, "home", false),
            state(3, "hourly-5", false),
            state(3, "hourly-6", false),
        ];
        ListHomesResponse { states, silent_nodes: vec!["n4".into()] }
    }

    #[test]
    fn the_table_marks_the_current_state() {
        let shown = table(&states().states);
        let lines: Vec<&str> = shown.lines().collect();
        let row: Vec<&str> = lines[1].split_whitespace().collect();
        assert_eq!(row, ["n1", "home", "-", "7", "3.0M", "yes"]);
        assert_eq!(shown.matches("yes").count(), 1, "{shown}");
    }

    #[test]
    fn a_node_is_named_only_if_several_have_the_state() {
        let all = states();
        let found = |typed: &str, node| {
            let state = find(&all, typed, node).map_err(|error| error.to_string())?;
            Ok::<_, String>((state.node.clone(), state.state.clone()))
        };
        let expected = |node: &str, state: &str| Ok((node.to_owned(), state.to_owned()));
        assert_eq!(found("hourly-6", None), expected("nodes/3", "hourly-6"));
        assert_eq!(found("n2/hourly-5", None), expected("nodes/2", "hourly-5"));
        for node in ["3", "n3", "nodes/3"] {
            assert_eq!(found("hourly-5", Some(node)), expected("nodes/3", "hourly-5"));
        }
        for (typed, node, said) in [
            ("hourly-5", None, "write n2/hourly-5 or n3/hourly-5"),
            ("n1/home", None, "that the agent has now"),
            ("hourly-6", Some("n2"), "no state \"hourly-6\" on node n2"),
            ("daily-1", None, "no answer from n4"),
        ] {
            let refused = found(typed, node).unwrap_err();
            assert!(refused.contains(said), "{typed}: {refused}");
        }
    }
}
