//! A real model with a context of 2,048 tokens runs as an agent, and uses the tools of the café.
//!
//! The tests assert effects, and never the model's wording.

use std::fs;

use cluster_tests::{Cluster, SHORT_TRIAL, host_of, nanobots, read_checkout, until};

use super::{BOT, Cafe, STAND_INS};
use crate::{long::moving_in::Installation, model_libraries::installed, models::bring};

const DRINKS: &str = "Green tea,Black tea,Mint tea,Ginger tea,Chai,Matcha,Rooibos,Espresso,\
    Americano,Cappuccino,Latte,Mocha,Flat white,Cortado,Cold brew,Cocoa,Milk,Oat milk,Lemonade,\
    Orange juice,Apple juice,Grape juice,Cola,Tonic,Water,Smoothie,Milkshake,Cider,Kombucha,Punch";
const SIZES: [&str; 4] = ["tiny", "small", "medium", "large"];
const LIST_BOOKINGS: &str = "import sqlite3; \
    print(sqlite3.connect('bookings.sqlite').execute('SELECT guest, seats FROM bookings').fetchall())";

/// Returns the drink, the size and the price of each of the 120 rows.
fn rows() -> Vec<(&'static str, &'static str, String)> {
    let pairs = DRINKS.split(',').flat_map(|drink| SIZES.map(|size| (drink, size)));
    let cents = (200..).step_by(5).map(|it: u32| format!("{}.{:02}", it / 100, it % 100));
    pairs.zip(cents).map(|((drink, size), price)| (drink, size, price)).collect()
}

/// Opens the café of the example on the model of the other example. No file states the context.
///
/// The mount must go before the folder of the cluster, so it comes last in the pair.
fn open() -> (Cafe, Installation) {
    let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
    let settings = nanobots::install(&hosts).unwrap();
    (1..=3).for_each(|host| hosts.configure(host, &settings));
    // A daemon sees only the mounts from before its start.
    let early_mount = Installation::of(&hosts, &installed("granite"), "local-model");
    let (cafe, mount) = (Cafe::open(hosts, "nanobot"), early_mount);
    let cluster = &cafe.world.cluster;
    let model: String = read_checkout("examples/small-model.yaml")
        .replace("/opt/fleet-cluster", &cluster.shared().display().to_string())
        .replace("--ctx-size 16384", "--ctx-size 2048");
    let bot: String = read_checkout("examples/support/cafe.yaml")
        .replace(
            "url: \"https://models.example.com/v1\", secret: provider",
            "agent: models/granite",
        )
        .replace("main/large", "main/granite\n        network: all")
        .replace("me: 4711", &format!("me: 4711, server: {STAND_INS:?}"))
        .replace("- {message: \"I want to talk", "# ");
    for manifest in [model, bot] {
        let applied = cafe.apply(&manifest);
        assert_eq!(applied.code, 0, "{applied:?}");
    }
    let list = rows().into_iter().map(|(drink, size, price)| format!("{drink},{size},{price}\n"));
    let file = cluster.shared().join("prices.csv");
    fs::write(&file, format!("Item,Size,Price\n{}", String::from_iter(list))).unwrap();
    cluster.ok(&["knowledge", "add", BOT, file.to_str().unwrap()]);
    (cafe, mount)
}

/// Asks for a price as a new guest. Returns whether the model has got the row, and has answered.
fn gets_row(cafe: &Cafe, number: usize) -> bool {
    let (drink, size, price) = &rows()[number];
    let question: String = format!("What does a {size} {} cost?", drink.to_lowercase());
    let guest: String = format!("--guest=g{number}");
    let said = cafe.world.cluster.cli(&["agent", "send", BOT, &guest, "--events", &question]);
    println!("{question} ({price})\n{}{}", said.err, said.out);
    said.code == 0 && said.err.contains(&format!("Item: {drink} | Size: {size} | Price: {price}"))
}

/// Lets a guest on Telegram book, and waits for the bot's answer behind its notice.
fn book(cafe: &Cafe, guest: u32, seats: u32) {
    cafe.writes(guest, &format!("Please book a table with {seats} seats for 2031-03-04 19:00."));
    cafe.reads_times(&format!("\n{guest}: "), 2);
}

#[test]
fn slow_a_real_model_searches_and_books_across_a_power_cut() {
    let (mut cafe, _mount) = open();
    assert!(gets_row(&cafe, 3));
    let lost: u32 = host_of(&cafe.world.cluster.agent(BOT));
    for agent in ["models/granite", "cafe/bookings"] {
        bring(&cafe.world.cluster, agent, lost);
    }
    book(&cafe, 1, 2);

    let cluster = &mut cafe.world.cluster;
    cluster.point_at(&Vec::from_iter((1..=3).filter(|it| *it != lost)));
    cluster.power_off(lost);
    until(120, "the bot's next node", || (host_of(&cluster.agent(BOT)) != lost).then_some(()));
    // The bot's new node has never called the model, which may still be loading.
    assert!(gets_row(&cafe, 42));
    book(&cafe, 2, 5);
    let list = ["agent", "exec", "-n", "cafe/bookings", "--", "python3", "-c", LIST_BOOKINGS];
    assert_eq!(cafe.world.cluster.ok(&list).trim(), "[('telegram:1', 2), ('telegram:2', 5)]");
    let actions: String = cafe.actions_without_a_node();
    assert!(actions.lines().any(|it| it.contains(" called: ok ") && it.ends_with("book")));
}

#[test]
fn slow_a_real_model_gets_the_rows_for_twenty_prices() {
    let (cafe, _mount) = open();
    // The step visits every size, and drinks from all of the list.
    let count: usize = (0..20).filter(|it| gets_row(&cafe, it * 31 % 120)).count();
    println!("{count} of 20 questions have reached the model with their rows");
    assert!(count >= 18);
}
