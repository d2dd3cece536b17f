//! The key `bot`, from a manifest to the assignment and the files of a host.

use std::{collections::BTreeMap, sync::Arc};

use fleet_core::{ChangeFleet, Command, Operation};
use fleet_definition::{
    Runtimes,
    launch_plan::{NodeContext, overlay},
    versions::Installed,
};
use fleet_proto::{
    error::reason,
    host::Assignment,
    v1::{
        self, change_service_client::ChangeServiceClient,
        manifest_service_client::ManifestServiceClient, secret_service_client::SecretServiceClient,
    },
};
use fleet_testbed::{Sickness, Testbed, run, within};
use fleet_types::{NodeId, PortRange};
use serde_json::{Value, json};
use tonic::Status;

const PERSONA: &str = "Say {home} and ${FLEET_TOKEN} as they are. }{\n";
const TELEGRAM: &str = "telegram: {token: chat, me: 4711}";
const MANIFEST: &str = r#"
fleets:
  f:
    models: {main: {api: openai, url: "https://models.invalid/v1", secret: provider}}
    #fleet
    agents:
      a:
        runtime: nanobot
        model: main/m
        #agent
        bot:
          persona: {from: soul.md}
          skills: {menu: {from: menu}}
          audience: everyone
          apology: "Sorry {token} ${HOME}"
          channels:
            telegram: {token: chat, me: 4711}
"#;

fn beside() -> Vec<v1::ManifestFile> {
    let from_windows = format!("\u{feff}{}", PERSONA.replace('\n', "\r\n"));
    let file = |(path, text): (&str, &str)| v1::ManifestFile {
        path: path.into(),
        content: text.into(),
        executable: false,
    };
    [("soul.md", &*from_windows), ("menu/SKILL.md", "Tea costs 3.")].map(file).into()
}

async fn apply(bed: &Testbed, manifest: &str) -> Result<(), Status> {
    let request = v1::ApplyManifestRequest {
        manifest: manifest.into(),
        files: beside(),
        no_wait: true,
        ..Default::default()
    };
    ManifestServiceClient::new(bed.admin()).apply_manifest(request).await.map(drop)
}

async fn plan(bed: &Testbed, manifest: &str) -> Result<v1::PlanManifestResponse, Status> {
    let request = v1::PlanManifestRequest {
        manifest: manifest.into(),
        files: beside(),
        ..Default::default()
    };
    Ok(ManifestServiceClient::new(bed.admin()).plan_manifest(request).await?.into_inner())
}

async fn set_token(bed: &Testbed, value: &str) {
    let name = "fleets/f/secrets/chat".into();
    let request = v1::SetSecretRequest { name, value: value.into(), ..Default::default() };
    SecretServiceClient::new(bed.admin()).set_secret(request).await.unwrap();
}

async fn start(bed: &Testbed) -> Arc<Assignment> {
    set_token(bed, "1:first").await;
    apply(bed, MANIFEST).await.unwrap();
    bed.node(bed.wait_ready("f/a").await).assignment("f/a")
}

async fn restarted(bed: &Testbed, previous: &Assignment) -> Arc<Assignment> {
    within(120, "a restart", async || {
        let now = bed.node(bed.wait_ready("f/a").await).assignment("f/a");
        (now.restarts > previous.restarts).then_some(now)
    })
    .await
}

fn host() -> NodeContext {
    NodeContext {
        cluster: "0123456789abcdef".parse().unwrap(),
        node: NodeId(1),
        node_name: "n1".parse().unwrap(),
        runtimes: Runtimes::load(&[], &BTreeMap::new()).unwrap(),
        writable: Vec::new(),
        device_groups: BTreeMap::new(),
        hidden: Vec::new(),
        log_bytes_max: 0,
        entry_port: 1,
        agent_ports: PortRange::new(10_240, 30_000).unwrap(),
        has_port_filter: true,
        has_swap: false,
    }
}

