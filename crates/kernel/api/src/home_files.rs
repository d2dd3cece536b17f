//! Lists and removes files of a HOME, and removes its earlier states.

use fleet_core::NodeStatus;
use fleet_proto::{
    convert::host::agent_key,
    error::invalid_field,
    host::{TidyHomeRequest, TidyHomeResponse, tidy_home_request::Action},
    resource,
    v1::{
        ListHomeFilesRequest, ListHomeFilesResponse, RemoveHomeFilesRequest,
        RemoveHomeFilesResponse,
    },
};
use fleet_types::AgentId;
use futures::future::join_all;
use tonic::Status;

use super::{Api, home::HostOf};

/// Most paths in a request, and most bytes of a path.
const PATHS_MAX: usize = 1_000;
const PATH_BYTES_MAX: usize = 4_095;

fn check(field: &str, paths: &[String]) -> Result<(), Status> {
    match paths.get(PATHS_MAX).or_else(|| paths.iter().find(|it| it.len() > PATH_BYTES_MAX)) {
        Some(path) => {
            let why: String = format!("give at most {PATHS_MAX} paths of {PATH_BYTES_MAX} bytes");
            Err(invalid_field("HOME_PATH_INVALID", field, &format!("{path:.60}"), why))
        }
        None => Ok(()),
    }
}

async fn tidy(
    mut host: HostOf,
    id: &AgentId,
    action: Action,
    paths: Vec<String>,
) -> Result<TidyHomeResponse, Status> {
    let request: TidyHomeRequest =
        TidyHomeRequest { agent: Some(agent_key(id)), action: action.into(), paths };
    Ok(host.client.tidy_home(request).await?.into_inner())
}

impl Api {
    pub(super) async fn list_files_of_home(
        &self,
        request: ListHomeFilesRequest,
    ) -> Result<ListHomeFilesResponse, Status> {
        let id: AgentId = resource::parse_agent("name", &request.name)?;
        let paths: Vec<String> = vec![request.directory];
        check("directory", &paths)?;
        let answer: TidyHomeResponse =
            tidy(self.placed(&id).await?.1, &id, Action::List, paths).await?;
        Ok(ListHomeFilesResponse {
            files: answer.files,
            total_count: answer.count,
            total_bytes: answer.bytes,
        })
    }

    pub(super) async fn remove_files_of_home(
        &self,
        request: RemoveHomeFilesRequest,
    ) -> Result<RemoveHomeFilesResponse, Status> {
        let id: AgentId = resource::parse_agent("name", &request.name)?;
        check("paths", &request.paths)?;
        if request.paths.is_empty() && !request.earlier_states {
            return Err(invalid_field(
                "HOME_PATH_INVALID",
                "paths",
                "",
                "name a path, or set `earlier_states`",
            ));
        }
        // The earlier states of an agent without a node may be all that is left of its HOME.
        let own: HostOf = self.placed(&id).await?.1;
        let mut response: RemoveHomeFilesResponse = RemoveHomeFilesResponse::default();
        if !request.paths.is_empty() {
            response.bytes = tidy(own, &id, Action::RemoveFiles, request.paths).await?.bytes;
        }
        if !request.earlier_states {
            return Ok(response);
        }
        let hosts: Vec<(String, Option<HostOf>)> = self.raft.read(|state| {
            let host = |it: &fleet_core::Node| {
                self.host_of(state, it.id).filter(|_| it.status == NodeStatus::Active)
            };
            state.nodes().values().map(|node| (node.name.to_string(), host(node))).collect()
        });
        let id: &AgentId = &id;
        let remove = |(name, host): (String, Option<HostOf>)| async move {
            let host: HostOf = host.ok_or_else(|| format!("{name}: the node is not up"))?;
            tidy(host, id, Action::RemoveStates, Vec::new())
                .await
                .map_err(|it| format!("{name}: {}", it.message()))
        };
        for answer in join_all(hosts.into_iter().map(remove)).await {
            match answer {
                Ok(answer) => response.state_count += answer.count,
                Err(why) => response.failures.push(why),
            }
        }
        Ok(response)
    }
}
