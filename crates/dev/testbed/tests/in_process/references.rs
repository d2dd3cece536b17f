//! `plan` refuses references that no node could fill, and notes those that nothing fills.

use fleet_proto::v1::{PlanManifestRequest, manifest_service_client::ManifestServiceClient};
use fleet_testbed::{Testbed, run};

const EXEC: &str = "runtime: exec, command: [server], ports: 2";

/// Returns the notes about references, or the refusal, for a fleet with one agent.
async fn plan(bed: &Testbed, agent: &str) -> Result<Vec<String>, String> {
    let manifest = format!(
        "fleets: {{f: {{secrets: [pw], environment: {{SHARED: x}}, \
         agents: {{a: {{secret_environment: {{PW: pw}}, {agent}}}}}}}}}"
    );
    let request = PlanManifestRequest { manifest, ..Default::default() };
    let planned = ManifestServiceClient::new(bed.admin()).plan_manifest(request).await;
    let mut notes = planned.map_err(|it| it.message().to_owned())?.into_inner().notes;
    notes.retain(|it| it.contains("refers to") || it.contains("its config has $"));
    Ok(notes)
}

#[test]
fn only_references_that_a_node_can_fill_are_accepted() {
    run(async |bed| {
        let expand = |value: &str| format!("config: {{fleet-cluster: {{expand: {{{value}}}}}}}");
        let good = expand("A: '$PW $SHARED $OWN $HOME $FLEET_URL ${PORT_BASE+1}'");
        assert_eq!(plan(bed, &format!("{EXEC}, env: {{OWN: y}}, {good}")).await, Ok(vec![]));
        let proxied = format!("{EXEC}, allowed_hosts: [a.example], {}", expand("A: $HTTPS_PROXY"));
        assert_eq!(plan(bed, &proxied).await, Ok(vec![]));
        for (value, said) in [
            ("A: $HTTPS_PROXY", "the agent has no variable HTTPS_PROXY"),
            ("A: $PX", "fleet-cluster.expand.A: the agent has no variable PX"),
            ("A: '${PORT_BASE+2}'", "none of the agent's 2 ports"),
            ("PORT_BASE: '1'", "fleet-cluster sets it"),
        ] {
            let why = plan(bed, &format!("{EXEC}, {}", expand(value))).await.unwrap_err();
            assert!(why.contains(said), "{why}");
        }
        let bot = "runtime: nanobot, bot: {channels: {telegram: {token: pw, me: 1}}}";
        let why = plan(bed, &format!("{bot}, {}", expand("BOT_TELEGRAM_TOKEN: x"))).await;
        assert!(why.as_ref().is_err_and(|it| it.contains("is set by `bot`")), "{why:?}");
    });
}

#[test]
fn a_build_needs_the_inputs_and_variables_that_it_states() {
    run(async |bed| {
        let files = "files: {app/list: {text: a}, seed: {text: b, write: once}}";
        let agent = |build: &str| format!("{EXEC}, {files}, build: {{command: make, {build}}}");
        let good = agent("inputs: [app, app/list], variables: [PW, SHARED]");
        assert_eq!(plan(bed, &good).await, Ok(vec![]));
        for (build, said) in [
            ("inputs: [absent]", "\"absent\" is not among the agent's files"),
            ("inputs: ['app/*']", "without a pattern"),
            ("inputs: [seed]", "without `once`"),
            ("variables: [NOPE]", "the agent lacks NOPE"),
        ] {
            let why = plan(bed, &agent(build)).await.unwrap_err();
            assert!(why.contains(said), "{why}");
        }
    });
}

#[test]
fn references_that_nothing_fills_get_a_note() {
    run(async |bed| {
        let variable = |value: &str| format!("{EXEC}, env: {{A: '{value}'}}");
        let probe =
            |words: &str| format!("{EXEC}, config: {{probe: {{kind: command, command: {words}}}}}");
        let gateway = |value: &str| {
            format!("runtime: nanobot, config: {{providers: {{openai: {{apiKey: '{value}'}}}}}}")
        };
        for (agent, said) in [
            (variable("$PORT_BASE"), Some("the variable A refers to PORT_BASE")),
            (variable("db://app:${PW}@x"), Some("move A to `fleet-cluster.expand`")),
            (variable("${UNKNOWN}"), Some("refers to UNKNOWN")),
            (variable("$2b$12$Word costs 5$"), None),
            (probe("[ping, $PORT_BASE]"), Some("probe.command refers to $PORT_BASE")),
            (probe("[sh, -c, 'ping $PORT_BASE']"), None),
            (gateway("${PX}"), Some("has ${PX}, but the agent has no such variable")),
            (gateway("$PW"), Some("write ${PW}")),
            (gateway("${PW} ${SHARED} ${FLEET_KEY} $${PX}"), None),
        ] {
            let notes: Vec<String> = plan(bed, &agent).await.unwrap();
            assert_eq!(notes.len(), usize::from(said.is_some()), "{agent}: {notes:?}");
            assert!(said.is_none_or(|said| notes[0].contains(said)), "{notes:?}");
        }
    });
}

/// Only plans, because a gateway with this setting would try the machine's socket of Docker.
#[test]
fn a_plan_warns_of_the_sandbox_of_openclaw() {
    run(async |bed| {
        for (agents, owner) in [
            ("defaults: {sandbox: {mode: all}}", Some("defaults")),
            ("entries: {b: {sandbox: {mode: non-main, backend: podman}}}", Some("entries.b")),
            ("defaults: {sandbox: {mode: 'off'}}", None),
            ("defaults: {sandbox: {backend: ssh}}, entries: {b: {sandbox: {mode: all}}}", None),
        ] {
            let manifest = format!(
                "fleets: {{f: {{config: {{agents: {{{agents}}}}}, \
                 agents: {{a: {{runtime: openclaw}}}}}}}}"
            );
            let request = PlanManifestRequest { manifest, ..Default::default() };
            let planned = ManifestServiceClient::new(bed.admin()).plan_manifest(request).await;
            let notes: Vec<String> = planned.unwrap().into_inner().notes;
            let note = notes.iter().find(|it| it.contains("own sandbox cannot work here"));
            assert_eq!(note.is_some(), owner.is_some(), "{agents}: {notes:?}");
            if let (Some(note), Some(owner)) = (note, owner) {
                assert!(note.contains(&format!("agents.{owner}.sandbox.mode")), "{note}");
            }
        }
    });
}
