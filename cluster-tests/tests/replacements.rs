//! The cluster carries the replacement of a HOME through, whoever dies meanwhile.

use std::{
    fs,
    io::{BufRead, BufReader, Write},
    process::{Child, Command, Stdio},
};

use cluster_tests::{CALM, Cluster, binary, host_of, until};

use crate::upgrade::shell;

/// Starts a command of the operator.
pub fn begin(cluster: &Cluster, args: &[&str]) -> Child {
    let mut command = cluster.command_at_switch(binary());
    command.arg("--context").arg(cluster.context()).args(args);
    command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Reads the messages of a command up to a line with `text`.
pub fn await_line(command: &mut Child, text: &str) {
    let lines = BufReader::new(command.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    let mut said = String::new();
    let is_found = lines.inspect(|line| said += line).any(|line| line.contains(text));
    assert!(is_found, "{text:?} is missing: {said}");
}

fn kill(mut command: Child) {
    command.kill().unwrap();
    command.wait().unwrap();
}

/// Creates `f/a` on a follower, with an old note. The agent does not end while `hold` exists.
/// Returns the path of an archive with a new note.
fn prepare(cluster: &Cluster) -> String {
    let leader = format!("n{}", cluster.leader());
    let shared = cluster.shared().display().to_string();
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["node", "cordon", &leader]);
    let script = format!(
        "trap 'while [ -e {shared}/hold ]; do sleep 0.1; done; exit' TERM; sleep infinity & wait"
    );
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sh", "-c", &script]);
    shell(cluster, "f/a", "echo old > note");
    let pack = "echo new > note; head -c 4M /dev/urandom > large; tar cf new.tar note large";
    assert!(Command::new("sh").args(["-c", pack]).current_dir(&shared).status().unwrap().success());
    format!("{shared}/new.tar")
}

#[test]
fn a_replacement_survives_its_caller_and_the_leader() {
    let mut cluster = Cluster::formed(3, CALM);
    let archive = prepare(&cluster);
    let before = cluster.agent("f/a");
    let host = host_of(&before);

    let mut upload = begin(&cluster, &["agent", "home", "import", "f/a", "-"]);
    upload.stdin.as_mut().unwrap().write_all(&fs::read(&archive).unwrap()[..3 << 20]).unwrap();
    assert_eq!(shell(&cluster, "f/a", "cat note"), "old", "the agent runs during the upload");
    let unpacked = cluster.folder(host, "fleets").join(".homes/f/a/uploads/new");
    until(30, "a part of the upload", || unpacked.join("note").exists().then_some(()));
    kill(upload);
    until(30, "the end of the upload", || (!unpacked.exists()).then_some(()));
    assert_eq!(cluster.agent("f/a")["pid"], before["pid"]);

    let mut source = archive;
    for (command, note) in [("import", "new"), ("restore", "old")] {
        let hold = cluster.shared().join("hold");
        fs::write(&hold, "").unwrap();
        let leader = cluster.leader();
        let mut caller = begin(&cluster, &["agent", "home", command, "f/a", &source]);
        await_line(&mut caller, "is stopped meanwhile");
        kill(caller);
        cluster.end(leader, "KILL");
        fs::remove_file(hold).unwrap();
        cluster.start(leader);
        let record = until(60, "the copy of the new HOME", || {
            let record = cluster.agent("f/a")["homeReplacement"].clone();
            (record["stage"] == "STAGE_DONE").then_some(record)
        });
        cluster.wait_ready_anywhere("f/a", 30);
        assert_eq!(shell(&cluster, "f/a", "cat note"), note);
        source = format!("n{host}/{}", record["replacedState"].as_str().unwrap());
    }
}

#[test]
fn an_import_fails_if_its_node_dies_before_the_copy() {
    let mut cluster = Cluster::formed(3, "default");
    let archive = prepare(&cluster);
    let leader = cluster.leader();
    let host = host_of(&cluster.agent("f/a"));
    until(30, "a copy", || cluster.agent("f/a")["homeCopies"].get(0).map(drop));
    cluster.point_at(&[leader]);
    cluster.part(host, 6 - leader - host);
    let mut caller = begin(&cluster, &["agent", "home", "import", "f/a", &archive]);
    await_line(&mut caller, "waiting until a second node");
    cluster.power_off(host);
    await_line(&mut caller, "may have its earlier HOME");
    assert_eq!(caller.wait().unwrap().code(), Some(1));
}
