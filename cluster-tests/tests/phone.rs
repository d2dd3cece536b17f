//! An owner runs a real bot from a phone, with HTTPS from Pebble and a login at oidc-provider.
//!
//! `FLEET_PICTURES=FOLDER` saves the screens.

mod operator;

use std::{fs, path::PathBuf, process::Command, time::Instant};

use cluster_tests::{
    CALM, Cluster, SHORT_TRIAL, browser::Browser, checkout, host_of, nanobots, read_checkout, until,
};
use serde_json::json;

use crate::{
    domain::{PAGE, World},
    long::moving_in::Installation,
    overview::{Running, curl},
    page::{self, MARKUP},
};

const BOT: &str = "cedar/waiter";
const TOKEN: &str = "1000:token-of-the-test";
const GUEST: &str = "=Ada <img src=x>";
const TEMPLATE: &str = r#"
fleets:
  template:
    models: {main: {api: openai, url: "http://10.87.0.254:8086/v1", secret: provider}}
    prices: {main/*: {call: 0.25}}
    cost_per_month: 500
    currency: EUR
    contact: help@bots.test
    agents:
      waiter:
        runtime: RUNTIME
        model: main/small
        network: all
        stopped: true
        bot:
          persona: The café opens at nine.
          audience: everyone
          allow: [files]
          channels: {telegram: {token: telegram, server: "http://10.87.0.254:8086"}}
"#;

fn start_stand_ins(cluster: &Cluster) -> Running {
    let script = checkout("cluster-tests/agents/cafe.mjs");
    let child = Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap(), TOKEN, GUEST]));
    until(60, "the stand-ins", || tell(cluster, "texts", "a=").find("200"));
    child
}

/// Calls `agents/cafe.mjs`, and returns the texts that the guest has got.
fn tell(cluster: &Cluster, path: &str, parameter: &str) -> String {
    curl(
        cluster,
        &["-G", "--data-urlencode", parameter, &format!("http://10.87.0.254:8086/{path}")],
    )
}

fn with_nanobot(hosts: Cluster, count: u32) -> Cluster {
    let settings = nanobots::install(&hosts).unwrap();
    (1..=count).for_each(|host| hosts.configure(host, &settings));
    hosts
}

/// Three nodes, and one browser that the operator and the owner use in turn.
struct Story {
    phone: Browser,
    operators_link: String,
    /// The hosts that have power.
    hosts: Vec<u32>,
    _stand_ins: Running,
    world: World,
}

impl Story {
    fn begin(hosts: Cluster, runtime: &str) -> Self {
        let world = World::start(hosts.form(3, "default"), 90 * 24 * 3_600);
        let cluster = &world.cluster;
        let _stand_ins = start_stand_ins(cluster);
        world.point_name_at(1);
        let said = world.set_domain(&[]);
        assert_eq!(said.code, 0, "{said:?}");
        world.set_provider("12h");
        (1..=3).for_each(|host| world.await_text("nobody", host, "/login", "true"));
        let said =
            cluster.cli_with(&["apply", "-", "--no-wait"], &TEMPLATE.replace("RUNTIME", runtime));
        assert_eq!(said.code, 0, "{said:?}");
        let operators_link =
            cluster.ok(&["access", "grant", "boss", "--role=admin", "--page", PAGE, "--reusable"]);
        let name = "--host-resolver-rules=MAP bots.test 10.87.0.254:8444";
        let mut phone = Browser::start(cluster, &["--ignore-certificate-errors", name]);
        phone.look(390, 844, "light");
        phone.patience = 180;
        Self { phone, operators_link, hosts: vec![1, 2, 3], _stand_ins, world }
    }

    fn tap(&mut self, steps: &[&str]) {
        steps.iter().for_each(|step| self.phone.click(step));
    }

    /// Waits for a text, and inspects the screen.
    fn see(&mut self, text: &str, picture: &str) {
        self.phone.wait_for(text);
        self.phone.inspect(picture);
    }

    fn open_link(&mut self, link: &str) {
        self.phone.open(link.trim());
        self.phone.click("Log in this browser");
    }

    fn guest_writes(&self, text: &str) {
        tell(&self.world.cluster, "write", &format!("text={text}"));
    }

    /// Waits until the guest has got a text, and returns all texts so far.
    fn guest_reads(&self, text: &str) -> String {
        until(180, text, || {
            Some(tell(&self.world.cluster, "texts", "a=")).filter(|it| it.contains(text))
        })
    }

    /// Returns the invitation.
    fn take_the_owner_on(&mut self) -> String {
        self.open_link(&self.operators_link.clone());
        self.see("template/waiter", "operator-cluster");
        self.tap(&["Fleets", "Take an owner on"]);
        self.phone.fill("New fleet", "cedar");
        self.phone.inspect("operator-copy");
        self.tap(&["Create the fleet"]);
        self.phone.fill("provider", "key-of-the-test");
        self.tap(&["Store provider"]);
        self.phone.wait_for("Stored.");
        self.phone.fill("Owner's name", "maria");
        self.tap(&["Invite for a year"]);
        self.see("/#grant/", "operator-invitation");
        let invitation = self.phone.value("document.querySelector('.command').textContent");
        self.phone.fill("Owner's name", "maria-at-work");
        self.phone.fill("Logs in with", "email");
        self.phone.fill("Address or group", "maria@cedar.test");
        self.tap(&["Invite for a year", "Add a notifier"]);
        self.phone.wait_for("can now log in");
        self.phone.fill("Service", "KIND_WEBHOOK");
        self.phone.fill("Address of the webhook", "http://10.87.0.254:8086/notify");
        self.tap(&["Add", "Test"]);
        self.see("The test message was sent", "operator-notifier");
        invitation.as_str().unwrap().into()
    }

    fn bring_the_token(&mut self) {
        self.phone.wait_for("A channel still needs its token");
        self.tap(&["Edit the bot"]);
        self.phone.fill("Telegram token", TOKEN);
        self.tap(&["Save"]);
        self.phone.wait_for("Your edit is in force");
        self.guest_writes(&format!("When can I get **marzipan**? {MARKUP}"));
        self.guest_reads("nine");
        let host = host_of(&self.world.cluster.agent(BOT));
        tell(&self.world.cluster, "point", &format!("host={host}"));
    }

    fn read_the_chat(&mut self) {
        self.tap(&["cedar"]);
        for text in ["Guests are served", "@shop_bot", "Guests\t1\t1\t0", "Cost\t€"] {
            self.phone.wait_for(text);
        }
        self.phone.inspect("first-screen");
        self.tap(&["Conversations"]);
        self.see("1 conversation", "conversations");
        self.tap(&[GUEST]);
        self.phone.wait_for("Used the tool read");
        self.phone.value("document.querySelector('.tool summary').click()");
        self.phone.wait_for("menu.md");
        self.phone.wait_for(&format!("**marzipan**? {MARKUP}"));
        self.see("We open at nine.", "conversation");
        let folder = self.world.cluster.shared();
        let downloads = json!({"behavior": "allow", "downloadPath": folder});
        self.phone.call("Browser.setDownloadBehavior", &downloads);
        self.tap(&["Export"]);
        until(60, "the export", || {
            let csv = fs::read_to_string(folder.join("waiter-conversations.csv")).ok()?;
            csv.find(&format!("'{GUEST}"))
        });
    }

    fn answer(&mut self, question: &str, answer: &str) {
        self.guest_writes(question);
        self.phone.wait_for(question);
        self.phone.fill("Message", answer);
        self.tap(&["Send"]);
        assert!(!self.guest_reads(answer).contains("seven"), "the bot must be silent");
    }

    /// Goes back to the screen with a text, and forward again.
    fn leave_and_return(&mut self, text: &str) {
        self.phone.value("history.back()");
        self.phone.wait_for(text);
        self.phone.value("history.forward()");
    }

    fn change_the_hours(&mut self) {
        self.tap(&["cedar", "Edit the bot"]);
        self.phone.fill("Persona", " ");
        self.tap(&["Save"]);
        self.see("Not saved. The persona is empty", "empty-persona");
        self.phone.fill("Persona", "The café opens at seven.");
        self.leave_and_return("Guests are served");
        self.see("Your changes are not saved yet.", "form-draft");
        self.tap(&["Save"]);
        self.phone.wait_for("Your edit is being tried");
        self.see("Your edit is in force", "form");
    }

    /// Cuts the power of the node that serves both the bot and the page, during a takeover.
    fn go_on_at_another_node(&mut self) {
        self.tap(&["cedar", "Conversations", GUEST]);
        self.phone.fill("Message", "A draft");
        self.leave_and_return("1 conversation");
        self.phone.wait_for("The bot is silent here");
        let cluster = &mut self.world.cluster;
        let lost = host_of(&cluster.agent(BOT));
        self.hosts.retain(|it| *it != lost);
        cluster.point_at(&self.hosts);
        cluster.power_off(lost);
        tell(cluster, "point", &format!("host={}", self.hosts[0]));
        self.guest_writes("Are you still there?");
        self.phone.wait_for("Are you still there?");
        assert_eq!(self.phone.value("document.querySelector('textarea').value"), "A draft");
        self.answer("By the window, please.", "The window it is.");
        self.phone.look(390, 844, "dark");
        self.see("The window it is.", "takeover");
        self.phone.look(390, 844, "light");
        self.tap(&["Hand back"]);
        self.phone.wait_for("The bot answers this guest");
        self.guest_writes("And when do you open now?");
        self.guest_reads("seven");
    }

    /// Counts the HOME and its copies, as far as they have the guest's words.
    fn holders(&self) -> usize {
        let nodes = self.hosts.iter().map(|it| self.world.cluster.folder(*it, "fleets"));
        let places = nodes.flat_map(|it| [it.join(BOT), it.join(format!(".homes/{BOT}/copy"))]);
        let search =
            |it: &PathBuf| Command::new("grep").args(["-rqs", "marzipan"]).arg(it).status();
        places.filter(|it| search(it).unwrap().success()).count()
    }

    fn answer_a_guest_who_has_banned_the_bot(&mut self) {
        self.tap(&["Take over"]);
        self.phone.wait_for("The bot is silent here");
        assert!(!self.phone.shows("stopped trying"));
        tell(&self.world.cluster, "ban", "a=");
        self.phone.fill("Message", "**Anything** else?");
        self.tap(&["Send"]);
        self.phone.wait_for("Not delivered. The bot has stopped trying.");
        assert!(self.phone.shows("**Anything** else?"), "a person's text is no Markdown");
        self.tap(&["Conversations"]);
        self.phone.wait_for("1 conversation");
        assert!(self.phone.shows("**Anything** else?"), "not in a preview either");
        self.tap(&[GUEST]);
    }

    fn block_and_erase(&mut self) {
        self.tap(&["Block", "Block now"]);
        self.phone.wait_for("This guest is blocked");
        until(60, "the words in HOME and its copy", || (self.holders() == 2).then_some(()));
        self.tap(&["Erase", "Erase now"]);
        self.see("7 more days", "erasure");
        assert_eq!(self.holders(), 0);
        self.tap(&["Back to the conversations", "Unblock"]);
        until(60, "the end of the block", || (!self.phone.shows("Blocked guests")).then_some(()));
    }

    fn suspend(&mut self) {
        self.open_link(&self.operators_link.clone());
        self.tap(&["Fleets", "cedar", "Manage"]);
        self.phone.fill("Message for the owner", "May is unpaid.");
        self.tap(&["Suspend", "Suspend now"]);
        self.phone.wait_for("Suspended since");
        self.tap(&["Fleets"]);
        self.see("Suspended · 1 agent\n\n€", "operator-fleets");
        self.tap(&["Log out"]);
        self.phone.wait_for("You have logged out");
    }

    fn invite_a_guest_after_a_rivals_edit(&mut self) {
        self.phone.fill("Who gets answers", "AUDIENCE_INVITED");
        self.phone.fill("Invited in Telegram", "4712");
        self.world.cluster.ok(&["agent", "edit-bot", BOT, "--apology=Oops", "--no-wait"]);
        self.tap(&["Save"]);
        self.phone.wait_for("somebody else has changed the bot");
        self.tap(&["Save"]);
        until(60, "both edits", || {
            let bot = self.world.cluster.agent(BOT)["spec"]["bot"].to_string();
            ["Oops", "4712", "INVITED"].iter().all(|it| bot.contains(it)).then_some(())
        });
    }

    fn resume_and_paste_a_wrong_token(&mut self) {
        self.open_link(&self.operators_link.clone());
        self.tap(&["Fleets", "cedar", "Manage", "Revoke", "Revoke now", "Resume"]);
        self.phone.wait_for("Message for the owner");
        self.tap(&["cedar"]);
        self.phone.wait_for("Guests are served");
        self.tap(&["Edit the bot"]);
        self.phone.fill("Telegram token", "1000:wrong");
        self.tap(&["Save"]);
        self.see("Your edit failed", "failed-edit");
        self.tap(&["cedar"]);
        self.phone.wait_for("Guests are served");
    }

    fn play(&mut self) {
        let invitation = self.take_the_owner_on();
        self.open_link(&invitation);
        self.bring_the_token();
        self.read_the_chat();
        self.tap(&["Take over"]);
        self.phone.wait_for("The bot is silent here");
        self.answer("May I book a table?", "This is Maria. Gladly!");
        // A used invitation must not lock its own browser out.
        self.open_link(&invitation);
        self.tap(&["waiter"]);
        self.change_the_hours();
        self.go_on_at_another_node();
        self.answer_a_guest_who_has_banned_the_bot();
        self.block_and_erase();
        self.suspend();

        self.open_link(&invitation);
        self.phone.wait_for("This invitation was used already");
        self.see("open that link instead", "login");
        self.tap(&["Log in", "I am Maria", "waiter"]);
        self.see("You can write once the agent runs", "suspended");
        assert!(self.phone.shows("May is unpaid.") && self.phone.shows("help@bots.test"));
        assert!(!["Start", "Send", "See who"].iter().any(|it| self.phone.shows(it)));
        self.tap(&["Edit the bot", "Undo"]);
        self.phone.wait_for("Your edit is undone");
        let persona = self.phone.value("document.querySelector('textarea').value");
        assert_eq!(persona, "The café opens at nine.");
        self.invite_a_guest_after_a_rivals_edit();
    }
}

#[test]
fn an_owner_runs_a_nanobot() {
    Story::begin(with_nanobot(Cluster::hosts(3).timers(SHORT_TRIAL), 3), "nanobot").play();
}

#[test]
fn slow_an_owner_runs_openclaw() {
    let hosts = Cluster::hosts(3);
    let installation = Installation::mount(&hosts, 3);
    let mut story = Story::begin(hosts, "openclaw");
    // The mount must go before the folder of the cluster.
    let _installation = installation;
    story.phone.patience = 400;
    story.play();
    story.resume_and_paste_a_wrong_token();
}

/// Returns when the open screen has asked for its data twice more.
fn await_polls(phone: &mut Browser) {
    phone.value("performance.clearResourceTimings()");
    let polls =
        "performance.getEntries().filter((it) => /data.(member|fleet)/.test(it.name)).length";
    until(60, "two polls", || phone.value(polls).as_u64().filter(|it| *it >= 2));
}

fn find_the_earliest_message(phone: &mut Browser) {
    let await_rows = |phone: &mut Browser, rows: u32| {
        until(60, "the rows", || {
            (phone.value("document.querySelectorAll('a.entry').length") == rows).then_some(())
        });
    };
    phone.click("Show more");
    await_rows(phone, 200);
    phone.fill("Find a guest by name or id", "api:");
    await_rows(phone, 1);
    phone.value("document.querySelector('a.entry').click()");
    phone.wait_for("Question 50?");
    assert!(!phone.shows("Question 0?") && !phone.shows("Take over"));
    phone.click("Show earlier messages");
    phone.wait_for("Question 0?");
}

#[test]
fn slow_5000_conversations_open_in_a_second_and_wake_no_bot() {
    let cluster = with_nanobot(Cluster::hosts(1).timers("idle_after_ms = 5000"), 1).form(1, CALM);
    let _stand_ins = start_stand_ins(&cluster);
    let (agent, _) = TEMPLATE.split_once("stopped: true").unwrap();
    let manifest = agent.replace("template", "cedar").replace("RUNTIME", "nanobot") + "idle: sleep";
    assert_eq!(cluster.cli_with(&["secret", "set", "cedar/provider"], "key-of-the-test").code, 0);
    let said = cluster.cli_with(&["apply", "-"], &manifest);
    assert_eq!(said.code, 0, "{said:?}");
    for number in 0..51 {
        cluster.ok(&["agent", "send", BOT, &format!("Question {number}?")]);
    }
    let crowd = read_checkout("cluster-tests/agents/nanobot_crowd.py");
    cluster.ok(&["agent", "exec", "-n", BOT, "--", "python3", "-c", &crowd]);
    let _web = page::serve(&cluster, cluster.context());
    let grant =
        ["access", "grant", "maria", "--role=owner", "--fleet=cedar", "--may=conversations"];
    let link = cluster.ok(&[&grant[..], &["--page", page::URL]].concat());
    let mut phone = page::phone(&cluster, link.trim());
    phone.wait_for("Guests\t5,000");
    phone.click("Conversations");
    let group = cluster.agent_group(1, "cedar.waiter");
    let read = |file: &str| fs::read_to_string(group.join(file)).unwrap();
    until(180, "the sleep", || {
        let sleeps = cluster.agent(BOT)["load"]["rest"] == "REST_ASLEEP";
        read("cgroup.events").find("frozen 1").filter(|_| sleeps)
    });
    await_polls(&mut phone);
    let used = read("cpu.stat");

    let mut times = [0; 5].map(|_| {
        phone.click("waiter");
        phone.wait_for("Guests\t5,000");
        let began = Instant::now();
        phone.click("Conversations");
        phone.wait_for("5,001 conversations");
        began.elapsed().as_millis()
    });
    times.sort_unstable();
    eprintln!("milliseconds until the list: {times:?}");
    phone.inspect("crowd");
    find_the_earliest_message(&mut phone);
    await_polls(&mut phone);
    phone.click("cedar");
    await_polls(&mut phone);
    assert_eq!(read("cpu.stat"), used, "the page has woken the bot");
    assert!(times[2] < 1_000);
}
