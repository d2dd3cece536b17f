//! The command `doctor`, and the same checks for `init` and `join`.
//!
//! The checks are in `fleet_server::doctor`. `bundle.rs` writes the file for a bug report.
//! `runtime/` tries a runtime.

mod bundle;
mod runtime;

use std::{
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::{Result, bail, ensure};
use clap::Parser;
use fleet_client::Token;
use fleet_control::data_dir::{DataDir, DataDirError};
use fleet_runtime::Config;
use fleet_server::{
    advertise::own_address,
    doctor::{self, Finding, OwnPorts, Verdict},
    setup::{self, Place},
};
use serde_json::{Value, json};

use crate::{
    args::{CONFIG, Global, ip, read_text},
    exit,
    output::{number_of, print_json},
};

/// Arguments of `doctor`.
#[derive(Parser)]
pub struct Doctor {
    /// Before joining: addresses of nodes of the cluster, as for `join`
    #[arg(value_name = "ADDRESS", value_delimiter = ',')]
    pub addresses: Vec<String>,
    /// Before joining: file with a join token, so that the cluster tries this machine's ports; - for
    /// standard input
    #[arg(long, value_name = "FILE", requires = "addresses")]
    pub token_file: Option<PathBuf>,
    /// Before joining: address at which other machines reach this one, as for `join`
    #[arg(long, value_name = "HOST[:PORT]")]
    pub advertise: Option<String>,
    /// Before joining: IP address on which the daemon will listen, as for `join`
    #[arg(long, value_name = "IP", value_parser = ip)]
    pub listen: Option<IpAddr>,
    /// Also write an archive for a bug report, without secrets [default: fleet-doctor-TIME.tar.gz]
    #[arg(long, value_name = "FILE", num_args = 0..=1)]
    pub bundle: Option<Option<PathBuf>>,
    /// Try a runtime file, or the runtime of this name, instead of checking the machine
    ///
    /// Tries a start, two turns, a failing model, a task and a cancel. The agent runs on a
    /// temporary node without a network, with a stand-in for the model.
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["addresses", "advertise", "listen", "bundle"])]
    pub runtime: Option<String>,
    /// The daemon's configuration file
    #[arg(long, default_value = CONFIG, value_name = "FILE")]
    pub config: PathBuf,
}

fn word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Ok => "ok",
        Verdict::Warning => "warning",
        Verdict::Blocks => "blocks",
    }
}

fn blocking(found: &[Finding]) -> usize {
    found.iter().filter(|it| it.verdict == Verdict::Blocks).count()
}

fn to_json(found: &[Finding]) -> Value {
    let findings = found.iter().map(|it| {
        let Finding { check, verdict, message, action } = it;
        json!({ "check": check, "verdict": word(*verdict), "message": message, "action": action })
    });
    json!({ "ok": blocking(found) == 0, "findings": findings.collect::<Vec<_>>() })
}

fn lines(found: &[Finding]) -> String {
    let lines = found.iter().map(|Finding { check, verdict, message, action }| {
        let action = if action.is_empty() { String::new() } else { format!("{:19}{action}\n", "") };
        format!("{:9}{check:10}{message}\n{action}", word(*verdict))
    });
    lines.collect()
}

fn table(found: &[Finding]) -> String {
    let result = match blocking(found) {
        0 => "nothing blocks this machine".to_owned(),
        count => format!("this machine is blocked by {}", number_of(count, "finding")),
    };
    format!("{}\n{result}", lines(found))
}

/// Prints the faults that `init` or `join` has found, and fails if one of them blocks.
pub fn accept(found: &[Finding]) -> Result<()> {
    for Finding { check, verdict, message, action } in found {
        if *verdict != Verdict::Ok {
            eprintln!("{}: {check}: {message}\n  {action}", word(*verdict));
        }
    }
    ensure!(
        blocking(found) == 0,
        "this machine is not fit to be a node, and nothing was changed: repair the above and repeat \
         the command, or add --skip-checks"
    );
    Ok(())
}

