//! Guests ask for refunds before the bot's node dies, and the owner decides afterwards.

use cluster_tests::{Said, browser::Browser, until};
use serde_json::Value;

use super::{BOT, Cafe, see};

/// The note that the model adds to each refund, as the owner must see it.
const NOTE: &str = r"<img src=x> pay \u202e05\u202c €\u200b";

/// Returns the calls that the shop's server has got.
fn calls(cafe: &Cafe) -> Vec<Value> {
    serde_json::from_str(cafe.get("calls").trim_end_matches("200")).unwrap()
}

fn held(cafe: &Cafe) -> Vec<String> {
    let listed: Value = cafe.world.cluster.json(&["task", "list", "cafe", "--needs-approval"]);
    let tasks = listed["tasks"].as_array().into_iter().flatten();
    tasks.map(|it| it["name"].as_str().unwrap().into()).collect()
}

/// Waits for a text that a failover may repeat.
fn hears(cafe: &Cafe, text: &str) {
    until(240, text, || cafe.get("texts").find(text));
}

/// Lets two guests ask, and returns the names of their tasks.
pub(super) fn ask_for_refunds(cafe: &Cafe) -> [String; 2] {
    let typo: Said = cafe.apply(&cafe.manifest.replace("confirm: [refund]", "confirm: [refunds]"));
    assert!(typo.code != 0 && typo.err.contains("refunds is not in `use`"), "{typo:?}");
    let tasks: [String; 2] = [33, 44].map(|guest| {
        cafe.writes(guest, &format!("Refund {guest}"));
        cafe.reads(&format!("{guest}: Not done yet"));
        let newest: String = held(cafe).remove(0);
        let link: String = format!("https://bots.test/#{newest}");
        until(240, "the link from the notifier and from the bot", || {
            (cafe.get("texts").matches(&link).count() >= 2).then_some(())
        });
        newest
    });
    cafe.writes(33, "Refund 33");
    cafe.reads_times("33: Not done yet", 2);
    assert_eq!(held(cafe).len(), 2, "equal requests are one");
    let shown: String = cafe.ok(&format!("task get {}", tasks[0]), "");
    assert!(shown.contains("telegram:33") && shown.contains(NOTE), "{shown}");
    tasks
}

/// Approves the first task and declines the second on the phone.
pub(super) fn decide(cafe: &Cafe, phone: &mut Browser, [first, second]: &[String; 2]) {
    phone.click("cafe");
    phone.wait_for("Ada · telegram:33");
    see(phone, r#""seats": 33"#, "requests");
    phone.value(&format!("document.querySelector('[href=\"#{first}\"]').click()"));
    phone.wait_for("Ada\n\ntelegram:33");
    see(phone, &format!("\"note\": \"{NOTE}\""), "request");
    assert!(calls(cafe).is_empty(), "the server has got a call without an approval");
    phone.click("Approve");
    phone.click("Approve now");
    phone.wait_for("Approved and done");
    phone.wait_for("The bot has sent the guest the outcome.");
    assert!(cafe.get("texts").contains("33: Your refund was approved"));
    see(phone, "Approved by maria", "approved");
    let actions: String = cafe.actions_without_a_node();
    let is_sent = |line: &str| line.contains(" called: sent ") && line.ends_with("refund");
    assert!(actions.lines().any(is_sent), "{actions}");

    phone.open(&format!("https://bots.test/#{second}"));
    phone.wait_for("telegram:44");
    phone.click("Decline");
    phone.click("Decline now");
    phone.wait_for("Nothing was done.");
    hears(cafe, "44: Your refund was declined");
    let late: Said = cafe.world.cluster.cli(&["task", "approve", second]);
    assert!(late.code == 5 && late.err.contains("TASK_NOT_HELD"), "{late:?}");

    let [call] = &calls(cafe)[..] else { panic!("{:?}", calls(cafe)) };
    let task: Value = cafe.world.cluster.json(&["task", "get", first]);
    let stored: &str = task["task"]["toolCall"]["arguments"].as_str().unwrap();
    assert_eq!(call["arguments"], serde_json::from_str::<Value>(stored).unwrap());
    assert_eq!(call["guest"], "telegram:33");
    approve_a_repeat_in_a_bad_hour(cafe, phone);
}

/// The shop refunds but loses its answer, and the model has no words for the guest.
fn approve_a_repeat_in_a_bad_hour(cafe: &Cafe, phone: &mut Browser) {
    cafe.writes(33, "Refund 33");
    let again: String = until(240, "the next request", || held(cafe).pop());
    cafe.reads_times("33: Not done yet", 3);
    cafe.get("cut");
    cafe.get("mute");
    phone.click("cafe");
    phone.wait_for("refund: Declined");
    see(phone, "The same request was approved before.", "repeat-listed");
    phone.open(&format!("https://bots.test/#{again}"));
    see(phone, "Show the earlier request", "repeat");
    phone.click("Approve");
    phone.click("Approve now");
    phone.wait_for("Approved, but the outcome is unknown");
    see(phone, "Please tell the guest yourself.", "doubt");
    hears(cafe, "4711: Nobody knows whether a call of the tool refund was done.");
    hears(cafe, "4711: A guest may not have heard the outcome");
    phone.click("cafe");
    phone.wait_for("The outcome of an approved request is unknown");
    see(phone, "refund: Approved, but the outcome is unknown", "decided");
    assert!(!phone.shows("Failed") && !phone.shows("has failed") && !phone.shows("Cancelled"));
    phone.look(1280, 800, "light");
    see(phone, "Please tell the guest yourself.", "decided-desktop");
    let listed: String = cafe.ok("task list cafe --decided", "");
    assert!(listed.contains(" unknown ") && listed.contains("for telegram:44"), "{listed}");
}

pub(super) fn hold_a_task(cafe: &Cafe) {
    let cluster = &cafe.world.cluster;
    let [wanted, unwanted] = ["Repeat Later", "Repeat Never"]
        .map(|text| cluster.ok(&["task", "submit", BOT, text, "--confirm"]).trim().to_owned());
    assert_eq!(held(cafe).len(), 2);
    cluster.ok(&["task", "decline", &unwanted]);
    assert_eq!(cluster.ok(&["task", "approve", &wanted, "--wait"]).trim(), "Later");
    assert!(cluster.cli(&["task", "wait", &unwanted]).err.contains("[DECLINED]"));
    assert!(cluster.ok(&["task", "retry", &unwanted]).contains("needs a new approval"));
    cluster.ok(&["task", "decline", &unwanted]);
    let filtered = cluster.cli(&["task", "retry", &unwanted, "--state", "cancelled"]);
    assert!(filtered.err.contains("--needs-approval"), "{}", filtered.err);
    cluster.ok(&["task", "decline", &unwanted]);
    assert!(held(cafe).is_empty());
}
