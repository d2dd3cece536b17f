//! The guided logins of Slack, Discord and WhatsApp's Cloud API.

use std::fs;

use cluster_tests::{Cluster, checkout, until};

use super::{IDENTITY, KEY, Machines, Process, STAND_INS, Terminal};

const SERVER: &str = "http://127.0.0.1:8087";
/// The end of each secret that the stand-ins take.
const MARK: &str = "ofthetest";

fn command(fleet: &str, options: &str) -> String {
    format!(
        "fleet-cluster setup {fleet}/bot --provider {STAND_INS}/v1 --key-file key \
         --model gpt-4.1 --persona 'You are Max, the cook.' --backup later {options}"
    )
}

/// Gives each wrong answer, requires its explanation, and then gives the right answer.
fn answer(terminal: &mut Terminal, question: &str, wrong: &[(&str, &str)], right: &str) {
    for (answer, why) in wrong {
        terminal.answer(question, answer);
        terminal.expect(why);
    }
    terminal.answer(question, right);
}

/// Ends a run before its bot is ready, because the stand-ins have no sockets. Returns the screen.
fn interrupt(machines: &Machines, mut terminal: Terminal, fleet: &str) -> String {
    terminal.expect(&format!("agent {fleet}/bot created"));
    terminal.press("\x03");
    machines.run(1, &format!("fleet-cluster agent stop {fleet}/bot --no-wait")).ends(0, "stop");
    terminal.finish().1
}

#[track_caller]
fn assert_states(machines: &Machines, fleet: &str, lines: &[&str]) {
    let manifest = machines.read(&format!("{fleet}.yaml")).replace(['"', '\''], "");
    assert!(lines.iter().all(|it| manifest.contains(it)) && !manifest.contains(MARK), "{manifest}");
}

fn discord(machines: &Machines) -> String {
    let mut terminal = machines.run(1, &command("discord", "--channel discord"));
    terminal.expect("create an application");
    let wrong = [
        ("", "one word"),
        ("wrong.ofthetest", "refuses the bot token .*Reset Token"),
        ("deaf.ofthetest", "Message Content Intent"),
    ];
    answer(&mut terminal, "Bot token", &wrong, "discord.ofthetest");
    terminal.expect("client_id=1002&scope=bot");
    terminal.answer("Who", "me");
    let seen = interrupt(machines, terminal, "discord");
    assert_states(machines, "discord", &["token: discord", "me: 4711", "audience: me"]);
    seen
}

