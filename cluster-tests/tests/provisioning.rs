//! The programs and commands of `docs/guides/provisioning.md` run as written.

use std::{fs, process::Command};

use cluster_tests::{binary, read_checkout, until};

use crate::{
    clients::{API, Site, output_of},
    models::{KEY, URL},
    overview::{Running, curl},
};

/// The runtime of the guide's bots.
pub const NANOBOT: &str = r#""runtime": "nanobot""#;
const HOOKS: &str = "http://10.87.0.254:8000/hooks";

/// Returns the settings of an agent that stands in for [`NANOBOT`].
pub fn command_runtime(site: &Site) -> String {
    format!(r#""runtime": "command", "command": ["sh", {:?}]"#, site.path("bot.sh"))
}

/// Returns the guide's blocks in a language, with the addresses of the test.
fn blocks(language: &str) -> Vec<String> {
    let page: String = read_checkout("docs/guides/provisioning.md")
        .replace("https://models.example.com/v1", URL)
        .replace("https://bots.example.com", API)
        .replace("https://shop.example.com/hooks", HOOKS);
    let all = page.split("```").skip(1).step_by(2).map(|it| it.split_once('\n').unwrap());
    all.filter(|it| it.0 == language).map(|it| it.1.to_owned()).collect()
}

fn as_admin(site: &Site, lines: &str) -> Command {
    let folder = binary().parent().unwrap().to_owned();
    let mut shell: Command = site.client("bash");
    shell.env("PATH", format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()));
    shell.env("FLEET_CLUSTER_CONTEXT", site.cluster.context()).env("PYTHONUNBUFFERED", "1");
    shell.args(["-ec", lines]);
    shell
}

/// Returns the commands that give `shop.py` its grant and run it. Its bots get `runtime`.
pub fn shop(site: &Site, runtime: &str) -> Command {
    let program: String = blocks("python").split_last().unwrap().1.concat();
    site.write("shop.py", &program.replace(NANOBOT, runtime));
    site.write("key.txt", KEY);
    as_admin(site, &blocks("sh")[0])
}

pub fn run_the_guide(site: &Site, runtime: &str) {
    let cluster = &site.cluster;
    let receiver: String = site.write("hooks.py", blocks("python").last().unwrap());
    let heard = fs::File::create(site.path("heard")).unwrap();
    let _receiver = Running(site.client("python3").arg(receiver).stdout(heard).spawn().unwrap());
    until(30, "the receiver", || (curl(cluster, &["-d{}", HOOKS]) == "204").then_some(()));
    output_of(&mut as_admin(site, &blocks("sh")[1]));
    let unsigned = r#"-d{"id": "1", "notes": [{"reason": "FLEET_PURGED", "unique_id": "x"}]}"#;
    assert_eq!(curl(cluster, &[unsigned, HOOKS]), "401");

    let out: String = output_of(&mut shop(site, runtime));
    for text in [&*format!("invitation: {API}/#grant/FG"), "hello from large", "cost 0.00"] {
        assert!(out.contains(text), "{text}: {out}");
    }
    let read = |name: &str| output_of(site.client("tar").args(["-xOf", "shop-cedar.tar.gz", name]));
    let manifest: String = read("shop-cedar/manifest.json");
    assert!(manifest.contains("bot-1") && !manifest.contains("bot-2"), "{manifest}");
    assert!(!read("shop-cedar").contains(KEY));

    let about: serde_json::Value = serde_json::from_str(&read("shop-cedar/export.json")).unwrap();
    let id: &str = about["uniqueId"].as_str().unwrap();
    let heard: String = until(60, "the event of the purge", || {
        fs::read_to_string(site.path("heard")).ok().filter(|it| it.contains("PURGED"))
    });
    assert_eq!(
        heard,
        ["READY", "SUSPENDED", "PURGED"].map(|it| format!("FLEET_{it} {id}\n")).concat()
    );
}
