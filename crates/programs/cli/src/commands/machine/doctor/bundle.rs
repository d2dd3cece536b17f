//! Writes the archive of `doctor --bundle`.
//!
//! The archive has only the parts that this file lists. It leaves out everything that an owner of
//! agents has written or an agent has printed, because such text may contain secrets.

use std::{
    fs,
    path::PathBuf,
    process::Stdio,
    time::{Duration, SystemTime},
};

use anyhow::{Context as _, Result};
use flate2::{Compression, write::GzEncoder};
use fleet_proto::json::to_json;
use fleet_runtime::{Config, clock};
use fleet_types::AgentClass;
use serde_json::Value;
use tokio::{process::Command, time::timeout};

use crate::{
    args::Global,
    client::client,
    exit,
    lookup::cluster_status,
    output::file::{directory_of, save},
};

/// Longest time for a program or the cluster to deliver a part.
const PATIENCE: Duration = Duration::from_secs(5);
/// Stands for a text that the archive leaves out.
const LEFT_OUT: &str = "(left out)";
/// Fields of log lines about an agent that may quote the agent's output or configuration.
const QUOTING_FIELDS: [&str; 4] = ["why", "line", "error", "path"];

/// Names of parts, each with the command that prints the part.
const COMMANDS: [(&str, &[&str]); 6] = [
    ("kernel.txt", &["uname", "-a"]),
    ("addresses.txt", &["ip", "address"]),
    ("routing-rules.txt", &["ip", "rule"]),
    ("disks.txt", &["df", "--local", "--human-readable", "--print-type"]),
    ("clock.txt", &["timedatectl"]),
    ("units.txt", &["systemctl", "list-units", "--all", "--no-pager", "fleet-*"]),
];
const JOURNAL: &[&str] =
    &["journalctl", "--unit=fleet-*", "--lines=10000", "--output=short-iso-precise", "--no-pager"];

/// Returns the output of a command, or the reason why there is none.
async fn output_of(words: &[&str]) -> String {
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).stdin(Stdio::null()).kill_on_drop(true);
    match timeout(PATIENCE, command.output()).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
        Ok(Err(error)) => format!("{}: {error}\n", words[0]),
        Err(_) => format!("{} did not end in time\n", words[0]),
    }
}

/// Cuts a log line about an agent before its first field that may quote the agent. The line may be
/// text or JSON.
fn without_quotes(line: &str) -> String {
    let find =
        |field: &str| line.find(&format!(" {field}=")).or(line.find(&format!("\"{field}\":")));
    let is_about_agents = find("agent").or(find("fleet")).is_some();
    match QUOTING_FIELDS.into_iter().filter_map(find).min().filter(|_| is_about_agents) {
        Some(position) => format!("{} {LEFT_OUT}\n", &line[..position]),
        None => format!("{line}\n"),
    }
}

/// Returns the settings in force. The file itself stays out, because of its comments.
fn settings(config: &Config) -> String {
    let mut config = config.clone();
    config.runtime_variables.values_mut().for_each(|value| *value = LEFT_OUT.into());
    config.to_toml()
}

/// Returns the status of the cluster, without the texts that may quote agents or name credentials.
async fn status(global: &Global) -> Result<String> {
    let client = client(global)?;
    let answer = timeout(PATIENCE, cluster_status(&client)).await.context("no node answers")??;
    let mut status = answer.status.unwrap_or_default();
    status.backups = None;
    for problem in &mut status.problems {
        let subject = problem.reason.split('_').next().unwrap_or_default();
        if ["AGENT", "CHANGE", "BACKUP"].contains(&subject) {
            problem.message = LEFT_OUT.into();
        }
    }
    Ok(format!("{:#}\n", to_json("fleet.v1.ClusterStatus", &status)))
}

async fn parts(global: &Global, config: &Config, findings: &Value) -> Vec<(String, String)> {
    let status = status(global).await.unwrap_or_else(|error| {
        format!("{:#}\n", serde_json::json!({ "error": exit::describe(&error) }))
    });
    let mut parts = vec![
        ("doctor.json".to_owned(), format!("{findings:#}\n")),
        ("version.txt".to_owned(), format!("{}\n", crate::VERSION)),
        ("config.toml".to_owned(), settings(config)),
        ("status.json".to_owned(), status),
        ("journal.txt".to_owned(), output_of(JOURNAL).await.lines().map(without_quotes).collect()),
    ];
    for (name, command) in COMMANDS {
        parts.push((name.to_owned(), output_of(command).await));
    }
    let guards = AgentClass::ALL.map(|class| {
        (format!("guard-{class}.txt"), config.guard_dir.join(class.as_str()).join("status"))
    });
    let files = [
        ("node.json".to_owned(), config.data_dir.join("node.json")),
        ("os-release.txt".to_owned(), "/etc/os-release".into()),
        ("memory.txt".to_owned(), "/proc/meminfo".into()),
    ];
    for (name, path) in files.into_iter().chain(guards) {
        parts.extend(fs::read_to_string(path).ok().map(|text| (name, text)));
    }
    parts
}

/// Writes the archive to `file`, or to a new file in the current directory. Returns its path.
pub async fn write(
    global: &Global,
    config: &Config,
    findings: &Value,
    file: Option<PathBuf>,
) -> Result<PathBuf> {
    let now = prost_types::Timestamp { nanos: 0, ..SystemTime::now().into() };
    let folder = format!("fleet-doctor-{}", now.to_string().replace(':', ""));
    let file = file.unwrap_or_else(|| format!("{folder}.tar.gz").into());
    let new = tempfile::Builder::new().prefix(".fleet-doctor-").tempfile_in(directory_of(&file));
    let new = new.with_context(|| format!("creating {}", file.display()))?;
    let mut archive = tar::Builder::new(GzEncoder::new(new, Compression::default()));
    for (name, text) in parts(global, config, findings).await {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(clock::now().0 / 1_000);
        archive.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
    }
    save(archive.into_inner()?.finish()?, &file, false)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_lose_the_words_of_agents_and_keep_those_of_nodes() {
        for line in [
            "n1 fleet-cluster[9]: another copy is live agent=f/a generation=2 line=\"key sk-1\"",
            r#"{"message":"the agent says that it is stuck","agent":"f/a","why":"key sk-1"}"#,
        ] {
            let kept = without_quotes(line);
            assert!(kept.contains("f/a") && !kept.contains("sk-1"), "{kept}");
        }
        let of_node = "a node cannot reach a port node=n2 why=\"no answer\"";
        assert_eq!(without_quotes(of_node).trim_end(), of_node);
    }
}
