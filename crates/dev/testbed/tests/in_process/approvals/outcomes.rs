//! A request has one true outcome, which model, guest and owner learn.

use super::*;

fn id_of(name: &str) -> &str {
    name.rsplit('/').next().unwrap()
}

async fn decided(bed: &Testbed) -> Vec<Task> {
    let request = v1::ListTasksRequest { decided: true, ..Default::default() };
    bed.tasks().list_tasks(request).await.unwrap().into_inner().tasks
}

#[test]
fn an_error_after_an_attempt_that_may_have_acted_is_no_failure() {
    with_bot(async |bed, bot, _| {
        for (tool, end, error) in
            [("refund", "twice", "Refunded already"), ("pay", "internal", "Database gone")]
        {
            let name: String = request(bed, bot, GUEST, tool, json!({"end": end})).await;
            bed.tasks().approve_task(approval(&name)).await.unwrap();
            let (task, notes) = outcome(bed, &name).await;
            assert_end(&task, State::Failed, Reason::OutcomeUnknown, 1);
            assert_eq!(task.result, error);
            assert!(notes.contains("nobody knows") && !notes.contains(error), "{notes}");
            let problem = bed.problem("APPROVAL_IN_DOUBT").await.unwrap();
            assert!(problem.message.contains(id_of(&name)), "{problem:?}");
            let is_warning = |it: &String| it.contains("Nobody knows") && it.contains(id_of(&name));
            assert!(bed.messages_to_owner(BOT).iter().any(is_warning));
        }
        assert_eq!(bed.problem("TASKS_FAILED").await, None);
    });
}

#[test]
fn a_note_names_its_request_and_the_owner_is_asked_if_the_guest_has_not_heard_it() {
    with_bot(async |bed, bot, _| {
        let mut names: Vec<String> = Vec::new();
        for order in ["first", "second", "mute"] {
            names.push(request(bed, bot, GUEST, "refund", json!({"order": order})).await);
        }
        bed.tasks().decline_task(refusal(&names[1])).await.unwrap();
        let (_, note) = outcome(bed, &names[1]).await;
        let call = format!(r#"refund (request {}, with {{"order":"second"}})"#, id_of(&names[1]));
        assert!(note.contains(&format!("{call} was declined")), "{note}");
        assert_eq!(bed.problem("APPROVAL_UNTOLD").await, None);

        bed.tasks().approve_task(approval(&names[2])).await.unwrap();
        let problem =
            within(60, "the problem", async || bed.problem("APPROVAL_UNTOLD").await).await;
        assert!(problem.message.contains(id_of(&names[2])), "{problem:?}");
        let task: Task = bed.get_task(&names[2]).await;
        assert_eq!((task.state(), task.told()), (State::Succeeded, Told::Failed));
        let mut pleas: Vec<String> = bed.messages_to_owner(BOT);
        pleas.retain(|it| it.contains("tell the guest yourself"));
        assert!(matches!(&pleas[..], [plea] if plea.contains(id_of(&names[2]))), "{pleas:?}");
    });
}

#[test]
fn equal_open_requests_are_one_and_the_owner_finds_the_decided_ones_for_a_week() {
    with_bot(async |bed, bot, shop| {
        let arguments: Value = json!({"order": 17, "euros": 5});
        let refund = async |guest: &str, message: &str, arguments: &Value| {
            ask_in(bot, [guest, message], "refund", arguments.clone()).await
        };
        let reordered: Value = json!({"euros": 5, "order": 17});
        let (one, other) =
            tokio::join!(refund(GUEST, "1", &arguments), refund(GUEST, "2", &reordered));
        let [first] = &held(bed).await[..] else { panic!("two requests") };
        assert!(one == other && one.contains(id_of(&first.name)), "{one} {other}");
        refund("telegram:2", "3", &arguments).await;
        assert_eq!(held(bed).await.len(), 2, "each guest has requests of her own");

        bed.tasks().approve_task(approval(&first.name)).await.unwrap();
        outcome(bed, &first.name).await;
        assert_eq!(calls(shop).len(), 1);
        refund(GUEST, "4", &arguments).await;
        let [again, foreign] = &held(bed).await[..] else { panic!("no new request") };
        assert_eq!((&again.equal_task, &*foreign.equal_task), (&first.name, ""));
        assert_eq!(decided(bed).await.len(), 1);

        skip_calendar(Duration::from_secs(6 * 24 * 3_600));
        let (_, note) = outcome(bed, &again.name).await;
        let earlier = format!("the equal request {} was done", id_of(&first.name));
        assert!(note.contains(&earlier), "{note}");
        let found: Vec<Task> = decided(bed).await;
        assert_eq!(found.len(), 3);
        assert_eq!(found[2].tool_call, first.tool_call);
        assert_eq!(bed.get_task(&first.name).await.result, "Receipt 17");
        let both = v1::ListTasksRequest { decided: true, ..held_request() };
        let refused = bed.tasks().list_tasks(both).await.unwrap_err();
        assert_refused(&refused, Code::InvalidArgument, "FILTER_INVALID");
    });
}
