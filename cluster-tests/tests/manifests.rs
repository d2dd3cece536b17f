//! Tests manifests: `apply` creates everything or nothing, `export` writes the present state, and
//! `delete` needs a confirmation.

use std::fs;

use cluster_tests::{
    CALM, Cluster, SHORT_TRIAL, Said,
    api::{SLEEP, connect, create},
    transcript,
};
use fleet_proto::{
    error::reason,
    v1::{
        BatchDeleteAgentsRequest, CreateAgentRequest, CreateFleetsAndAgentsRequest, Fleet,
        PlannedFleet, agent_service_client::AgentServiceClient,
    },
};

/// An agent in a manifest that runs until it is stopped.
const SLEEPS: &str = "{runtime: exec, command: [/bin/sleep, infinity]}";

fn run(cluster: &Cluster, verb: &str, text: &str) -> Said {
    cluster.cli_with(&[verb, "-f", "-"], text)
}

fn fleets(cluster: &Cluster) -> Vec<String> {
    let all = cluster.json(&["fleet", "list"]);
    let names = all["fleets"].as_array().expect("a list").iter();
    names.map(|fleet| fleet["name"].as_str().expect("a text").replace("fleets/", "")).collect()
}

/// Keeps the transcript in the manual as the commands print it.
#[test]
fn the_manual_shows_how_a_manifest_changes_agents() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, "fast");
    let path = cluster.shared().join("shop.yaml");
    let write = |agent: &str| {
        let agent = format!("{{runtime: exec, command: [/bin/sleep, infinity], {agent}}}");
        fs::write(&path, format!("fleets: {{shop: {{agents: {{worker: {agent}}}}}}}\n"))
            .expect("a file of ours");
    };
    let name = path.to_str().expect("a path of ours");
    let said = |verb: &str| {
        let said = cluster.cli(&[verb, name]);
        let text = (said.err + &said.out).replace(name, "shop.yaml");
        // The lines about the progress differ from run to run.
        let is_progress = |line: &&str| line.contains(" of fleet shop: ");
        text.lines().filter(|line| !is_progress(line)).collect::<Vec<_>>().join("\n") + "\n"
    };
    write("count: 2");
    let mut shown = said("apply");
    write("count: 3, priority: 5");
    for verb in ["plan", "apply", "plan"] {
        shown += &format!("\n$ fleet-cluster {verb} shop.yaml\n{}", said(verb));
    }
    transcript::check("guides/manifests.md", "fleet-cluster apply shop.yaml", &shown);
}

#[test]
fn nothing_is_made_when_one_thing_is_refused() {
    let cluster = Cluster::formed(1, CALM);
    let good = format!("  good:\n    agents:\n      a: {SLEEPS}\n");
    let wrong = [
        // Each manifest comes with the names that the error must contain.
        (format!("  t:\n    agents:\n      ok: {SLEEPS}\n      B: {SLEEPS}\n"), vec!["t/B"]),
        (format!("  T_t:\n    agents:\n      a: {SLEEPS}\n"), vec!["fleet T_t"]),
        (
            format!("  t:\n    config: {{plugins: {{}}}}\n    agents:\n      a: {SLEEPS}\n"),
            vec!["t/a: config", "plugins"],
        ),
        (
            "  t:\n    agents:\n      a: {runtime: exec}\n      b: {runtime: none}\n      \
             c: {runtime: exec, command: [x], ports: 5}\n      \
             d: {runtime: exec, command: [x], class: eager}\n      \
             e: {runtime: exec, command: [x], wants: {memory_bytes: 90000000000000}}\n"
                .into(),
            vec!["t/a: command", "t/b: runtime", "t/c: ports", "t/d: class", "t/e: "],
        ),
        (
            "  t:\n    agents:\n      \
             a: {runtime: exec, command: [x], wants: {memory_bytes: 90000000000000}}\n"
                .into(),
            vec!["t/a: ", "REQUEST_TOO_LARGE"],
        ),
    ];
    for (text, expected) in wrong {
        let manifest = format!("fleets:\n{good}{text}");
        let planned = run(&cluster, "plan", &manifest);
        let applied = run(&cluster, "apply", &manifest);
        for said in [&planned, &applied] {
            for name in &expected {
                assert!(said.err.contains(name), "wanted {name}: {said:?}");
            }
        }
        assert!(planned.code > 1 && applied.code != 0, "{planned:?} {applied:?}");
        assert!(applied.err.contains("nothing was created"), "{applied:?}");
        assert_eq!(fleets(&cluster), Vec::<String>::new(), "{manifest}");
    }
    let applied = run(&cluster, "apply", &format!("fleets:\n{good}"));
    assert_eq!(applied.code, 0, "the mended file is applied: {applied:?}");

    // The error lists existing agents that cannot change together with agents that are missing.
    let changed = good.replace("runtime: exec", "runtime: exec, class: pinned");
    let refused = run(&cluster, "apply", &format!("fleets:\n{changed}      new: {SLEEPS}\n"));
    assert_eq!(refused.code, 1, "{refused:?}");
    for expected in ["good/a", "its class", "stays on n1", "still missing: 1 agent"] {
        assert!(refused.err.contains(expected), "wanted {expected}: {refused:?}");
    }
    assert_eq!(cluster.json(&["agent", "list"])["agents"].as_array().unwrap().len(), 1);
}

