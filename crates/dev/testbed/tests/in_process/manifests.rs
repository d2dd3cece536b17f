//! Manifests through `ManifestService`.

use fleet_client::{Link, wait::duration, with_token};
use fleet_proto::{
    error::{metadata, reason},
    v1::{
        self, ApplyManifestRequest, ExportManifestRequest, GrantRole, ManifestFile, ManifestStep,
        PlanManifestRequest, Role, agent::State, audit_service_client::AuditServiceClient,
        manifest_service_client::ManifestServiceClient,
    },
};
use fleet_testbed::{Testbed, run, within};
use tonic::Status;

const MANIFEST: &str = "
fleets:
  f:
    agents:
      a: {runtime: command, command: [/bin/cat], priority: -1}
      web: {runtime: command, command: [/bin/cat], count: 2}
";

struct User(ManifestServiceClient<Link>);

fn request(manifest: &str) -> ApplyManifestRequest {
    ApplyManifestRequest { manifest: manifest.into(), ..Default::default() }
}

fn in_words(steps: &[ManifestStep]) -> String {
    let steps: Vec<_> = steps.iter().map(|it| format!("{:?} {}", it.kind(), it.subject)).collect();
    steps.join(", ")
}

impl User {
    fn admin(bed: &Testbed) -> Self {
        Self(ManifestServiceClient::new(with_token(bed.admin(), None)))
    }

    async fn deployer(bed: &Testbed, node: usize) -> Self {
        let token = bed.grant("ci", GrantRole::Deployer, &["f"]).await;
        Self(ManifestServiceClient::new(bed.node(node).with_token(&token)))
    }

    async fn send(&self, request: ApplyManifestRequest) -> Result<String, Status> {
        Ok(in_words(&self.0.clone().apply_manifest(request).await?.into_inner().steps))
    }

    async fn apply(&self, manifest: &str) -> Result<String, Status> {
        self.send(request(manifest)).await
    }

    async fn prune(&self, manifest: &str, count: u32) -> Result<String, Status> {
        self.send(ApplyManifestRequest { prune: Some(count), ..request(manifest) }).await
    }

    async fn plan(&self, manifest: &str) -> Result<String, Status> {
        let request = PlanManifestRequest { manifest: manifest.into(), ..Default::default() };
        Ok(in_words(&self.0.clone().plan_manifest(request).await?.into_inner().steps))
    }

    async fn export(&self, as_json: bool) -> String {
        let request = ExportManifestRequest { as_json, ..Default::default() };
        self.0.clone().export_manifest(request).await.unwrap().into_inner().manifest
    }
}

#[track_caller]
fn assert_refused(answer: Result<String, Status>, expected_reason: &str, words: &str) {
    let refusal = answer.unwrap_err();
    assert_eq!(reason(&refusal).as_deref(), Some(expected_reason), "{}", refusal.message());
    assert!(refusal.message().contains(words), "{words}: {}", refusal.message());
}

async fn audit(bed: &Testbed) -> Vec<String> {
    let request = v1::ListAuditEntriesRequest::default();
    let listed = AuditServiceClient::new(bed.admin()).list_audit_entries(request).await.unwrap();
    listed.into_inner().entries.iter().map(|it| format!("{} {}", it.caller, it.action)).collect()
}

