//! A bot with a web chat, WhatsApp's Cloud API, Slack's webhooks and SMS, on three nodes.

#![allow(clippy::print_stdout, reason = "the tests print their figures")]

use std::{
    fs,
    path::PathBuf,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

use cluster_tests::{
    Cluster, SHORT_TRIAL, Said, browser::Browser, checkout, host_of, nanobots, read_checkout, until,
};
use serde_json::json;

use crate::{
    domain::World,
    overview::{Running, curl},
};

const BOT: &str = "cafe/host";
const STAND_INS: &str = "http://10.87.0.254:8086";
const SECRETS: [&str; 7] = [
    "provider",
    "meta-token",
    "meta-secret",
    "meta-verify",
    "slack-token",
    "slack-secret",
    "twilio",
];
const MARKUP: &str = "<img src=x onerror=alert(1)>";
const SITE: &str = "http://10.87.0.254:8086/site";
const BUTTON: &str = "document.querySelector('[aria-expanded]')";
const FIELD: &str = "document.querySelector('textarea').value";
const LINKS: &str = "**Our** [menu](https://cafe.test/menu), [trap](javascript:alert(1))";

struct Cafe {
    _stand_ins: Running,
    world: World,
}

impl Cafe {
    fn open() -> Self {
        let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
        let settings = nanobots::install(&hosts).unwrap();
        (1..=3).for_each(|host| hosts.configure(host, &settings));
        let world = World::start(hosts.form(3, "default"), 90 * 24 * 3_600);
        let cluster = &world.cluster;
        let script = checkout("cluster-tests/agents/channels.mjs");
        let installer = checkout("cluster-tests/tools/install-model-tool");
        let judges = Command::new(installer).arg("judges").output().unwrap();
        assert!(judges.status.success(), "{judges:?}");
        let words = [script.to_str().unwrap(), str::from_utf8(&judges.stdout).unwrap().trim()];
        let _stand_ins = Running(cluster.spawn_at_switch("node", &words));
        world.point_name_at(1);
        assert_eq!(world.set_domain(&[]).code, 0);
        cluster.ok(&["fleet", "create", "cafe"]);
        for name in SECRETS.map(|it| format!("cafe/{it}")) {
            assert_eq!(cluster.cli_with(&["secret", "set", &name], "secret-of-the-test").code, 0);
        }
        let cafe = Self { _stand_ins, world };
        cafe.expect("site", "Café");
        let other = cafe.apply("nanobot", "openclaw");
        assert!(other.code != 0 && other.err.contains("use the runtime nanobot"), "{other:?}");
        let wrong = cafe.apply("1001", "1002");
        assert!(wrong.code != 0 && wrong.err.contains("Meta refuses"), "{wrong:?}");
        let said = cafe.apply(
            "history_tokens: 6000",
            "history_tokens: 6000\n          guest_messages_per_day: 1000",
        );
        assert_eq!(said.code, 0, "{said:?}");
        cafe
    }

    fn apply(&self, old: &str, new: &str) -> Said {
        let manifest = read_checkout("examples/channels.yaml")
            .replace("https://models.example.com", STAND_INS)
            .replace("bots.example.com", "bots.test")
            .replace("https://cafe.example.com", STAND_INS)
            .replace("runtime: nanobot", "runtime: nanobot\n        network: all")
            .replace("{token", &format!("{{server: {STAND_INS:?}, token"));
        let file = self.world.cluster.shared().join("cafe.yaml");
        fs::write(&file, manifest.replace(old, new)).unwrap();
        self.world.cluster.cli(&["apply", file.to_str().unwrap(), "--timeout", "300"])
    }

    fn order(&self, path: &str) -> String {
        curl(&self.world.cluster, &["--max-time", "200", &format!("{STAND_INS}/{path}")])
    }

    fn expect(&self, path: &str, text: &str) {
        let began = Instant::now();
        while !self.order(path).contains(text) {
            assert!(began.elapsed().as_secs() < 180, "{path} lacks {text}: {}", self.order(path));
            // Each look starts a program.
            sleep(Duration::from_millis(300));
        }
    }

    /// Returns the bot's host, and makes the command line use the others.
    fn avoid_host(&self) -> (u32, [u32; 2]) {
        let host = host_of(&self.world.cluster.agent(BOT));
        let others = [host % 3 + 1, (host + 1) % 3 + 1];
        self.world.cluster.point_at(&others);
        (host, others)
    }

    fn await_copy(&self) {
        let cluster = &self.world.cluster;
        cluster.ok(&["agent", "start", BOT, "--timeout", "3m"]);
        cluster.ok(&[
            "node",
            "may-stop",
            &format!("n{}", host_of(&cluster.agent(BOT))),
            "--wait",
            "3m",
        ]);
    }

    fn restart(&mut self, host: u32) {
        self.world.cluster.power_on(host);
    }

    fn strangers_flood_an_absent_bot(&mut self, absence: Duration) {
        self.await_copy();
        let (host, others) = self.avoid_host();
        let names = others.map(|it| format!("n{it}"));
        for name in &names {
            self.world.cluster.ok(&["node", "cordon", name]);
        }
        self.world.cluster.power_off(host);
        for order in [&format!("nodes?use={}", others[0]), "flood", "round"] {
            self.order(order);
        }
        self.expect("acknowledged", "true");
        self.expect("forged", "status 403");
        let shown = self.world.cluster.ok(&["agent", "get", BOT]);
        let waiting =
            shown.split_once(" waiting\n").and_then(|it| it.0.rsplit(' ').next()?.parse().ok());
        // Statuses and a sender's repeats can wait, too.
        assert!(matches!(waiting, Some(3..14_u32)), "{shown}");
        sleep(absence);
        for name in &names {
            self.world.cluster.ok(&["node", "uncordon", name]);
        }
        self.expect("verdict", "open: []");
    }

    /// Returns the share of a core that the daemons and the bot use in a minute.
    fn load(&mut self) -> f64 {
        let cluster = &mut self.world.cluster;
        let agents = cluster.agent_group(host_of(&cluster.agent(BOT)), "cpu.stat");
        let daemons =
            [1, 2, 3].map(|it| PathBuf::from(format!("/proc/{}/stat", cluster.daemon_pid(it))));
        let sum = |file: &PathBuf, first: usize, count: usize| -> f64 {
            let text = fs::read_to_string(file).unwrap();
            text.split_whitespace().skip(first).take(count).flat_map(str::parse::<f64>).sum()
        };
        let seconds = || {
            sum(&agents, 1, 1) / 1e6 + daemons.iter().map(|it| sum(it, 13, 4)).sum::<f64>() / 100.0
        };
        let before = seconds();
        sleep(Duration::from_secs(60));
        (seconds() - before) / 60.0
    }
}

/// Uses only the keyboard.
fn ask(phone: &mut Browser, text: &str, answer: &str) {
    let is_ready =
        "document.readyState === 'complete' && document.activeElement.matches('textarea')";
    until(60, "the field", || (phone.value(is_ready) == true).then_some(()));
    phone.call("Input.insertText", &json!({"text": text}));
    let began = Instant::now();
    phone.press("Enter");
    phone.wait_for(answer);
    println!("{answer} after {:.2?}", began.elapsed());
}

fn await_true(phone: &mut Browser, expression: &str) {
    until(60, expression, || (phone.value(expression) == true).then_some(()));
}

/// Returns the conversation in which a text is the latest.
fn chat_with(cafe: &Cafe, text: &str) -> String {
    until(60, text, || {
        let listed = cafe.world.cluster.json(&["conversation", "list", BOT]);
        let chat = listed["conversations"].as_array()?.iter().find(|it| it["preview"] == text)?;
        chat["id"].as_str().map(Into::into)
    })
}

fn meet_a_person(cafe: &Cafe, phone: &mut Browser) {
    let cluster = &cafe.world.cluster;
    let chat = chat_with(cafe, "A3");
    cluster.ok(&["conversation", "take-over", BOT, &chat]);
    ask(phone, "Anybody?", "Email or phone");
    phone.fill("Name", "Ada");
    phone.fill("Email or phone", "٠٥٠ ١٢٣ ۴۵۶۷");
    phone.click("Save");
    phone.wait_for("050 123 4567");
    phone.click("Change");
    phone.fill("Email or phone", "ada@example.com");
    phone.inspect("chat-address");
    phone.click("Save");
    phone.wait_for("ada@example.com");
    assert!(cluster.ok(&["conversation", "read", BOT, &chat]).contains("\"Ada\"\nhas left"));
    cluster.ok(&["conversation", "answer", BOT, &chat, "**Maria** here."]);
    await_true(phone, "document.querySelector('.person')?.innerText.includes('**Maria** here.')");
    cluster.ok(&["conversation", "block", BOT, &chat]);
    ask(phone, "Still there?", "Please contact us in another way.");
    assert_eq!(phone.value(FIELD), "Still there?");
    let arabic = json!({"userAgent": "test", "acceptLanguage": "xx,ar-EG"});
    phone.call("Emulation.setUserAgentOverride", &arabic);
    phone.open("https://bots.test/chat/cafe/host");
    await_true(phone, "document.dir === 'rtl' && !!document.querySelector('.person')");
    phone.inspect("chat-arabic");
    phone.call(
        "Emulation.setUserAgentOverride",
        &json!({"userAgent": "test", "acceptLanguage": "en"}),
    );
}

fn browse_the_shop(cafe: &Cafe, phone: &mut Browser) {
    phone.look(1_280, 800, "light");
    phone.open(SITE);
    await_true(phone, &format!("!!{BUTTON} && !document.querySelector('iframe')"));
    let widget = checkout("crates/platform/page/assets/widget.js");
    let packed = Command::new("gzip").arg("-c").arg(widget).output().unwrap().stdout.len();
    assert!((1..=5_000).contains(&packed), "{packed}");
    phone.value(&format!("told = 0; onmessage = () => (told += 1); {BUTTON}.click()"));
    // The frame reports after its start, after its first read, and once it has the focus.
    await_true(phone, "told >= 3");
    await_true(phone, &format!("{BUTTON}.style.backgroundColor === 'rgb(138, 75, 31)'"));
    await_true(phone, "document.activeElement.matches('iframe')");
    phone.call("Input.insertText", &json!({"text": "Q5"}));
    phone.press("Enter");
    let chat = chat_with(cafe, "A5");
    phone.open(&format!("{SITE}?next"));
    await_true(phone, &format!("!!location.search && {BUTTON}?.ariaExpanded === 'true'"));
    phone.save_picture("chat-widget");
    phone.value(&format!("{BUTTON}.click()"));
    phone.open(SITE);
    cafe.world.cluster.ok(&["conversation", "say", BOT, &chat, "Your table is free."]);
    await_true(phone, &format!("/[12]/.test({BUTTON}?.innerText)"));
    phone.value(&format!("{BUTTON}.click()"));
    await_true(phone, &format!("{BUTTON}.innerText === ''"));
    assert!(!phone.shows("Your table"), "the browser reports no refusal of the frame");
}

/// Opens the widget on a phone while the bot's node has no power.
fn open_the_widget_too_early(shopper: &mut Browser) {
    shopper.value(&format!("{BUTTON}.click()"));
    shopper.wait_for("The chat does not answer right now.");
    shopper.save_picture("chat-widget-away");
}

fn go_back_from_the_widget(shopper: &mut Browser) {
    await_true(shopper, "document.querySelector('iframe').offsetWidth === innerWidth");
    assert!(!shopper.shows("does not answer"));
    shopper.save_picture("chat-widget-phone");
    shopper.value("history.back()");
    await_true(
        shopper,
        &format!("{BUTTON}.ariaExpanded === 'false' && location.href === {SITE:?}"),
    );
}

/// Two tabs write to a stopped bot. Then one tab closes, and the other loads again with a draft.
fn outlast_a_stop(cafe: &Cafe, phone: &mut Browser) {
    let other_field: &str = "other.document.querySelector('textarea')";
    phone.value("void (other = open(location))");
    await_true(phone, "other.document.body.innerText.includes('A1')");
    phone.call("Page.bringToFront", &json!({}));
    cafe.world.cluster.ok(&["agent", "stop", BOT]);
    phone.value(&format!("{other_field}.value = 'Q6'; {other_field}.form.requestSubmit()"));
    ask(phone, "Q4", "This chat is closed");
    phone.fill("Write a message", "A draft");
    phone.value("other.close()");
    phone.reload();
    phone.wait_for("This chat is closed");
    phone.inspect("chat-closed");
    cafe.world.cluster.ok(&["agent", "start", BOT, "--timeout", "3m"]);
    for text in ["Cedar Café", "A6", "A4"] {
        phone.wait_for(text);
    }
    assert_eq!(phone.value(FIELD), "A draft");
    phone.fill("Write a message", "");
}

fn visit(cafe: &mut Cafe) {
    cafe.await_copy();
    let (host, [other, _]) = cafe.avoid_host();
    let name = format!("--host-resolver-rules=MAP bots.test 10.87.0.{other}");
    let [mut phone, mut shopper] = [(); 2].map(|()| {
        let mut browser =
            Browser::start(&cafe.world.cluster, &["--ignore-certificate-errors", &name]);
        browser.look(390, 844, "light");
        browser.patience = 180;
        browser
    });
    shopper.open(SITE);
    await_true(&mut shopper, &format!("!!{BUTTON}"));
    phone.open("https://bots.test/chat/cafe/host");
    for text in ["Cedar Café", "An AI answers here.", "Ask me about our menu"] {
        phone.wait_for(text);
    }
    ask(&mut phone, MARKUP, &format!("You wrote {MARKUP}"));
    ask(&mut phone, LINKS, "You wrote Our menu (cafe.test), [trap](javascript:alert(1))");
    assert_eq!(phone.value(&read_checkout("cluster-tests/clients/formatting.js")), json!([]));
    assert_eq!(phone.value("[...document.links].map(String)"), json!(["https://cafe.test/menu"]));
    assert_eq!(phone.value("document.body.innerText.split('An AI answers').length"), 2);
    ask(&mut phone, "Q1", "A1");
    phone.inspect("chat-light");
    cafe.world.cluster.power_off(host);
    open_the_widget_too_early(&mut shopper);
    ask(&mut phone, "Q2", "A2");
    go_back_from_the_widget(&mut shopper);
    drop(shopper);
    phone.open("https://bots.test/chat/cafe/host/");
    phone.wait_for("A1");
    phone.look(390, 844, "dark");
    phone.inspect("chat-dark");

    outlast_a_stop(cafe, &mut phone);

    phone.value("localStorage.clear()");
    phone.open("https://bots.test/chat/cafe/host");
    ask(&mut phone, "Q3", "A3");
    assert!(!phone.shows("A1"));
    meet_a_person(cafe, &mut phone);
    browse_the_shop(cafe, &mut phone);

    // The owner knows each visitor's id, and must not write as that visitor.
    let forged = [
        "-k",
        "-H",
        "X-Forwarded-By: chat",
        "-d",
        r#"{"op":"about"}"#,
        &format!("https://10.87.0.{other}/a/{BOT}/chat"),
    ];
    assert_eq!(curl(&cafe.world.cluster, &forged), "404");
    cafe.restart(host);
}

#[test]
fn guests_get_their_answers_while_nodes_die() {
    let mut cafe = Cafe::open();
    cafe.order("round");
    cafe.expect("verdict", "open: []");
    visit(&mut cafe);
    cafe.strangers_flood_an_absent_bot(Duration::ZERO);
    assert!(cafe.order("newcomers").contains("200,429"));
    until(60, "the count of refused visitors", || {
        cafe.world.cluster.agent(BOT)["channels"].to_string().contains("limit").then_some(())
    });
}

#[test]
fn slow_twenty_faults_lose_no_message() {
    let mut cafe = Cafe::open();
    cafe.order("traffic");
    for fault in 0..20 {
        cafe.await_copy();
        let (host, [other, _]) = cafe.avoid_host();
        let cluster = &mut cafe.world.cluster;
        match fault % 4 {
            0 => cluster.power_off(host),
            1 => cluster.cut(host),
            2 => drop(cluster.ok(&["agent", "move", BOT, &format!("n{other}")])),
            _ => drop(cluster.end(host, "KILL")),
        }
        if fault % 4 < 2 {
            let has_moved = |name: &str| name != format!("n{host}");
            until(180, "another node", || {
                cluster.agent(BOT)["placement"]["nodeDisplayName"]
                    .as_str()
                    .is_some_and(has_moved)
                    .then_some(())
            });
        }
        cluster.mend(host);
        if !cluster.has_daemon(host) {
            cluster.start(host);
        }
    }
    cafe.expect("verdict", "open: []");
    println!("{}", cafe.order("verdict"));
}

#[test]
fn slow_quiet_chats_cost_little_and_webhooks_wait_for_minutes() {
    let mut cafe = Cafe::open();
    let idle = cafe.load();
    for _ in 0..3 {
        cafe.order("round");
    }
    cafe.expect("verdict", "open: []");
    cafe.order("quiet");
    println!("{idle:.3} of a core without chats, {:.3} with 500", cafe.load());
    cafe.strangers_flood_an_absent_bot(Duration::from_secs(120));
}