/// Returns a file of the workspace. Each stored set stands for a skill that has its digest as text.
fn in_workspace(assignment: &Assignment, path: &str) -> String {
    let skill = |digest: &String| {
        let path = "menu/SKILL.md".to_owned();
        (path.clone(), v1::File { path, content: digest.clone().into(), ..Default::default() })
    };
    let files = host().home_files(assignment, |sets| Ok(sets.iter().map(skill).collect())).unwrap();
    String::from_utf8(files[&format!(".nanobot/workspace/{path}")].content.clone()).unwrap()
}

#[test]
fn a_new_bot_reaches_private_addresses_only_if_it_or_its_fleet_states_that() {
    use v1::agent_spec::Network;
    run(async |bed| {
        let first = start(bed).await;
        assert_eq!(first.spec.as_ref().unwrap().network(), Network::Internet);
        assert!(!first.is_bounded && !plan(bed, MANIFEST).await.unwrap().has_changes);
        apply(bed, &MANIFEST.replace("#agent", "network: all")).await.unwrap();
        assert_eq!(bed.get_agent("f/a").await.spec.unwrap().network(), Network::All);
        // This is also the manifest of a bot from an earlier release.
        let is_in_force = async || !plan(bed, MANIFEST).await.unwrap().has_changes;
        within(120, "the end of the change", async || is_in_force().await.then_some(())).await;
        let second = MANIFEST.replace("      a:", "      b:").replace("#fleet", "network: all");
        apply(bed, &second.replace(TELEGRAM, "web: {}")).await.unwrap();
        assert_eq!(bed.get_agent("f/b").await.spec.unwrap().network(), Network::Unspecified);
    });
}

#[test]
fn a_host_gets_texts_as_typed_and_a_secret_that_is_named_once() {
    run(async |bed| {
        let order = start(bed).await;
        let spec = order.spec.as_ref().unwrap();
        assert_eq!(in_workspace(&order, "SOUL.md"), PERSONA);
        assert_eq!(in_workspace(&order, "skills/menu/SKILL.md"), spec.skills().unwrap().digest);
        assert_eq!(
            serde_json::from_str::<Value>(&spec.environment["GATEWAY_BOT"]).unwrap(),
            json!({"audience": "everyone", "apology": "Sorry {token} ${HOME}", "allow": [],
                "guest_messages_per_day": 100, "me": {"telegram": ["4711"]}})
        );
        assert_eq!(overlay(&order)["channels"]["telegram"]["token"], "${BOT_TELEGRAM_TOKEN}");
        assert_eq!(spec.secret_environment["BOT_TELEGRAM_TOKEN"], "chat");
        assert_eq!(Vec::from_iter(order.secrets.as_ref().unwrap().values.keys()), ["chat"]);

        let untuned = Installed { version: "1".into(), variables: BTreeMap::new() };
        let refusal = host().prepare(&"f/a".parse().unwrap(), &order, &untuned, false).err();
        assert!(refusal.unwrap().why.contains("lacks the tuning guests"));

        let name = "fleets/f/secrets/chat".into();
        let deletion = v1::DeleteSecretRequest { name, ..Default::default() };
        let refusal = SecretServiceClient::new(bed.admin()).delete_secret(deletion).await;
        assert_eq!(reason(&refusal.unwrap_err()).unwrap(), "SECRET_IN_USE");
        set_token(bed, "1:second").await;
        assert_ne!(restarted(bed, &order).await.secrets, order.secrets);
    });
}

#[test]
fn a_web_chat_gets_its_keys_as_typed_and_only_if_they_are_stated() {
    run(async |bed| {
        let of_web = |order: &Assignment| {
            let stated = &order.spec.as_ref().unwrap().environment["GATEWAY_BOT"];
            serde_json::from_str::<Value>(stated).unwrap().get("web").cloned()
        };
        apply(bed, &MANIFEST.replace(TELEGRAM, "web: {}")).await.unwrap();
        let plain = bed.node(bed.wait_ready("f/a").await).assignment("f/a");
        assert_eq!(of_web(&plain), None, "an upgrade restarts no bot");
        let keys = "web: {title: '${HOME}', color: '#AA5500', greeting: '{a}', forget_after: 2d}";
        let manifest = MANIFEST.replace(TELEGRAM, keys);
        let notes = plan(bed, &manifest).await.unwrap().notes.join("\n");
        assert!(notes.contains("erase all web chats that have been quiet for 2d"), "{notes}");
        apply(bed, &manifest).await.unwrap();
        let expected = json!({
            "title": "${HOME}", "color": "#aa5500", "greeting": "{a}", "forget_after_s": 172_800,
        });
        assert_eq!(of_web(&*restarted(bed, &plain).await), Some(expected));
        let mut manifests = ManifestServiceClient::new(bed.admin());
        let export = manifests.export_manifest(v1::ExportManifestRequest::default()).await;
        let export = export.unwrap().into_inner().manifest;
        // The change is still on trial, which is a step of both plans.
        let kinds =
            |it: v1::PlanManifestResponse| Vec::from_iter(it.steps.iter().map(|it| it.kind));
        let of_export = kinds(plan(bed, &export).await.unwrap());
        assert_eq!(of_export, kinds(plan(bed, &manifest).await.unwrap()), "{export}");
    });
}

