//! Aims planned stops of all kinds at the calls with which a real bot books tables.
//!
//! The route does not say that its server honours keys, and the model calls once for each message.
//! So only the stop itself can save a call. `FLEET_STOPS` sets the number of stops.

#![allow(clippy::print_stdout, reason = "the run prints its figures")]

use std::{env, fs, path::PathBuf, thread, time::Duration};

use cluster_tests::{Cluster, Said, checkout, host_of, nanobots, read_checkout, until};
use serde_json::{Value, json};

use super::{await_line, lines};
use crate::{
    descent::power_on,
    models::bring,
    overview::{Running, curl},
};

const STAND_INS: &str = "http://10.87.0.254:8086";
const SERVER: &str = "cafe/bookings";
const BOT: &str = "front/host";
const BOOKED: &str = "Booked: 2 seats at 19:00";
/// Time between the arrival of a call and its booking, in seconds.
const WORK_S: f32 = 2.5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Restart,
    Move,
    Stop,
    Change,
    Secret,
    Drain,
    Shutdown,
    Prune,
    FleetRestart,
    BotMove,
}

const KINDS: [Kind; 10] = [
    Kind::Restart,
    Kind::Move,
    Kind::Stop,
    Kind::Change,
    Kind::Secret,
    Kind::Drain,
    Kind::Shutdown,
    Kind::Prune,
    Kind::FleetRestart,
    Kind::BotMove,
];

struct Cafe {
    _stand_ins: Running,
    cluster: Cluster,
    /// The server appends the guest of each call that books.
    arrivals: PathBuf,
    /// Value of a variable of the server, which each change raises.
    edition: u32,
}

impl Cafe {
    fn open() -> Self {
        let hosts = Cluster::hosts(3).timers("change_trial_ms = 500");
        let settings = format!("on_shutdown = \"stop\"\n{}", nanobots::install(&hosts).unwrap());
        (1..=3).for_each(|host| hosts.configure(host, &settings));
        let cluster = hosts.form(3, "default");
        let script = checkout("cluster-tests/agents/support.mjs");
        let _stand_ins = Running(cluster.spawn_at_switch("node", &[script.to_str().unwrap()]));
        let arrivals = cluster.shared().join("arrivals");
        let slow = format!(
            "open({arrivals:?}, 'a').write(guest + '\\n'); \
             __import__('time').sleep({WORK_S}); row = ("
        );
        let server = read_checkout("examples/support/bookings.py").replace("row = (", &slow);
        fs::write(cluster.shared().join("bookings.py"), server).unwrap();
        fs::write(&arrivals, "").unwrap();
        fs::set_permissions(&arrivals, std::os::unix::fs::PermissionsExt::from_mode(0o666))
            .unwrap();
        let cafe = Self { _stand_ins, cluster, arrivals, edition: 0 };
        cafe.ok("placement set --rebalance false", "");
        for fleet in ["cafe", "front"] {
            cafe.ok(&format!("fleet create {fleet}"), "");
        }
        cafe.ok("secret set cafe/password", "first");
        cafe.ok("secret set front/provider", "key-of-the-test");
        cafe.ok("secret set front/telegram", "1000:token-of-the-test");
        cafe.ok(&cafe.apply(true), "");
        cafe
    }

    fn ok(&self, command: &str, input: &str) {
        let said: Said = self.cluster.cli_with(&Vec::from_iter(command.split(' ')), input);
        assert_eq!(said.code, 0, "{command}: {said:?}");
    }

    /// Writes the manifest, and returns the command that applies it.
    fn apply(&self, has_server: bool) -> String {
        let server = json!({
            "runtime": "exec",
            "command": ["python3", self.cluster.shared().join("bookings.py")],
            "environment": {"EDITION": self.edition.to_string()},
            "secrets": ["password"],
            "secret_environment": {"PASSWORD": "password"},
        });
        let bot = json!({
            "audience": "everyone",
            "tools": {"bookings": {"route": "bookings", "use": ["book"]}},
            "channels": {"telegram": {"token": "telegram", "server": STAND_INS}},
        });
        let routes = json!({
            "main": {"api": "openai", "url": format!("{STAND_INS}/v1"), "secret": "provider"},
            "bookings": {"api": "http", "agent": SERVER, "allow": ["POST /mcp"]},
        });
        let host =
            json!({"runtime": "nanobot", "model": "main/large", "network": "all", "bot": bot});
        let servers: Value = if has_server { json!({"bookings": server}) } else { json!({}) };
        let mut fleets = json!({"cafe": {"agents": servers}});
        if self.edition == 0 {
            fleets["front"] = json!({"models": routes, "agents": {"host": host}});
        }
        let file = self.cluster.shared().join("cafe.json");
        fs::write(&file, json!({"fleets": fleets}).to_string()).unwrap();
        format!("apply {} --timeout 600", file.display())
    }

    fn host(&self, agent: &str) -> u32 {
        host_of(&self.cluster.agent(agent))
    }

