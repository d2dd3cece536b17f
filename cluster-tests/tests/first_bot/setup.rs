//! Wrong answers, interruptions, options, and a real model.

use std::fs;

use cluster_tests::{Cluster, until};

use super::{KEY, Machines, Process, STAND_INS, TOKEN};
use crate::model_libraries::installed;

const SETUP: &str = "fleet-cluster setup";
const PERSONA: &str = "You are Ida, the host: #1 at 'no' ${café}.";
const CTRL_C: &str = "\x03";

/// Gives a wrong answer to each question first, and interrupts the run after the manifest.
fn answer_badly(machines: &Machines) -> String {
    // This program polls a second time after its first poll was ended.
    let polls = format!("{STAND_INS}/bot{TOKEN}/getUpdates?timeout=600&turn=[1-2]");
    let _rival =
        Process(machines.cluster.spawn_at_switch("curl", &["-s", "--noproxy", "*", &polls]));
    let mut terminal = machines.run(1, SETUP);
    let mut refused = |question: &str, wrong: &[(&str, &str)], right: &str| {
        for (answer, why) in wrong {
            terminal.answer(question, answer);
            terminal.expect(why);
        }
        terminal.answer(question, right);
    };
    refused("Provider", &[("opnai", "one of openai")], &format!("{STAND_INS}/public"));
    // This provider notices a wrong key only when a model is called.
    refused("API key", &[("a b", "has a space")], "sk-wrong-of-the-test");
    refused("Model", &[("?", "models: gpt-6.1-terra, llama")], "llama");
    refused("API key", &[], KEY);
    refused("Model", &[("gpt-5", "refuses a chat")], "gpt-4.1");
    let personas = [("", "say who"), ("@none.md", "No such file"), ("a\rb", "is one line")];
    refused("Persona", &personas, PERSONA);
    refused("Telegram", &[("1000:wrong-of-the-test", "Unauthorized"), (TOKEN, "polls for")], TOKEN);
    refused("Who", &[("+4912345", "write me")], "me");
    let code = terminal.expect("start=[0-9a-f]{12}");
    machines.write(13, "/start");
    machines.write(4711, &format!("/{}", code.replace('=', " ")));
    terminal.expect("agent my/bot created");
    terminal.press(CTRL_C);
    terminal.finish().1
}

fn check_that_nothing_is_overwritten(machines: &Machines) {
    let run = |options: &str| machines.run(1, &format!("{SETUP} {options}"));
    let edited = machines.read("my.yaml").replace("Ida", "Eva");
    fs::write(machines.cluster.folder(1, "my.yaml"), &edited).unwrap();
    run("--persona Other").ends(5, "differs from --persona");
    run("").ends(5, "my/bot differs from my.yaml");
    run("my/second").ends(5, "has no bot my/second");
    run("--file new.yaml").ends(5, "exist already");
    run("my/second --replace").ends(5, "has other agents");
    assert_eq!(machines.read("my.yaml"), edited);
}

#[test]
fn wrong_answers_are_asked_again_and_a_repeated_run_overwrites_nothing() {
    let mut machines = Machines::new(Cluster::hosts(1).timers("change_trial_ms = 500"));
    machines.install(1);
    machines.run(1, &format!("{SETUP} </dev/null")).ends(2, "add --provider, --persona");
    assert!(!machines.cluster.folder(1, "data/node.json").exists());
    machines.cluster.add_network("10.88.0");
    let mut first = machines.run(1, &format!("ip route add default dev eth0; {SETUP}"));
    machines.start_daemon(1, &mut first);
    first.answer("Provider", &format!("{STAND_INS}/v1"));
    first.answer("API key", "sk-wrong-of-the-test");
    first.answer("API key", CTRL_C);
    let mut seen = first.ends(130, "refuses this key");

    seen += &answer_badly(&machines);
    assert!(seen.contains("shuts gpt-4.1 down on 2027-01-14"), "{seen}");
    let mut last = machines.run(1, SETUP);
    last.answer("Backups", "/missing");
    last.expect("there is no folder");
    last.answer("Backups", "none");
    seen += &last.ends(0, "my/bot is set up");
    machines.await_text("4711: Hello, I am Ida.");
    assert!(!machines.get("texts").contains("13: "), "the stranger has got an answer");
    seen += &(machines.read("my.yaml") + &machines.cluster.log(1));
    assert!(!seen.contains("of-the-test"), "a secret shows: {seen}");
    check_that_nothing_is_overwritten(&machines);

    fs::write(machines.cluster.folder(1, "key"), KEY).unwrap();
    let options = format!(
        "echo {TOKEN} | {SETUP} --provider {STAND_INS}/v1 --key-file key --model gpt-6.1-terra \
         --persona 'You are Max, the cook.' --token-file - --audience everyone"
    );
    machines.run(1, &format!("{options} --replace")).ends(0, "my/bot is set up");
    machines.run(1, &options).ends(0, "keeps its value");
    machines.write(13, "Hello");
    machines.await_text("13: Hello, I am Max.");

    // A run that ends before it stores the secrets leaves only a manifest.
    let other = machines.read("my.yaml").replace("  my:", "  other:");
    fs::write(machines.cluster.folder(1, "other.yaml"), other).unwrap();
    let mut resumed = machines.run(1, &format!("{SETUP} other/bot"));
    resumed.answer("API key", KEY);
    machines.get(&format!("bot{TOKEN}/setWebhook?url=https://10.87.0.254/other"));
    resumed.answer("Telegram", TOKEN);
    resumed.answer("Telegram", CTRL_C);
    resumed.ends(130, "another program gets the messages");

    let plain = "--provider openai --key-file - --model gpt-6.1-terra --channel none";
    let command = format!("{SETUP} plain/bot {plain} --persona 'You are Eva, the clerk.' <key");
    machines.get("tools?refused=yes");
    machines.run(1, &command).ends(1, "take no tools");
    // A script that repeats a failed update states values that the bot has already.
    let repeated = "fleet-cluster agent update plain/bot --persona 'You are Eva, the clerk.'";
    machines.run(1, &format!("{repeated} --dry-run")).ends(0, "has these values already");
    machines.run(1, &format!("{repeated} --no-wait")).ends(0, "has these values already");
    machines.run(1, repeated).ends(1, "take no tools");
    machines.get("tools");
    machines.run(1, &command).ends(0, "try it: fleet-cluster agent send plain/bot Hello");
    machines.run(1, repeated).ends(0, "has these values already");
    machines.run(1, "fleet-cluster agent send plain/bot Hello").ends(0, "Hello, I am Eva.");
    // Like a fallback, another account cannot read the reasoning of earlier answers.
    machines.get("account?name=second");
    machines.run(1, "fleet-cluster agent send plain/bot 'Look around'").ends(0, "SOUL.md");
    let stopped = format!("fleet-cluster agent stop plain/bot; {command}");
    machines.run(1, &stopped).ends(5, "agent start plain/bot");
    machines.run(1, repeated).ends(0, "has these values already");
}