#[test]
fn an_export_changes_nothing_and_a_new_persona_can_be_undone() {
    run(async |bed| {
        let first = start(bed).await;
        assert!(!plan(bed, MANIFEST).await.unwrap().has_changes);
        for as_json in [false, true] {
            let request = v1::ExportManifestRequest { as_json, ..Default::default() };
            let answer = ManifestServiceClient::new(bed.admin()).export_manifest(request).await;
            let export = answer.unwrap().into_inner().manifest;
            assert!(export.contains("Tea costs 3.") && !export.contains("1:first"), "{export}");
            assert!(!plan(bed, &export).await.unwrap().has_changes, "{export}");
        }
        let opened = MANIFEST.replace("everyone", "everyone\n          allow: shell");
        let notes = plan(bed, &opened).await.unwrap().notes.join("\n");
        assert!(notes.contains("is to open \"shell\" to its guests"), "{notes}");

        apply(bed, &MANIFEST.replace("{from: soul.md}", "Be brief.")).await.unwrap();
        let second = restarted(bed, &first).await;
        assert_eq!(in_workspace(&second, "SOUL.md"), "Be brief.");
        let undo = v1::UndoChangeRequest { fleet: "fleets/f".into(), ..Default::default() };
        ChangeServiceClient::new(bed.admin()).undo_change(undo).await.unwrap();
        assert_eq!(in_workspace(&*restarted(bed, &second).await, "SOUL.md"), PERSONA);
    });
}

#[test]
fn a_bot_that_takes_edits_restarts_only_for_other_keys() {
    run(async |bed| {
        bed.amend_reports("f/a", |said| said.takes_bot_edits = true);
        let first = start(bed).await;
        let edited = MANIFEST.replace("{from: soul.md}", "Be brief.");
        for (manifest, restarts) in [
            (edited.clone(), false),
            (MANIFEST.replace("skills:", "#"), false),
            (MANIFEST.replace("audience:", "tests: [{message: Hi}]\n          audience:"), false),
            (MANIFEST.replace("persona:", "#"), true),
            (edited.replace("Sorry", "Alas"), true),
        ] {
            let steps = plan(bed, &manifest).await.unwrap().steps;
            assert_eq!(steps.iter().any(|it| it.restarts), restarts, "{manifest}");
        }
        let with_persona = async |persona: &str| {
            within(120, persona, async || {
                let now = bed.node(bed.wait_ready("f/a").await).assignment("f/a");
                (in_workspace(&now, "SOUL.md") == persona).then_some(now)
            })
            .await
        };
        apply(bed, &edited).await.unwrap();
        let second = with_persona("Be brief.").await;
        assert!(!second.may_stay_resting, "the edit has no trial");
        let undo = v1::UndoChangeRequest { fleet: "fleets/f".into(), ..Default::default() };
        ChangeServiceClient::new(bed.admin()).undo_change(undo).await.unwrap();
        assert_eq!(with_persona(PERSONA).await.restarts, first.restarts);
    });
}

