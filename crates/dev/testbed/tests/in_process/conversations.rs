//! Conversations are reached through every node, need their own right, and name each reader.

use fleet_proto::v1::{
    AnswerConversationRequest, BlockGuestRequest, CreateGrantRequest, EraseGuestRequest,
    ExportConversationsRequest, GetActivityRequest, GetConversationRequest, GrantRole,
    LinkGuestsRequest, ListAuditEntriesRequest, ListConversationsRequest, ResumeFleetRequest, Role,
    SuspendFleetRequest, access_service_client::AccessServiceClient,
    audit_service_client::AuditServiceClient,
    conversation_service_client::ConversationServiceClient as Client,
    grant_service_client::GrantServiceClient, hosting_service_client::HostingServiceClient,
};
use fleet_testbed::{agent_name, run, within};
use tonic::Code;

use crate::api::assert_refused;

const GUEST: &str = "telegram:private";

fn answer(conversation: &str, text: &str) -> AnswerConversationRequest {
    AnswerConversationRequest {
        name: agent_name("f/a"),
        conversation: conversation.into(),
        text: text.into(),
        request_id: String::new(),
    }
}

#[test]
fn the_audit_names_each_reader_and_no_guest() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let name = || agent_name("f/a");
        let grant = async |id: &str, may: &[&str]| {
            let request = CreateGrantRequest {
                grant_id: id.into(),
                role: GrantRole::Owner.into(),
                fleet_ids: vec!["f".into()],
                may: may.iter().map(ToString::to_string).collect(),
                ..Default::default()
            };
            let made = GrantServiceClient::new(bed.admin()).create_grant(request).await;
            bed.node(1).with_token(&made.unwrap().into_inner().token)
        };
        let plain = grant("plain", &[]).await;
        let list = ListConversationsRequest { name: name(), ..Default::default() };
        let refused = Client::new(plain.clone()).list_conversations(list).await.unwrap_err();
        assert_refused(&refused, Code::PermissionDenied, "NOT_ALLOWED");
        let count = GetActivityRequest { name: name() };
        AccessServiceClient::new(plain).get_activity(count).await.unwrap();

        let mut maria = Client::new(grant("maria", &["conversations"]).await);
        let read = GetConversationRequest {
            name: name(),
            conversation: GUEST.into(),
            ..Default::default()
        };
        for _ in 0..2 {
            maria.get_conversation(read.clone()).await.unwrap();
            maria.answer_conversation(answer(GUEST, "private")).await.unwrap();
            maria
                .erase_guest(EraseGuestRequest { name: name(), guest: GUEST.into() })
                .await
                .unwrap();
        }
        Client::new(bed.admin()).get_conversation(read).await.unwrap();
        let mut audit = AuditServiceClient::new(bed.admin());
        let all = audit.list_audit_entries(ListAuditEntriesRequest::default()).await.unwrap();
        let entries = all.into_inner().entries;
        let count = |action| entries.iter().filter(|it| it.action == action).count();
        assert_eq!(["GetConversation", "AnswerConversation", "EraseGuest"].map(count), [2, 1, 2]);
        assert!(!format!("{entries:?}").contains("private"), "{entries:?}");
    });
}

#[test]
fn every_node_gives_the_same_export_and_the_same_note_on_an_erasure() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        bed.bring("f/a", 2).await;
        let token = bed.grant("root", GrantRole::Admin, &[]).await;
        for number in 1..=2 {
            let mut client = Client::new(bed.node(number).with_token(&token));
            for (page_token, lines) in [("", 2), ("next", 1)] {
                let export = ExportConversationsRequest {
                    name: agent_name("f/a"),
                    guest: GUEST.into(),
                    page_token: page_token.into(),
                    as_csv: true,
                };
                let csv = client.export_conversations(export).await.unwrap().into_inner().csv;
                assert!(
                    csv.contains(r#""c","telegram:1","'=A",1970-01-01T00:00:01Z,owner,"'{"#),
                    "{csv}"
                );
                assert!(csv.contains(GUEST) && csv.lines().count() == lines, "{csv}");
                assert!(csv.ends_with(",waiting\n"), "{csv}");
            }
            let erase = EraseGuestRequest { name: agent_name("f/a"), guest: GUEST.into() };
            let erased = client.erase_guest(erase).await.unwrap().into_inner();
            assert_eq!((erased.earlier_state_days, erased.remains.len()), (7, 4), "{erased:?}");
            assert!(erased.remains[1].contains("replaced stay for 7 days"), "{erased:?}");
            // The owner reads these sentences, and knows neither nodes nor commands.
            let words: String = erased.remains.concat();
            assert!(!["`", "node", "runtime"].iter().any(|it| words.contains(it)), "{words}");
        }
    });
}

