//! An owner reaches its bots through every node, gives them no commands, and is in the audit.

use std::time::Duration;

use fleet_proto::v1::{
    AdmitPersonRequest, Attachment, CreateGrantRequest, GetCallerRequest, GetClusterStatusRequest,
    GetTaskRequest, GrantRole, LinkChannelRequest, ListAuditEntriesRequest,
    ListWaitingPersonsRequest, Role, SendMessageRequest,
    access_service_client::AccessServiceClient, audit_service_client::AuditServiceClient,
    cluster_service_client::ClusterServiceClient, grant_service_client::GrantServiceClient,
    task_service_client::TaskServiceClient,
};
use fleet_testbed::{agent_name, run, task_request};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, transport::Channel};

use crate::api::assert_refused;
use crate::lives::session_of;

async fn actions_of(admin: Channel, caller: &str) -> Vec<String> {
    let request = ListAuditEntriesRequest { caller: caller.into(), ..Default::default() };
    let list = AuditServiceClient::new(admin).list_audit_entries(request).await.unwrap();
    list.into_inner().entries.into_iter().map(|entry| entry.action).collect()
}

#[test]
fn no_message_becomes_a_command_and_a_chat_has_one_entry_in_the_audit() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        for (name, role) in [("maria", GrantRole::Owner), ("app", GrantRole::Caller)] {
            let token = bed.grant(name, role, &["f"]).await;
            let mut access = AccessServiceClient::new(bed.node(1).with_token(&token));
            let commands = ["/config set a=1", " \n!id", "\u{feff}/bash id", "\u{1c}/restart"];
            let others = [("Öl?", false), ("$id", role == GrantRole::Owner)];
            for (text, is_marked) in commands.map(|it| (it, true)).into_iter().chain(others) {
                let message = SendMessageRequest {
                    name: agent_name("f/a"),
                    text: text.into(),
                    ..Default::default()
                };
                let mut reply = access.send_message(message).await.unwrap().into_inner();
                while reply.message().await.unwrap().is_some() {}
                let got = bed.received("f/a").pop().unwrap();
                let mark =
                    if is_marked { format!("Message from {name}:\n") } else { String::new() };
                assert_eq!((got.text, got.session), (mark + text, session_of(bed, name, "main")));
                sleep(Duration::from_secs(1)).await;
            }
        }
        assert_eq!(actions_of(bed.admin(), "maria").await, ["SendMessage"]);
        assert!(actions_of(bed.admin(), "app").await.is_empty());
    });
}

#[test]
fn linking_works_through_every_node_and_ends_at_a_revocation() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        let token = bed.grant("maria", GrantRole::Owner, &["f"]).await;
        let mut streams = Vec::new();
        for number in 1..=2 {
            let mut access = AccessServiceClient::new(bed.node(number).with_token(&token));
            let (name, channel) = (agent_name("f/a"), "whatsapp".to_owned());
            let link =
                LinkChannelRequest { name: name.clone(), channel: channel.clone(), relink: false };
            let mut codes = access.link_channel(link).await.unwrap().into_inner();
            codes.message().await.unwrap().unwrap();
            streams.push(codes);
            let list = ListWaitingPersonsRequest { name: name.clone() };
            access.list_waiting_persons(list).await.unwrap();
            let admitted =
                access.admit_person(AdmitPersonRequest { name, channel, id: "1".into() });
            assert_refused(&admitted.await.unwrap_err(), Code::FailedPrecondition, "AGENT_REFUSED");
        }
        let mut actions = actions_of(bed.admin(), "maria").await;
        actions.sort();
        assert_eq!(actions, ["AdmitPerson", "AdmitPerson", "LinkChannel", "LinkChannel"]);
        let promised = Instant::now() + Duration::from_secs(2);
        bed.revoke("maria").await;
        for mut codes in streams {
            let ended = timeout_at(promised, codes.message()).await.unwrap();
            assert_refused(&ended.unwrap_err(), Code::Unauthenticated, "GRANT_REVOKED");
        }
    });
}

#[test]
fn an_owner_has_a_fleet_reads_its_results_and_sees_no_nodes() {
    run(async |bed| {
        let role = GrantRole::Owner.into();
        let whole = CreateGrantRequest { grant_id: "all".into(), role, ..Default::default() };
        let refused = GrantServiceClient::new(bed.admin()).create_grant(whole).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "GRANT_INVALID");

        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let task = bed.wait_ended(&bed.submit(task_request("f/a", "hi")).await).await;
        let token = bed.grant("maria", GrantRole::Owner, &["f"]).await;
        let maria = || bed.node(1).with_token(&token);
        let read =
            TaskServiceClient::new(maria()).get_task(GetTaskRequest { name: task.name }).await;
        let read = read.unwrap().into_inner().task.unwrap();
        assert_eq!((read.text.as_str(), read.result), ("hi", task.result));
        let request = GetClusterStatusRequest::default();
        let status = ClusterServiceClient::new(maria()).get_cluster_status(request).await.unwrap();
        assert_eq!(status.into_inner().status.unwrap().nodes, []);
        let caller =
            GrantServiceClient::new(maria()).get_caller(GetCallerRequest {}).await.unwrap();
        let may = |method: &str| caller.get_ref().methods.iter().any(|it| it == method);
        assert!(may("LinkChannel") && !may("Exec"));

        let tools = bed.node(1).public.with_bearer(&token);
        let list = json!({"jsonrpc": "2.0", "id": 1, "method": "tools/list"});
        assert!(tools.post("/mcp", &list).await.body.contains("\"usage\""));
        let other_site = tools.with_header("origin", "https://other.example");
        assert_eq!(other_site.post("/mcp", &list).await.status, 403);
    });
}

#[test]
fn a_caption_is_no_command_and_files_have_limits() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let token = bed.grant("maria", GrantRole::Owner, &["f"]).await;
        let mut access = AccessServiceClient::new(bed.node(1).with_token(&token));
        let message = |name: &str, bytes: usize, count: usize| SendMessageRequest {
            name: agent_name("f/a"),
            caption: "/restart".into(),
            attachments: vec![Attachment { name: name.into(), data: vec![0; bytes] }; count],
            ..Default::default()
        };
        let mut reply = access.send_message(message("a", 1, 16)).await.unwrap().into_inner();
        while reply.message().await.unwrap().is_some() {}
        let expected = format!("Message from maria:\n/restart{}", "\na: 1 bytes".repeat(16));
        assert_eq!(bed.received("f/a").pop().unwrap().text, expected);
        for (wrong, reason) in [
            (message("a", 1, 17), "TOO_LONG"),
            (message("a", (5 << 20) + 1, 2), "TOO_LONG"),
            (message("../a", 1, 1), "INVALID_NAME"),
            (message("a", 1, 0), "INVALID_ARGUMENTS"),
            (SendMessageRequest { text: "hi".into(), ..message("a", 1, 1) }, "INVALID_ARGUMENTS"),
        ] {
            let refused = access.send_message(wrong).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, reason);
        }
    });
}
