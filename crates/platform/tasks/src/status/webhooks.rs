//! Finds the agents whose webhooks fail, wait or are kept.

use fleet_api::status::problem;
use fleet_control::auth::caller::Caller;
use fleet_core::{
    Desired, State,
    model::{Webhook, WebhookCounts},
};
use fleet_proto::{problems::reasons, resource, v1::Problem};
use fleet_runtime::clock;
use fleet_types::{
    AgentId, Timestamp,
    limits::{AGENT_WEBHOOKS_MAX, SENDER_WEBHOOKS_BYTES_MAX, WEBHOOK_BYTES_MIN},
};

/// Number of failures without a success from which on an agent's webhooks keep failing.
const IN_A_ROW_MIN: u64 = 3;
/// Time for which the status names failures that no further request follows, in milliseconds.
const FAILING_SHOWN_MS: u64 = 15 * 60 * 1_000;
/// The same for a flood. Other senders get through meanwhile, so no success may follow to end it.
const FLOOD_SHOWN_MS: u64 = 60 * 1_000;
/// Age from which on the status names a stored request, in seconds.
const WAITING_S: u64 = 45;

fn flood(id: &AgentId, limit: &str) -> Problem {
    let message: String = format!(
        "`limit_senders` of agent {id} has answered 429 to an address that has used its share of \
         {} small requests: {limit}",
        SENDER_WEBHOOKS_BYTES_MAX / WEBHOOK_BYTES_MIN
    );
    let action: String = format!(
        "nothing if a stranger sent them, because other addresses have their own shares; for an \
         honest sender or a proxy, use `fleet-cluster agent update {id} --limit-senders false`"
    );
    problem(reasons::WEBHOOKS_FAILING, message, &action)
}

fn failing(state: &State, id: &AgentId, counts: &WebhookCounts, now: Timestamp) -> Option<Problem> {
    state.agent(id).filter(|it| it.desired == Desired::Running)?;
    let WebhookCounts { in_a_row, last_failure, failed_at, .. } = counts;
    let is_flood: bool = Webhook::SENDER_LIMITS.iter().any(|it| last_failure.contains(it));
    let shown_ms: u64 = if is_flood { FLOOD_SHOWN_MS } else { FAILING_SHOWN_MS };
    (*in_a_row >= IN_A_ROW_MIN && now < failed_at.plus_ms(shown_ms)).then(|| {
        if is_flood {
            return flood(id, last_failure);
        }
        let message: String =
            format!("the last {in_a_row} webhooks for agent {id} have failed: {last_failure}");
        let action: &str = "check the agent's state and log; if the path is not stored and its \
                            sender never repeats a request, use \
                            `fleet-cluster agent update --stored-path`";
        problem(reasons::WEBHOOKS_FAILING, message, action)
    })
}

fn waiting(state: &State, id: &AgentId, now: Timestamp) -> Option<Problem> {
    let since: Timestamp = state.waiting_webhooks(id).map(Webhook::due_since).min()?;
    (now.0.saturating_sub(since.0) / 1_000 >= WAITING_S).then(|| {
        let message: String = format!(
            "stored webhooks have waited for agent {id} for over {WAITING_S} s; its queue has {}",
            state.waiting_webhooks(id).count()
        );
        let action: String = format!(
            "start the agent, or look in its log for a request that fails; `fleet-cluster agent \
             webhooks list {id}` shows the requests"
        );
        problem(reasons::WEBHOOKS_WAITING, message, &action)
    })
}

fn kept(state: &State, id: &AgentId) -> Option<Problem> {
    let newest: &Webhook = state.kept_webhooks(id).last()?;
    let message: String = format!(
        "the cluster keeps stored webhooks that agent {id} has not accepted ({}), and they take \
         room in its queue of at most {AGENT_WEBHOOKS_MAX}; the newest: {}",
        state.kept_webhooks(id).count(),
        newest.why
    );
    let action: String = format!(
        "mend the cause, and run `fleet-cluster agent webhooks replay {id}`; if strangers sent \
         them, run `fleet-cluster agent webhooks discard {id} --kept`"
    );
    Some(problem(reasons::WEBHOOKS_KEPT, message, &action))
}

/// Returns the problems of the agents that a caller sees.
pub fn problems(state: &State, caller: &Caller) -> Vec<Problem> {
    let now: Timestamp = clock::cluster_now();
    let mut found: Vec<Problem> = Vec::new();
    for (id, counts) in state.webhook_counts().iter().filter(|(id, _)| caller.sees(&id.fleet)) {
        let own: [Option<Problem>; 3] =
            [failing(state, id, counts, now), waiting(state, id, now), kept(state, id)];
        found.extend(
            own.into_iter().flatten().map(|it| Problem { subject: resource::agent(id), ..it }),
        );
    }
    found
}