#[test]
fn several_manifests_and_a_directory_are_one() {
    let cluster = Cluster::formed(1, CALM);
    let dir = cluster.shared().join("manifests");
    fs::create_dir_all(&dir).unwrap();
    let write = |name: &str, fleet: &str| {
        let path = dir.join(name);
        fs::write(&path, format!("fleets:\n  {fleet}:\n    agents:\n      a: {SLEEPS}\n")).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (one, two) = (write("one.yaml", "one"), write("two.yml", "two"));
    let planned = cluster.cli(&["plan", "-f", &one, "-f", &two]);
    assert!(planned.code == 1 && planned.out.contains("two/a"), "{planned:?}");
    assert!(planned.out.contains("on n1; runs /bin/sleep infinity"), "{planned:?}");
    write("three.yaml", "Three");
    let refused = cluster.cli(&["apply", dir.to_str().unwrap()]);
    assert!(refused.err.contains("three.yaml: fleet Three"), "{refused:?}");
    assert_eq!(fleets(&cluster), Vec::<String>::new());
    write("three.yaml", "three");
    assert_eq!(cluster.cli(&["apply", "-f", dir.to_str().unwrap()]).code, 0);
    assert_eq!(fleets(&cluster), ["one", "three", "two"]);
    let exported = cluster.ok(&["export", "two", "--fleet", "one"]);
    assert!(exported.contains("one:") && exported.contains("two:"), "{exported}");
    assert!(!exported.contains("three:"), "{exported}");
    assert_eq!(cluster.cli(&["export", "none"]).code, 4);
}

#[test]
fn many_agents_are_deleted_when_it_is_meant() {
    let cluster = Cluster::formed(1, CALM);
    let agents: String = (0..60).map(|n| format!("      a{n}: {SLEEPS}\n")).collect();
    let manifest = format!("fleets:\n  f:\n    agents:\n{agents}  empty:\n    agents: {{}}\n");
    let delete = |more: &[&str], text: &str| {
        cluster.cli_with(&[&["delete", "-f", "-"], more].concat(), text)
    };
    assert_eq!(run(&cluster, "apply", &manifest).code, 0);
    let refused = cluster.cli(&["fleet", "delete", "f"]);
    assert!(refused.code == 5 && refused.err.contains("--with-agents"), "{refused:?}");
    let refused = cluster.cli(&["fleet", "delete", "f", "--with-agents", "59"]);
    assert!(refused.code == 5 && refused.err.contains("--with-agents 60"), "{refused:?}");
    let refused = delete(&[], &manifest);
    assert!(refused.code == 2 && refused.err.contains("--with-agents 60"), "{refused:?}");
    let refused = delete(&["--with-agents", "61"], &manifest);
    assert!(refused.code == 5 && refused.err.contains("has 60 agents"), "{refused:?}");
    assert_eq!(cluster.json(&["agent", "list"])["agents"].as_array().unwrap().len(), 60);

    let some = format!("fleets:\n  f:\n    agents:\n      a7: {SLEEPS}\n");
    let deleted = delete(&["--with-agents", "1"], &some);
    assert!(deleted.code == 0 && deleted.err.contains("59 agents that"), "{deleted:?}");
    let first = cluster.json(&["fleet", "get", "f"])["fleet"]["uniqueId"].take();
    let own = ["fleet", "delete", "f", "--with-agents", "59", "--if-id", first.as_str().unwrap()];
    let deleted = cluster.cli(&own);
    assert_eq!(deleted.code, 0, "{deleted:?}");
    assert_eq!(fleets(&cluster), ["empty"]);
    let refused = run(&cluster, "apply", &manifest);
    assert!(refused.code == 5 && refused.err.contains("FLEET_HAS_REMAINS"), "{refused:?}");
    let adopted = cluster.cli_with(&["apply", "-f", "-", "--adopt"], &manifest);
    assert_eq!(adopted.code, 0, "{adopted:?}");
    let refused = cluster.cli_with(&["apply", "-f", "-", "--if-absent"], &manifest);
    assert!(refused.code == 5 && refused.err.contains("FLEET_EXISTS"), "{refused:?}");
    let late = ["fleet", "delete", "f", "--with-agents", "60", "--if-id", first.as_str().unwrap()];
    let refused = cluster.cli(&late);
    assert!(refused.code == 5 && refused.err.contains("ID_MISMATCH"), "{refused:?}");
    let deleted = delete(&["--yes"], &manifest);
    assert_eq!(deleted.code, 0, "{deleted:?}");
    assert_eq!(fleets(&cluster), Vec::<String>::new());
    assert_eq!(delete(&["--yes"], &manifest).code, 0, "once more is no fault");
}

#[test]
fn a_change_between_rehearsal_and_making_leaves_nothing_half_made() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "there"]);
    let path = cluster.context();
    cluster.beside(async move {
        let mut agents = AgentServiceClient::new(connect(&path, 1));
        let agent = CreateAgentRequest { parent: String::new(), ..create("a", &SLEEP) };
        let planned = |name: &str, is_new: bool| PlannedFleet {
            fleet_id: name.into(),
            fleet: is_new.then(Fleet::default),
            requests: vec![agent.clone()],
            adopt: false,
        };
        let call = |fleets: &[PlannedFleet], id: &str| CreateFleetsAndAgentsRequest {
            fleets: fleets.to_vec(),
            request_id: id.into(),
            ..CreateFleetsAndAgentsRequest::default()
        };
        for (second, why) in
            [(planned("there", true), "FLEET_EXISTS"), (planned("gone", false), "FLEET_NOT_FOUND")]
        {
            let request = call(&[planned("new", true), second], "");
            let refused = agents.create_fleets_and_agents(request).await.unwrap_err();
            assert_eq!(reason(&refused).as_deref(), Some(why), "{refused}");
        }
        let request = call(&[planned("new", true), planned("there", false)], "one");
        let made = agents.create_fleets_and_agents(request.clone()).await.unwrap().into_inner();
        let again = agents.create_fleets_and_agents(request).await.unwrap().into_inner();
        assert_eq!(made.agents.len(), 2);
        assert_eq!(made.agents[1].uid, again.agents[1].uid, "a repeated call is carried out once");
        let names = vec![made.agents[0].name.clone(), "fleets/new/agents/none".into()];
        let delete =
            BatchDeleteAgentsRequest { finish_tasks: false, names, request_id: "two".into() };
        agents.batch_delete_agents(delete.clone()).await.unwrap();
        agents.batch_delete_agents(delete).await.unwrap();
        let names = vec!["new/a".into()];
        let wrong = BatchDeleteAgentsRequest { names, ..BatchDeleteAgentsRequest::default() };
        let refused = agents.batch_delete_agents(wrong).await.unwrap_err();
        assert_eq!(reason(&refused).as_deref(), Some("INVALID_RESOURCE_NAME"), "{refused}");
    });
}
