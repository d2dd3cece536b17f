//! Searches through the program: other forms of words, the notes for the model, and vectors.

#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    fs,
    io::Write,
    path::PathBuf,
    process::{Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

const GERMAN: &str = "Wir backen jeden Morgen frisch, und liefern auch gerne zu Ihnen nach Hause. \
    Bestellungen für das Wochenende nehmen wir bis Donnerstag entgegen.";

struct Home(TempDir);

/// Returns a list that is too long for one result, with some further rows.
fn long_list(rows: &str) -> String {
    let filler = (0..400).map(|it| format!("Screw {it};{it}.50\n"));
    format!("Product;Price\n{}{rows}", String::from_iter(filler))
}

fn embedder(model: &str, sample: [u8; 2]) -> Value {
    json!({"model": model, "sample": BASE64_STANDARD.encode(sample)})
}

/// Stands in for a model that knows only what has to do with rain.
fn vector_of(text: &str) -> String {
    let is_wet = ["Umbrella", "rain"].iter().any(|it| text.contains(it));
    BASE64_STANDARD.encode(if is_wet { [127, 0] } else { [(-20_i8).cast_unsigned(), 127] })
}

fn texts(passages: &Value) -> Vec<&str> {
    passages.as_array().unwrap().iter().map(|it| it["text"].as_str().unwrap()).collect()
}

impl Home {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn index(&self) -> PathBuf {
        self.0.path().join(".fleet-knowledge.sqlite")
    }

    fn with_index(name: &str) -> Self {
        let home = Self::new();
        let stored = format!("{}/tests/indexes/{name}.sqlite", env!("CARGO_MANIFEST_DIR"));
        fs::copy(stored, home.index()).unwrap();
        home
    }

    fn ask(&self, request: &Value) -> Value {
        let mut child = Command::new(env!("CARGO_BIN_EXE_fleet-knowledge"))
            .env("HOME", self.0.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(request.to_string().as_bytes()).unwrap();
        let reply: Value =
            serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap();
        assert!(reply["error"].is_null(), "{reply}");
        reply
    }

    fn put(&self, file: &str, text: &str) -> Value {
        self.ask(&json!({
            "op": "put_knowledge", "file": file, "size": text.len(), "offset": 0,
            "data": BASE64_STANDARD.encode(text), "request_id": text.len().to_string(),
        }))
    }

    fn search(&self, query: &str) -> Value {
        self.ask(&json!({"op": "search_knowledge", "query": query}))
    }

    fn search_by(&self, embedder: &Value, query: &str) -> Value {
        let meaning = json!({"embedder": embedder, "vector": vector_of(query)});
        self.ask(&json!({"op": "search_knowledge", "query": query, "meaning": meaning}))
    }

    /// Returns the passages without a vector, each with the vector that it should get.
    fn lacking(&self, embedder: &Value) -> Vec<Value> {
        let reply = self.ask(&json!({"op": "list_unembedded", "embedder": embedder}));
        let mut all = reply["unembedded"].as_array().unwrap().clone();
        all.iter_mut().for_each(|it| it["vector"] = vector_of(it["text"].as_str().unwrap()).into());
        all
    }

    fn put_vectors(&self, embedder: &Value, vectors: &[Value]) -> Value {
        self.ask(&json!({"op": "put_vectors", "embedder": embedder, "vectors": vectors}))
    }
}

#[test]
fn a_small_context_gets_the_best_rows_in_place_of_the_whole_text() {
    let home = Home::new();
    let rows = String::from_iter((0..120).map(|it| format!("Tea {it};{it}.50\n")));
    home.put("prices.csv", &format!("Product;Price\n{rows}"));
    home.put("story.txt", &"A long story about coffee. ".repeat(50));
    let search = |query: &str, tokens: u32| {
        home.ask(&json!({"op": "search_knowledge", "query": query, "context_tokens": tokens}))
    };
    assert!(search("tea 77", 32_768)["note"].as_str().unwrap().contains("the whole text"));
    let found = search("tea 77", 2_048);
    assert_eq!(texts(&found["passages"])[0], "Product: Tea 77 | Price: 77.50");
    assert!(texts(&found["other_passages"]).is_empty());
    assert!(found["note"].as_str().unwrap().starts_with("These are 12 of 120"), "{found}");
    assert!((3..8).contains(&texts(&search("tea", 512)["passages"]).len()));
    assert_eq!(texts(&search("coffee", 512)["passages"]).len(), 1, "the best passage stays");
}

#[test]
fn a_search_finds_other_forms_of_a_word() {
    let cases = [
        ("Saft", "Johannisbeersaft"),
        ("Dinkelnudeln", "Nudeln"),
        ("Grosse Weisswurst", "Weißwurst"),
        ("пиццу", "Пицца"),
        ("قهوة", "القهوة"),
        ("شاي", "شَاي"),
        ("kahvia", "Kahvi"),
        ("tshirts", "T-Shirt"),
        ("wi-fi", "WiFi"),
        ("umbrela", "Umbrella"),
    ];
    let home = Home::new();
    home.put("a.csv", &long_list(&String::from_iter(cases.map(|it| format!("{};3\n", it.1)))));
    for (query, product) in cases {
        let found = home.search(&format!("{query} price"));
        assert!(texts(&found["passages"])[0].contains(product), "{query}: {found}");
    }
    for query in ["rice", "4000", "\"* OR NEAR(", ""] {
        assert_eq!(home.search(query)["total"], 0, "{query}");
    }
}

#[test]
fn the_word_itself_comes_before_a_rarer_form() {
    let home = Home::new();
    home.put("a.csv", &long_list("Apfelsaft;1\nSaft;2\nSaft;3\n"));
    let found = home.search("Saft");
    assert_eq!(texts(&found["passages"]).iter().position(|it| it.contains("Apfel")), Some(2));
}

#[test]
fn the_model_reads_what_there_is_and_what_is_cut() {
    let home = Home::new();
    assert_eq!(home.search("tea")["note"], "There are no files yet.");
    home.put("a.csv", &long_list(&"Jacket;9\n".repeat(26)));
    home.put("laden.txt", GERMAN);
    let note = |query| home.search(query)["note"].as_str().unwrap().to_owned();
    assert!(note("jacket").starts_with("These are 12 of 26 matches."));
    assert!(!note("Wochenende").contains("matches"));
    assert!(note("zebra").ends_with("The files: a.csv, laden.txt (German)"), "{}", note("zebra"));
    home.put("laden.txt", &format!("{GERMAN} Stollen ~~30~~ 25"));
    assert!(note("Stollen").contains("struck out") && !note("jacket").contains("struck out"));
    for number in 0..3 {
        home.put(&format!("{}{number}.txt", "b".repeat(240)), GERMAN);
    }
    assert!(note("zebra").ends_with("1.txt (German), and 2 more (German)"), "{}", note("zebra"));
}

#[test]
fn a_small_shop_comes_whole() {
    let home = Home::new();
    home.put("a.csv", "Product;Price\nTea;3\nCake;4\n");
    let found = home.search("cake");
    assert_eq!(texts(&found["passages"]), ["Product: Cake | Price: 4"]);
    assert_eq!(texts(&found["other_passages"]).last(), Some(&"Product: Tea | Price: 3"));
    assert_eq!(
        texts(&home.search("zebra")["other_passages"]).concat().matches("Price: ").count(),
        2
    );
    home.put("b.csv", &long_list(""));
    assert_eq!(home.search("cake")["other_passages"], json!([]));
}

#[test]
fn an_upload_shows_its_first_passages_also_when_repeated() {
    let home = Home::new();
    home.put("a.txt", GERMAN);
    for _ in 0..2 {
        let reply = home.put("b.csv", &long_list(""));
        let first = texts(&reply["files"][0]["first_passages"]);
        assert!(
            first.len() == 5 && first[..2].contains(&"Product: Screw 0 | Price: 0.50"),
            "{reply}"
        );
    }
}

#[test]
fn vectors_find_other_words_until_the_model_changes() {
    let home = Home::new();
    let first = embedder("first", [127, 0]);
    home.put("a.csv", &long_list("Umbrella;12\n"));
    let all = home.lacking(&first);
    assert_eq!(home.put_vectors(&first, &all[..100])["coverage"]["embedded"], 100);
    assert_eq!(home.lacking(&first), all[100..]);
    home.put_vectors(&first, &all[100..]);
    let found = home.search_by(&embedder("first", [126, 2]), "rain 123");
    let best = texts(&found["passages"])[..3].concat();
    assert!(best.contains("Umbrella") && best.contains("Screw 123 "), "{found}");
    let found = home.search_by(&first, "399");
    assert!(texts(&found["passages"])[0].contains("Screw 399 "), "{found}");
    let found = home.search_by(&first, "rain price");
    assert!(texts(&found["passages"])[0].contains("Umbrella"), "{found}");

    for other in [embedder("second", [127, 0]), embedder("first", [90, 90])] {
        let found = home.search_by(&other, "rain 123");
        assert_eq!(texts(&found["passages"]), ["Product: Screw 123 | Price: 123.50"]);
        assert_eq!(found["coverage"]["embedded"], 0);
        assert_eq!(home.lacking(&other), all);
    }
    let reply = home.put_vectors(&embedder("second", [127, 0]), &all[..1]);
    assert_eq!(reply["coverage"], json!({"passages": all.len(), "embedded": 1, "model": "second"}));
}

#[test]
fn a_new_price_list_needs_vectors_only_for_its_changes() {
    let home = Home::new();
    let model = embedder("m", [127, 0]);
    home.put("a.csv", "Product;Price\nUmbrella;12\nTea;3\n");
    let earlier = home.lacking(&model);
    home.put_vectors(&model, &earlier);
    home.put("a.csv", "Product;Price\nTea;3.50\nUmbrella;12\n");
    // Late vectors of the earlier file must not stick to the new rows.
    home.put_vectors(&model, &earlier);
    assert_eq!(texts(&home.lacking(&model).into()), ["Product: Tea | Price: 3.50"]);
    assert!(texts(&home.search_by(&model, "rain")["passages"])[0].contains("Umbrella"));
    let reply = home.ask(&json!({"op": "delete_knowledge", "file": "a.csv"}));
    assert_eq!(reply["coverage"]["embedded"], 0);
}

#[test]
fn the_index_of_an_earlier_release_works_and_asks_for_its_files_again() {
    let home = Home::with_index("words");
    let outdated = || {
        let reply = home.ask(&json!({"op": "list_knowledge"}));
        Vec::from_iter(reply["files"].as_array().unwrap().iter().map(|it| it["outdated"].clone()))
    };
    assert_eq!(outdated(), [true, true]);
    let model = embedder("m", [127, 0]);
    home.put_vectors(&model, &home.lacking(&model));
    home.put("laden.txt", &format!("{GERMAN}\n"));
    assert_eq!(outdated(), [true, false]);
    for reply in [home.search("Apfelsaft"), home.search_by(&model, "rain")] {
        let text: String = reply.to_string();
        assert!(text.contains("laden.txt") && !text.contains("Product"), "{text}");
        assert!(text.contains("unavailable") && reply["outdated_files"] == 1, "{text}");
    }
}

#[test]
fn a_file_of_the_last_release_leaves_the_search_also_without_a_warning() {
    for file in ["a.xlsx", "a.xls", "a.ods", "a.csv", "a.docx", "a.md", "a.txt", "a.pdf"] {
        let home = Home::with_index("vectors");
        let database = rusqlite::Connection::open(home.index()).unwrap();
        database.execute("UPDATE files SET file = ? WHERE file = 'a.csv'", [file]).unwrap();
        for reply in [home.search("Saft"), home.search_by(&embedder("m", [127, 0]), "rain")] {
            let text: String = reply.to_string();
            assert!(!text.contains("Product") && reply["outdated_files"] == 2, "{file}: {text}");
        }
        let export = home.ask(&json!({"op": "export_knowledge", "cursor": ""}));
        assert!(export.to_string().contains("Apfelsaft"), "{file} has lost its passages");
    }
}

/// Release 0.6.0 has replaced `laden.txt` in this index, as after a failover during an upgrade.
#[test]
fn an_index_with_vectors_works_also_after_a_change_by_the_earlier_release() {
    let home = Home::with_index("vectors");
    // The same rows get their stored vectors back.
    home.put("a.csv", "Product;Price\nApfelsaft;3\nUmbrella;12\n");
    let model = embedder("m", [127, 0]);
    assert!(texts(&home.search_by(&model, "rain")["passages"])[0].contains("Umbrella"));
    assert_eq!(texts(&home.lacking(&model).into()), ["Closed today."]);
    assert_eq!(home.ask(&json!({"op": "list_knowledge"}))["files"][1]["outdated"], true);
}
