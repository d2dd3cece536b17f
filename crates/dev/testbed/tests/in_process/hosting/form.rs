//! The form with which an owner edits a bot.

use fleet_proto::v1::agent::State;
use fleet_testbed::{Testbed, run, within};
use serde_json::{Value, json};

use super::{BOT, MANIFEST, Person, start};

fn with_token(persona: &str, token: &str) -> Value {
    json!({"name": BOT, "persona": persona,
        "channels": {"telegram": {"credentials": {"token": token}}}})
}

/// Returns the persona and the token that the host has.
fn in_force(bed: &Testbed) -> [String; 2] {
    let order = bed.node(1).assignment("f/a");
    let persona = order.spec.clone().unwrap().bot.unwrap().persona;
    [persona, order.secrets.as_ref().unwrap().values["chat"].clone()]
}

fn fail_next_start(bed: &Testbed) {
    bed.amend_reports("f/a", |report| {
        if report.starts == 2 && report.state() == State::Ready {
            report.set_state(State::CrashLooping);
        }
    });
}

impl Person {
    /// Waits until the latest change has a state, and returns the form.
    async fn form_in(&self, state: &str) -> Value {
        within(120, state, async || {
            let form = self.ok("Hosting/GetBotForm", json!({"name": BOT})).await["form"].take();
            (form["changeState"] == state).then_some(form)
        })
        .await
    }

    async fn edit_persona(&self, persona: &str) {
        self.ok("Hosting/EditBot", json!({"name": BOT, "persona": persona})).await;
        self.form_in("STATE_DONE").await;
    }

    async fn undo(&self) {
        self.ok("Hosting/UndoBotEdit", json!({"name": BOT})).await;
        self.form_in("STATE_DONE").await;
    }
}

#[test]
fn persona_and_token_arrive_with_one_restart_and_one_undo_takes_both_back() {
    run(async |bed| {
        let (admin, owner) = start(bed, MANIFEST).await;
        // A broken neighbour must not fail the edit.
        bed.amend_reports("f/b", |report| report.set_state(State::CrashLooping));
        bed.agents().create_agent(fleet_testbed::agent_request("f/b", |_| {})).await.unwrap();
        let mut edit = with_token("We open at 8.", " 1:second\n");
        edit["requestId"] = "same".into();
        edit["etag"] = "0".into();
        for _ in 0..2 {
            assert_eq!(
                owner.ok("Hosting/EditBot", edit.clone()).await["form"]["changeNumber"],
                "1"
            );
        }
        assert_eq!(owner.form_in("STATE_DONE").await["canUndo"], true);
        assert_eq!(in_force(bed), ["We open at 8.", "1:second"]);
        assert_eq!(bed.get_agent("f/a").await.starts, 2);
        let audit = admin.ok("Audit/ListAuditEntries", json!({})).await.to_string();
        assert!(audit.contains("spec.bot.persona") && !audit.contains("1:second"), "{audit}");
        edit["requestId"] = "other".into();
        owner.refused("Hosting/EditBot", edit, "ETAG_OUTDATED").await;

        owner.undo().await;
        assert_eq!(in_force(bed), ["We open at 9.", "1:first"]);
        owner.refused("Hosting/UndoBotEdit", json!({"name": BOT}), "NOTHING_TO_UNDO").await;
    });
}

#[test]
fn a_failed_edit_is_put_back_and_its_token_does_not_return() {
    run(async |bed| {
        let (_, owner) = start(bed, MANIFEST).await;
        fail_next_start(bed);
        owner.ok("Hosting/EditBot", with_token("We open at 8.", "1:wrong")).await;
        assert_eq!(owner.form_in("STATE_STOPPED").await["persona"], "We open at 8.");
        bed.wait_ready("f/a").await;
        assert_eq!(in_force(bed), ["We open at 9.", "1:first"]);
        owner.edit_persona("We open at 8.").await;
        assert_eq!(in_force(bed), ["We open at 8.", "1:first"]);

        // An edit overtakes an undo, and is undone as well.
        owner.ok("Hosting/UndoBotEdit", json!({"name": BOT})).await;
        owner.edit_persona("We open at 7.").await;
        owner.undo().await;
        assert_eq!(in_force(bed), ["We open at 9.", "1:first"]);
    });
}

#[test]
fn an_edit_opens_no_tool_and_touches_nothing_of_the_operator() {
    run(async |bed| {
        let (admin, owner) = start(bed, &MANIFEST.replace("#bot", "allow: shell")).await;
        let of_channel = |edit: Value| json!({"channels": {"telegram": edit}});
        for (mut edit, reason) in [
            (json!({"audience": "AUDIENCE_ME"}), "EDIT_NOT_ALLOWED"),
            (json!({"audience": "AUDIENCE_EVERYONE"}), "EDIT_NOT_ALLOWED"),
            (json!({"persona": "x".repeat(20_000)}), "BOT_INVALID"),
            (json!({"persona": ""}), "BOT_INVALID"),
            (json!({"channels": {"slack": {}}}), "BOT_INVALID"),
            (of_channel(json!({"invite": ["*"]})), "BOT_INVALID"),
            (of_channel(json!({"invite": ["@ada"]})), "BOT_INVALID"),
            (of_channel(json!({"credentials": {"MARK": "x"}})), "BOT_INVALID"),
            (with_token("Hi", "Your token: MARK"), "BOT_INVALID"),
            (with_token("Hi", "${MARK}"), "BOT_INVALID"),
        ] {
            edit["name"] = BOT.into();
            assert!(!owner.refused("Hosting/EditBot", edit, reason).await.contains("MARK"));
        }
        owner.edit_persona("We open at 8.").await;
        // The operator takes the shell away. Neither an undo nor a correction brings it back.
        admin.apply(&MANIFEST.replace("#fleet", "secrets: [chat]")).await;
        let edit = json!({"name": BOT, "persona": "Hi"});
        owner.refused("Hosting/EditBot", edit, "CHANGE_IN_THE_WAY").await;
        owner.refused("Hosting/UndoBotEdit", json!({"name": BOT}), "NOTHING_TO_UNDO").await;
        owner.refused("Hosting/EditBot", with_token("Hi", "1:x"), "EDIT_NOT_ALLOWED").await;
    });
}

