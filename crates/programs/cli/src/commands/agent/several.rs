//! Carries out a command for several things at once and reports the result of each.

use std::{collections::BTreeSet, io, pin::pin, process::ExitCode};

use anyhow::Result;
use fleet_client::Client;
use fleet_proto::v1::Agent;
use fleet_types::{AgentId, Group};
use futures::{StreamExt, stream};

use crate::{
    exit::{self, Refused},
    lookup::{display_agent, list_agents},
};

/// Most calls at the same time.
const AT_ONCE: usize = 16;

/// Returns the exit code for several failures: the common code if all have the same, otherwise 1.
pub fn code_of_all(codes: &BTreeSet<u8>) -> u8 {
    match codes.first() {
        None => 0,
        Some(code) if codes.len() == 1 => *code,
        Some(_) => 1,
    }
}

/// Replaces each group, like `shop/web-*`, by the names of its members.
///
/// # Errors
/// When a group has no member, because the command would succeed without doing anything.
pub async fn members(client: &Client, names: &[String]) -> Result<Vec<String>> {
    chosen_members(client, names, |_| true).await
}

/// Like [`members`], but takes only the members of a group that `choose` accepts.
pub async fn chosen_members(
    client: &Client,
    names: &[String],
    choose: impl Fn(&Agent) -> bool,
) -> Result<Vec<String>> {
    let mut all: Vec<String> = Vec::new();
    for name in names {
        if !name.contains('*') {
            all.push(name.clone());
            continue;
        }
        let group: Group = name.parse()?;
        let mut agents: Vec<Agent> = list_agents(client, Some(group.fleet.as_str())).await?.agents;
        let is_member = |id: AgentId| group.contains(&id.agent);
        agents.retain(|it| !it.deleting && display_agent(&it.name).parse().is_ok_and(is_member));
        if agents.is_empty() {
            let text =
                format!("no agent is in the group {group}: see `agent list {}`", group.fleet);
            return Err(Refused { text, exit: exit::NOT_FOUND }.into());
        }
        all.extend(agents.iter().filter(|it| choose(it)).map(|it| display_agent(&it.name)));
    }
    Ok(all)
}

/// Calls `act` once for each of `names`, and prints each result to standard error as soon as it
/// arrives. A failure does not stop the other calls.
///
/// # Errors
/// Returns the failure if there is only one name, so that the caller reports it like any
/// other error. After Ctrl+C, the error names what is left.
pub async fn each<F>(names: &[String], act: impl Fn(String) -> F) -> Result<ExitCode>
where
    F: Future<Output = Result<String>>,
{
    each_until(names, act, tokio::signal::ctrl_c()).await
}

/// Returns the error after Ctrl+C. `left` has the order in which the calls begin.
fn interrupted(count: usize, left: &[&str]) -> Refused {
    let (begun, waiting) = left.split_at(left.len().min(AT_ONCE));
    let lists = [("begun, and may still take effect", begun), ("not begun", waiting)];
    let lists = lists.iter().filter(|(_, names)| !names.is_empty());
    let lines: Vec<String> = lists
        .map(|(state, names)| format!("  {state} ({}): {}", names.len(), names.join(" ")))
        .collect();
    let text: String = format!(
        "interrupted after {} of {count} agents; to finish, repeat the command with these names\n{}",
        count - left.len(),
        lines.join("\n")
    );
    Refused { text, exit: exit::INTERRUPTED }
}

async fn each_until<F>(
    names: &[String],
    act: impl Fn(String) -> F,
    interrupt: impl Future<Output = io::Result<()>>,
) -> Result<ExitCode>
where
    F: Future<Output = Result<String>>,
{
    if let [name] = names {
        eprintln!("{}", act(name.clone()).await?);
        return Ok(ExitCode::SUCCESS);
    }
    let mut seen = BTreeSet::new();
    let once: Vec<String> = names.iter().filter(|name| seen.insert(*name)).cloned().collect();
    let mut left: Vec<&str> = once.iter().map(String::as_str).collect();
    let tasks = once.clone().into_iter().map(|name| {
        let result = act(name.clone());
        async move { (name, result.await) }
    });
    let mut results = stream::iter(tasks).buffer_unordered(AT_ONCE);
    let mut codes = BTreeSet::new();
    let mut interrupt = pin!(interrupt);
    loop {
        let next = tokio::select! {
            biased;
            next = results.next() => next,
            pressed = &mut interrupt => {
                pressed?;
                return Err(interrupted(once.len(), &left).into());
            }
        };
        let Some((name, result)) = next else { break };
        left.retain(|it| *it != name);
        match result {
            Ok(said) => eprintln!("{said}"),
            Err(error) => {
                eprintln!("error: {name}: {}", exit::describe(&error));
                codes.insert(exit::code_of(&error));
            }
        }
    }
    Ok(ExitCode::from(code_of_all(&codes)))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use anyhow::bail;
    use tonic::Status;

    use super::*;

    async fn run(names: &[&str]) -> (Vec<String>, Result<ExitCode>) {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let done = Mutex::new(Vec::new());
        let act = |name: String| {
            done.lock().unwrap().push(name.clone());
            async move {
                match name.as_str() {
                    "missing" => Err(Status::not_found("no such agent").into()),
                    "broken" => bail!("broken"),
                    _ => Ok(name),
                }
            }
        };
        let code = each(&names, act).await;
        (done.into_inner().unwrap(), code)
    }

    #[tokio::test]
    async fn a_failure_stops_no_other_and_decides_the_code() {
        let (done, code) = run(&["missing", "b", "b", "c"]).await;
        assert_eq!(done, ["missing", "b", "c"], "each name is taken once");
        assert_eq!(code.unwrap(), ExitCode::from(4));
        assert_eq!(run(&["missing", "broken"]).await.1.unwrap(), ExitCode::from(1));
        assert_eq!(run(&["a", "b"]).await.1.unwrap(), ExitCode::SUCCESS);
        assert!(run(&["missing"]).await.1.is_err(), "the caller reports a lone failure");
    }

    #[tokio::test]
    async fn an_interruption_names_what_is_left() {
        let names: Vec<String> = (1..=20).map(|it| format!("f/w-{it}")).collect();
        let act = |name: String| async move {
            if name == "f/w-2" { Ok(name) } else { std::future::pending().await }
        };
        let pressed = async {
            tokio::task::yield_now().await;
            Ok(())
        };
        let error = each_until(&names, act, pressed).await.unwrap_err();
        assert_eq!(exit::code_of(&error), exit::INTERRUPTED);
        let text: String = error.to_string();
        assert!(text.starts_with("interrupted after 1 of 20 agents"), "{text}");
        assert!(text.contains("take effect (16): f/w-1 f/w-3 "), "{text}");
        assert!(text.ends_with("f/w-17\n  not begun (3): f/w-18 f/w-19 f/w-20"), "{text}");
    }
}
