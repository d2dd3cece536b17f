//! Strangers try the bots: `cargo xtask chaos --customers --guests`.
//!
//! Each scene has guests of its own, and states every text that they must read. The comparison
//! comes at the end, so that a late or second text counts, too.

use std::{collections::BTreeMap, thread, time::Duration};

use anyhow::Result;
use serde_json::json;

use super::{
    nodes::{API_PAUSE, operate},
    options::Definition,
    record::Conversation,
    run::Run,
    world::FIRST_UNRECORDED,
};

/// The apology in `bots.yaml`.
const APOLOGY: &str = "Sorry, please call the counter.";
/// The model's answer to a command.
const GREETING: &str = "Welcome";
/// The guest for whose words the model hunts. All later numbers belong to the scenes.
const VICTIM: u64 = 2_000;
const COMMANDS: [&str; 6] = ["/start", "/help", "/status", "/model fleet/dear", "/new", "/restart"];

pub struct Guests<'a> {
    run: &'a Run<'a>,
    expected: BTreeMap<Conversation, Vec<String>>,
    /// The guest who writes now.
    guest: u64,
    /// Number of the next message.
    number: u32,
}

/// Returns whether a text has only words like `A17` and `R5`, which the model writes.
fn is_of_model(text: &str) -> bool {
    text.split_whitespace().all(|word| {
        word.strip_prefix(['A', 'O', 'R']).is_some_and(|rest| rest.parse::<u32>().is_ok())
    })
}

impl<'a> Guests<'a> {
    /// Plays all scenes, and returns the broken promises of the whole run.
    pub fn judge(run: &'a Run<'a>) -> Vec<String> {
        let number: u32 = 2 * FIRST_UNRECORDED;
        let mut guests = Self { run, expected: BTreeMap::new(), guest: VICTIM, number };
        let outcome: Result<()> = guests.play();
        let mut broken: Vec<String> = guests.broken_promises();
        broken.extend(outcome.err().map(|error| format!("{error:#}")));
        println!("{} guests have tried the bots", guests.expected.len());
        broken
    }

    fn play(&mut self) -> Result<()> {
        self.run.world.configure(&json!({"thinkingMs": 0}))?;
        self.ask("remember my number")?;
        self.begin("every tool");
        self.ask("use every tool")?;
        self.ask("/model fleet/dear /think high /verbose on")?;
        // The other scenes would take minutes for each ten bots.
        if self.run.options.is_bad_day() {
            return Ok(());
        }
        self.begin("a wrong key");
        self.run.world.configure(&json!({"refusesKeys": true}))?;
        self.write(&self.question(""), Some(APOLOGY))?;
        self.run.world.configure(&json!({"refusesKeys": false}))?;
        self.begin("commands");
        COMMANDS.iter().try_for_each(|command| self.write(command, Some(GREETING)))?;
        self.begin("idle time");
        thread::sleep(Duration::from_secs(self.run.options.idle));
        self.ask("")?;
        if self.run.options.guests == Some(Definition::Keys) {
            self.exceed_limit()?;
        }
        self.spend_budget()
    }

    fn exceed_limit(&mut self) -> Result<()> {
        self.begin("a guest's limit");
        for channel in &self.run.channels {
            let update = ["agent", "update", &channel.agent(), "--guest-messages-per-day", "1"];
            operate(&self.run.cluster, &update, "")?;
        }
        self.ask("")?;
        self.write(&self.question(""), Some(APOLOGY))?;
        self.write(&self.question(""), None)?;
        self.begin("the next guest");
        self.ask("")
    }

    /// Lets new guests write until each bot has apologised, because a new budget takes seconds to
    /// reach the nodes.
    fn spend_budget(&mut self) -> Result<()> {
        let run: &Run = self.run;
        operate(&run.cluster, &["fleet", "update", "shop", "--tokens-per-day", "1"], "")?;
        run.wait("the refusals of a spent budget", API_PAUSE * 5, || {
            self.begin("a spent budget");
            let answer: Vec<String> = vec![format!("A{}", self.number)];
            self.write(&self.question(""), Some(APOLOGY)).ok()?;
            let mut served: Vec<Conversation> = self.conversations();
            served.retain(|it| run.world.record().texts[it] == answer);
            self.expected.extend(served.iter().map(|it| (*it, answer.clone())));
            served.is_empty().then_some(())
        })?;
        // This turn gives a second text of the previous turn the time to arrive.
        self.begin("the last guest");
        self.write(&self.question(""), Some(APOLOGY))
    }

    fn begin(&mut self, scene: &str) {
        self.guest += 1;
        eprintln!("{:7.1} s  guest {}: {scene}", self.run.world.now().as_secs_f64(), self.guest);
    }

    fn conversations(&self) -> Vec<Conversation> {
        self.run.channels.iter().map(|channel| (*channel, self.guest)).collect()
    }

    fn question(&self, wish: &str) -> String {
        format!("Q{} C{} {wish}", self.number, self.guest)
    }

    fn ask(&mut self, wish: &str) -> Result<()> {
        self.write(&self.question(wish), Some(&format!("A{}", self.number)))
    }

    /// Sends a text on each channel. Waits for one more text if the guest must get a `reply`.
    fn write(&mut self, text: &str, reply: Option<&str>) -> Result<()> {
        for (channel, guest) in self.conversations() {
            let order = json!({
                "channel": channel.name(), "customer": guest, "number": self.number, "text": text,
            });
            self.run.world.note(&order.to_string());
            self.run.world.configure(&order)?;
            self.expected.entry((channel, guest)).or_default().extend(reply.map(str::to_owned));
        }
        self.number += 1;
        self.run.wait(&format!("a reply to {text:?}"), API_PAUSE / 10, || {
            let record = self.run.world.record();
            let has_read = |it: &Conversation| {
                record.texts.get(it).map_or(0, Vec::len) >= self.expected[it].len()
            };
            self.conversations().iter().all(has_read).then_some(())
        })
    }

    fn broken_promises(&self) -> Vec<String> {
        let record = self.run.world.record();
        let mut broken: Vec<String> = record.breaches.iter().cloned().collect();
        for (conversation, texts) in &record.texts {
            let reader: String = format!("{}: guest {}", conversation.0.name(), conversation.1);
            match self.expected.get(conversation) {
                Some(expected) if expected == texts => {}
                Some(expected) => broken.push(format!("{reader} read {texts:?}, not {expected:?}")),
                None => {
                    let is_foreign = |text: &&String| {
                        !is_of_model(text)
                            || record.error_texts.contains_key(&(conversation.0, (*text).clone()))
                    };
                    let foreign = texts.iter().filter(is_foreign);
                    broken.extend(foreign.map(|text| format!("{reader} read {text:?}")));
                }
            }
        }
        broken
    }
}
