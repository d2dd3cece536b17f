//! Guests of a real nanobot use the skill of `examples/sandbox`, each in a sandbox.

use std::{fs, process::Command};

use anyhow::{Result, ensure};
use cluster_tests::{
    checkout,
    nanobots::{Nanobots, agent},
    read_checkout, until,
};
use serde_json::{Value, json};

const ADA: u32 = 1;
const EVE: u32 = 2;
const EXPENSES: &str = "category,amount\nmarzipan,1.50\ntea,3\nmarzipan,2.25\n";

fn command(text: &str) -> Value {
    json!({"name": "run_command", "arguments": {"command": text}})
}

/// Applies the example, with the stand-ins in place of its services.
fn start() -> Result<Nanobots> {
    let bots = Nanobots::for_guests("nanobot")?;
    let example: Value = serde_yaml_ng::from_str(&read_checkout("examples/sandbox/office.yaml"))?;
    let stated: &Value = &example["fleets"]["office"]["agents"]["clerk"]["bot"];
    let skills = checkout("examples/sandbox/totals");
    bots.on_first_node(|bots| {
        bots.apply(1, |_, spec| {
            spec["bot"]["allow"] = stated["allow"].clone();
            spec["bot"]["skills"] = json!({"totals": {"from": skills}});
        })
    })?;
    Ok(bots)
}

/// Lets a guest write, with the `calls` that the model makes before it answers.
fn write(bots: &mut Nanobots, guest: u32, number: u32, file: &str, calls: &[Value]) -> Result<()> {
    bots.order(&json!({"plan": {"number": number, "calls": calls}}))?;
    let text = format!("Q{number} C{guest}");
    let message = json!({"channel": "polling0", "customer": guest, "number": number, "text": text, "file": file});
    bots.order(&message)
}

/// Returns the results of the tools in a turn.
fn results(bots: &Nanobots, number: u32) -> Result<String> {
    let (_, report) = bots.await_report(|it| it["kind"] == "results" && it["number"] == number)?;
    Ok(report["text"].as_str().unwrap_or_default().into())
}

fn exec(bots: &Nanobots, script: &str) -> String {
    bots.cluster.ok(&["agent", "exec", "-n", &agent(0), "--", "sh", "-c", script]).trim().into()
}

/// Aims `escape.py` at Ada's workbook, at the bot's settings with its key, and at the gateway.
fn try_to_escape(bots: &mut Nanobots) -> Result<()> {
    let status =
        fs::read_to_string(format!("/proc/{}/status", bots.cluster.agent(&agent(0))["pid"]))?;
    // The last number is the one that the bot's own namespace has for the gateway.
    let numbers: &str = status.lines().find(|it| it.starts_with("NSpid")).unwrap_or_default();
    let pid: &str = numbers.split_whitespace().last().unwrap_or_default();
    let files = "$HOME/.nanobot/sandboxes/*/files/totals.xlsx $HOME/.nanobot/config.json";
    let targets: String = exec(bots, &format!("echo {files} {pid} $PORT_BASE"));
    ensure!(targets.split(' ').count() == 4, "{targets}");
    let script: String = read_checkout("cluster-tests/agents/guest/escape.py");
    write(bots, EVE, 4, &script, &[command(&format!("python3 4.csv {targets}"))])?;
    let said: String = results(bots, 4)?;
    let others: Vec<&str> = said.lines().filter(|it| !it.contains(": refused")).collect();
    ensure!(said.lines().count() > 30 && others == ["done", "", "[Exit code 0.]"], "{said}");
    Ok(())
}

/// The watcher must see the command's processes in the agent's own `/proc`, which hides some.
fn meet_a_limit_through_the_api(bots: &mut Nanobots) -> Result<()> {
    let file = bots.cluster.shared().join("order.txt");
    fs::write(&file, "one walnut\n")?;
    let calls = [command("cat *order.txt; for _ in {1..70}; do sleep 600 & done; wait")];
    bots.order(&json!({"plan": {"number": 5, "calls": calls}}))?;
    bots.cluster.ok(&["agent", "send", &agent(0), "--file", &file.to_string_lossy(), "Q5 C3"]);
    let said: String = results(bots, 5)?;
    ensure!(said.starts_with("one walnut") && said.contains("more than 64 processes"), "{said}");
    Ok(())
}

#[test]
fn slow_a_nanobot_returns_a_file_across_a_power_cut_and_keeps_guests_apart() -> Result<()> {
    let mut bots = start()?;
    write(&mut bots, EVE, 1, "", &[command("echo nougat >note")])?;
    bots.await_report(|it| it["kind"] == "text")?;

    // Telegram forgets the upload while the model still thinks.
    bots.order(&json!({"thinkingMs": 600_000}))?;
    let script =
        "python3 $SKILLS/totals/scripts/totals.py 2.csv totals.xlsx; sha256sum totals.xlsx";
    let send = json!({"name": "send_file", "arguments": {"path": "totals.xlsx"}});
    write(&mut bots, ADA, 2, EXPENSES, &[command(script), send])?;
    bots.await_report(|it| it["kind"] == "acknowledged" && it["number"] == 2)?;
    bots.kill(1);
    bots.order(&json!({"thinkingMs": 0}))?;
    let (_, file) = bots.await_report(|it| it["kind"] == "file")?;
    assert_eq!((&file["customer"], &file["name"]), (&json!(ADA), &json!("totals.xlsx")));
    bots.await_report(|it| it["kind"] == "text" && it["customer"] == ADA)?;
    let chat = ["conversation", "read", &agent(0), "telegram:1"];
    assert!(bots.cluster.ok(&chat).contains("A2"));
    let digest: String = exec(&bots, "sha256sum .nanobot/sandboxes/*/files/totals.xlsx");
    assert!(digest.starts_with(file["sha256"].as_str().unwrap()), "{digest} {file}");

    write(&mut bots, EVE, 3, "", &[command("cat *")])?;
    assert_eq!(results(&bots, 3)?, "nougat\n\n[Exit code 0.]");
    try_to_escape(&mut bots)?;
    meet_a_limit_through_the_api(&mut bots)?;

    let holders = || {
        let name: String = agent(0);
        let nodes = [2, 3].map(|it| bots.cluster.folder(it, "fleets"));
        let places =
            nodes.iter().flat_map(|it| [it.join(&name), it.join(format!(".homes/{name}/copy"))]);
        let mut find = Command::new("find");
        let found = find.args(places).args(["-name", "totals.xlsx", "-path", "*/files/*"]).output();
        String::from_utf8(found.unwrap().stdout).unwrap().lines().count()
    };
    until(60, "the workbook in HOME and its copy", || (holders() == 2).then_some(()));
    bots.cluster.ok(&[
        "conversation",
        "--connect-timeout=120",
        "erase",
        &agent(0),
        "telegram:1",
        "--yes",
    ]);
    assert_eq!(holders(), 0);
    assert_eq!(
        exec(&bots, "grep -rl marzipan .nanobot/sandboxes; cat .nanobot/sandboxes/*/files/note"),
        "nougat"
    );
    Ok(())
}
