//! Tests changes of agents that run, from the command line to the processes.

use cluster_tests::{CALM, Cluster, SHORT_TRIAL, Said, until};

/// Returns a manifest of four agents that run `command`.
fn manifest(command: &str) -> String {
    format!(
        "fleets:\n  f:\n    agents:\n      web: {{runtime: exec, count: 4, command: [{command}]}}\n"
    )
}

fn pids(cluster: &Cluster) -> Vec<u64> {
    let agents =
        cluster.json(&["agent", "list", "f"])["agents"].as_array().cloned().expect("a list");
    agents.iter().map(|agent| agent["pid"].as_u64().expect("a number")).collect()
}

#[test]
fn a_manifest_changes_agents_one_after_the_other() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, CALM);
    let run = |verb: &[&str], text: &str| cluster.cli_with(&[verb, &["-f", "-"]].concat(), text);
    let first = manifest("/bin/sleep, infinity");
    assert_eq!(run(&["apply"], &first).code, 0);
    let before = until(30, "four agents", || {
        let pids = pids(&cluster);
        (pids.len() == 4 && !pids.contains(&0)).then_some(pids)
    });

    let cheap = first.replace("count: 4", "count: 4, priority: 5");
    let applied = run(&["apply"], &cheap);
    assert!(applied.code == 0 && applied.err.contains("priority: no restart"), "{applied:?}");
    assert_eq!(pids(&cluster), before, "no agent restarts for a priority");
    let again = run(&["apply"], &cheap);
    assert!(again.code == 0 && again.err.contains("nothing would change"), "{again:?}");

    // One agent has the wrong command first, and gets the previous one back.
    let wrong = run(&["apply"], &manifest("/bin/false"));
    assert!(wrong.code == 1 && wrong.err.contains("has stopped"), "{wrong:?}");
    let changed = pids(&cluster).iter().zip(&before).filter(|(now, before)| now != before).count();
    assert!(changed <= 1, "{changed} agents were restarted");
    let planned = run(&["plan"], &manifest("/bin/false"));
    assert!(planned.code == 1 && planned.out.contains("stays stopped"), "{planned:?}");
    let undone = cluster.cli(&["change", "undo", "f"]);
    assert_eq!(undone.code, 0, "{undone:?}");
    let status = cluster.ok(&["change", "status", "f"]);
    assert!(status.contains("done"), "{status}");
    assert_eq!(run(&["plan"], &cheap).code, 0, "all is as before");
}

#[test]
fn a_good_definition_reaches_every_agent_once() {
    let cluster = Cluster::hosts(3).timers(SHORT_TRIAL).form(3, CALM);
    let apply = |word: &str| {
        let command = format!("sh, -c, 'echo {word}; exec sleep infinity'");
        let applied = cluster.cli_with(&["apply", "-f", "-"], &manifest(&command));
        assert_eq!(applied.code, 0, "{applied:?}");
    };
    apply("one");
    for number in 1..=4 {
        cluster.wait_ready(&format!("f/web-{number}"), 1, 60);
    }
    apply("two");
    for number in 1..=4 {
        let name = format!("f/web-{number}");
        assert_eq!(cluster.agent(&name)["starts"], 2, "{name}");
        assert!(cluster.ok(&["agent", "logs", &name]).ends_with("two\n"), "{name}");
    }
}

#[test]
fn an_agent_changes_only_in_what_is_typed() {
    let cluster = Cluster::hosts(1).timers(SHORT_TRIAL).form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec", "-e", "A=1", "-e", "B=2", "--"];
    cluster.ok(&[&create[..], &["/bin/sleep", "infinity"]].concat());
    let dry = cluster.ok(&["agent", "update", "f/a", "--env", "B=3", "--dry-run"]);
    assert!(dry.contains("environment: restarts"), "{dry}");
    let updated = cluster.cli(&["agent", "update", "f/a", "--env", "B=3", "--memory", "64M"]);
    assert!(updated.code == 0 && updated.out.contains("runs on n1"), "{updated:?}");
    let spec = cluster.agent("f/a")["spec"].clone();
    assert_eq!((&spec["environment"]["A"], &spec["environment"]["B"]), (&"1".into(), &"3".into()));
    assert_eq!(spec["limits"]["memoryBytes"], "67108864");
    let wrong = cluster.cli(&["agent", "update", "f/a", "--", "/bin/false"]);
    assert!(wrong.code == 1 && wrong.err.contains("has its previous definition"), "{wrong:?}");
    let fixed = cluster.cli(&["agent", "update", "f/a", "--ports", "64"]);
    assert!(fixed.code == 5 && fixed.err.contains("FIELD_FIXED"), "{fixed:?}");
    let fleet = ["fleet", "update", "f", "--label", "team=a"];
    assert!(cluster.ok(&fleet).contains("go on as they are"));
}

/// Returns the number of starts of each agent of fleet `f`.
fn starts(cluster: &Cluster) -> Vec<u64> {
    let agents = cluster.json(&["agent", "list", "f"])["agents"].as_array().cloned().unwrap();
    agents.iter().map(|agent| agent["starts"].as_u64().unwrap_or(0)).collect()
}

