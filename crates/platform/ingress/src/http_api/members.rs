//! Offers agents and groups as models, and chooses the agent for a chat's message.
//!
//! A session stays with one member of a group, even while that member is away, because no other
//! member has its memory. The choice depends only on names, so all nodes make the same choice.

use std::collections::BTreeMap;

use fleet_client::{Client, sessions::claim_to_session};
use fleet_mcp::tasks::{self, parse_group};
use fleet_proto::{
    resource::{lengthened, shortened},
    v1::Recipient,
};
use fleet_types::Group;
use http::StatusCode;
use serde_json::{Value, json};

use super::{
    Answer, json_response,
    prompt::{Prompt, Session},
    query::decoded,
    refusal::Refusal,
};

fn as_model(name: &str, description: &str) -> Value {
    let fleet = name.split('/').next();
    json!({
        "id": name,
        "object": "model",
        "created": 0,
        "owned_by": fleet,
        "description": description,
    })
}

/// Returns the group of an agent whose name ends with a number, as `count` names agents.
fn group_of(agent: &str) -> Option<String> {
    let (stem, number): (&str, &str) = agent.rsplit_once('-')?;
    number.bytes().all(|byte| byte.is_ascii_digit()).then(|| format!("{stem}-*"))
}

pub(super) async fn models(client: &Client) -> Answer {
    let agents = tasks::recipients(client, None, usize::MAX).await?;
    let groups: BTreeMap<String, &str> = agents
        .iter()
        .rev()
        .filter_map(|it| Some((group_of(&shortened(&it.name))?, it.description.as_str())))
        .collect();
    let all = agents.iter().map(|it| (shortened(&it.name), it.description.as_str())).chain(groups);
    let data: Vec<Value> = all.map(|(name, description)| as_model(&name, description)).collect();
    Ok(json_response(StatusCode::OK, &json!({"object": "list", "data": data})))
}

pub(super) async fn model(client: &Client, path: &[&str]) -> Answer {
    let name = decoded(&path.join("/")).to_lowercase();
    let group = parse_group("model", &name)?;
    let members = members(client, &group).await?;
    let description = members.first().map_or("", |it| &it.description);
    Ok(json_response(StatusCode::OK, &as_model(&name, description)))
}

/// Returns the members of a group, of which there is at least one.
pub(super) async fn members(client: &Client, group: &Group) -> Result<Vec<Recipient>, Refusal> {
    let members = tasks::recipients(client, Some(group), usize::MAX).await?;
    if members.is_empty() {
        let why =
            format!("model: no agent {group} takes messages; GET /v1/models lists the agents");
        return Err(Refusal::new(StatusCode::NOT_FOUND, "AGENT_NOT_FOUND", why));
    }
    Ok(members)
}

/// Returns the member with the highest claim to a session or to the id of a turn.
fn choose<'a>(members: &'a [Recipient], key: &str) -> Option<&'a Recipient> {
    let own_name = |member: &'a Recipient| member.name.rsplit('/').next().unwrap_or("");
    members.iter().max_by_key(|it| claim_to_session(own_name(it), key))
}

/// Leaves the members that suit a call without a session best.
fn keep_best(members: &mut Vec<Recipient>) {
    // If no member serves, a ready one may still answer, or say what is wrong.
    let rank = |it: &Recipient| (it.ready, !it.is_avoided);
    let best = members.iter().map(rank).max();
    members.retain(|it| Some(rank(it)) == best);
    // A pool starts a further member only while all its running members are busy.
    if members.iter().any(|it| it.is_resting) {
        let rank = |it: &Recipient| (!it.is_busy, !it.is_resting);
        let best = members.iter().map(rank).max();
        members.retain(|it| Some(rank(it)) == best);
    }
}

/// Returns the resource name of the agent that has the session, or else of a member that serves.
pub(super) async fn addressee(
    client: &Client,
    prompt: &Prompt,
    turn_id: &str,
) -> Result<String, Refusal> {
    if prompt.to.single().is_some() {
        return Ok(lengthened("agents", &prompt.to.to_string()));
    }
    let mut members: Vec<Recipient> = members(client, &prompt.to).await?;
    let key: &str = match &prompt.session {
        Session::Named(name) => name.as_str(),
        Session::Once | Session::NewChain => {
            keep_best(&mut members);
            turn_id
        }
    };
    Ok(choose(&members, key).map(|it| it.name.clone()).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chat_and_a_task_of_one_session_reach_the_same_member() {
        let names = (1..=9).map(|number| format!("web-{number}"));
        let recipient =
            |name| Recipient { name: format!("fleets/f/agents/{name}"), ..Recipient::default() };
        let members: Vec<Recipient> = names.clone().map(recipient).collect();
        for session in ["chat.ada", "chat.order-17", "chat.main"] {
            let mut of_task = names.clone().map(|name| name.parse().unwrap()).collect();
            fleet_client::sessions::keep_session(session, &mut of_task);
            assert_eq!(choose(&members, session), Some(&recipient(of_task[0].to_string())));
        }
    }

    #[test]
    fn a_pool_starts_a_member_only_while_its_running_members_are_busy() {
        let member = |name: &str| Recipient {
            name: name.into(),
            ready: name != "down",
            is_resting: name == "rests",
            is_busy: name == "busy",
            ..Recipient::default()
        };
        for (all, best) in [
            ("rests busy free", "free"),
            ("rests busy down", "rests"),
            ("busy down", "busy"),
            ("busy free", "busy free"),
        ] {
            let mut members: Vec<Recipient> = all.split(' ').map(member).collect();
            keep_best(&mut members);
            assert_eq!(members, best.split(' ').map(member).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_new_member_takes_only_its_share_of_the_sessions() {
        let member = |number| Recipient { name: format!("web-{number}"), ..Recipient::default() };
        let members: Vec<Recipient> = (1..=21).map(member).collect();
        let mut moved = 0;
        for session in (0..420).map(|number| format!("chat.{number}")) {
            let after = choose(&members, &session);
            if choose(&members[..20], &session) != after {
                assert_eq!(after, members.last());
                moved += 1;
            }
        }
        assert!((8..=35).contains(&moved), "{moved}");
    }
}