#[test]
fn the_cluster_becomes_as_the_manifest_says_and_a_repeat_changes_nothing() {
    run(async |bed| {
        let user = User::admin(bed);
        let created = "CreateFleet f, CreateAgent f/a, CreateAgent f/web-1, CreateAgent f/web-2";
        assert_eq!(user.plan(MANIFEST).await.unwrap(), created);
        assert_eq!(user.apply(MANIFEST).await.unwrap(), created);
        assert_eq!(bed.get_agent("f/web-2").await.state(), State::Ready);
        assert_eq!(user.apply(MANIFEST).await.unwrap(), "");
        assert_eq!(
            audit(bed).await,
            ["certificate CreateFleetsAndAgents", "certificate ClaimFleets"]
        );

        let changed = MANIFEST.replace("-1", "-2, open_ports: [0]").replace("t: 2", "t: 3");
        assert_eq!(user.apply(&changed).await.unwrap(), "CreateAgent f/web-3, UpdateAgent f/a");
        let labelled = changed.replace("    agents:", "    labels: {team: a}\n    agents:");
        assert_eq!(user.apply(&labelled).await.unwrap(), "UpdateFleet f");
        bed.stop_agent("f/a").await;
        assert_eq!(user.apply(&changed).await.unwrap(), "", "label and stop stay");

        let started = changed.replace("open_ports: [0]", "stopped: false");
        let fixed = started.replace("count: 3", "count: 3, class: pinned");
        assert_refused(user.apply(&fixed).await, "MANIFEST_INVALID", "keeps its class");
        assert_eq!(user.apply(&started).await.unwrap(), "UpdateAgent f/a, StartAgent f/a");
        let stopped = started.replace("false", "true");
        assert_eq!(user.apply(&stopped).await.unwrap(), "StopAgent f/a");
    });
}

#[test]
fn agents_are_pruned_only_with_their_number_and_after_their_successors_work() {
    run(async |bed| {
        let user = User::admin(bed);
        user.apply(MANIFEST).await.unwrap();
        let renamed = MANIFEST.replace("web:", "new:");
        assert_refused(user.prune(&renamed, 1).await, "PRUNE_COUNT_WRONG", "f/web-1, f/web-2");
        assert_eq!(user.plan(MANIFEST).await.unwrap(), "");
        bed.amend_reports("f/new-2", |report| report.set_state(State::CrashLooping));
        for no_wait in [false, true] {
            let request = ApplyManifestRequest { prune: Some(2), no_wait, ..request(&renamed) };
            assert_refused(user.send(request).await, "AGENT_FAILED", "has deleted nothing");
        }
        let repeated = user.apply(&renamed).await.unwrap_err();
        assert_eq!(metadata(&repeated, "agent").as_deref(), Some("fleets/f/agents/new-2"));
        let fewer = renamed.replace("count: 2", "count: 1");
        let deleted = "DeleteAgent f/new-2, DeleteAgent f/web-1, DeleteAgent f/web-2";
        bed.amend_reports("f/new-2", |_| {});
        assert_eq!(user.prune(&fewer, 3).await.unwrap(), deleted);
        assert_eq!(user.prune(&fewer, 3).await.unwrap(), "");
    });
}

#[test]
fn a_repeat_fails_while_an_agent_is_not_ready_or_a_change_stays_stopped() {
    run(async |bed| {
        let user = User::admin(bed);
        let slow = MANIFEST.replace("  f:", "  slow:");
        bed.amend_reports("slow/a", |report| report.set_state(State::Starting));
        user.send(ApplyManifestRequest { no_wait: true, ..request(&slow) }).await.unwrap();
        for manifest in [slow.clone(), slow.replace("count: 2", "count: 3")] {
            let request = ApplyManifestRequest { timeout: duration(5), ..request(&manifest) };
            assert_refused(user.send(request).await, "WAIT_TIMED_OUT", "slow/a");
        }

        user.apply(MANIFEST).await.unwrap();
        let changed = MANIFEST.replace("/bin/cat", "/bin/tac");
        user.send(ApplyManifestRequest { no_wait: true, ..request(&changed) }).await.unwrap();
        let stop = v1::StopChangeRequest { fleet: "fleets/f".into(), ..Default::default() };
        let mut changes = v1::change_service_client::ChangeServiceClient::new(bed.admin());
        changes.stop_change(stop).await.unwrap();
        let more = changed.replace("count: 2", "count: 5");
        assert_refused(user.apply(&more).await, "CHANGE_FAILED", "the same values: 3 agents");
        assert_eq!(user.plan(&changed).await.unwrap(), "StaysStopped f");
    });
}