#[test]
fn without_a_token_the_first_bot_gets_a_web_chat() {
    let mut machines = Machines::new(Cluster::hosts(1).timers("change_trial_ms = 500"));
    machines.install(1);
    let options = format!(
        "--provider {STAND_INS}/v1 --model gpt-6.1-terra --persona 'You are Max, the cook.'"
    );
    let mut terminal = machines.run(1, &format!("{SETUP} {options}"));
    machines.start_daemon(1, &mut terminal);
    terminal.answer("API key", KEY);
    terminal.answer("Telegram", "");
    terminal.answer("Web chat", "yes");
    terminal.answer("Backups", "");
    terminal.ends(0, "fleet-cluster agent web-chat my/bot");
    let manifest = machines.read("my.yaml").replace(['"', '\''], "");
    assert!(manifest.contains("forget_after: 30d"), "{manifest}");
    let link = "http://127.0.0.1:7490/chat/my/bot";
    let mut server = machines.run(1, "fleet-cluster agent web-chat my/bot");
    server.expect(link);
    let secret = "0".repeat(32);
    let post = |body: &str| {
        machines
            .cluster
            .shell(1, &format!("curl -s --noproxy '*' --oauth2-bearer {secret} -d '{body}' {link}"))
            .out
    };
    assert_eq!(post(&format!(r#"{{"id": "{secret}", "text": "Hello"}}"#)), "{}");
    until(60, "the answer", || {
        post(r#"{"version": "", "wait_s": 1}"#).contains("I am Max").then_some(())
    });
}

#[test]
fn slow_a_real_model_answers_through_a_local_server() {
    let server = format!("{}/bin/llama-server", installed("llama.cpp"));
    let model = format!("{}/model.gguf", installed("smollm2"));
    let mut machines = Machines::new(Cluster::hosts(1));
    machines.install(1);
    let options = "--alias smol --ctx-size 8192 --parallel 1 --threads 1 --top-k 1 --model";
    let args: Vec<&str> = options.split(' ').chain([model.as_str()]).collect();
    let _server = Process(machines.cluster.spawn_on(1, &server, &args));
    let health = "curl --silent --fail --noproxy '*' http://127.0.0.1:8080/health";
    until(120, "llama.cpp", || (machines.cluster.shell(1, health).code == 0).then_some(()));

    let mut terminal = machines.run(1, SETUP);
    machines.start_daemon(1, &mut terminal);
    terminal.answer("Provider", "llama.cpp");
    terminal.answer("Persona", "You answer questions about geography in one sentence.");
    terminal.answer("Telegram", TOKEN);
    terminal.answer("Who", "everyone");
    terminal.answer("Backups", "none");
    terminal.ends(0, "smol answers");
    println!("{}", machines.read("my.yaml"));
    machines.write(42, "What is the capital of France?");
    until(900, "an answer", || machines.get("texts").contains("42: ").then_some(()));
    println!("{}", machines.get("texts"));
    machines.await_text("Paris");
}
