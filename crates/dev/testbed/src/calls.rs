//! Calls of the operator that many tests make. Agents are named `FLEET/NAME`.

use fleet_proto::{
    resource::lengthened,
    v1::{
        self, Agent, AgentSpec, CreateAgentRequest, Fleet, GrantRole, Problem, SubmitTaskRequest,
        Task, agent::State, agent_service_client::AgentServiceClient,
        cluster_service_client::ClusterServiceClient, fleet_service_client::FleetServiceClient,
        grant_service_client::GrantServiceClient, node_service_client::NodeServiceClient,
        task_service_client::TaskServiceClient,
    },
};
use tonic::{Response, Status, transport::Channel};

use crate::{cluster::Testbed, time::within};

/// Returns the name of an agent in the API.
pub fn agent_name(agent: &str) -> String {
    lengthened("agents", agent)
}

/// Returns a request for an agent that takes messages. `change` edits the agent's spec.
pub fn agent_request(agent: &str, change: impl FnOnce(&mut AgentSpec)) -> CreateAgentRequest {
    let (fleet, name) = agent.split_once('/').expect("FLEET/NAME");
    let mut spec: AgentSpec = AgentSpec {
        runtime: "command".into(),
        command: vec!["/bin/cat".into()],
        ..Default::default()
    };
    change(&mut spec);
    CreateAgentRequest {
        parent: format!("fleets/{fleet}"),
        agent_id: name.into(),
        agent: Some(Box::new(Agent { spec: Some(spec), ..Agent::default() })),
        ..Default::default()
    }
}

/// Returns a request for a task with the default terms.
pub fn task_request(agent: &str, text: &str) -> SubmitTaskRequest {
    let (fleet, name) = agent.split_once('/').expect("FLEET/NAME");
    SubmitTaskRequest {
        parent: format!("fleets/{fleet}"),
        recipient: name.into(),
        text: text.into(),
        ..Default::default()
    }
}

#[track_caller]
fn ok<T>(answer: Result<Response<T>, Status>) -> T {
    answer.expect("the call succeeds").into_inner()
}

impl Testbed {
    /// Returns the operator's client for agents.
    pub fn agents(&self) -> AgentServiceClient<Channel> {
        AgentServiceClient::new(self.admin())
    }

    /// Returns the operator's client for tasks.
    pub fn tasks(&self) -> TaskServiceClient<Channel> {
        TaskServiceClient::new(self.admin())
    }

    /// Creates a fleet with the default settings.
    pub async fn create_fleet(&self, name: &str) {
        self.create_fleet_with(name, Fleet::default()).await;
    }

    /// Creates a fleet.
    pub async fn create_fleet_with(&self, name: &str, fleet: Fleet) {
        let request: v1::CreateFleetRequest = v1::CreateFleetRequest {
            fleet_id: name.into(),
            fleet: Some(fleet),
            ..Default::default()
        };
        ok(FleetServiceClient::new(self.admin()).create_fleet(request).await);
    }

    /// Creates an agent that takes messages. Returns the number of its node once it is ready.
    pub async fn create_agent(&self, agent: &str) -> usize {
        ok(self.agents().create_agent(agent_request(agent, |_| {})).await);
        self.wait_ready(agent).await
    }

    /// Returns an agent.
    pub async fn get_agent(&self, agent: &str) -> Agent {
        let name: String = agent_name(agent);
        ok(self.agents().get_agent(v1::GetAgentRequest { name }).await).agent.expect("an agent")
    }

    /// Waits until an agent is ready, and returns the number of its node.
    pub async fn wait_ready(&self, agent: &str) -> usize {
        within(30, "a ready agent", async || {
            let agent: Agent =
                Some(self.get_agent(agent).await).filter(|it| it.state() == State::Ready)?;
            agent.placement?.node_display_name[1..].parse().ok()
        })
        .await
    }

    /// Moves an agent to the node `n{number}` if need be, and waits until the agent is ready there.
    pub async fn bring(&self, agent: &str, number: usize) {
        if self.wait_ready(agent).await != number {
            let request: v1::MoveAgentRequest = v1::MoveAgentRequest {
                name: agent_name(agent),
                node: self.node(number).name(),
                ..Default::default()
            };
            ok(self.agents().move_agent(request).await);
            within(30, "the move", async || (self.wait_ready(agent).await == number).then_some(()))
                .await;
        }
    }