#[test]
fn a_manifest_has_the_rights_and_the_bounds_of_its_caller() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        let fleets = "fleets: {f: {bounds: {agents: 3}}, other: {}}";
        User::admin(bed).apply(fleets).await.unwrap();
        let user = User::deployer(bed, 2).await;
        let both = format!("{MANIFEST}  other: {{}}");
        let route = "fleets: {f: {models: {m: {api: openai, agent: other/a}}}}";
        for (manifest, expected, words) in [
            (both.as_str(), "NOT_ALLOWED", "covers only fleet f"),
            (route, "NOT_ALLOWED", "other/a"),
            ("fleets: {f: {bounds: {agents: 9}}}", "BOUND_NEEDS_ADMIN", "admin"),
            ("fleets: {f: {bounds: {}}}", "BOUND_NEEDS_ADMIN", "admin"),
            (&MANIFEST.replace("count: 2", "count: 3"), "BOUND_EXCEEDED", "agents"),
        ] {
            assert_refused(user.plan(manifest).await, expected, words);
            assert_refused(user.apply(manifest).await, expected, words);
        }
        assert!(user.apply(MANIFEST).await.unwrap().starts_with("CreateAgent f/a"));
        let own: Vec<_> = audit(bed).await.into_iter().filter(|it| it.starts_with("ci ")).collect();
        assert_eq!(own, ["ci CreateFleetsAndAgents", "ci ClaimFleets"]);
        let exported = user.export(false).await;
        assert!(exported.contains("web-2") && !exported.contains("other"), "{exported}");
    });
}

#[test]
fn a_grant_that_ends_during_the_wait_prunes_nothing() {
    run(async |bed| {
        let user = User::deployer(bed, 1).await;
        user.apply(MANIFEST).await.unwrap();
        let renamed = MANIFEST.replace("web:", "new:");
        let revoke = async {
            let exists = async || user.export(false).await.contains("new-1").then_some(());
            within(5, "the new agents", exists).await;
            bed.revoke("ci").await;
        };
        let (answer, ()) = tokio::join!(user.prune(&renamed, 2), revoke);
        assert_eq!(answer.unwrap_err().code(), tonic::Code::Unauthenticated);
        assert!(!bed.get_agent("f/web-1").await.deleting);
    });
}

#[test]
fn a_new_agent_that_is_stopped_during_its_trial_fails_the_call() {
    run(async |bed| {
        let user = User::admin(bed);
        let stop = async {
            let exists = async || user.export(false).await.contains("web-1").then_some(());
            within(5, "the new agents", exists).await;
            bed.stop_agent("f/a").await;
        };
        let request = ApplyManifestRequest { trial: duration(30), ..request(MANIFEST) };
        let (answer, ()) = tokio::join!(user.send(request), stop);
        assert_refused(answer, "AGENT_FAILED", "f/a");
    });
}

#[test]
fn files_come_only_from_the_call_and_survive_an_export() {
    run(async |bed| {
        let user = User::admin(bed);
        let own = tempfile::NamedTempFile::new().unwrap();
        let manifest = |from: &str| {
            format!("fleets: {{f: {{env: {{A: $PATH}}, files: {{in: {{from: '{from}'}}}}}}}}")
        };
        for path in [own.path().to_str().unwrap(), "Cargo.toml", "."] {
            assert_refused(user.apply(&manifest(path)).await, "MANIFEST_INVALID", "reads no path");
        }
        let files = ["skills/a.md", "./skills/b/c", "skills-old/left", "skills/.git/left"]
            .map(|path| ManifestFile { path: path.into(), content: vec![0xff], executable: true });
        user.send(ApplyManifestRequest { files: files.into(), ..request(&manifest("skills/")) })
            .await
            .unwrap();
        for as_json in [false, true] {
            let exported = user.export(as_json).await;
            for expected in ["in/a.md", "in/b/c", "/w==", "executable", "$PATH"] {
                assert!(exported.contains(expected), "{expected}: {exported}");
            }
            assert!(!exported.contains("left"), "{exported}");
            assert_eq!(user.plan(&exported).await.unwrap(), "");
        }
    });
}

