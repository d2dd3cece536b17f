//! The export of a fleet is whole, or no program takes it for whole.

use std::{fs, path::Path, process::Output};

use cluster_tests::binary;

use crate::clients::{Site, output_of};

const RUNTIME: &str = r#"
name = "talker"
description = "Stores many conversations"
ports = 1
probe.kind = "none"
command = ["/bin/sleep", "infinity"]
history.command = ["/bin/sh", "history.sh"]
"#;

/// Writes a page that hardly shrinks. `plan` has the number of pages, and the last one's exit code.
const HISTORY: &str = r#"
cursor=$(sed 's/.*"cursor":"\([0-9]*\)".*/\1/')
page=$((${cursor:-0} + 1)) next=
read -r pages code <plan
if [ $page -lt $pages ]; then next=$page code=0; fi
printf '{"next": "%s", "transcripts": [{"conversation": {"id": "../../up", "guest_name": "=1+1"},
  "messages": [{"text": "page %s %s"}]}]}' "$next" $page $(head -c 450000 /dev/urandom | base64 -w0)
exit $code
"#;

const CURL: &str = r#"curl -sS --fail-with-body -H "Authorization: Bearer $TOKEN" -o https.tar.gz \
    --json '{"name": "fleets/f"}' "$API/fleet.v1.ManifestService/ExportFleet""#;

fn with_talker() -> Site {
    let site = Site::start(|hosts| {
        let runtimes = hosts.shared().join("runtimes");
        fs::create_dir(&runtimes).unwrap();
        fs::write(runtimes.join("talker.toml"), RUNTIME).unwrap();
        format!("runtime_dirs = [{runtimes:?}]\n")
    });
    let cluster = &site.cluster;
    cluster.ok(&["fleet", "create", "f"]);
    assert_eq!(cluster.cli_with(&["secret", "set", "f/pin"], "value-of-the-pin").code, 0);
    cluster.ok(&["agent", "create", "f/a", "--runtime=talker", "--secret=pin"]);
    fs::write(cluster.folder(1, "fleets").join("f/a/history.sh"), HISTORY).unwrap();
    site
}

fn plan(site: &Site, pages: u32, last_code: u32) {
    let file = site.cluster.folder(1, "fleets").join("f/a/plan");
    fs::write(file, format!("{pages} {last_code}\n")).unwrap();
}

#[test]
fn an_export_of_a_suspended_fleet_is_whole_or_unreadable() {
    let site = with_talker();
    let cluster = &site.cluster;
    let shell = |line: &str| -> Output { site.client("sh").args(["-c", line]).output().unwrap() };
    let printed = |line: &str| output_of(site.client("sh").args(["-c", line]));
    let file: String = site.path("cli.tar.gz");
    cluster.ok(&["fleet", "suspend", "f"]);

    // The first page fails before a part of the archive has left, and the fourth after it.
    plan(&site, 1, 3);
    assert!(!shell(CURL).status.success());
    assert!(printed("cat https.tar.gz").contains("AGENT_REFUSED"));
    plan(&site, 4, 3);
    assert!(!shell(CURL).status.success());
    let listed: Output = shell("tar -tf https.tar.gz");
    assert!(!listed.status.success() && listed.stdout.starts_with(b"f/manifest"), "{listed:?}");
    let said = cluster.cli(&["fleet", "export", "f", &file]);
    assert!(said.code != 0 && said.err.contains("agent f/a cannot be exported"), "{said:?}");
    assert!(!Path::new(&file).exists());

    plan(&site, 3, 0);
    printed(CURL);
    cluster.ok(&["fleet", "export", "f", &file]);
    let pages = (1..=3).map(|it| format!("f/agents/a/conversations-000{it}"));
    let pages: String = pages.map(|it| format!("{it}.json\n{it}.csv\n")).collect();
    for archive in ["https.tar.gz", "cli.tar.gz"] {
        let names: String = printed(&format!("tar -xvf {archive}"));
        assert_eq!(names, format!("f/manifest.json\nf/usage-0001.json\n{pages}f/export.json\n"));
    }
    let read = |name: &str| fs::read_to_string(site.path(name)).unwrap();
    let rows: String = read("f/agents/a/conversations-0003.csv");
    assert!(rows.starts_with("conversation,") && rows.contains(r#","'=1+1","#), "{rows:.200}");
    assert!(read("f/agents/a/conversations-0003.json").contains(r#""=1+1""#));
    assert!(rows.contains("page 3 ") && !printed("tar -xOf cli.tar.gz").contains("of-the-pin"));
    assert_eq!(cluster.cli(&["plan", &site.path("f/manifest.json")]).code, 0);
}

#[test]
fn slow_the_memory_of_an_export_does_not_grow_with_its_archive() {
    let mut site = with_talker();
    let daemon: u32 = site.cluster.daemon_pid(1);
    let peak_after = |pages: u32| -> u64 {
        plan(&site, pages, 0);
        // The reader begins late, so that parts would pile up.
        let line = "\"$0\" --context \"$1\" fleet export f - | (sleep 10; tar -tz) | wc -l";
        let mut export = site.client("bash");
        export.args(["-o", "pipefail", "-c", line]).arg(binary()).arg(site.cluster.context());
        assert_eq!(output_of(&mut export).trim(), (2 * pages + 3).to_string());
        let status = fs::read_to_string(format!("/proc/{daemon}/status")).unwrap();
        status.split_once("VmHWM:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap()
    };
    let (small, large): (u64, u64) = (peak_after(30), peak_after(330));
    assert!(large - small < 50_000, "270 MB more took the daemon from {small} to {large} kB");
}
