//! A build runs while the old version serves, and the next node has its result ahead of time.

use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
};

use cluster_tests::{CALM, Cluster, Said, binary, host_of, read_checkout, until};

use crate::{allowed_hosts::with_hosts, models::shell, setup_command::assert_said};

const TIMERS: &str = "change_trial_ms = 300, home_copy_pause_ms = 500";

fn manifest(cluster: &Cluster, fleet: &str, count: u32, version: &str, line: &str) -> String {
    let text: String = read_checkout("cluster-tests/agents/builds.yaml")
        .replace("  FLEET:", &format!("  {fleet}:"));
    text.replace("COUNT", &count.to_string())
        .replace("VERSION", version)
        .replace("LINE", line)
        .replace("SHARED", cluster.shared().to_str().unwrap())
}

fn create_fleet(cluster: &Cluster, fleet: &str) {
    cluster.ok(&["fleet", "create", fleet]);
    let set: Said = cluster.cli_with(&["secret", "set", &format!("{fleet}/token")], "swordfish");
    assert_said(&set, 0, "");
}

fn set(cluster: &Cluster, file: &str, exists: bool) {
    let path = cluster.shared().join(file);
    if exists { fs::write(path, "") } else { fs::remove_file(path) }.unwrap();
}

fn answer(cluster: &Cluster, agent: &str) -> String {
    cluster.wait_ready_anywhere(agent, 60);
    cluster.ok(&["agent", "send", agent, "hello"]).trim().to_owned()
}

/// Counts the complete results of a fleet on a host.
fn results(cluster: &Cluster, host: u32, fleet: &str) -> usize {
    let folders = fs::read_dir(cluster.folder(host, "fleets").join(".builds").join(fleet));
    folders.into_iter().flatten().flatten().filter(|it| it.path().join("done").exists()).count()
}

fn await_output(cluster: &Cluster, args: &[&str], text: &str) {
    until(30, text, || cluster.cli(args).out.contains(text).then_some(()));
}

/// Checks that nobody changes a result, and that another fleet neither shares nor reads it.
fn fleets_share_nothing(cluster: &Cluster, first: &str) {
    let folder: String = shell(cluster, "f/a-1", "printf $FLEET_BUILD_DIR").out;
    for change in ["touch new", "echo >>bin/built", "chmod 777 bin/built", "rm bin/built"] {
        let said: Said = shell(cluster, "f/a-1", &format!("cd {folder} || exit 0; {change}"));
        assert_ne!(said.code, 0, "{change}: {said:?}");
    }
    create_fleet(cluster, "g");
    assert_said(&cluster.cli_with(&["apply", "-"], &manifest(cluster, "g", 1, "one", "1")), 0, "");
    let other: String = answer(cluster, "g/a-1");
    assert!(other.starts_with("one ") && other != first, "{other}");
    let host: u32 = host_of(&cluster.agent("g/a-1"));
    until(30, "the result beside the other fleet", || {
        (results(cluster, host, "f") > 0).then_some(())
    });
    assert_said(&shell(cluster, "g/a-1", &format!("cat {folder}/bin/built")), 1, "denied");
    cluster.ok(&["fleet", "delete", "g", "--with-agents", "1"]);
    until(30, "the removal", || (1..=3).all(|it| results(cluster, it, "g") == 0).then_some(()));
}

#[test]
fn a_build_runs_once_beside_the_old_version_and_its_result_needs_no_registry() {
    let mut cluster = Cluster::hosts(3).timers(TIMERS).form(3, "fast");
    create_fleet(&cluster, "f");
    set(&cluster, "online", true);
    let apply = |version: &str, line: &str, more: &[&str]| {
        cluster
            .cli_with(&[&["apply", "-"], more].concat(), &manifest(&cluster, "f", 3, version, line))
    };
    let answers = || ["f/a-1", "f/a-2", "f/a-3"].map(|agent| answer(&cluster, agent));
    let process = || ["pid", "starts"].map(|key| cluster.agent("f/a-1")[key].clone());
    assert_said(&apply("one", "1", &[]), 0, "");
    let first: [String; 3] = answers();
    assert!(first.iter().all(|it| it.starts_with("one ") && *it == first[0]), "{first:?}");
    fleets_share_nothing(&cluster, &first[0]);

    assert_said(&apply("one", "2", &[]), 0, "");
    assert_eq!(answers(), first, "neither the file nor the variable is an input");
    let before = process();
    assert_said(&apply("bad", "2", &[]), 1, "its build failed with exit code 3: denied ***");
    assert!(!cluster.ok(&["agent", "logs", "f/a-1"]).contains("swordfish"));
    set(&cluster, "slow", true);
    assert_said(&apply("two", "2", &["--no-wait"]), 0, "");
    await_output(&cluster, &["change", "status", "f", "-o", "json"], "waits for its build on n");
    assert_eq!((answers(), process()), (first.clone(), before));
    set(&cluster, "slow", false);
    assert_said(&apply("two", "2", &[]), 0, "");
    let second: [String; 3] = answers();
    assert!(second.iter().all(|it| it.starts_with("two ") && *it == second[0]), "{second:?}");
    assert_said(&apply("three", "2", &[]), 0, "");
    until(30, "only two results", || {
        (1..=3).all(|it| results(&cluster, it, "f") == 2).then_some(())
    });

    set(&cluster, "online", false);
    cluster.ok(&["change", "undo", "f"]);
    assert_eq!(answers(), second);
    let lost: u32 = host_of(&cluster.agent("f/a-1"));
    cluster.power_off(lost);
    cluster.point_at(&Vec::from_iter((1..=3).filter(|it| *it != lost)));
    cluster.wait_ready("f/a-1", 2, 90);
    assert_eq!(answer(&cluster, "f/a-1"), second[0]);
}