#[test]
fn a_manifest_beyond_the_limits_is_refused_before_any_step() {
    run(async |bed| {
        let user = User::admin(bed);
        let agents = |count: usize, keys: &str| {
            let entry = |number| format!("a{number}: {{runtime: exec, {keys}}}, ");
            format!("fleets: {{f: {{agents: {{{}}}}}}}", (0..count).map(entry).collect::<String>())
        };
        let doubled: String =
            (1..40).map(|n| format!("x-{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect();
        let file =
            ManifestFile { path: "big".into(), content: vec![0; 1 << 20], executable: false };
        for (manifest, words) in [
            (String::new(), "is empty"),
            (agents(2, "count: 5001"), "one call takes at most 10000"),
            (agents(1, &format!("count: 9999, files: {}", "x".repeat(999))), "what agents share"),
            (agents(17, "files: {a: {from: big}}"), "all uses of `from`"),
            (format!("x-0: &a0 1\n{doubled}"), "more than 250000 values"),
            (format!("[{}]", "1,".repeat(500_000)), "punctuation marks"),
            ("- ".repeat(100_000), "nested"),
            ("{\"a\":".repeat(100_000), "nest"),
        ] {
            let request = ApplyManifestRequest { files: vec![file.clone()], ..request(&manifest) };
            assert_refused(user.send(request).await, "MANIFEST_INVALID", words);
        }
        assert_refused(user.apply(&" ".repeat(5 << 20)).await, "MANIFEST_TOO_LARGE", "4194304");
        for (request, field) in [
            (ApplyManifestRequest { timeout: duration(0), ..request(MANIFEST) }, "timeout: "),
            (ApplyManifestRequest { trial: duration(90_000), ..request(MANIFEST) }, "trial: "),
            (ApplyManifestRequest { files: vec![file; 2], ..request(MANIFEST) }, "files[1].path"),
        ] {
            assert_refused(user.send(request).await, "MANIFEST_INVALID", field);
        }
        assert!(audit(bed).await.is_empty());
    });
}

#[test]
fn no_mistyped_runtime_and_no_local_home_costs_a_running_agent_its_files() {
    run(async |bed| {
        let user = User::admin(bed);
        let with =
            |keys: &str| format!("fleets: {{f: {{agents: {{a: {{command: [cat], {keys}}}}}}}}}");
        user.apply(&with("runtime: command")).await.unwrap();
        for runtime in ["comand", "COMMAND"] {
            let refusal = user.plan(&with(&format!("runtime: {runtime}"))).await.unwrap_err();
            assert!(refusal.message().contains("there is no runtime"), "{refusal}");
        }
        assert_eq!(user.plan(&with("runtime: exec")).await.unwrap(), "CannotChangeAgent f/a");

        let local: String = with("runtime: command, home: local");
        assert_refused(user.apply(&local).await, "HOME_MODE_INVALID", "stop the agent first");
        bed.stop_agent("f/a").await;
        user.apply(&local).await.unwrap();
        bed.start_agent("f/a").await;
        user.apply(&with("runtime: command, home: local, priority: -1")).await.unwrap();
    });
}

#[test]
fn a_manifest_keeps_the_keys_that_an_upgrade_may_have_set() {
    run(async |bed| {
        let user = User::admin(bed);
        let manifest = |of_fleet: &str, of_route: &str| {
            let route = format!("api: openai, url: 'http://provider.invalid', {of_route}");
            format!("fleets: {{f: {{models: {{m: {{{route}}}}}, {of_fleet}}}}}")
        };
        let keys = ["chat_repeats: never", "trials_ignore_chats: true"].join(", ");
        user.apply(&manifest(&keys, "refusals_skip_fallbacks: true")).await.unwrap();
        assert_eq!(user.apply(&manifest("", "")).await.unwrap(), "");
        let exported = user.export(false).await;
        for key in keys.split(", ").chain(["refusals_skip_fallbacks: true"]) {
            assert!(exported.contains(key), "{key}: {exported}");
        }
        for (of_fleet, of_route, key) in [
            ("trials_ignore_chats: false", "", "trials_ignore_chats"),
            ("", "refusals_skip_fallbacks: false", "refusals_skip_fallbacks"),
        ] {
            assert_eq!(user.apply(&manifest(of_fleet, of_route)).await.unwrap(), "UpdateFleet f");
            assert!(!user.export(false).await.contains(key), "{key} stays");
        }
    });
}