/// Runs a command whose words are separated by spaces.
fn typed(cluster: &Cluster, line: &str) -> Said {
    cluster.cli(&line.split(' ').collect::<Vec<_>>())
}

#[test]
fn a_stopped_change_stays_stopped_until_somebody_means_it() {
    let cluster = Cluster::hosts(1).timers("change_trial_ms = 300").form(1, CALM);
    let file = |value: u8| {
        manifest("/bin/sleep, infinity")
            .replace("count", &format!("environment: {{V: {value}}}, count"))
    };
    assert_eq!(cluster.cli_with(&["apply", "-"], &file(1)).code, 0);
    assert_eq!(cluster.cli_with(&["apply", "-", "--no-wait", "--trial", "1h"], &file(2)).code, 0);
    until(30, "the first agent", || (starts(&cluster) == [2, 1, 1, 1]).then_some(()));
    assert!(typed(&cluster, "change stop f").out.contains("change resume f 1"));
    assert!(cluster.ok(&["events", "--fleet", "f"]).contains("an operator stopped it"));

    let dry = typed(&cluster, "agent update f/web-2 --label note=x --dry-run");
    assert_eq!(dry.out.trim(), "f/web-2: labels: no restart");
    let label = typed(&cluster, "agent update f/web-2 --label note=x");
    assert!(
        label.code == 0 && label.err.contains("change 1 of fleet f stays stopped"),
        "{label:?}"
    );
    assert_eq!(typed(&cluster, "fleet update f --label team=a").code, 0);
    let same = typed(&cluster, "agent update f/web-3 --env V=2");
    assert!(same.code == 1 && same.err.contains("change resume f 1"), "{same:?}");
    let again = cluster.cli_with(&["apply", "-"], &file(2));
    assert!(again.code == 1 && again.err.contains("change 1 of fleet f has stopped"), "{again:?}");
    assert_eq!(starts(&cluster), [2, 1, 1, 1]);

    let sheet = cluster.ok(&["agent", "get", "f/web-3"]);
    assert!(sheet.contains("environment.V (change 1 has stopped)"), "{sheet}");
    let export = typed(&cluster, "export f");
    assert!(export.err.contains("not in force: environment.V for f/web-2, f/web-3"), "{export:?}");
    let in_force = cluster.json(&["export", "f", "--in-force"]);
    assert_eq!(in_force["fleets"]["f"]["agents"]["web-3"]["environment"]["V"], "1");

    let restart = typed(&cluster, "fleet restart f --at-once 3");
    assert!(restart.code == 0 && restart.out.contains("rolling restart: restarts"), "{restart:?}");
    assert_eq!(starts(&cluster), [3, 2, 2, 2]);
    assert_eq!(cluster.ok(&["agent", "exec", "f/web-3", "--", "printenv", "V"]), "1\n");
    let dry = typed(&cluster, "change undo f --dry-run").out;
    assert!(dry.contains("would take back change 1 of fleet f: environment.V"), "{dry}");
    assert_eq!(typed(&cluster, "change undo f").code, 0);
    assert_eq!(starts(&cluster), [4, 2, 2, 2]);
    let history = cluster.ok(&["change", "history", "f"]);
    assert!(history.contains("undone") && history.contains("undo of change 1"), "{history}");
}

#[test]
fn a_new_key_passes_a_failed_edit() {
    let cluster = Cluster::hosts(1).timers("change_trial_ms = 1000").form(1, CALM);
    let set = |value: &str| cluster.cli_with(&["secret", "set", "f/k"], value);
    let held =
        |agent: &str| cluster.ok(&["agent", "exec", agent, "--", "sh", "-c", "cat $FLEET_SECRETS"]);
    assert_eq!(set("old\n").code, 0);
    cluster.ok(&["fleet", "create", "f", "--secret", "k"]);
    ["f/a", "f/b"].into_iter().for_each(|agent| cluster.create_sleeper(agent));
    // On a busy machine, the report of the exit can come after a short trial.
    let failed = typed(&cluster, "agent update f/a --trial 30s -- false");
    assert!(failed.code == 1 && failed.err.contains("exit code 1"), "{failed:?}");
    let new = set("new\n");
    assert_eq!(new.code, 0, "{new:?}");
    let undone = typed(&cluster, "change undo f");
    assert!(undone.err.contains("taking back change 1 of fleet f: command of f/a"), "{undone:?}");
    assert!(held("f/a").contains("new") && held("f/b").contains("new"));
    let listed = cluster.json(&["secret", "list", "f"])["secrets"][0].clone();
    assert_eq!(listed["agentsByVersion"], serde_json::json!({"2": 2}));

    let before = pids(&cluster);
    let same = set("new\n");
    assert!(same.code == 0 && same.out.contains("is unchanged"), "{same:?}");
    assert_eq!(pids(&cluster), before);

    assert_eq!(typed(&cluster, "fleet update f --remove-secret k").code, 0);
    cluster.ok(&["secret", "delete", "f/k"]);
    let refused = typed(&cluster, "change undo f");
    assert!(refused.code == 5 && refused.err.contains("secret set f/k"), "{refused:?}");
}