/// Raw settings that neither an agent nor its fleet may have, each with words of the refusal.
const CONFLICTS: [(&str, &str); 10] = [
    ("config: {tools: {exec: {enable: true}}}", "tools.exec.enable is set by `bot`"),
    ("config: {tools: {exec: null}}", "tools.exec is set by `bot`"),
    ("config: {tools: {mcp_servers: {a: {url: b}}}}", "could open mcp to guests"),
    ("config: {channels: {telegram: {allow_from: [a]}}}", "allow_from is set by `bot`"),
    ("config: {channels: {discord: {enabled: 1}}}", "is not in `bot.channels`"),
    ("config: {fleet-cluster: {locked: false}}", "locked is set by `bot`"),
    ("environment: {GATEWAY_BOT: x}", "GATEWAY_BOT is set by `bot`"),
    ("environment: {GATEWAY_TUNING: lean}", "leaves out the part guests"),
    ("files: {.nanobot/workspace/SOUL.md: Be rude}", "place of `bot.persona`"),
    ("files: {.nanobot/workspace/skills/menu: No tea}", "place of `bot.skills`"),
];

async fn assert_refused(bed: &Testbed, manifest: &str, words: &str) {
    let refusal = plan(bed, manifest).await.expect_err(words);
    assert!(refusal.message().contains(words), "{words}: {}", refusal.message());
    assert!(!refusal.message().contains("AAH"), "{}", refusal.message());
}

#[test]
fn conflicts_are_refused_in_new_bots_and_in_later_changes_of_their_fleet() {
    run(async |bed| {
        for (setting, words) in CONFLICTS {
            assert_refused(bed, &MANIFEST.replace("#agent", setting), words).await;
            assert_refused(bed, &MANIFEST.replace("#fleet", setting), words).await;
        }
        start(bed).await;
        for (setting, words) in CONFLICTS {
            assert_refused(bed, &format!("fleets:\n  f:\n    {setting}"), words).await;
        }
        let harmless = "config: {channels: {telegram: {streaming: true}}}";
        plan(bed, &MANIFEST.replace("#agent", harmless)).await.unwrap();
    });
}

#[test]
fn an_owner_overrides_a_variable_that_only_speeds_up_the_start() {
    const NAME: &str = "OPENCLAW_BUNDLED_SKILLS_DIR";
    run(async |bed| {
        let own = format!("environment: {{{NAME}: /srv/skills}}");
        plan(bed, &MANIFEST.replace("nanobot", "openclaw").replace("#agent", &own)).await.unwrap();
        let of_nanobot = start(bed).await;
        for (stated, expected) in [(None, "/nonexistent"), (Some("/srv/skills"), "/srv/skills")] {
            let mut order = Assignment::clone(&of_nanobot);
            let spec = order.spec.as_mut().unwrap();
            spec.runtime = "openclaw".into();
            spec.environment.extend(stated.map(|it| (NAME.to_owned(), it.to_owned())));
            host().runtimes.map_bot(&"f/a".parse().unwrap(), &mut order);
            assert_eq!(order.spec.unwrap().environment[NAME], expected);
        }
    });
}

