//! The story of `docs/guides/support.md` on three nodes, with the owner at a phone.
//!
//! `FLEET_PICTURES=FOLDER` saves the screens.

#![allow(clippy::print_stdout, reason = "the story prints its times")]

mod approvals;
mod granite;
mod knowledge;

use std::{fs, time::Instant};

use cluster_tests::{
    Cluster, SHORT_TRIAL, Said, browser::Browser, checkout, host_of, nanobots, read_checkout, until,
};

use crate::{
    domain::{PAGE, World},
    long::moving_in::Installation,
    model_libraries::installed,
    overview::{Running, curl},
};

const BOT: &str = "cafe/host";
const STAND_INS: &str = "http://10.87.0.254:8086";
const SHOP_ROUTE: &str =
    r#"shop: {api: http, url: "https://shop.example.com/mcp", allow: [POST /], idempotent: true}"#;
const SHOP_TOOLS: &str = "shop: {route: shop, use: [refund], confirm: [refund]}";
const PRICES: &str = "'Product;Price\\nTea;3.50\\n' + \
    Array.from({length: 50000}, (_, it) => `Item ${it};${it}.25`).join('\\n')";
const WAITS: &str = "notifier: A guest waits for a person at cafe/host: Ada.\n\
    https://bots.test/#fleets/cafe/agents/host/chats";

struct Cafe {
    manifest: String,
    _stand_ins: Running,
    world: World,
}