#[test]
fn the_refusal_in_a_suspended_fleet_names_a_way_out_that_works() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let mut hosting = HostingServiceClient::new(bed.admin());
        let erase = async || {
            let request = EraseGuestRequest { name: agent_name("f/a"), guest: GUEST.into() };
            Client::new(bed.admin()).erase_guest(request).await
        };
        let suspend = SuspendFleetRequest { name: "fleets/f".into(), ..Default::default() };
        hosting.suspend_fleet(suspend).await.unwrap();
        let refused = within(30, "a refusal", async || erase().await.err()).await;
        assert_refused(&refused, Code::FailedPrecondition, "FLEET_SUSPENDED");
        assert!(refused.message().contains("fleet resume f`"), "{refused}");
        let resume = ResumeFleetRequest { name: "fleets/f".into(), ..Default::default() };
        hosting.resume_fleet(resume).await.unwrap();
        within(30, "the erasure", async || erase().await.ok()).await;
    });
}

#[test]
fn a_bad_guest_or_answer_reaches_no_agent() {
    run(async |bed| {
        let mut client = Client::new(bed.admin());
        let long = "a:".repeat(2_001);
        // An empty guest would stand for all guests.
        for guest in
            ["", "4711", "telegram:", "Telegram:1", "telegram: 1", "telegram:01", "a:\0", &long]
        {
            let erase = EraseGuestRequest { name: agent_name("f/a"), guest: guest.into() };
            let refused = client.erase_guest(erase).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, "INVALID_NAME");
        }
        for other_guest in ["", "4711", GUEST, "api:main", &long].map(String::from) {
            let link =
                LinkGuestsRequest { name: agent_name("f/a"), guest: GUEST.into(), other_guest };
            let refused = client.link_guests(link).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, "INVALID_NAME");
            assert!(refused.message().starts_with("other_guest"), "{refused}");
        }
        let block = BlockGuestRequest { name: agent_name("f/a"), guest: "api:main".into() };
        assert!(client.block_guest(block).await.unwrap_err().message().contains("revoke"));
        for (request, reason) in [
            (answer("", "hello"), "INVALID_NAME"),
            (answer("c", " \n"), "MESSAGE_EMPTY"),
            (answer("c", &long), "TOO_LONG"),
        ] {
            let refused = client.answer_conversation(request).await.unwrap_err();
            assert_refused(&refused, Code::InvalidArgument, reason);
        }
    });
}

#[test]
fn each_row_of_a_group_names_its_member() {
    let stated = serde_json::json!({
        "conversation": {"id": "slack:group:C1", "guest_name": "Regulars", "is_group": true},
        "messages": [
            {"author": "guest", "text": "Tea?", "guest": "slack:U1", "guest_name": "Ada\nBo"},
            {"author": "owner", "text": "Yes"},
        ],
    });
    let read: fleet_definition::history::Transcript = serde_json::from_value(stated).unwrap();
    let rows: String = fleet_proto::csv::transcripts(&[read.into()], usize::MAX).unwrap();
    let names: Vec<&str> = rows.lines().map(|it| it.split(",,").next().unwrap()).collect();
    assert_eq!(names, [r#""slack:group:C1","slack:U1","Ada Bo""#, r#""slack:group:C1","","""#]);
}