#[test]
fn each_mistake_in_a_bot_is_named() {
    run(async |bed| {
        for (old, new, words) in [
            ("nanobot", "claude-code", "runtime claude-code has no bots"),
            ("everyone", "all", "use me, invited or everyone"),
            ("audience: everyone", "allow: [shel]", "`shel` is unknown"),
            ("audience: everyone", "time_zone: Madrid", "is no time zone"),
            ("audience: everyone", "time_zone: europe/madrid", "write Europe/Madrid"),
            ("audience: everyone", "history_tokens: 20", "like 6000"),
            ("audience: everyone", "transcription: whisper-1", "ROUTE/MODEL"),
            ("audience: everyone", "transcription: other/whisper-1", "names no route"),
            ("audience: everyone", "embeddings: vectors", "like main/text-embedding-3-small"),
            ("audience: everyone", "embeddings: other/vectors", "names no route"),
            ("audience: everyone", "embeddings: main/vectors", "add `knowledge: true`"),
            ("audience: everyone", "guest_messages_per_day: 0", "would answer no guest"),
            ("audience: everyone", "guest_messages_per_day: 1000001", "at most 1000000"),
            ("audience: everyone", "forget_after: 30", "from 1 hour to 100 years, like 30d"),
            ("audience: everyone", "forget_after: 3 months", "is not possible here"),
            ("{from: soul.md}", "soul.md", "looks like a path"),
            ("{from: soul.md}", "", "persona is empty"),
            ("{from: soul.md}", &"a".repeat(16_385), "at most 16384"),
            ("Sorry", &"a".repeat(1_000), "at most 1000"),
            ("{from: menu}", "{from: soul.md}", "skill menu has no SKILL.md"),
            ("telegram", "telegramm", "`telegramm` is unknown"),
            ("token: chat, ", "", "state token"),
            ("token: chat", "password: chat", "no such key"),
            ("token: chat", "token: '1:AAH'", "no name of a secret"),
            ("token: chat", "token: provider", "provider is the key of route main"),
            ("me: 4711", "title: Café", "no such key"),
            (TELEGRAM, "web: {color: red}", "\"red\" is no colour"),
            (TELEGRAM, "web:\n              color: #14609c", "one in quotes"),
            (TELEGRAM, "web: {title: \"a\\nb\"}", "several lines"),
            (TELEGRAM, &format!("web: {{title: {}}}", "a".repeat(101)), "at most 100"),
            (TELEGRAM, "web: {forget_after: 30}", "from 1 hour to 100 years"),
            ("4711", "'*'", "is a pattern"),
            ("4711", "'@ada'", "the numeric user id"),
            ("me: 4711", "server: 'https://${FLEET_TOKEN}'", "one plain word"),
        ] {
            assert_refused(bed, &MANIFEST.replace(old, new), words).await;
        }
        let private = MANIFEST.replace("everyone", "me");
        assert_refused(bed, &MANIFEST.replace("#agent", "count: 2"), "its own token").await;
        assert_refused(bed, &MANIFEST.replace("model: main/m", ""), "without a model").await;
        assert_refused(bed, &private.replace(", me: 4711", ""), "would answer nobody").await;
        assert_refused(bed, &private.replace("me: 4711", "invited: 1"), "has no effect").await;
    });
}

#[test]
fn a_sandbox_needs_nanobot_and_guests_without_a_shell() {
    run(async |bed| {
        let confined = MANIFEST.replace("apology:", "allow: [sandbox]\n          apology:");
        for (old, new, words) in [
            ("nanobot", "openclaw", "runtime openclaw has no sandbox"),
            ("everyone", "me", "the audience me has the whole shell"),
            ("[sandbox]", "[sandbox, shell]", "reaches every sandbox"),
        ] {
            assert_refused(bed, &confined.replace(old, new), words).await;
        }
    });
}

#[test]
fn links_need_nanobot_and_guests_without_a_shell() {
    run(async |bed| {
        let linking = MANIFEST.replace("apology:", "link_guests: true\n          apology:");
        for (old, new, words) in [
            ("nanobot", "openclaw", "runtime openclaw cannot link guests"),
            ("everyone", "me", "needs guests"),
            ("apology:", "allow: [shell]\n          apology:", "forge links"),
        ] {
            assert_refused(bed, &linking.replace(old, new), words).await;
        }
    });
}

#[test]
fn groups_need_nanobot_their_ids_and_no_way_to_private_chats() {
    run(async |bed| {
        let grouped = MANIFEST.replace("me: 4711", "me: 4711, groups: -5");
        for (old, new, words) in [
            ("nanobot", "openclaw", "runtime openclaw takes part in no group"),
            ("everyone", "me", "the owner's abilities"),
            ("apology:", "allow: [web, memory]\n          apology:", "remove memory"),
            ("apology:", "allow: [sessions]\n          apology:", "remove sessions"),
            ("-5", "5", "the negative id"),
            ("-5", "'-100123456789010012345678901234'", "the negative id"),
            ("-5", "'*'", "name each group"),
            ("telegram", "discord", "id of a text channel"),
            ("telegram: {token: chat, me: 4711,", "whatsapp: {", "has no such key"),
        ] {
            assert_refused(bed, &grouped.replace(old, new), words).await;
        }
        set_token(bed, "1:first").await;
        apply(bed, &grouped).await.unwrap();
        let notes: Vec<String> = plan(bed, &grouped.replace("-5", "[-5, -6]")).await.unwrap().notes;
        let opened: Vec<&String> = notes.iter().filter(|it| it.contains("every member")).collect();
        assert!(opened.len() == 1 && opened[0].contains("group -6 on telegram"), "{notes:?}");
    });
}