impl Cafe {
    fn open(hosts: Cluster, runtime: &str) -> Self {
        let world = World::start(hosts.form(3, "default"), 90 * 24 * 3_600);
        let cluster = &world.cluster;
        let script = checkout("cluster-tests/agents/support.mjs");
        let library: String = installed("mcp-sdk");
        let _stand_ins =
            Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap(), &library]));
        world.point_name_at(1);
        assert_eq!(world.set_domain(&[]).code, 0);
        fs::copy(checkout("examples/support/bookings.py"), cluster.shared().join("bookings.py"))
            .unwrap();
        let manifest = read_checkout("examples/support/cafe.yaml")
            .replace("    models:\n", &format!("    models:\n      {SHOP_ROUTE}\n"))
            .replace("  tools:\n", &format!("  tools:\n            {SHOP_TOOLS}\n"))
            .replace("https://shop.example.com/mcp", &format!("{STAND_INS}/shop"))
            .replace("https://models.example.com", STAND_INS)
            .replace("knowledge: true", "knowledge: true\n          embeddings: main/vectors")
            .replace("me: 4711", &format!("me: 4711, server: {STAND_INS:?}"))
            .replace("runtime: nanobot", &format!("runtime: {runtime}\n        network: all"))
            .replace(
                "tests:",
                "tests:\n            - {message: A table!, calls: book, contains: Done}\n            \
                 - {message: My tables?, contains: 'Booked: nothing'}",
            );
        let cafe = Self { manifest, _stand_ins, world };
        cafe.reads("texts");
        cafe.ok("fleet create cafe", "");
        cafe.ok("secret set cafe/provider", "key-of-the-test");
        cafe.ok("secret set cafe/telegram", "1000:token-of-the-test");
        cafe.ok("notify add webhook --name owner --fleet cafe", &format!("{STAND_INS}/notify"));
        cafe
    }

    fn ok(&self, command: &str, input: &str) -> String {
        let said = self.world.cluster.cli_with(&Vec::from_iter(command.split(' ')), input);
        assert_eq!(said.code, 0, "{command}: {said:?}");
        said.out
    }

    /// Returns the bot's actions while a node is lost, which makes the list incomplete.
    fn actions_without_a_node(&self) -> String {
        let said = self.world.cluster.cli(&["agent", "actions", BOT]);
        assert!(said.code == 7 && said.err.contains("actions may be missing"), "{said:?}");
        said.out
    }

    fn apply(&self, manifest: &str) -> Said {
        let file = self.world.cluster.shared().join("cafe.yaml");
        fs::write(&file, manifest).unwrap();
        self.world.cluster.cli(&["apply", file.to_str().unwrap(), "--timeout", "600"])
    }

    fn get(&self, path: &str) -> String {
        curl(&self.world.cluster, &[&format!("{STAND_INS}/{}", path.replace(' ', "+"))])
    }

    fn writes(&self, guest: u32, text: &str) {
        self.get(&format!("write?from={guest}&text={text}"));
    }

    fn reads_times(&self, text: &str, times: usize) {
        let began = Instant::now();
        while self.get("texts").matches(text).count() != times {
            assert!(
                began.elapsed().as_secs() < 240,
                "{text} is not {times} times in {}",
                self.get("texts")
            );
            // Each look starts a program.
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
        println!("{text:.40} after {:.1?}", began.elapsed());
    }

    fn reads(&self, text: &str) {
        self.reads_times(text, 1);
    }

    fn apply_tries_tools_and_tests(&self) {
        let wrong = self.apply(&self.manifest.replace(
            "agent: cafe/bookings, allow: [POST /mcp]",
            &format!("url: {STAND_INS:?}, allow: [POST /]"),
        ));
        assert!(
            wrong.code != 0 && wrong.err.contains("route bookings gives no valid"),
            "{wrong:?}"
        );
        let said = self.apply(&self.manifest);
        assert_eq!(said.code, 0, "{said:?}");
        assert_eq!(self.ok("agent test cafe/host", "").matches("passed").count(), 4);
        assert!(!self.get("texts").contains("waits"), "a test calls nobody");
        let send = |option: &str| self.world.cluster.ok(&["agent", "send", BOT, option, "A table"]);
        assert!(send("--session=anna").contains("Only a guest"));
        assert!(send("--guest=anna").contains("Booked: 2 seats at 19:00"));
    }

    /// Logs the owner in at a node that will stay.
    fn phone(&self) -> Browser {
        let cluster = &self.world.cluster;
        let grant = "access grant maria --role=owner --fleet=cafe --may=conversations,edit,approve";
        let link = self.ok(&format!("{grant} --page {PAGE}"), "");
        let name = format!(
            "--host-resolver-rules=MAP bots.test 10.87.0.{}",
            host_of(&cluster.agent(BOT)) % 3 + 1
        );
        let mut phone = Browser::start(cluster, &["--ignore-certificate-errors", &name]);
        phone.look(390, 844, "light");
        phone.patience = 180;
        phone.open(link.trim());
        phone.click("Log in this browser");
        phone
    }

    fn book_while_the_node_dies(&mut self) {
        self.get("hang");
        self.writes(1, "A table for two, please.");
        self.reads("hangs");
        let cluster = &mut self.world.cluster;
        let lost = host_of(&cluster.agent(BOT));
        let log = cluster.log(lost);
        assert!(log.contains(r#""tool":"book","guest":"#) && !log.contains("telegram:1"));
        cluster.point_at(&Vec::from_iter((1..=3).filter(|it| *it != lost)));
        cluster.power_off(lost);
        knowledge::export_without_the_node(self);
        self.reads("1: Booked: 2 seats at 19:00\n");
    }

    fn tasks_speak_first(&self) {
        let cluster = &self.world.cluster;
        let chats = cluster.json(&["conversation", "list", BOT, "--guest=telegram:1"]);
        let chat = chats["conversations"][0]["id"].as_str().unwrap();
        for (text, option, place) in [
            ("Repeat NOTHING", "--tell", chat),
            ("Repeat Lost", "--tell", "telegram:9"),
            ("Repeat Tonight", "--tell", chat),
        ] {
            cluster.ok(&["task", "submit", BOT, text, option, place]);
        }
        cluster.ok(&[
            "schedule",
            "create",
            "cafe/report",
            "host",
            "Repeat Report",
            "--cron=0 8 1 7 *",
            "--tell-notifier=owner",
        ]);
        self.ok("schedule run cafe/report", "");
        self.reads("1: Tonight");
        self.reads("notifier: cafe/host: Report");
        assert!(!self.get("texts").contains("NOTHING"));
        assert!(cluster.cli(&["status"]).out.contains("the bot has no such conversation"));
    }

    fn a_bad_edit_is_taken_back(&self) {
        let typo = self.apply(&self.manifest.replace("my_bookings]", "my_booking]"));
        assert!(typo.code != 0 && typo.err.contains("has no tool my_booking,"), "{typo:?}");
        assert!(self.ok("agent get cafe/host -o json", "").contains("my_bookings"));
        let mended = self.apply(&self.manifest);
        assert_eq!(mended.code, 0, "{mended:?}");
        let pid = self.world.cluster.agent(BOT)["pid"].clone();
        let edit = ["agent", "edit-bot", BOT, "--persona", "Say nothing useful", "--timeout=600"];
        let said = self.world.cluster.cli(&edit);
        assert!(said.code != 0 && said.err.contains("does not call book"), "{said:?}");
        let test = ["agent", "test", BOT];
        until(60, "the earlier persona", || {
            (self.world.cluster.cli(&test).code == 0).then_some(())
        });
        assert_eq!(self.world.cluster.agent(BOT)["pid"], pid, "the edit has restarted the bot");
    }
}

fn upload(phone: &mut Browser, name: &str, content: &str) {
    let script = format!(
        "[...document.querySelectorAll('[type=file]:enabled')].some((field) => {{
            const chosen = new DataTransfer();
            chosen.items.add(new File([{content}], {name:?}));
            field.files = chosen.files;
            return field.dispatchEvent(new Event('change'));
        }})"
    );
    until(60, "the field for files", || (phone.value(&script) == true).then_some(()));
}

