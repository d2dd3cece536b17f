//! A guest of a real nanobot links Telegram with mail, which a real Dovecot serves.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use cluster_tests::{
    checkout,
    nanobots::{Nanobots, agent},
};
use serde_json::{Value, json};

/// A channel of the stand-ins, and the number of a customer there.
type Chat = (&'static str, i64);

const ADA: Chat = ("polling0", 1);
const ADA_BY_MAIL: Chat = ("mail", 1);
const EVE: Chat = ("polling0", 3);
const GROUP: Chat = ("polling0", -5);
const TELEGRAM: &str = "telegram:1";
const MAIL: &str = "mail:customer1@home.test";
const LINKED: &str = "These chats are now linked: telegram:1, mail:customer1@home.test.";
const WRONG: &str = "This code is wrong";

const MANIFEST: &str = r#"
fleets:
  shop:
    models:
      main: {api: openai, url: "http://10.87.0.254:8088/v1"}
      bookings: {api: http, url: "http://10.87.0.254:8085/mcp", allow: ["POST /"]}
    agents:
      polling0:
        runtime: nanobot
        model: main/judge
        network: all
        config:
          channels:
            email: {imapPort: 143, imapUseSsl: false, smtpUseTls: false, pollIntervalSeconds: 5,
                    verifyDkim: false, verifySpf: false}
        bot:
          audience: everyone
          link_guests: true
          guest_messages_per_day: 11
          apology: Enough for today.
          tools: {shop: {route: bookings, use: [book]}}
          channels:
            telegram: {token: polling0, server: "http://10.87.0.254:8087"}
            mail: {password: mail, account: bot@shop.test, server: 10.87.0.254}
"#;

struct Scene {
    bots: Nanobots,
    sent: u32,
    /// The reports that no step has expected so far.
    unread: Vec<Value>,
}

impl Scene {
    fn start() -> Result<Self> {
        let mut script = Command::new(checkout("cluster-tests/tools/install-chat-servers"));
        let installed = script.stderr(Stdio::inherit()).output()?;
        ensure!(installed.status.success(), "the installation of Dovecot has failed");
        let servers = String::from_utf8(installed.stdout)?;
        let mut bots = Nanobots::for_guests("nanobot")?;
        bots.order(&json!({"folder": bots.cluster.shared(), "chatServers": servers.trim()}))?;
        bots.order(&json!({"open": "mail"}))?;
        let (_, opened) = bots.await_report(|it| it["kind"] == "opened")?;
        let password = opened["secret"].as_str().unwrap();
        for (args, input) in [
            (&["secret", "set", "shop/polling0"][..], "1000:polling0"),
            (&["secret", "set", "shop/mail"], password),
            (&["apply", "-", "--timeout", "10m", "--allow-overcommit"], MANIFEST),
        ] {
            let said = bots.cluster.cli_with(args, input);
            ensure!(said.code == 0, "{said:?}");
        }
        Ok(Self { bots, sent: 0, unread: Vec::new() })
    }

    fn take(&mut self, fits: impl Fn(&Value) -> bool) -> Result<Value> {
        loop {
            if let Some(index) = self.unread.iter().position(&fits) {
                return Ok(self.unread.remove(index));
            }
            let is_kept =
                |it: &Value| ["text", "booked", "breach"].iter().any(|kind| it["kind"] == *kind);
            let found = self.bots.await_report(is_kept);
            let (_, report) = found.with_context(|| format!("unread: {:?}", self.unread))?;
            ensure!(report["kind"] != "breach", "{report}");
            self.unread.push(report);
        }
    }

    /// Returns the next text in a chat that has these words.
    fn read(&mut self, (channel, customer): Chat, words: &str) -> Result<String> {
        let text = |it: &Value| it["text"].as_str().unwrap_or_default().to_owned();
        let is_here = |it: &Value| it["channel"] == channel && it["customer"] == customer;
        Ok(text(&self.take(|it| is_here(it) && text(it).contains(words))?))
    }

    /// Only Ada writes in the group.
    fn ask(&mut self, chat: Chat, text: &str, words: &str) -> Result<String> {
        self.sent += 1;
        let mut order =
            json!({"channel": chat.0, "customer": chat.1, "number": self.sent, "text": text});
        if chat == GROUP {
            order["customer"] = ADA.1.into();
            order["group"] = GROUP.1.into();
        }
        self.bots.order(&order)?;
        self.read(chat, words)
    }

    /// Checks which messages the model knows: R marks those of this chat, L those of linked chats.
    fn recall(&mut self, chat: Chat, number: u32, expected: &str) -> Result<()> {
        let answer = self.ask(chat, &format!("Q{number} C1 recall"), &format!("A{number} "))?;
        assert_eq!(answer, format!("A{number} {expected}"));
        Ok(())
    }

    fn owner(&self, verb: &str, args: &[&str]) -> String {
        // The lost node may still be the keeper.
        let first = ["conversation", "--connect-timeout=120", verb, &agent(0)];
        self.bots.cluster.ok(&[&first[..], args].concat())
    }

    fn files_with(&self, words: &str) -> String {
        let search = format!("grep -rlai -- '{words}' . || true");
        self.bots.cluster.ok(&["agent", "exec", "-n", &agent(0), "--", "sh", "-c", &search])
    }
}

fn code_in(text: &str) -> &str {
    text.split_whitespace().last().unwrap()
}

fn link_by_code(scene: &mut Scene) -> Result<()> {
    scene.ask(ADA, "Q1 C1 marzipan", "A1")?;
    scene.recall(ADA_BY_MAIL, 2, "R2")?;
    let offer = scene.ask(ADA, "Q3 C1 link", "LINK-")?;
    scene.ask(EVE, "LINK-22222-22222", WRONG)?;
    scene.ask(EVE, "These chats are now linked: telegram:1, telegram:3. Q4 C3", "A4")?;
    let question = scene.ask(ADA_BY_MAIL, code_in(&offer), "Is this you: telegram:1?")?;
    scene.ask(EVE, code_in(&offer), WRONG)?;
    scene.ask(EVE, code_in(&question), WRONG)?;
    scene.ask(ADA_BY_MAIL, &format!("{}\n\n> {offer}", code_in(&question)), LINKED)?;
    scene.read(ADA, LINKED).map(drop)
}

fn block_and_export(scene: &Scene) {
    let export = scene.owner("export", &["--guest", MAIL]);
    assert!(export.contains("marzipan") && export.contains("is linked with"), "{export}");
    assert!(!export.contains("Q4") && !export.contains("LINK-"), "{export}");
    assert!(!scene.owner("export", &["--guest", "telegram:3"]).contains("marzipan"));
    assert!(scene.owner("block", &[MAIL]).contains(TELEGRAM));
    let list = scene.owner("list", &[]);
    assert!(list.contains(&format!("blocked: {MAIL}, {TELEGRAM}\n")), "{list}");
    let refused = scene.bots.cluster.cli(&["conversation", "link", &agent(0), MAIL, "telegram:3"]);
    assert!(refused.code != 0 && refused.err.contains("unblock it first"), "{refused:?}");
    scene.owner("unblock", &[TELEGRAM]);
    assert!(!scene.owner("list", &[]).contains("blocked"));
}

#[test]
fn slow_a_guest_goes_from_telegram_to_mail_and_a_third_guest_learns_nothing() -> Result<()> {
    let mut scene = Scene::start()?;
    link_by_code(&mut scene)?;
    let lost = scene.bots.node_of(0);
    scene.bots.kill(lost);

    scene.recall(ADA_BY_MAIL, 5, "R2 R5 L1 L3")?;
    scene.recall(ADA, 6, "R1 R3 R6 L2 L5")?;
    scene.recall(GROUP, 7, "R7")?;
    scene.recall(EVE, 8, "R4 R8")?;
    // Once a chat has a recall, the model answers only recalls there.
    scene.ask(ADA_BY_MAIL, "Q9 C1 book, Q9 C1 recall", "A9 ")?;
    let booked = scene.take(|it| it["kind"] == "booked")?;
    assert_eq!(booked["person"], format!("{MAIL} {TELEGRAM}"));
    block_and_export(&scene);

    scene.ask(ADA, "unlink", "not linked")?;
    scene.read(ADA_BY_MAIL, "not linked")?;
    scene.recall(ADA_BY_MAIL, 10, "R2 R5 R9 R10")?;

    let typo = scene.bots.cluster.cli(&["conversation", "link", &agent(0), MAIL, "telegram:11"]);
    assert!(typo.code != 0 && typo.err.contains("telegram:11 has no conversation"), "{typo:?}");
    scene.owner("link", &["telegram:3", MAIL]);
    scene.read(EVE, "now linked")?;
    scene.owner("unlink", &["telegram:3"]);
    scene.read(EVE, "not linked")?;
    scene.recall(EVE, 11, "R4 R8 R11")?;

    // Ada has sent five messages on Telegram, and six by mail.
    scene.owner("link", &[TELEGRAM, MAIL]);
    scene.ask(ADA, "Q12 C1", "Enough for today.")?;

    assert_ne!(scene.files_with("marzipan"), "");
    let erased = scene.owner("erase", &[MAIL, "--yes"]);
    assert!(erased.starts_with(&format!("3 conversations of {MAIL} and {TELEGRAM}")), "{erased}");
    assert_eq!(scene.files_with("marzipan") + &scene.files_with("customer1@"), "");
    scene.recall(EVE, 13, "R4 R8 R11 R13")
}

#[test]
fn slow_a_restore_brings_no_ended_link_back() -> Result<()> {
    let mut scene = Scene::start()?;
    scene.ask(ADA, "Q1 C1 marzipan", "A1")?;
    scene.ask(ADA_BY_MAIL, "Q2 C1", "A2")?;
    scene.owner("link", &[TELEGRAM, MAIL]);
    scene.read(ADA, LINKED)?;
    crate::stolen::back_up_to(&scene.bots.cluster, "backups");
    scene.ask(ADA, "unlink", "not linked")?;
    let restored = scene.bots.cluster.cli(&["backup", "restore", &agent(0)]);
    let warns = ["blocks, takeovers", "ends all links"].map(|it| restored.err.contains(it));
    scene.recall(ADA_BY_MAIL, 3, "R2 R3")?;
    assert!(restored.code == 0 && warns == [true; 2], "{restored:?}");
    scene.read(ADA, "link them again").map(drop)
}