    /// Returns the command that stops the server or the bot, and the command that ends its effect.
    fn commands(&mut self, kind: Kind, node: u32, is_late: bool) -> (String, Option<String>) {
        // A stop that comes second would otherwise wait for an idle moment.
        let now: &str = if is_late { " --now" } else { "" };
        self.edition += 1;
        match kind {
            Kind::Restart => (format!("agent restart {SERVER}{now}"), None),
            Kind::Move => (format!("agent move {SERVER}{now}"), None),
            Kind::BotMove => (format!("agent move {BOT} --now --timeout 600"), None),
            Kind::Stop => (format!("agent stop {SERVER}"), Some(format!("agent start {SERVER}"))),
            Kind::Change => (self.apply(true), None),
            Kind::Secret => ("secret set cafe/password".into(), None),
            Kind::FleetRestart => ("fleet restart cafe".into(), None),
            Kind::Drain => (format!("node drain n{node}"), Some(format!("node uncordon n{node}"))),
            Kind::Prune => (self.apply(false) + " --prune 1", None),
            Kind::Shutdown => (String::new(), None),
        }
    }

    /// Lets a guest book around one stop. The call is open before a stop that `is_late`.
    fn book_around(&mut self, kind: Kind, guest: u32, is_late: bool) {
        if matches!(kind, Kind::Drain | Kind::Shutdown) && self.host(SERVER) == self.host(BOT) {
            bring(&self.cluster, SERVER, self.host(BOT) % 3 + 1);
        }
        let node: u32 = self.host(SERVER);
        let (command, afterwards) = self.commands(kind, node, is_late);
        let write = format!("{STAND_INS}/write?from={guest}&text=A+table");
        if is_late {
            curl(&self.cluster, &[&write]);
            await_line(&self.arrivals, &format!("telegram:{guest}"));
        }
        if kind == Kind::Shutdown {
            self.cluster.point_at(&Vec::from_iter((1..=3).filter(|it| *it != node)));
            self.cluster.signal(node, "TERM");
        }
        let operator = self.cluster.operator();
        let stop = thread::spawn(move || {
            let words = Vec::from_iter(command.split(' '));
            (!command.is_empty()).then(|| operator.run(&words, &format!("password-{guest}")))
        });
        if !is_late {
            // The offsets spread the calls over the stop, the gap and the next start.
            thread::sleep(Duration::from_millis(u64::from(guest) * 137 % 900));
            curl(&self.cluster, &[&write]);
        }
        let said: Option<Said> = stop.join().unwrap();
        assert!(said.iter().all(|it| it.code == 0), "{kind:?}: {said:?}");
        afterwards.iter().for_each(|command| self.ok(command, ""));
        if kind == Kind::Prune {
            self.ok(&self.apply(true), "");
        } else if kind == Kind::Shutdown {
            until(120, "the end of the daemon", || self.cluster.daemon_ended(node));
            self.cluster.power_off(node);
            power_on(&mut self.cluster, node);
        }
        self.cluster.wait_ready_anywhere(SERVER, 120);
    }

    fn answer_to(&self, guest: u32) -> String {
        let start: String = format!("{guest}: ");
        until(240, "the answer", || {
            let texts: String = curl(&self.cluster, &[&format!("{STAND_INS}/texts")]);
            thread::sleep(Duration::from_millis(200));
            texts.lines().find_map(|line| line.strip_prefix(&start)).map(String::from)
        })
    }

    /// Returns the guest of each booking in the server's database.
    fn bookings(&self) -> Vec<String> {
        let script = "import sqlite3\n\
            for row in sqlite3.connect('bookings.sqlite').execute('SELECT guest FROM bookings'): \
            print(row[0])";
        let all = self.cluster.ok(&["agent", "exec", "-n", SERVER, "--", "python3", "-c", script]);
        all.lines().map(String::from).collect()
    }

    /// Returns the number of calls whose result the bot has not waited for.
    fn cut_calls(&self) -> usize {
        (1..=3).map(|host| self.cluster.log(host).matches(r#""outcome":"cut""#).count()).sum()
    }
}

#[test]
fn slow_planned_stops_neither_lose_nor_double_a_booking_of_a_real_bot() {
    let stops: usize = env::var("FLEET_STOPS").map_or(100, |it| it.parse().unwrap());
    let mut cafe = Cafe::open();
    let mut failed: Vec<String> = Vec::new();
    for (number, kind) in KINDS.into_iter().cycle().take(stops).enumerate() {
        let guest: u32 = 1 + u32::try_from(number).unwrap();
        // A call that comes after a stop for good is refused, which loses nothing.
        let is_late: bool = (number / KINDS.len()).is_multiple_of(2)
            || matches!(kind, Kind::Stop | Kind::Prune | Kind::BotMove);
        cafe.book_around(kind, guest, is_late);
        let answer: String = cafe.answer_to(guest);
        let name: String = format!("telegram:{guest}");
        let count = |guests: Vec<String>| guests.into_iter().filter(|it| *it == name).count();
        let bookings: usize = count(cafe.bookings());
        // A moved bot runs its turn again, and the model then asks with the same key.
        let is_once: bool = kind == Kind::BotMove || count(lines(&cafe.arrivals)) == 1;
        let line = format!("{kind:?}, call first: {is_late}, bookings: {bookings}, {answer:.60}");
        println!("{guest} {line}");
        if bookings != 1 || !is_once || answer != BOOKED {
            failed.push(line);
        }
    }
    println!(
        "{} of {stops} bookings lost or doubled, {} calls cut",
        failed.len(),
        cafe.cut_calls()
    );
    assert!(failed.is_empty() && cafe.cut_calls() == 0, "{failed:#?}");
    assert_eq!(cafe.bookings().len(), stops, "a later stop has lost a booking");
}