fn slack_socket(machines: &Machines) -> String {
    let mut declined = machines.run(1, &command("socket", "--channel slack"));
    declined.answer("Go on with the socket", "no");
    declined.ends(5, "webhooks lose no message");
    let mut terminal = machines.run(1, &command("socket", "--channel slack"));
    terminal.answer("Go on with the socket", "yes");
    assert!(!terminal.expect(r#".*"socket_mode_enabled":true.*\n"#).contains("request_url"));
    let wrong = [
        ("xoxp-ofthetest", "begins with xoxb-"),
        ("xoxb-wrong-ofthetest", "refuses the bot token .*invalid_auth"),
        ("xoxb-busy-ofthetest", "try again later"),
        ("xoxb-mute-ofthetest", "lacks the scope chat:write"),
    ];
    answer(&mut terminal, "Bot token", &wrong, "xoxb-ofthetest");
    let wrong = [("xoxb-ofthetest", "begins with xapp-"), ("xapp-mute-ofthetest", "missing_scope")];
    answer(&mut terminal, "App-level", &wrong, "xapp-ofthetest");
    answer(&mut terminal, "Who", &[("me", "your member ID from")], "U012AB3CD");
    let seen = interrupt(machines, terminal, "socket");
    assert_states(
        machines,
        "socket",
        &["app_token: slack-app", "may_lose_messages", "me: U012AB3CD"],
    );
    seen
}

fn slack_webhooks(machines: &Machines) -> String {
    let mut terminal = machines.run(1, &command("slack", "--channel slack"));
    terminal.expect(r#""request_url":"https://bots.test/a/slack/bot/slack""#);
    terminal.answer("Bot token", "\x03");
    terminal.finish();
    let run = |token: &str| {
        let options = format!(
            "--channel slack --channel-server {SERVER} --token-file - --app-secret-file signing \
             --audience everyone"
        );
        machines.run(1, &format!("echo {token} | {}", command("slack", &options)))
    };
    fs::write(machines.cluster.folder(1, "signing"), "signingofthetest").unwrap();
    let seen = run("xoxb-wrong-ofthetest").ends(1, "--token-file: Slack refuses the bot token");
    let set_domain = |name: &str| {
        let command = format!("fleet-cluster domain set {name} --own-certificate --no-wait");
        machines.run(1, &command).ends(0, name);
    };
    set_domain("other.test");
    let unreachable = run("xoxb-ofthetest").ends(5, "other.test has no certificate");
    assert!(!unreachable.contains("is set up"), "{unreachable}");
    set_domain("bots.test");
    let last =
        run("xoxb-ofthetest").ends(0, "let Slack verify https://bots.test/a/slack/bot/slack");
    [seen, unreachable, last].concat()
}

fn cloud(machines: &Machines) -> String {
    let options = format!("--channel whatsapp_cloud --channel-server {SERVER}");
    let mut terminal = machines.run(1, &command("cloud", &options));
    terminal.expect("add a payment method");
    let wrong = [("EAAwrongofthetest", "refuses the access token")];
    answer(&mut terminal, "Access token", &wrong, "EAAofthetest");
    let wrong = [("wrongofthetest", "refuses the app secret")];
    answer(&mut terminal, "App secret", &wrong, "metaofthetest");
    let wrong = [("+15550199", "only digits"), ("2002", "refuses the phone number ID 2002")];
    answer(&mut terminal, "Phone number", &wrong, "1001");
    terminal.answer("Verify token", "wordofthetest");
    answer(&mut terminal, "Who", &[("5550100", "country code")], "+15550100");
    let seen = terminal.ends(0, "enter https://bots.test/a/cloud/bot/whatsapp_cloud");
    assert_states(machines, "cloud", &["account: 1001", "me: +15550100"]);
    let other = format!("{options} --account 1002");
    machines.run(1, &command("cloud", &other)).ends(5, "differs from --account");

    // A run that ends before it stores the secrets leaves only a manifest.
    let copy = machines.read("cloud.yaml").replace("  cloud:", "  other:");
    fs::write(machines.cluster.folder(1, "other.yaml"), copy).unwrap();
    let mut resumed = machines.run(1, &command("other", ""));
    resumed.answer("Access token", "EAAofthetest");
    resumed.answer("App secret", "metaofthetest");
    resumed.answer("Verify token", "wordofthetest");
    seen + &interrupt(machines, resumed, "other")
}

#[test]
fn slow_each_token_is_tried_and_a_refusal_names_the_way_out() {
    let mut machines = Machines::new(Cluster::hosts(1).timers("change_trial_ms = 500"));
    let identity = machines.cluster.shared().join(IDENTITY);
    // The stand-ins have port 443.
    let entry = format!(
        "\n[webhooks]\naddress = \"0.0.0.0:8443\"\ncertificate = {identity:?}\nkey = {identity:?}\n"
    );
    machines.settings.push_str(&entry);
    machines.install(1);
    let script = checkout("cluster-tests/agents/logins.mjs");
    let args = [script.to_str().unwrap(), "8087", identity.to_str().unwrap()];
    let _services = Process(machines.cluster.spawn_on(1, "node", &args));
    let asking = format!("curl --silent --noproxy '*' {SERVER}");
    until(120, "the stand-ins", || (machines.cluster.shell(1, &asking).code == 0).then_some(()));
    fs::write(machines.cluster.folder(1, "key"), KEY).unwrap();

    let run = |options: &str| machines.run(1, &command("my", options));
    run("--channel whatsapp_cloud </dev/null").ends(2, "--app-secret-file, --account");
    run("--channel discord --account 1").ends(1, "belongs to --channel whatsapp_cloud");
    run("--channel slack --token-file - --app-token-file -").ends(1, "need different files");
    let mut first = run("--channel whatsapp_cloud");
    machines.start_daemon(1, &mut first);
    first.ends(5, "fleet-cluster domain set NAME");

    let mut seen = discord(&machines) + &slack_socket(&machines);
    let domain = "fleet-cluster domain set bots.test --own-certificate --no-wait";
    machines.run(1, domain).ends(0, "bots.test");
    seen += &(slack_webhooks(&machines) + &cloud(&machines));
    seen += &machines.cluster.log(1);
    assert!(!seen.contains(MARK), "a secret shows: {seen}");
}
