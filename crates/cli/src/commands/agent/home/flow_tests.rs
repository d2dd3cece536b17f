//! Calls the commands that replace, write and read a HOME, with a server that plays release 0.4.0.

use std::{
    fs,
    path::Path,
    pin::Pin,
    sync::{Arc, Mutex},
};

use fleet_client::Client;
use fleet_proto::v1::{
    agent::{DesiredState, State},
    agent_service_server::{AgentService, AgentServiceServer},
    home_service_server::{HomeService, HomeServiceServer},
    *,
};
use futures::{Stream, stream};
use tonic::{Request, Response, Status, Streaming};

use super::{export, import, restore};
use crate::{
    args::Wait,
    exit::code_of,
    mock::{self, unused},
};

const WAIT: Wait = Wait { no_wait: false, timeout: 60 };

/// The agent `f/a` on node 1, and what it was asked for.
#[derive(Clone, Default)]
struct Cluster {
    is_stopped: Arc<Mutex<bool>>,
    calls: Arc<Mutex<Vec<String>>>,
    /// Set if the HOME cannot be replaced.
    is_disk_full: bool,
}

type Upload = Streaming<UploadHomeRequest>;
type Parts<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Cluster {
    fn note(&self, call: impl Into<String>) {
        self.calls.lock().unwrap().push(call.into());
    }

    fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    fn agent(&self) -> Agent {
        let (desired, state) = match *self.is_stopped.lock().unwrap() {
            true => (DesiredState::Stopped, State::Stopped),
            false => (DesiredState::Running, State::Ready),
        };
        Agent {
            desired_state: desired.into(),
            state: state.into(),
            placement: Some(Placement::default()),
            ..Agent::default()
        }
    }

    fn replace(&self, call: String) -> Result<Option<HomeState>, Status> {
        assert!(*self.is_stopped.lock().unwrap(), "the agent still runs");
        self.note(call);
        match self.is_disk_full {
            true => Err(Status::failed_precondition("the disk is full")),
            false => Ok(None),
        }
    }

    /// Serves the cluster, and returns a client for it.
    fn serve(&self) -> Client {
        mock::serve(|routes| {
            routes.add_service(AgentServiceServer::new(self.clone()));
            routes.add_service(HomeServiceServer::new(self.clone()));
        })
    }
}

#[fleet_proto::service]
impl AgentService for Cluster {
    type TailAgentLogsStream = Parts<TailAgentLogsResponse>;

    async fn get_agent(
        &self,
        _: Request<GetAgentRequest>,
    ) -> Result<Response<GetAgentResponse>, Status> {
        Ok(Response::new(GetAgentResponse { agent: Some(self.agent()) }))
    }

    async fn start_agent(
        &self,
        _: Request<StartAgentRequest>,
    ) -> Result<Response<StartAgentResponse>, Status> {
        self.note("start");
        *self.is_stopped.lock().unwrap() = false;
        Ok(Response::new(Default::default()))
    }

    async fn stop_agent(
        &self,
        _: Request<StopAgentRequest>,
    ) -> Result<Response<StopAgentResponse>, Status> {
        self.note("stop");
        *self.is_stopped.lock().unwrap() = true;
        Ok(Response::new(Default::default()))
    }

    async fn tail_agent_logs(
        &self,
        _: Request<TailAgentLogsRequest>,
    ) -> Result<Response<Self::TailAgentLogsStream>, Status> {
        Err(Status::unimplemented(""))
    }

    unused! {
        create_agent CreateAgentRequest CreateAgentResponse
        explain_agent ExplainAgentRequest ExplainAgentResponse
        batch_create_agents BatchCreateAgentsRequest BatchCreateAgentsResponse
        plan_agents PlanAgentsRequest PlanAgentsResponse
        create_fleets_and_agents CreateFleetsAndAgentsRequest CreateFleetsAndAgentsResponse
        list_agents ListAgentsRequest ListAgentsResponse
        move_agent MoveAgentRequest MoveAgentResponse
        restart_agent RestartAgentRequest RestartAgentResponse
        delete_agent DeleteAgentRequest DeleteAgentResponse
        batch_delete_agents BatchDeleteAgentsRequest BatchDeleteAgentsResponse
    }
}

#[fleet_proto::service]
impl HomeService for Cluster {
    type ExportHomeStream = Parts<ExportHomeResponse>;

    async fn get_import_rules(
        &self,
        _: Request<fleet_proto::v1::GetImportRulesRequest>,
    ) -> Result<Response<fleet_proto::v1::GetImportRulesResponse>, Status> {
        Err(Status::unimplemented("no test asks for the rules"))
    }