fn see(phone: &mut Browser, text: &str, picture: &str) {
    phone.wait_for(text);
    phone.inspect(&format!("support-{picture}"));
}

fn fetch_the_owner(cafe: &Cafe, phone: &mut Browser) {
    cafe.writes(1, "Repeat Saved&file=page.html");
    cafe.reads("1: Saved");
    cafe.writes(1, "I want to talk to a person.&file=photo.png");
    cafe.reads(WAITS);
    cafe.reads("4711: A guest waits for a person: Ada.");
    cafe.writes(2, "Hello");
    cafe.reads("2: Good day!");
    phone.click("cafe");
    see(phone, "1 guest waits for you", "first-screen");
    phone.click("Conversations");
    see(phone, "Waits", "list");
    phone.value("document.querySelector('a.entry').click()");
    phone.wait_for("The bot says: A wedding");
    until(60, "the photo", || {
        (phone.value("document.images[0]?.naturalWidth") == 64).then_some(())
    });
    see(phone, "Save the file", "chat");
    phone.look(1280, 800, "light");
    see(phone, "Good day!", "desktop");
    phone.click("Take over");
    phone.fill("Message", "Maria here.");
    phone.click("Send");
    cafe.reads("1: Maria here.");
    cafe.writes(1, "Repeat Thanks");
    phone.wait_for("Waits for you since");
    phone.click("Hand back");
    cafe.reads("1: Thanks");
    assert_eq!(cafe.get("texts").matches("A guest waits").count(), 2, "she is called only once");
}

fn tell_the_story(cafe: &mut Cafe) {
    cafe.apply_tries_tools_and_tests();
    let mut phone = cafe.phone();
    phone.click("Knowledge");
    knowledge::check_a_small_file(cafe, &mut phone);
    knowledge::read_a_pdf(cafe);
    knowledge::outlast_faults_of_the_model(cafe, &mut phone);
    knowledge::pass_over_refused_rows(cafe);
    // The rest of the story shows that a bot without its vectors serves on.
    cafe.get("vectors?state=down");
    upload(&mut phone, "prices.csv", PRICES);
    phone.wait_for("The bot knows prices.csv now.");
    phone.wait_for("main/vectors fails with status 500");
    upload(&mut phone, "prices.csv", "'%PDF-1.4'");
    see(&mut phone, "prices.csv is no PDF", "knowledge");
    let began = Instant::now();
    assert!(cafe.ok("knowledge search cafe/host price of item 43210", "").contains("43210.25"));
    println!("a search took {:.2?}", began.elapsed());
    assert!(cafe.ok("agent tools cafe/host", "").contains("search_knowledge"));
    assert!(
        cafe.ok(r#"agent tools cafe/host search_knowledge {"query":"tea"}"#, "").contains("3.50")
    );

    let refunds: [String; 2] = approvals::ask_for_refunds(cafe);
    cafe.book_while_the_node_dies();
    cafe.writes(1, "What does tea cost?");
    cafe.reads("Product: Tea | Price: 3.50");
    let actions = cafe.actions_without_a_node();
    for what in [" asked ", " called: ok "] {
        let is_it = |line: &str| line.contains(what) && line.ends_with("search_knowledge");
        assert!(actions.lines().any(is_it), "{what}: {actions}");
    }
    fetch_the_owner(cafe, &mut phone);
    phone.look(390, 844, "light");
    approvals::decide(cafe, &mut phone, &refunds);
    drop(phone);
    approvals::hold_a_task(cafe);
    cafe.tasks_speak_first();
    cafe.a_bad_edit_is_taken_back();
}

#[test]
fn a_nanobot_supports_a_cafe() {
    let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
    let settings = nanobots::install(&hosts).unwrap();
    (1..=3).for_each(|host| hosts.configure(host, &settings));
    tell_the_story(&mut Cafe::open(hosts, "nanobot"));
}

#[test]
fn slow_openclaw_supports_a_cafe() {
    let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
    let installation = Installation::mount(&hosts, 3);
    let mut cafe = Cafe::open(hosts, "openclaw");
    // The mount must go before the folder of the cluster.
    let _installation = installation;
    tell_the_story(&mut cafe);
}
