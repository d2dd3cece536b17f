//! The tools that models ask for enter the log of actions, which readers get from all nodes.

use fleet_proto::{
    error::reason,
    v1::{
        Action, DeleteAgentRequest, GetAgentRequest, GrantRole, ListActionsRequest,
        ListActionsResponse, Role, WatchActionsRequest, WatchActionsResponse,
        action_service_client::ActionServiceClient,
    },
};
use fleet_testbed::{agent_name, run};
use tonic::{Code, Status, Streaming};

use super::{provider::*, *};

const BOOK: &str = r#"{"choices":[{"message":{"tool_calls":[
    {"function":{"name":"book","arguments":"{\"seats\": 2, \"at\": \"noon\"}"}}]}}]}"#;
const REFUND: &str = "data: {\"choices\":[{\"delta\":{\"tool_calls\":[{\"function\":\
    {\"name\":\"refund(card=4242)\",\"arguments\":\"{\"}}]}}]}\n\n";

fn of(parent: &str) -> ListActionsRequest {
    ListActionsRequest { parent: parent.into(), ..Default::default() }
}

async fn list(bed: &Testbed, request: ListActionsRequest) -> Result<ListActionsResponse, Status> {
    Ok(ActionServiceClient::new(bed.admin()).list_actions(request).await?.into_inner())
}

/// Returns each action as `AGENT NODE TOOL`.
fn words(actions: &[Action]) -> Vec<String> {
    let short = |it: &Action| it.agent.replace("fleets/f/agents/", "");
    actions.iter().map(|it| format!("{} {} {}", short(it), it.node_display_name, it.tool)).collect()
}

/// Lets an agent's model ask for a tool, on the node `n{number}`.
async fn book(bed: &Testbed, agent: &str, number: usize) {
    bed.bring(agent, number).await;
    let node = bed.node(number);
    pass(2).await;
    ask(&node.for_agents().with_bearer(&node.key_of(agent))).await.json(200);
}

async fn watch(
    bed: &Testbed,
    resume_token: &str,
) -> Result<Streaming<WatchActionsResponse>, Status> {
    let request = WatchActionsRequest {
        parent: "fleets/f".into(),
        resume_token: resume_token.into(),
        ..Default::default()
    };
    Ok(ActionServiceClient::new(bed.admin()).watch_actions(request).await?.into_inner())
}

/// Returns the next response that has actions.
async fn news(stream: &mut Streaming<WatchActionsResponse>) -> WatchActionsResponse {
    loop {
        let response = stream.message().await.unwrap().unwrap();
        if !response.actions.is_empty() {
            return response;
        }
    }
}

#[test]
fn the_log_has_the_answers_that_reach_the_agent() {
    run(async |bed| {
        let (provider, spare) = (Provider::start().await, Provider::start().await);
        let main = ModelRoute { fallback: vec!["spare/m".into()], ..route(&provider) };
        let agent = agent_with(bed, &[("main", main), ("spare", route(&spare))]).await;
        let whole = json!({"model": "large", "messages": []});
        provider.answer(Reply(200, JSON, &[BOOK]));
        assert_eq!(agent.post(CHAT, &whole).await.body, BOOK);
        agent.post("/models/main/responses/compact", &whole).await.json(200);
        provider.answer(Reply(200, EVENTS, &[REFUND]));
        ask(&agent).await;
        // The fallback replaces this answer before the agent sees any of it.
        provider.answer(Reply(200, JSON, &[BOOK, CUT]));
        assert_eq!(agent.post(CHAT, &whole).await.body, HELLO);

        let all = list(bed, of("fleets/f/agents/a")).await.unwrap();
        assert_eq!(words(&all.actions), ["a n1 book", "a n1 refund?"]);
        assert_eq!(all.actions[0].arguments_digest.len(), 32);
        assert!(all.unasked_nodes.is_empty() && !all.omits_older);
        let last = list(bed, ListActionsRequest { limit: 1, ..of("fleets/f") }).await.unwrap();
        assert!(last.omits_older && last.actions == all.actions[1..]);

        for (request, why) in [
            (ListActionsRequest { limit: 10_001, ..of("fleets/f") }, "LIMIT_REACHED"),
            (of("f/a"), "INVALID_RESOURCE_NAME"),
            (of("fleets/g"), "FLEET_NOT_FOUND"),
            (of("fleets/f/agents/b"), "AGENT_NOT_FOUND"),
        ] {
            assert_eq!(reason(&list(bed, request).await.unwrap_err()).unwrap(), why);
        }
        assert_eq!(reason(&watch(bed, "at-1").await.unwrap_err()).unwrap(), "RESUME_TOKEN_INVALID");
        let viewer = bed.node(1).with_token(&bed.grant("v", GrantRole::Viewer, &["f"]).await);
        let refusal = ActionServiceClient::new(viewer).list_actions(of("fleets/f")).await;
        assert_eq!(refusal.unwrap_err().code(), Code::PermissionDenied);
    });
}

#[test]
fn readers_follow_an_agent_across_nodes_and_a_new_agent_begins_empty() {
    run(async |bed| {
        let provider = Provider::start().await;
        provider.answer(Reply(200, JSON, &[BOOK]));
        agent_with(bed, &[("main", route(&provider))]).await;
        book(bed, "f/a", 1).await;
        let mut stream = watch(bed, "").await.unwrap();
        let first = news(&mut stream).await;
        assert_eq!(words(&first.actions), ["a n1 book"]);

        bed.join(Role::Worker).await;
        book(bed, "f/a", 2).await;
        assert_eq!(words(&news(&mut stream).await.actions), ["a n2 book"]);
        bed.create_agent("f/b").await;
        book(bed, "f/b", 1).await;
        assert_eq!(words(&news(&mut stream).await.actions), ["b n1 book"]);
        let resumed = news(&mut watch(bed, &first.resume_token).await.unwrap()).await;
        assert_eq!(words(&resumed.actions), ["a n2 book", "b n1 book"]);
        book(bed, "f/a", 1).await;
        let all = list(bed, of("fleets/f/agents/a")).await.unwrap();
        assert_eq!(words(&all.actions), ["a n1 book", "a n2 book", "a n1 book"]);
        // Each agent has a key of its own for digests, which is the same on all nodes.
        let [of_a, of_b] = [0, 1].map(|it| &resumed.actions[it].arguments_digest);
        assert!(of_a != of_b && all.actions.iter().all(|it| it.arguments_digest == *of_a));

        let name = agent_name("f/b");
        let delete = DeleteAgentRequest { name: name.clone(), ..Default::default() };
        bed.agents().delete_agent(delete).await.unwrap();
        while bed.agents().get_agent(GetAgentRequest { name: name.clone() }).await.is_ok() {
            pass(1).await;
        }
        bed.create_agent("f/b").await;
        bed.bring("f/b", 1).await;
        assert_eq!(list(bed, of(&name)).await.unwrap().actions, []);

        bed.node(2).stop().await;
        pass(120).await;
        let rest = list(bed, of("fleets/f")).await.unwrap();
        assert_eq!(words(&rest.actions), ["a n1 book", "a n1 book"]);
        assert_eq!(rest.unasked_nodes[0].display_name, "n2");
        let owner = bed.node(1).with_token(&bed.grant("o", GrantRole::Owner, &["f"]).await);
        let own = ActionServiceClient::new(owner).list_actions(of("fleets/f")).await.unwrap();
        assert_eq!(own.get_ref().unasked_nodes[0].display_name, "");
    });
}
