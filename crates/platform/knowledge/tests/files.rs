//! Adds files as people save them, and searches them, through the program.

#![allow(clippy::unwrap_used, reason = "a test may")]

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};
use tempfile::TempDir;

struct Home(TempDir);

fn sample(name: &str) -> Vec<u8> {
    fs::read(format!("{}/tests/samples/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

impl Home {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn ask(&self, request: &Value) -> Value {
        let mut child = Command::new(env!("CARGO_BIN_EXE_fleet-knowledge"))
            .env("HOME", self.0.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(request.to_string().as_bytes()).unwrap();
        serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap()
    }

    fn put_part(&self, file: &str, size: usize, offset: usize, part: &[u8]) -> Value {
        let data = BASE64_STANDARD.encode(part);
        self.ask(&json!({
            "op": "put_knowledge", "file": file, "size": size, "offset": offset, "data": data,
            "request_id": size.to_string(),
        }))
    }

    fn put(&self, file: &str, bytes: &[u8]) -> Value {
        self.put_part(file, bytes.len(), 0, bytes)
    }

    fn best(&self, query: &str) -> String {
        let found = self.ask(&json!({"op": "search_knowledge", "query": query}));
        let best = found["passages"].as_array().unwrap().first();
        best.map_or("", |it| it["text"].as_str().unwrap()).into()
    }
}

#[test]
fn a_row_comes_with_its_headings() {
    let csv = "Product;Price\nTea;3\nCafé & cake;4,5\n";
    let tabs = format!("\u{feff}{}", csv.replace(';', "\t"));
    let saved: [(&str, Vec<u8>); 9] = [
        ("a.csv", csv.replace("Tea", "Tea\0").into()),
        ("a.csv", format!("\u{feff}sep=;\nOur prices;\n\n{csv}").replace('\n', "\r\n").into()),
        ("A.CSV", csv.replace('\n', "\r").chars().map(|it| u8::try_from(it).unwrap()).collect()),
        ("a.csv", csv.replace("4,5", "\"4,5\"").replace(';', ",").into()),
        ("a.txt", tabs.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("a.md", "# Menu\n| Product | Price |\n|---|--:|\n| Café & cake | 4,5 |\n".into()),
        ("a.tsv", tabs.into()),
        ("a.xlsx", sample("prices.xlsx")),
        ("a.docx", sample("prices.docx")),
    ];
    for (file, bytes) in saved {
        let home = Home::new();
        let reply = home.put(file, &bytes);
        assert_eq!(
            home.best("price of cafe").replace('.', ","),
            "Product: Café & cake | Price: 4,5",
            "{reply}"
        );
        assert_eq!(home.best("confidential"), "", "a hidden sheet must stay hidden");
    }
}

#[test]
fn headings_can_have_two_rows() {
    let home = Home::new();
    home.put("a.csv", b"Product;Price;\n;small;large\nTea;3;4");
    assert_eq!(home.best("tea"), "Product: Tea | Price small: 3 | Price large: 4");
}

#[test]
fn a_refused_file_leaves_the_earlier_one() {
    let home = Home::new();
    home.put("menu.pdf", &sample("prices.pdf"));
    for (file, bytes, cause) in [
        ("menu.pdf", sample("scan.pdf"), "scan"),
        ("menu.pdf", Vec::new(), "empty"),
        ("menu.pdf", sample("prices.pdf")[..200].into(), "damaged"),
        ("menu.csv", sample("prices.xlsx"), "no text"),
        ("menu.csv", "Tea;3".encode_utf16().flat_map(u16::to_le_bytes).collect(), "as UTF-8"),
        ("menu.docx", b"Tea".into(), "no DOCX"),
        ("menu.jpg", b"Tea".into(), "unknown format"),
    ] {
        let reply = home.put(file, &bytes);
        assert!(reply["message"].as_str().unwrap_or_default().contains(cause), "{cause}: {reply}");
        assert!(home.best("cake").contains("Café & cake | Price: 4.5"));
    }
}

#[test]
fn parts_can_be_repeated_and_a_file_replaces_its_namesake() {
    let home = Home::new();
    home.put("a.txt", b"marzipan");
    assert_eq!(home.put_part("a.txt", 6, 3, b"gat")["error"], "upload_lost");
    for (offset, part) in [(0, b"nou"), (0, b"nou"), (3, b"gat"), (3, b"gat")] {
        assert_eq!(home.put_part("a.txt", 6, offset, part)["error"], Value::Null);
    }
    assert_eq!([home.best("marzipan"), home.best("nougat")], ["", "nougat"]);
    assert_eq!(home.ask(&json!({"op": "delete_knowledge", "file": "a.txt"}))["erased"], 1);
    assert_eq!(home.best("nougat"), "");
}

#[test]
fn a_query_is_only_words_in_any_script() {
    let home = Home::new();
    home.put("a.csv", "name\nTea\n緑茶の値段\nЗелёный чай\nमसाला चाय\nco\u{fb00}ee".as_bytes());
    for (query, text) in [
        ("\"teas\" NEAR( * text: €", "Tea"),
        ("緑茶はいくら", "緑茶の値段"),
        ("ЧАЙ", "Зелёный чай"),
        ("चाय", "मसाला चाय"),
        ("coffee", "co\u{fb00}ee"),
        ("?", ""),
    ] {
        assert_eq!(home.best(query), text);
    }
}

#[test]
fn an_export_has_each_passage_once_in_pages_that_fit_a_reply() {
    let home = Home::new();
    let rows = |count: usize, name: &str| -> String {
        (0..count)
            .fold("Product;Price\n".into(), |all: String, it| all + &format!("{name} {it};3\n"))
    };
    // The first file fills a page by the number of its rows, and the second by their size.
    home.put("short.csv", rows(4_100, "Tea").as_bytes());
    home.put("long.csv", rows(500, &"Cake ".repeat(200)).as_bytes());
    let mut sizes: Vec<usize> = Vec::new();
    let mut places = std::collections::BTreeSet::new();
    let mut cursor: Value = json!("");
    while sizes.is_empty() || cursor != "" {
        let mut page = home.ask(&json!({"op": "export_knowledge", "cursor": cursor}));
        let passages = page["passages"].as_array().unwrap();
        sizes.push(passages.len());
        places.extend(passages.iter().map(Value::to_string));
        cursor = page["next"].take();
    }
    assert_eq!(
        (sizes.len(), sizes.iter().sum::<usize>(), places.len()),
        (3, 4_602, 4_602),
        "{sizes:?}"
    );
    assert_eq!(home.ask(&json!({"op": "export_knowledge", "cursor": "x"}))["error"], "bad_cursor");
}

#[test]
fn the_first_format_keeps_opening() {
    let home = Home::new();
    fs::write(home.0.path().join(".fleet-knowledge.sqlite"), sample("format-1.sqlite")).unwrap();
    home.put("a.txt", b"nougat");
    assert_eq!(home.best("nougat"), "nougat");
    let listed = home.ask(&json!({"op": "list_knowledge"}));
    assert_eq!(
        (&listed["files"][1]["passages"], &listed["outdated_files"]),
        (&json!(4), &json!(1))
    );
}

#[test]
fn the_first_of_some_pairs_is_no_heading() {
    let home = Home::new();
    home.put("hours.csv", b"Monday;closed\nSunday;10-14");
    assert_eq!(home.best("sunday"), "Sunday | 10-14");
}