#[test]
fn an_audience_that_cannot_work_is_refused_in_the_owners_words() {
    for (channel, offered, words) in [
        ("web: {}", 1, "audience: must be everyone"),
        ("telegram: {token: chat}", 2, "audience: has nobody in telegram"),
    ] {
        run(async move |bed| {
            let manifest: String = MANIFEST
                .replace("audience: invited", "audience: everyone")
                .replace("telegram: {token: chat, me: 4711, invited: 4712}", channel);
            let (_, owner) = start(bed, &manifest).await;
            let shown: Value = owner.ok("Hosting/GetBotForm", json!({"name": BOT})).await;
            assert_eq!(shown["form"]["audiences"].as_array().unwrap().len(), offered, "{shown}");
            let edit: Value = json!({"name": BOT, "audience": "AUDIENCE_INVITED"});
            let refusal: String = owner.refused("Hosting/EditBot", edit, "BOT_INVALID").await;
            assert!(refusal.contains(words), "{refusal}");
        });
    }
}

#[test]
fn a_manifest_keeps_an_edit_unless_it_changes_that_key() {
    run(async |bed| {
        let (admin, owner) = start(bed, MANIFEST).await;
        let plan =
            async |text: &str| admin.ok("Manifest/PlanManifest", json!({"manifest": text})).await;
        let warns = async |text: &str, key: &str| {
            let warning = format!("has edited `bot.{key}`, and the manifest overwrites");
            plan(text).await["notes"].to_string().contains(&warning)
        };
        assert!(!warns(&MANIFEST.replace('9', "10"), "persona").await);
        let invite = json!({"name": BOT, "channels": {"telegram": {"invite": ["4713"]}}});
        owner.ok("Hosting/EditBot", invite).await;
        owner.edit_persona("We open at 8.").await;
        owner.edit_persona("We open at 7.").await;
        owner.undo().await;
        // The fleet forgets the changes of the owner.
        for number in 0..=fleet_types::limits::FINISHED_CHANGES_MAX {
            let fleet = json!({"name": "fleets/f", "labels": {"n": number.to_string()}});
            admin.ok("Change/UpdateFleet", json!({"fleet": fleet, "updateMask": "labels"})).await;
        }
        admin.ok("Change/RestartFleet", json!({"fleet": "fleets/f"})).await;
        admin.ok("Wait/WaitForChange", json!({"fleet": "fleets/f"})).await;
        assert_ne!(plan(MANIFEST).await["hasChanges"], true, "the edits stay");
        assert!(!warns(MANIFEST, "persona").await && !warns(MANIFEST, "audience").await);
        let (later, others) = (MANIFEST.replace('9', "10"), MANIFEST.replace("4712", "4714"));
        assert!(warns(&later, "persona").await && !warns(&later, "audience").await);
        assert!(warns(&others, "audience").await && !warns(&others, "persona").await);
        admin.apply(&MANIFEST.replace("#bot", "guest_messages_per_day: 50")).await;
        admin.ok("Wait/WaitForChange", json!({"fleet": "fleets/f"})).await;
        assert_eq!(in_force(bed)[0], "We open at 8.");
        let reset = json!({"manifest": MANIFEST, "reset": true});
        let notes = admin.ok("Manifest/PlanManifest", reset).await["notes"].to_string();
        assert_eq!(notes.matches("the manifest overwrites").count(), 2, "{notes}");
        admin.apply(MANIFEST).await;
        admin.ok("Wait/WaitForChange", json!({"fleet": "fleets/f"})).await;
        assert!(!warns(&MANIFEST.replace('9', "8"), "persona").await);
        let leaving = later.replace("#bot", "leave_to_owner: [persona, audience]");
        assert_ne!(plan(&leaving).await["hasChanges"], true);
        let wrong = json!({"manifest": MANIFEST.replace("#bot", "leave_to_owner: allow")});
        admin.refused("Manifest/PlanManifest", wrong, "an owner edits no `allow`").await;
        admin.apply(&later).await;
        assert!(!warns(&MANIFEST.replace('9', "11"), "persona").await);
    });
}

#[test]
fn a_failed_edit_does_not_come_back_with_a_manifest() {
    run(async |bed| {
        let (admin, owner) = start(bed, MANIFEST).await;
        let apply = async |limit: u32| {
            let keys =
                format!("leave_to_owner: persona\n          guest_messages_per_day: {limit}");
            admin.apply(&MANIFEST.replace("#bot", &keys)).await;
            admin.ok("Wait/WaitForChange", json!({"fleet": "fleets/f"})).await;
        };
        fail_next_start(bed);
        owner.ok("Hosting/EditBot", with_token("We open at 8.", "1:wrong")).await;
        owner.form_in("STATE_STOPPED").await;
        bed.wait_ready("f/a").await;
        apply(50).await;
        assert_eq!(in_force(bed), ["We open at 9.", "1:first"]);
        owner.edit_persona("We open at 7.").await;
        apply(60).await;
        assert_eq!(in_force(bed), ["We open at 7.", "1:first"]);
        owner.refused("Hosting/UndoBotEdit", json!({"name": BOT}), "operator has changed").await;
    });
}