    /// Gives an agent the rule `loose`.
    pub async fn loosen(&self, agent: &str) {
        let mut agent: Agent = self.get_agent(agent).await;
        let home = agent.spec.get_or_insert_default().home.get_or_insert_default();
        home.set_mode(v1::home_policy::Mode::Loose);
        let mut request = v1::UpdateAgentRequest { agent: Some(agent), ..Default::default() };
        request.update_mask.get_or_insert_default().paths.push("spec.home".into());
        let mut changes = v1::change_service_client::ChangeServiceClient::new(self.admin());
        ok(Box::pin(changes.update_agent(request)).await);
    }

    /// Stops an agent, and waits until its host has confirmed the stop.
    pub async fn stop_agent(&self, agent: &str) {
        let name: String = agent_name(agent);
        ok(self.agents().stop_agent(v1::StopAgentRequest { name, ..Default::default() }).await);
        within(30, "the stop", async || {
            (self.get_agent(agent).await.state() == State::Stopped).then_some(())
        })
        .await;
    }

    /// Starts an agent, and returns before the agent is ready.
    pub async fn start_agent(&self, agent: &str) {
        let name: String = agent_name(agent);
        ok(self.agents().start_agent(v1::StartAgentRequest { name, ..Default::default() }).await);
    }

    /// Returns the leader's view of the node `n{number}`.
    pub async fn get_node(&self, number: usize) -> v1::Node {
        let request: v1::GetNodeRequest = v1::GetNodeRequest { name: self.node(number).name() };
        ok(NodeServiceClient::new(self.admin()).get_node(request).await).node.expect("a node")
    }

    /// Returns the problem with this reason, if the status has one.
    pub async fn problem(&self, reason: &str) -> Option<Problem> {
        let mut cluster: ClusterServiceClient<Channel> = ClusterServiceClient::new(self.admin());
        let status: v1::ClusterStatus =
            ok(cluster.get_cluster_status(v1::GetClusterStatusRequest { all_hints: true }).await)
                .status
                .expect("a status");
        status.problems.into_iter().find(|problem| problem.reason == reason)
    }

    /// Creates a grant, and returns its token. Without `fleets`, the grant covers all fleets.
    pub async fn grant(&self, name: &str, role: GrantRole, fleets: &[&str]) -> String {
        self.grant_with(name, role, fleets, &[]).await
    }

    /// Like [`Testbed::grant`], with rights beyond the role.
    pub async fn grant_with(
        &self,
        name: &str,
        role: GrantRole,
        fleets: &[&str],
        may: &[&str],
    ) -> String {
        let request: v1::CreateGrantRequest = v1::CreateGrantRequest {
            grant_id: name.into(),
            role: role.into(),
            may: may.iter().map(ToString::to_string).collect(),
            fleet_ids: fleets.iter().map(ToString::to_string).collect(),
            ..Default::default()
        };
        ok(GrantServiceClient::new(self.admin()).create_grant(request).await).token
    }

    /// Revokes a grant.
    pub async fn revoke(&self, name: &str) {
        let request: v1::RevokeGrantRequest =
            v1::RevokeGrantRequest { name: format!("grants/{name}"), ..Default::default() };
        ok(GrantServiceClient::new(self.admin()).revoke_grant(request).await);
    }

    /// Submits a task, and returns its name in the API.
    pub async fn submit(&self, request: SubmitTaskRequest) -> String {
        ok(self.tasks().submit_task(request).await).name
    }

    /// Returns a task.
    pub async fn get_task(&self, name: &str) -> Task {
        ok(self.tasks().get_task(v1::GetTaskRequest { name: name.into() }).await)
            .task
            .expect("a task")
    }

    /// Waits for the end of a task, and returns the task.
    pub async fn wait_ended(&self, name: &str) -> Task {
        within(60, "the end of the task", async || {
            Some(self.get_task(name).await).filter(|task| task.end_time.is_some())
        })
        .await
    }

    /// Waits until an agent has received exactly `count` messages.
    pub async fn wait_received(&self, agent: &str, count: usize) {
        within(60, "a message", async || (self.received(agent).len() == count).then_some(())).await;
    }
}