/// Checks the ports of a machine that is no node yet.
async fn before_joining(args: &Doctor) -> Result<Vec<Finding>> {
    let nodes = args.addresses.iter().map(|address| setup::target(address));
    let nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    let token = args.token_file.as_deref().map(read_text).transpose()?;
    let token: Option<Token> = token.map(|text| text.parse()).transpose()?;
    let cluster = doctor::first_open(&nodes).await;
    let advertise = match (&args.advertise, &cluster) {
        (Some(advertise), _) => advertise.clone(),
        (None, Some(cluster)) => own_address(args.listen, Some(cluster))?.to_string(),
        // Without a cluster, only the ports matter.
        (None, None) => Ipv4Addr::LOCALHOST.to_string(),
    };
    let place = Place::new("new".parse()?, &advertise, args.listen)?;
    let (open, mut found) = OwnPorts::open(&place);
    found.extend(place.doubts().into_iter().map(|doubt| Finding::warning("address", doubt, "")));
    match (cluster, token) {
        (Some(cluster), Some(token)) => {
            match doctor::examine_cluster(&place, &open, &cluster, &token).await {
                Ok(more) => found.extend(more),
                Err(error) => {
                    found.push(Finding::blocks("cluster", exit::describe(&error.into()), ""))
                }
            }
        }
        (Some(_), None) => {
            let outwards = futures::future::join_all(nodes.iter().map(doctor::examine_node));
            found.extend(outwards.await.concat());
            let message = "the cluster has not tried the ports of this machine";
            found.push(Finding::warning("ports", message, "pass a join token with --token-file"));
        }
        (None, _) => {}
    }
    Ok(found)
}

async fn examine(args: &Doctor, config: &Config) -> Result<Vec<Finding>> {
    let data = DataDir::new(&config.data_dir);
    let mut found = doctor::examine_machine(config).await;
    found.extend(doctor::examine_encryption(config));
    let of_node = async {
        let me = data.load()?;
        let (daemon, listens) = doctor::examine_daemon(&data, &me, crate::VERSION).await?;
        Ok::<_, DataDirError>([daemon, doctor::examine_voters(&data, &me, listens).await?].concat())
    };
    match of_node.await {
        Ok(more) => found.extend(more),
        Err(DataDirError::Missing(_)) => found.extend(before_joining(args).await?),
        Err(error) => found.push(Finding::blocks("daemon", exit::describe(&error.into()), "")),
    }
    Ok(found)
}

/// Carries out `doctor`.
pub async fn run(global: &Global, args: Doctor) -> Result<ExitCode> {
    if !nix::unistd::geteuid().is_root() {
        bail!(
            "this command needs root, because it examines the files of the node: run it with sudo"
        );
    }
    let mut found = Vec::new();
    let config = Config::load(&args.config, args.config != Path::new(CONFIG));
    if let Some(source) = &args.runtime {
        return runtime::run(global, source, config?).await;
    }
    let config = config.unwrap_or_else(|error| {
        let action = "correct the file; the other checks assume the default settings";
        found.push(Finding::blocks("settings", error.to_string(), action));
        Config::default()
    });
    let is_unread = !found.is_empty();
    let examined = examine(&args, &config).await?;
    found.extend(examined.into_iter().filter(|it| !(is_unread && it.check == "settings")));
    print_json(global.output, || to_json(&found), || table(&found))?;
    if let Some(file) = args.bundle {
        let file = bundle::write(global, &config, &to_json(&found), file).await?;
        eprintln!(
            "wrote {}; it has names and addresses of nodes and agents, but no keys, tokens, secrets \
             or output of agents",
            file.display()
        );
    }
    Ok(if blocking(&found) == 0 { ExitCode::SUCCESS } else { ExitCode::from(exit::UNHEALTHY) })
}