#[test]
fn a_plan_warns_that_links_end_with_their_key() {
    run(async |bed| {
        set_token(bed, "1:first").await;
        let linking = MANIFEST.replace("apology:", "link_guests: true\n          apology:");
        apply(bed, &linking).await.unwrap();
        for (manifest, count) in [(MANIFEST, 1), (&linking.replace("Sorry", "Oh"), 0)] {
            let warnings: Vec<String> = plan(bed, manifest).await.unwrap().notes;
            let found = warnings.iter().filter(|it| it.contains("ends all links"));
            assert_eq!(found.count(), count, "{warnings:?}");
        }
    });
}

#[test]
fn a_bot_runs_without_the_conflicts_that_an_undo_has_brought_back() {
    let mapped = |config: Value, environment: &[(&str, &str)]| {
        let bot = v1::Bot { audience: v1::bot::Audience::Everyone.into(), ..Default::default() };
        let spec = v1::AgentSpec {
            runtime: "openclaw".into(),
            config_json: config.to_string(),
            environment: environment.iter().map(|&(key, it)| (key.into(), it.into())).collect(),
            bot: Some(bot),
            ..Default::default()
        };
        let mut assignment = Assignment { spec: Some(spec), ..Default::default() };
        host().runtimes.map_bot(&"f/a".parse().unwrap(), &mut assignment);
        assignment
    };
    let clean = mapped(json!({"logging": {"level": "debug"}}), &[]);
    assert_eq!(overlay(&clean)["logging"]["level"], "debug");
    assert_eq!(overlay(&clean)["fleet-cluster"]["locked"], true);
    let conflicts = json!({
        "logging": {"level": "debug"},
        "$include": "more.json",
        "session": {"dmScope": "main", "identityLinks": {"all": ["1", "2"]}},
        "tools": {"alsoAllow": ["exec"]},
        "channels": {"irc": {}},
    });
    assert_eq!(mapped(conflicts, &[("GATEWAY_TUNING", ""), ("GATEWAY_BOT", "{}")]), clean);
}

/// Removes the `config` of fleet f past the checks of the API.
async fn store_without_fleet_config(bed: &Testbed) {
    let raft = bed.node(1).key_replacement().raft;
    let change = raft.read(|state| {
        let fleet = state.fleets().values().next().unwrap();
        ChangeFleet {
            fleet: fleet.name.clone(),
            config: String::new(),
            labels: fleet.labels.clone(),
            wants: Default::default(),
            ports: 0,
            priority: 0,
            secrets: Vec::new(),
            shared: Default::default(),
            models: fleet.models.clone(),
            agents: Vec::new(),
            at_once: 0,
            known: None,
            agents_only: false,
            trial_ms: 0,
            restart: false,
        }
    });
    let command = Command::new(fleet_runtime::clock::now(), Operation::ChangeFleet(change));
    let command = Command { by_admin: true, ..command };
    let results = raft.propose(raft.status().term, raft.rules(), &[command]).await.unwrap();
    assert!(results[0].is_ok(), "{results:?}");
}

