//! The owner checks what the bot reads, and the search outlasts its model for embeddings.

use std::fs;

use cluster_tests::{
    Cluster, SHORT_TRIAL, Said, browser::Browser, checkout, host_of, nanobots, until,
};

use super::{BOT, Cafe, see, upload};
use crate::{
    model_libraries::installed,
    overview::{Running, at_switch, curl},
};

/// Goods of a shop, each with a question that has none of its words. The pairs are model-labelled.
const GOODS: [(&str, &str); 6] = [
    ("Umbrella", "Regenschirm"),
    ("Toothbrush", "cepillo de dientes"),
    ("Sunglasses", "太阳镜"),
    ("Dog leash", "поводок для собаки"),
    ("Candle", "شمعة"),
    ("Couch", "sofa"),
];

impl Cafe {
    fn add(&self, file: &str, rows: &str) -> Said {
        let path = self.world.cluster.shared().join(file);
        let screws = String::from_iter((0..300).map(|it| format!("Screw {it};{it}.50\n")));
        fs::write(&path, format!("Product;Price\n{screws}{rows}")).unwrap();
        self.world.cluster.cli(&["knowledge", "add", BOT, path.to_str().unwrap()])
    }

    fn search(&self, words: &str) -> Said {
        let said = self.world.cluster.cli(&["knowledge", "search", BOT, words]);
        assert_eq!(said.code, 0, "{said:?}");
        said
    }

    /// Waits until `status` warns of the search with these words, or for none, until it does not.
    fn await_warning(&self, words: Option<&str>) {
        until(30, &format!("the warning {words:?}"), || {
            let status = self.world.cluster.cli(&["status"]).out;
            let has_warning = status.contains("searches by words");
            words.map_or(!has_warning, |it| has_warning && status.contains(it)).then_some(())
        });
    }
}

/// A second download of the price list has another name. No result outlasts its file.
fn replace_a_price_list(phone: &mut Browser) {
    upload(phone, "Prices.csv", r"'Product;Price\nCake;2\n'");
    phone.wait_for("The bot searches 1 file.");
    phone.fill("Try a question", "cake");
    phone.click("Search");
    until(60, "the result", || {
        (phone.value("document.body.innerText.split('Price: 2').length") == 3).then_some(())
    });
    upload(phone, "prices (1).csv", r"'Product;Price\nCake;3\n'");
    see(phone, "Does this replace a file?", "second-list");
    phone.click("Continue");
    phone.wait_for("The bot knows prices (1).csv now.");
    until(60, "the end of the first list", || {
        (!phone.shows("Prices.csv") && !phone.shows("Price: 2")).then_some(())
    });
    phone.wait_for("The bot also finds other words now.");
    phone.click("Remove");
    phone.click("Remove now");
    phone.wait_for("The bot searches 0 files.");
    until(60, "the end of the preview", || (!phone.shows("The bot knows")).then_some(()));
}