/// Lets the programs of a host see another `os-release`. Each of them has its own mounts.
fn pretend_other_distribution(cluster: &mut Cluster, host: u32) {
    let (folder, program) = (cluster.folder(host, "bin"), binary());
    fs::create_dir(&folder).unwrap();
    for name in ["fleet-guard", "fleet-init"] {
        symlink(program.with_file_name(name), folder.join(name)).unwrap();
    }
    let (release, wrapper) = (folder.join("os-release"), folder.join("fleet-cluster"));
    fs::write(&release, "ID=other\nVERSION_ID=1\n").unwrap();
    let script = format!(
        "#!/bin/sh -e\nmount --bind {release:?} /etc/os-release\nexec {program:?} \"$@\"\n"
    );
    fs::write(&wrapper, script).unwrap();
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755)).unwrap();
    cluster.set_program(host, &wrapper);
}

#[test]
fn another_distribution_builds_ahead_and_a_move_waits_for_the_result() {
    let mut cluster = Cluster::hosts(3).timers(TIMERS).form(1, CALM);
    pretend_other_distribution(&mut cluster, 2);
    create_fleet(&cluster, "f");
    set(&cluster, "online", true);
    assert_said(&cluster.cli_with(&["apply", "-"], &manifest(&cluster, "f", 1, "one", "1")), 0, "");
    let first: String = answer(&cluster, "f/a-1");
    set(&cluster, "online", false);
    let join = |cluster: &mut Cluster, number: u32| {
        assert_said(&cluster.join(number, &cluster.token(&[])), 0, "");
        cluster.start(number);
        cluster.wait_active(number);
    };
    join(&mut cluster, 2);
    await_output(&cluster, &["status", "-o", "json"], "BUILD_UNKEPT");
    cluster.ok(&["node", "drain", "n1", "--no-wait"]);
    let waiting: &str = "stays until n2 has its build (its build failed with exit code 1)";
    await_output(&cluster, &["agent", "get", "f/a-1", "-o", "json"], waiting);
    assert_eq!((answer(&cluster, "f/a-1"), host_of(&cluster.agent("f/a-1"))), (first.clone(), 1));

    join(&mut cluster, 3);
    assert_eq!(cluster.wait_ready("f/a-1", 2, 90), 3);
    assert_eq!(answer(&cluster, "f/a-1"), first, "n3 has fetched the result");
    set(&cluster, "online", true);
    cluster.ok(&["agent", "move", "f/a-1", "n2"]);
    let own: String = answer(&cluster, "f/a-1");
    assert!(own.starts_with("one ") && own != first, "{own}");
}

#[test]
fn a_build_has_limits_and_only_a_new_one_parks_its_agent() {
    let (mut cluster, _internet) = with_hosts("");
    let fetch: &str = "--build=curl -fsS https://www.allowed.test; echo $V >$FLEET_BUILD_DIR/v";
    let trust: &str = "--build-variable=CURL_CA_BUNDLE";
    let create = ["agent", "create", "f/a", "--runtime=exec", fetch, trust, "--", "sleep", "1d"];
    assert_said(&cluster.cli(&create), 1, "allowed_hosts lacks www.allowed.test");
    let update =
        |more: &[&str]| cluster.cli(&[&["agent", "update", "f/a", "--trial=1s"], more].concat());
    assert_said(&update(&["--allow-host=www.allowed.test"]), 0, "");
    let large: &str = "--build=truncate -s 20M $FLEET_BUILD_DIR/large";
    let reserved: &str = "--build=cd $FLEET_BUILD_DIR; touch f; fallocate -n -l 20M f";
    for (options, words) in [
        (["--home-size=10M", reserved], "more than 10 MiB"),
        (["--build-timeout=1s", "--build=sleep 1d"], "its timeout of 1 s"),
        (["--home-size=10M", large], "more than 10 MiB"),
    ] {
        assert_said(&update(&options), 1, words);
        cluster.ok(&["change", "undo", "f"]);
    }
    assert_said(&update(&["--build-input=../a"]), 1, "leaves HOME");
    assert_said(&update(&["--build-input=absent"]), 1, "\"absent\" is not among");
    assert_eq!(cluster.agent("f/a")["starts"], 1);

    let online = cluster.shared().join("online");
    let build: String = format!("--build=cat {}; touch $FLEET_BUILD_DIR/made", online.display());
    set(&cluster, "online", true);
    assert_said(&update(&[&build]), 0, "");
    set(&cluster, "online", false);
    cluster.ok(&["agent", "stop", "f/a"]);
    cluster.end(1, "KILL");
    fs::remove_dir_all(cluster.folder(1, "fleets").join(".builds")).unwrap();
    cluster.start(1);
    until(30, "the start", || {
        (cluster.cli(&["agent", "start", "f/a", "--no-wait"]).code == 0).then_some(())
    });
    await_output(&cluster, &["agent", "get", "f/a", "-o", "json"], "online: No such file");
    set(&cluster, "online", true);
    cluster.wait_ready_anywhere("f/a", 60);
    assert_said(&shell(&cluster, "f/a", "ls $FLEET_BUILD_DIR"), 0, "made");

    let failed: Said = cluster.cli(&["agent", "update", "f/a", "--setup=exit 3"]);
    assert_said(&failed, 1, "its setup failed with exit code 3");
    assert!(!format!("{failed:?}").contains("restart the agent"), "{failed:?}");
}