#[test]
fn apply_succeeds_only_if_the_agents_work() {
    let timers = "change_trial_ms = 300, change_stall_ms = 500, change_give_up_ms = 6000";
    let cluster = Cluster::hosts(1).timers(timers).form(1, CALM);
    let apply =
        |text: &str, options: &[&str]| cluster.cli_with(&[&["apply", "-"], options].concat(), text);
    let good = manifest("/bin/sleep, infinity");
    let made = apply(&good, &["-o", "json", "--prune", "3"]);
    assert!(made.out.contains("create agent") && made.err.contains("finds no agent"), "{made:?}");
    assert!(!pids(&cluster).contains(&0), "the agents run when the command ends");

    // The first agent ends after its start, and long before its trial is over.
    let late = manifest("sh, -c, 'sleep 1; exit 3'").replace("count: 4", "count: 6");
    let failed = apply(&late, &["--trial", "1h"]);
    assert!(failed.code == 1 && failed.err.contains("exit code 3"), "{failed:?}");
    assert_eq!(starts(&cluster)[1..], [1, 1, 1], "no further agent is changed or created");
    assert_eq!(typed(&cluster, "change undo f").code, 0);

    let renamed = manifest("/bin/false").replace("web", "new");
    for _ in 0..2 {
        let pruned = apply(&renamed, &["--prune", "4"]);
        assert!(pruned.code == 1 && pruned.err.contains("has deleted nothing"), "{pruned:?}");
        assert_eq!(cluster.agent("f/web-4")["state"], "STATE_READY");
    }
    // An agent without a probe looks ready for a moment at each start.
    until(30, "a repeated apply that fails", || (apply(&renamed, &[]).code == 1).then_some(()));

    let never_ready =
        ["agent", "update", "f/web-4", "--config", r#"{"probe": {"kind": "tcp"}}"#, "--no-wait"];
    cluster.ok(&never_ready);
    let status = |reason: &str| {
        until(60, reason, || Some(cluster.cli(&["status"]).out).filter(|it| it.contains(reason)))
    };
    assert!(status("CHANGE_STALLED").contains("agent f/web-4 is not ready"));
    assert!(status("CHANGE_STOPPED").contains("no progress for"));
    cluster.wait_ready_anywhere("f/web-4", 30);
}

#[test]
fn a_command_that_ends_soon_after_its_start_does_not_count_as_working() {
    let cluster = Cluster::formed(1, CALM);
    cluster.ok(&["fleet", "create", "g"]);
    let user = cluster.operator().with_first_trial();
    let script = "sleep 0.7; exit 3";
    let create = ["agent", "create", "g/a", "--runtime", "exec", "--", "sh", "-c", script];
    let file = manifest(&format!("sh, -c, '{script}'"));
    std::thread::scope(|scope| {
        let created = scope.spawn(|| user.run(&create, ""));
        for said in [user.run(&["apply", "-"], &file), created.join().unwrap()] {
            assert!(said.code == 1 && said.err.contains("ended by itself"), "{said:?}");
        }
    });
}

#[test]
fn missing_secrets_and_wrong_variables_are_named() {
    let cluster = Cluster::hosts(1).timers("change_trial_ms = 200").form(1, CALM);
    let variables =
        |letter: char| (0..60).map(|n| format!(" --env {letter}{n}=1")).collect::<String>();
    assert_eq!(typed(&cluster, "fleet create f").code, 0);
    let create = |options: &str| {
        typed(&cluster, &format!("agent create {options} --runtime exec -- sleep infinity"))
    };
    let created = create(&format!("f/a --secret typo{}", variables('A')));
    assert!(created.code == 0 && created.err.contains("missing secret f/typo"), "{created:?}");
    let listed = cluster.ok(&["secret", "list"]);
    assert!(listed.contains("f/typo  missing"), "{listed}");
    let status = cluster.cli(&["status"]);
    assert!(status.code == 6 && status.out.contains("secret set f/typo"), "{status:?}");
    let refused = typed(&cluster, "agent update f/a --secret other");
    assert!(refused.code == 5 && refused.err.contains("secret set f/other"), "{refused:?}");
    let set = cluster.cli_with(&["secret", "set", "f/typo", "--at-once", "3"], "1");
    assert!(set.code == 0 && set.err.contains("change 1 of fleet f: "), "{set:?}");
    assert_eq!(cluster.json(&["change", "status", "f"])["change"]["atOnce"], 3);
    assert!(!cluster.cli(&["status"]).out.contains("SECRET_MISSING"));

    assert_eq!(typed(&cluster, &format!("fleet create g{}", variables('F'))).code, 0);
    let of_fleet = typed(&cluster, &format!("fleet update f{}", variables('F')));
    for refused in [of_fleet, create(&format!("g/a{}", variables('A')))] {
        assert!(refused.code != 0 && refused.err.contains("at most 64"), "{refused:?}");
    }
    let refused = create("g/a --env \x1b[31m=1");
    assert!(
        refused.err.contains("ENVIRONMENT_INVALID") && !refused.err.contains('\x1b'),
        "{refused:?}"
    );
}
