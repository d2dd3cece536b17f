//! The files of a message reach the model of each real program, and the reply has the turn's usage.

use std::{fs, thread};

use cluster_tests::until;

use super::programs::Workshop;
use crate::models::{KEY, URL};

fn files_reach_the_model(runtime: &str, api: &str) {
    let workshop = Workshop::new(1, runtime == "openclaw");
    let cluster = &workshop.cluster;
    assert_eq!(cluster.cli_with(&["secret", "set", "f/provider"], KEY).code, 0);
    let route = format!("--route=main:api={api},url={URL},secret=provider");
    cluster.ok(&["fleet", "create", "f", &route, "--price=main/*,input=1,output=1"]);
    let mut create = vec!["agent", "create", "f/a", "--runtime", runtime, "--model=main/large"];
    if ["openclaw", "kilo", "qwen-code"].contains(&runtime) {
        create.extend(["--config", r#"{"fleet-cluster": {"model": {"images": true}}}"#]);
    }
    cluster.ok(&create);
    let file = |name: &str, content: &[u8]| {
        fs::write(cluster.shared().join(name), content).unwrap();
        format!("--file={}", cluster.shared().join(name).display())
    };
    let send = |args: &[&str], wanted: &str| {
        let answer = cluster.json(&[&["agent", "send", "f/a"], args].concat());
        assert!(answer["reply"].as_str().unwrap().contains(wanted), "{answer}");
        // Each call has 9 tokens of input and 1 of output.
        let count = |key: &str| answer["usage"][key].as_str().map_or(0, |it| it.parse().unwrap());
        let calls: u64 = count("outputTokens");
        assert!(calls > 0, "{answer}");
        assert_eq!([count("inputTokens"), count("costNanos")], [9 * calls, 10_000 * calls]);
        calls
    };
    let photo = file("a photo", include_bytes!("../../fixtures/red.png"));
    let look = if runtime == "gemini-cli" { "[[view image]]" } else { "" };
    send(&[look, &photo, &file("my note.txt", b"note-42")], "seen: image-42 note-42;");
    // A continued session takes images, too, and a tool finds a file that is no text.
    let read = "[[shell grep -aho 'sheet-[0-9]*' ~/.tasks/*/in/1-sums.xls]]";
    let sheet = file("sums.xls", b"\xff\0 sheet-42");
    assert!(send(&["--session=second", read, &sheet], "seen: sheet-42;") >= 2);
    send(&["--session=second", look, &photo], "seen: image-42 sheet-42;");
    if ["openclaw", "nanobot"].contains(&runtime) {
        // Only the gateway's own figures tell two turns at a time apart.
        let (operator, mark) = (cluster.operator(), cluster.shared().join("mark"));
        let wait =
            format!("[[shell touch {0}; while test -e {0}; do sleep 1; done]]", mark.display());
        let other = thread::spawn(move || operator.run(&["agent", "send", "f/a", &wait], ""));
        until(60, "the other turn", || mark.exists().then_some(()));
        assert_eq!(send(&["--session=third", "[[shell true]]"], "seen"), 2);
        fs::remove_file(mark).unwrap();
        assert_eq!(other.join().unwrap().code, 0);
    }
}

#[test]
fn openclaw_sees_files() {
    files_reach_the_model("openclaw", "openai");
}

#[test]
fn nanobot_sees_files() {
    files_reach_the_model("nanobot", "openai");
}

#[test]
fn claude_code_sees_files() {
    files_reach_the_model("claude-code", "anthropic");
}

#[test]
fn codex_sees_files() {
    files_reach_the_model("codex", "openai");
}

#[test]
fn gemini_cli_sees_files() {
    files_reach_the_model("gemini-cli", "gemini");
}

#[test]
fn qwen_code_sees_files() {
    files_reach_the_model("qwen-code", "openai");
}

#[test]
fn kilo_sees_files() {
    files_reach_the_model("kilo", "openai");
}