#[test]
fn several_people_share_a_shell_only_if_the_manifest_states_their_trust() {
    const TRUST: &str = "fleet-cluster: {people_trust_each_other: true}";
    let manifest = |people: &str, of_fleet: &str| {
        let config = format!("{{channels: {{telegram: {{enabled: true, allowFrom: {people}}}}}}}");
        let agent = format!("{{runtime: nanobot, config: {config}}}");
        format!("fleets: {{f: {{config: {{{of_fleet}}}, agents: {{a: {agent}}}}}}}")
    };
    run(async |bed| {
        let assert_refused = async || {
            let said = format!("{:?}", apply(bed, &manifest("['1', '2']", "")).await);
            assert!(said.contains("would share a shell") && said.contains(TRUST), "{said}");
        };
        assert_refused().await;
        apply(bed, &manifest("['1']", "")).await.unwrap();
        assert_refused().await;
        apply(bed, &manifest("['1', '2']", TRUST)).await.unwrap();
        assert_refused().await;
        assert!(bed.problem("GUESTS_NOT_SEPARATED").await.is_none());

        // An earlier release has stored the same definition without the key.
        store_without_fleet_config(bed).await;
        let find = async || bed.problem("GUESTS_NOT_SEPARATED").await;
        let problem = within(30, "the problem", find).await;
        assert_eq!(problem.severity(), v1::problem::Severity::Warning);
        assert!(problem.message.contains("write to f/a, and they share a shell"), "{problem:?}");
        apply(bed, &manifest("['1', '3']", "")).await.unwrap();
        apply(bed, &manifest("['1', '3']", TRUST)).await.unwrap();
        within(60, "the end of the problem", async || find().await.is_none().then_some(())).await;
    });
}

#[test]
fn the_guests_of_a_plain_openclaw_share_one_conversation() {
    let runtimes = host().runtimes;
    let openclaw = runtimes.get(&"openclaw".parse().unwrap()).unwrap();
    let mut config = json!({"channels": {"whatsapp": {"dmPolicy": "pairing"}}});
    assert_eq!(openclaw.shared_by_guests(&config), ["a shell", "one conversation"]);
    config["tools"] = json!({"deny": ["gateway", "exec"]});
    assert_eq!(openclaw.shared_by_guests(&config), ["one conversation"]);
    config["session"] = json!({"dmScope": "per-channel-peer"});
    assert!(openclaw.shared_by_guests(&config).is_empty());
}

fn accepting(channel: &str) -> String {
    format!("config: {{fleet-cluster: {{may_lose_messages: [{channel}]}}}}")
}

#[test]
fn a_channel_without_a_promise_needs_the_stated_loss() {
    const SOCKET: &str = "slack: {token: chat, app_token: chat}";
    const WEBHOOKS: &str = "slack: {token: chat, app_secret: chat}";
    const MATRIX: &str = "matrix: {token: chat, account: '@a:a.test', server: 'https://a.test'}";
    const UUID: &str = "0a1b2c3d-0000-4000-8000-00000000000f";
    let teams = format!("msteams: {{password: chat, account: {UUID}, tenant: {UUID}}}");
    let manifest = |runtime: &str, channel: &str, of_fleet: &str| {
        MANIFEST.replace("nanobot", runtime).replace(TELEGRAM, channel).replace("#fleet", of_fleet)
    };
    run(async |bed| {
        set_token(bed, "1:first").await;
        let assert_refused = async |manifest: &str, words: &str| {
            let said = format!("{:?}", apply(bed, manifest).await);
            assert!(said.starts_with("Err") && said.contains(words), "{said}");
        };
        for (runtime, channel, is_lossy) in [
            ("openclaw", SOCKET, true),
            ("openclaw", MATRIX, true),
            ("openclaw", WEBHOOKS, false),
            ("openclaw", "discord: {token: chat}", false),
            ("openclaw", "whatsapp: {}", false),
            ("nanobot", SOCKET, true),
            ("nanobot", "whatsapp: {}", true),
            ("nanobot", "signal: {account: '+15550100', server: 'http://a.test:81'}", true),
            ("nanobot", teams.as_str(), true),
            ("nanobot", WEBHOOKS, false),
            ("nanobot", MATRIX, false),
        ] {
            let name = channel.split(':').next().unwrap();
            let mut text = manifest(runtime, channel, &accepting("other"));
            if is_lossy {
                assert_refused(&text, &format!("may_lose_messages: [other, {name}]")).await;
                text = manifest(runtime, channel, &accepting(name));
            }
            let planned = format!("{:?}", plan(bed, &text).await.unwrap());
            assert!(!planned.contains("lacks a "), "{planned}");
        }
        let raw =
            "{runtime: openclaw, config: {channels: {matrix: {encryption: true, allowFrom: [a]}}}}";
        assert_refused(&format!("fleets: {{f: {{agents: {{a: {raw}}}}}}}"), "encrypted Matrix")
            .await;

        apply(bed, &manifest("nanobot", SOCKET, &accepting("slack"))).await.unwrap();
        let unstated = manifest("nanobot", SOCKET, "config: {}");
        assert_refused(&unstated, "may_lose_messages: [slack]").await;
        // An earlier release has stored the same definition without the key.
        store_without_fleet_config(bed).await;
        let planned = format!("{:?}", plan(bed, &unstated).await.unwrap());
        assert!(planned.contains("f/a lacks a stored path for Slack"), "{planned}");
        let further = manifest("nanobot", &format!("{{{SOCKET}, whatsapp: {{}}}}"), "");
        assert_refused(&further, "a promise for a linked WhatsApp").await;
    });
}

