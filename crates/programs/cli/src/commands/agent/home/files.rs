//! The commands `agent home files` and `agent home remove`.

use std::time::Duration;

use anyhow::{Result, ensure};
use fleet_client::Client;
use fleet_proto::v1::{
    HomeFile, ListHomeFilesRequest, ListHomeFilesResponse, RemoveHomeFilesRequest,
    RemoveHomeFilesResponse, home_service_client::HomeServiceClient,
};

use crate::{
    args::Global,
    client::call,
    lookup::{get_agent, parse_agent},
    output::{columns, number_of, print, size},
};

/// Longest time for a list. The node walks through the whole directory.
const LIST_MAX: Duration = Duration::from_secs(120);

/// Prints the largest files in a directory of a HOME.
pub async fn list(global: &Global, client: &Client, agent: &str, directory: String) -> Result<()> {
    let request: ListHomeFilesRequest =
        ListHomeFilesRequest { name: parse_agent(agent)?.1, directory };
    let client: Client = client.with_attempt(LIST_MAX);
    let answer: ListHomeFilesResponse =
        call!(client, HomeServiceClient::list_home_files, request).await?;
    // The agent chooses the names, which must not steer the terminal.
    let row = |file: &HomeFile| vec![size(file.bytes), file.path.replace(char::is_control, "?")];
    print(global.output, "ListHomeFilesResponse", &answer, |_| {
        columns(&["SIZE", "PATH"], answer.files.iter().map(row))
    })?;
    if answer.total_count > answer.files.len() as u64 {
        eprintln!(
            "these are the largest of {} entries with {} in all",
            answer.total_count,
            size(answer.total_bytes)
        );
    }
    Ok(())
}

/// Removes files of a HOME, or its earlier states.
pub async fn remove(
    global: &Global,
    client: &Client,
    agent: &str,
    paths: Vec<String>,
    earlier_states: bool,
) -> Result<()> {
    let name: String = parse_agent(agent)?.1;
    // This finds a node that answers. The removal is sent once, because a repetition would fail.
    get_agent(client, &name).await?;
    let has_paths: bool = !paths.is_empty();
    let request: RemoveHomeFilesRequest = RemoveHomeFilesRequest { name, paths, earlier_states };
    let answer: RemoveHomeFilesResponse =
        HomeServiceClient::new(client.channel()?).remove_home_files(request).await?.into_inner();
    let mut removed: Vec<String> = Vec::new();
    removed.extend(has_paths.then(|| format!("{} from the HOME", size(answer.bytes))));
    let count: usize = usize::try_from(answer.state_count)?;
    removed.extend(earlier_states.then(|| number_of(count, "earlier state")));
    print(global.output, "RemoveHomeFilesResponse", &answer, |_| {
        format!("removed {} of {agent}", removed.join(" and "))
    })?;
    ensure!(
        answer.failures.is_empty(),
        "some nodes may still have earlier states ({}); repeat `agent home remove {agent} --earlier-states` later",
        answer.failures.join("; ")
    );
    Ok(())
}