    async fn list_homes(
        &self,
        _: Request<ListHomesRequest>,
    ) -> Result<Response<ListHomesResponse>, Status> {
        let state =
            HomeState { node: "nodes/2".into(), state: "hourly-5".into(), ..HomeState::default() };
        Ok(Response::new(ListHomesResponse { states: vec![state], silent_nodes: Vec::new() }))
    }

    async fn list_home_files(
        &self,
        _: Request<ListHomeFilesRequest>,
    ) -> Result<Response<ListHomeFilesResponse>, Status> {
        Err(Status::unimplemented("no test calls this"))
    }

    async fn remove_home_files(
        &self,
        _: Request<RemoveHomeFilesRequest>,
    ) -> Result<Response<RemoveHomeFilesResponse>, Status> {
        Err(Status::unimplemented("no test calls this"))
    }

    async fn restore_home(
        &self,
        request: Request<RestoreHomeRequest>,
    ) -> Result<Response<RestoreHomeResponse>, Status> {
        let RestoreHomeRequest { name, node, state } = request.into_inner();
        let replaced = self.replace(format!("restore {name} {node} {state}"))?;
        Ok(Response::new(RestoreHomeResponse { replaced }))
    }

    async fn export_home(
        &self,
        _: Request<ExportHomeRequest>,
    ) -> Result<Response<Self::ExportHomeStream>, Status> {
        let part = |data: &str| Ok(ExportHomeResponse { data: data.into() });
        Ok(Response::new(Box::pin(stream::iter([part("ab"), part("c")]))))
    }

    async fn import_home(
        &self,
        request: Request<Streaming<ImportHomeRequest>>,
    ) -> Result<Response<ImportHomeResponse>, Status> {
        let (mut parts, mut name, mut archive) = (request.into_inner(), String::new(), Vec::new());
        while let Some(part) = parts.message().await? {
            name.push_str(&part.name);
            archive.extend(part.data);
        }
        let mut archive = tar::Archive::new(archive.as_slice());
        let paths =
            archive.entries()?.map(|entry| entry?.path().map(|it| it.display().to_string()));
        let paths = paths.collect::<Result<Vec<_>, _>>()?;
        let replaced = self.replace(format!("import {name} {}", paths.join(" ")))?;
        Ok(Response::new(ImportHomeResponse { entries: paths.len() as u64, replaced }))
    }

    unused! { replace_home ReplaceHomeRequest ReplaceHomeResponse }
    unused! { upload_home Upload UploadHomeResponse }
    unused! { accept_home AcceptHomeRequest AcceptHomeResponse }
    unused! { dismiss_loss DismissLossRequest DismissLossResponse }
    unused! { purge_home PurgeHomeRequest PurgeHomeResponse }
}

#[tokio::test]
async fn an_agent_stands_still_while_its_home_is_replaced() {
    let cluster = Cluster::default();
    let client = cluster.serve();
    restore::run(&client, "f/a", "hourly-5", None, WAIT).await.unwrap();
    let restored = "restore fleets/f/agents/a nodes/2 hourly-5";
    assert_eq!(cluster.calls(), ["stop", restored, "start"]);

    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("notes"), "x").unwrap();
    *cluster.is_stopped.lock().unwrap() = true;
    import::run(&client, "f/a", directory.path(), WAIT).await.unwrap();
    assert_eq!(cluster.calls()[3..], ["import fleets/f/agents/a notes"], "it was stopped before");
}

#[tokio::test]
async fn an_agent_starts_again_after_a_failure() {
    let cluster = Cluster { is_disk_full: true, ..Cluster::default() };
    let client = cluster.serve();
    let error = restore::run(&client, "f/a", "2/hourly-5", None, WAIT).await.unwrap_err();
    assert_eq!(code_of(&error), 5);
    let said = error.to_string();
    assert!(said.contains("the disk is full") && said.contains("was started again"), "{said}");
    assert_eq!(cluster.calls().last().unwrap(), "start");
    let calls = cluster.calls().len();
    assert!(restore::run(&client, "f/a", "hourly-6", None, WAIT).await.is_err());
    assert!(import::run(&client, "f/a", Path::new("/dev/null"), WAIT).await.is_err());
    assert_eq!(cluster.calls().len(), calls, "a typing error stops no agent");
}

#[tokio::test]
async fn an_archive_arrives_in_one_piece() {
    let client = Cluster::default().serve();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("a.tar");
    export::run(&client, "f/a", &file, false).await.unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"abc");
}