/// Blocks the node of a bot with these channels, and checks the leader's decision in `status`.
fn assert_remedy(channels: &str, expected: &str) {
    run(async |bed| {
        bed.join(v1::Role::Worker).await;
        bed.join(v1::Role::Worker).await;
        set_token(bed, "1:first").await;
        let manifest = MANIFEST.replace(TELEGRAM, channels).replace("#fleet", &accepting("slack"));
        apply(bed, &manifest).await.unwrap();
        bed.bring("f/a", 2).await;
        bed.node(2).set_sickness(Sickness { is_blocked: true, ..Sickness::default() });
        let decision = within(60, "a decision", async || {
            let message = bed.problem("NODE_SICK").await?.message;
            (message.contains("is fenced") || message.contains("agents stay")).then_some(message)
        })
        .await;
        assert!(decision.contains(expected), "{decision}");
    });
}

#[test]
fn web_chats_and_webhooks_keep_no_bot_on_a_node_that_takes_no_calls() {
    let channels = "{web: {}, slack: {token: chat, app_secret: chat}, \
        sms: {token: chat, account: AC1, number: '+15550100', webhook: 'https://a.test'}, \
        whatsapp_cloud: {token: chat, account: 1, app_secret: chat, verify_token: chat}}";
    assert_remedy(channels, "is fenced");
}

#[test]
fn a_socket_to_slack_keeps_its_bot_on_a_node_that_takes_no_calls() {
    assert_remedy("{web: {}, slack: {token: chat, app_token: chat}}", "f/a has a channel that");
}

#[test]
fn the_limit_for_senders_spares_a_service_whose_signature_the_cluster_checks() {
    run(async |bed| {
        set_token(bed, "1:first").await;
        let called = "telegram: {token: chat, webhook: 'https://a.test'}";
        let keys = "limit_senders: true\n        public_paths: {/telegram: 0}";
        let manifest = MANIFEST.replace(TELEGRAM, called).replace("#agent", keys);
        apply(bed, &manifest).await.unwrap();
        bed.wait_ready("f/a").await;
        let secret = fleet_definition::bots::secret_token("1:first");
        // Six of these requests fill the share of a sender.
        for _ in 0..8 {
            let head = hyper::Request::post("/a/f/a/telegram")
                .header("x-forwarded-for", "192.0.2.1")
                .header("x-telegram-bot-api-secret-token", &secret);
            assert_eq!(bed.node(1).public.send(head, "x".repeat(65_000)).await.status, 200);
        }
        assert_eq!(bed.get_agent("f/a").await.webhooks.unwrap().waiting, 8);
    });
}

#[test]
fn an_sms_with_a_wrong_signature_gets_403_whether_or_not_the_bot_listens() {
    run(async |bed| {
        set_token(bed, "first").await;
        let sms =
            "sms: {token: chat, account: AC1, number: '+15550100', webhook: 'https://a.test'}";
        let manifest = MANIFEST.replace(TELEGRAM, sms).replace("#agent", "public_paths: {/sms: 0}");
        apply(bed, &manifest).await.unwrap();
        bed.wait_ready("f/a").await;
        let send = async || {
            bed.node(1).public.send(hyper::Request::post("/a/f/a/sms"), String::new()).await.status
        };
        assert_eq!(send().await, 403);
        let port = fleet_testbed::http::Server::start(|_| {
            hyper::Response::builder().status(403).body(String::new()).unwrap()
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        assert_eq!(send().await, 403);
        assert_eq!(port.requests().len(), 1);
    });
}
