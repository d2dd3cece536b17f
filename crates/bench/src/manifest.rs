//! Measures `apply` and `ApplyManifest`, also against the programs of an earlier release.

use std::{fs, path::Path, time::Instant};

use anyhow::{Result, ensure};
use fleet_proto::v1::{ApplyManifestRequest, manifest_service_client::ManifestServiceClient};

use crate::{fleet::Cluster, median, scale::Scale};

/// The steps of a turn, each with the label that its manifest gives all agents.
const STEPS: [(&str, &str); 3] = [("create", "a"), ("repeat", "a"), ("change", "b")];

#[derive(Clone, Copy)]
enum Way {
    Command,
    Call,
}

/// Returns a manifest with an entry for each agent. They are stopped, because starts would hide the
/// time of the manifest.
fn manifest(agents: usize, label: &str) -> String {
    let keys = "runtime: exec, command: [/bin/true], ports: 1, stopped: true";
    let entry = |number| format!("      a{number}: {{{keys}, labels: {{step: {label}}}}}\n");
    format!("fleets:\n  bench:\n    agents:\n{}", (0..agents).map(entry).collect::<String>())
}

/// Returns the time of each step in a new cluster, in milliseconds.
async fn turn(binary: &Path, way: Way, agents: usize) -> Result<Vec<f64>> {
    let cluster = Cluster::start(binary).await?;
    let file = tempfile::NamedTempFile::new()?;
    let mut times = Vec::new();
    for (step, label) in STEPS {
        let manifest = manifest(agents, label);
        fs::write(&file, &manifest)?;
        let began = Instant::now();
        match way {
            Way::Command => cluster.command(&["apply", &file.path().to_string_lossy()])?,
            Way::Call => {
                let request = ApplyManifestRequest { manifest, ..Default::default() };
                let mut client = ManifestServiceClient::new(cluster.channel(0)?);
                let done = client.apply_manifest(request).await?.into_inner().steps.len();
                ensure!(done == if step == "repeat" { 0 } else { agents }, "{step}: {done} steps");
            }
        }
        times.push(began.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(times)
}

/// Prints the times, and their ratios to the command of `earlier`, or else of `binary`.
pub(crate) async fn run(
    binary: &Path,
    earlier: Option<&Path>,
    turns: usize,
    scale: Scale,
) -> Result<()> {
    let agents = scale.pick(1_000, 3);
    let earlier = earlier.map(|folder| folder.join("fleet-cluster").canonicalize()).transpose()?;
    let mut rows = vec![("command", binary, Way::Command), ("call", binary, Way::Call)];
    if let Some(earlier) = &earlier {
        rows.insert(0, ("earlier command", earlier, Way::Command));
    }
    let mut times: Vec<Vec<Vec<f64>>> = vec![Vec::new(); rows.len()];
    // The rows take turns, because the speed of the machine changes over time.
    for _ in 0..turns {
        for ((_, binary, way), times) in rows.iter().zip(&mut times) {
            times.push(turn(binary, *way, agents).await?);
        }
    }
    println!("\na manifest with {agents} stopped agents, three nodes; medians of {turns}\n");
    println!("| way | create ms | ratio | repeat ms | ratio | change ms | ratio |");
    println!("|---|---|---|---|---|---|---|");
    for ((name, ..), own) in rows.iter().zip(&times) {
        print!("| {name} |");
        for step in 0..STEPS.len() {
            let of = |turns: &[Vec<f64>]| median(turns.iter().map(|turn| turn[step]).collect());
            print!(" {:.0} | {:.2} |", of(own), of(own) / of(&times[0]));
        }
        println!();
    }
    Ok(())
}
