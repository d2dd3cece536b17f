//! Calls that change several fleets and agents in one entry of the log.

use fleet_control::proposer::Build;
use fleet_core::{DeleteAgents, Operation, check_create_all};
use fleet_proto::{
    error::invalid_field,
    resource,
    v1::{Agent, BatchDeleteAgentsRequest, CreateFleetsAndAgentsRequest},
};
use fleet_types::limits;
use prost::Message;
use tonic::Status;

use super::{
    create::{admission, is_repeated},
    find_all, heirs,
    parse::clear_output_fields,
    plan::{check_count, drafts, first},
};
use crate::{Api, store::idempotency};

impl Api {
    /// Makes fleets and agents, all or none, and answers the agents in the order of the requests.
    pub async fn create_together(
        &self,
        mut request: CreateFleetsAndAgentsRequest,
    ) -> Result<Vec<Agent>, Status> {
        check_count(&request.fleets)?;
        let (bytes, most) = (request.encoded_len(), limits::MESSAGE_BYTES_MAX);
        if bytes > most {
            let why = format!("the call has {bytes} bytes, but may have at most {most}");
            return Err(invalid_field("LIMIT_REACHED", "fleets", &bytes.to_string(), why));
        }
        let requests = request.fleets.iter_mut().flat_map(|fleet| &mut fleet.requests);
        requests.for_each(clear_output_fields);
        let key = idempotency(&request.request_id, &request)?;
        // Agents take defaults from the fleets that exist, so the state must be current.
        self.store.read_to_commit(|_| ()).await?;
        let (mut parsed, refused) =
            self.read_fleets(request.fleets, |_, planned| planned.fleet.is_none());
        if !refused.is_empty() {
            return Err(first(refused));
        }
        let mut bots = parsed.stated();
        bots.retain(|it| it.spec.bot.is_some());
        self.review(bots).await.into_result()?;
        for bundles in std::mem::take(&mut parsed.bundles) {
            self.store_bundles(bundles).await?;
        }
        let (names, admission) = (parsed.names(), admission(request.allow_overcommit));
        let request = key.clone();
        let copies = self.copies.clone();
        let build: Build = Box::new(move |draft| {
            let state = draft.planner.state();
            let mut op = parsed.place(&mut draft.planner, admission);
            // The entry itself answers a repeated call, and a call that the state refuses.
            if !is_repeated(state, request.as_ref()) && check_create_all(state, &op).is_ok() {
                draft.loss_check.admit(drafts(&op), admission)?;
            }
            for (fleet, drafts) in &mut op.agents {
                heirs::defer(&copies, state, fleet, drafts);
            }
            Ok(Operation::CreateAll(op))
        });
        self.commit_new(key.clone(), bytes, build).await?;
        self.await_heirs(&names).await;
        // The entry is applied on this node, so no barrier is needed to see the agents.
        self.raft.read(|state| find_all(state, &names, key.as_ref()))
    }

    /// Deletes agents. Those that do not exist are ignored.
    pub(super) async fn delete_together(
        &self,
        request: &BatchDeleteAgentsRequest,
    ) -> Result<(), Status> {
        let (count, most) = (request.names.len(), limits::AGENTS_PER_CALL_MAX);
        if count > most {
            let why = format!("at most {most} agents a call");
            return Err(invalid_field("LIMIT_REACHED", "names", &count.to_string(), why));
        }
        let agents = request.names.iter().map(|name| resource::parse_agent("names", name));
        let agents = agents.collect::<Result<Vec<_>, _>>()?;
        self.check_no_webhooks(&agents).await?;
        let finish_ms: u64 =
            if request.finish_tasks { self.observed.turns.task_wait_ms() } else { 0 };
        let operation = Operation::DeleteAgents(DeleteAgents { agents, finish_ms });
        self.store.change(&request.request_id, request, operation).await?;
        Ok(())
    }
}