pub fn check_a_small_file(cafe: &Cafe, phone: &mut Browser) {
    replace_a_price_list(phone);
    upload(phone, "prices.csv", r"'Product;Price\nUmbrella <b>;12\nCake;4\n'");
    phone.wait_for("Product: Cake | Price: 4");
    see(phone, "The bot also finds other words now.", "preview");
    assert!(phone.shows("Product: Umbrella <b> | Price: 12"));
    let result = cafe.ok(r#"agent tools cafe/host search_knowledge {"query":"rain"}"#, "");
    for text in ["Umbrella", "Cake", "the whole text", "The files: prices.csv"] {
        assert!(result.contains(text), "{text}: {result}");
    }
}

/// Poppler must start in the confinement.
pub fn read_a_pdf(cafe: &Cafe) {
    let sample = checkout("crates/platform/knowledge/tests/samples/prices.pdf");
    let added = cafe.world.cluster.json(&["knowledge", "add", BOT, sample.to_str().unwrap()]);
    assert!(added.to_string().contains("Product: Tea | Price: 3"), "{added}");
    assert!(!added.to_string().to_lowercase().contains("poppler"), "{added}");
    cafe.ok("knowledge remove cafe/host prices.pdf", "");
}

/// Exports the fleet while the bot's node is down. The export waits for the bot's next node.
pub fn export_without_the_node(cafe: &Cafe) {
    let file: String = cafe.world.file("cafe.tar.gz");
    cafe.ok(&format!("fleet export cafe {file} --connect-timeout=60"), "");
    let read =
        |names: &str| at_switch(&cafe.world.cluster, &["tar", "-xOf", &file, "--wildcards", names]);
    let rows: String = read("cafe/agents/host/knowledge-0*.csv");
    assert_eq!(rows.matches("Product: Item ").count(), 50_000);
    assert!(rows.contains("Product: Item 49999 | Price: 49999.25"));
    assert!(read("*/knowledge-files.json").contains("prices.csv"));
    assert!(read("*/conversations-0001.csv").contains("telegram:"));
    assert!(read("*/usage-0001.json").contains("fleets/cafe/agents/host"));
    assert!(!read("*").contains("-of-the-test"), "the archive has a secret");
}

/// The long and the refused row come before the row that a question needs.
pub fn pass_over_refused_rows(cafe: &Cafe) {
    cafe.get("vectors?state=fussy");
    let rows: String = format!("{};1\nA rude word;2\nUmbrella;14\n", "Long ".repeat(280));
    let added: Said = cafe.add("prices.csv", &rows);
    assert!(added.code != 0 && added.err.contains("passage \"Product: A rude word"), "{added:?}");
    let found: Said = cafe.search("rain");
    assert!(found.out.contains("Price: 14"), "{found:?}");
    assert!(found.err.contains("1 of 304 passages have no vector"), "{found:?}");
    cafe.get("vectors?state=up");
    cafe.ok("knowledge remove cafe/host prices.csv", "");
}

pub fn outlast_faults_of_the_model(cafe: &Cafe, phone: &mut Browser) {
    cafe.get("vectors?state=down");
    let cut = cafe.add("prices.csv", "Umbrella;13\n");
    assert!(cut.code != 0 && cut.out.contains("Product: Screw 0 | Price: 0.50"), "{cut:?}");
    for text in ["passages have a vector", "status 500", "`knowledge embed cafe/host` continues"] {
        assert!(cut.err.contains(text), "{text}: {cut:?}");
    }
    let by_words = cafe.search("umbrellas");
    assert!(
        by_words.out.contains("Price: 13") && by_words.err.contains("status 500"),
        "{by_words:?}"
    );
    cafe.await_warning(Some("main/vectors fails with status 500"));
    let status = cafe.world.cluster.cli(&["status"]).out;
    assert!(!status.contains("gets no answer") && !status.contains("route main"), "{status}");

    cafe.get("vectors?state=up");
    phone.reload();
    phone.click("Continue");
    until(60, "all vectors", || cafe.search("rain").err.is_empty().then_some(()));
    phone.fill("Try a question", "Is there something against rain?");
    phone.click("Search");
    see(phone, "Product: Umbrella | Price: 13", "question");
    phone.fill("Try a question", "screws");
    phone.click("Search");
    phone.wait_for("The bot gets 12 of 30");
    cafe.await_warning(None);

    cafe.get("vectors?state=other");
    // A node to which the bot is new needs no guest's search for the warning.
    let host = host_of(&cafe.world.cluster.agent(BOT));
    cafe.ok("agent move cafe/host", "");
    cafe.await_warning(Some("no passage has a vector of the present model"));
    // The story later cuts the power of the bot's node, which must not be that of the page.
    cafe.ok(&format!("agent move cafe/host n{host}"), "");
    assert!(!cafe.search("rain").out.contains("Umbrella"));
    cafe.ok("knowledge embed cafe/host", "");
    assert!(cafe.search("rain").out.contains("Umbrella"));
    until(30, "the tokens of the vectors", || {
        cafe.ok("usage cafe --by-model", "").contains("vectors").then_some(())
    });
}

#[test]
fn slow_a_real_model_finds_other_words_within_the_budget() {
    const SERVER: &str = "http://10.87.0.254:8087";
    let tool = installed("minilm");
    let hosts = Cluster::hosts(3).timers(SHORT_TRIAL);
    let settings = nanobots::install(&hosts).unwrap();
    (1..=3).for_each(|host| hosts.configure(host, &settings));
    let cafe = Cafe::open(hosts, "nanobot");
    let cluster = &cafe.world.cluster;
    let script = checkout("cluster-tests/agents/embedder.py");
    let mut server = cluster.command_at_switch(format!("{tool}/bin/python"));
    server.arg(script).args([&format!("{tool}/model"), "10.87.0.254", "8087"]);
    // Several threads make the model far slower on a busy machine.
    let _server = Running(server.env("OPENBLAS_NUM_THREADS", "1").spawn().unwrap());
    let route = format!("models:\n      local: {{api: openai, url: {SERVER:?}}}");
    let manifest = cafe.manifest.replace("models:", &route);
    let applied = cafe.apply(&manifest);
    assert_eq!(applied.code, 0, "{applied:?}");
    let added = cafe.add("goods.csv", &String::from_iter(GOODS.map(|it| format!("{};9\n", it.0))));
    assert_eq!(added.code, 0, "{added:?}");

    // No search is needed for the warning about another model.
    let applied = cafe.apply(&manifest.replace("main/vectors", "local/minilm"));
    assert_eq!(applied.code, 0, "{applied:?}");
    cafe.await_warning(Some("no passage has a vector of the present model behind local/minilm"));
    until(60, "the model", || {
        curl(cluster, &["--json", r#"{"input": ["a"]}"#, SERVER])
            .contains("embedding")
            .then_some(())
    });
    cafe.ok("knowledge embed cafe/host", "");
    cafe.await_warning(None);
    for (product, question) in GOODS {
        let found = cafe.search(question).out;
        assert!(found.lines().take(6).any(|it| it.contains(product)), "{question}: {found}");
    }
    cafe.writes(1, "What does Regenschirm cost?");
    cafe.reads("Product: Umbrella | Price: 9");

    cafe.ok("agent update cafe/host --tokens-per-day 1000 --no-wait", "");
    let spent = until(60, "the end of the budget", || {
        Some(cafe.search("umbrella")).filter(|it| it.err.contains("is spent"))
    });
    assert!(spent.out.contains("Product: Umbrella"), "{spent:?}");
}
