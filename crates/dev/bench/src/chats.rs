//! Measures chats over HTTP that write to HOME, so that each answer waits for the keeper.

use std::{
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::Cluster;

use crate::{
    app::{self, AGENTS, App},
    comparison::Row,
    median,
    scale::Scale,
};

/// Time within which each node reports its answers without a copy.
const REPORTING: Duration = Duration::from_secs(6);

/// Lets each client chat with its own agent without a pause.
fn load(cluster: &Cluster, app: &App, clients: u32, seconds: u64) -> Result<[Row; 2]> {
    let began = Instant::now();
    let begin = |client: u32| {
        let app = app.clone();
        thread::spawn(move || {
            let mut waits_ms = Vec::new();
            while began.elapsed().as_secs() < seconds {
                let sent = Instant::now();
                app.chat(client)?;
                waits_ms.push(sent.elapsed().as_secs_f64() * 1_000.0);
            }
            anyhow::Ok(waits_ms)
        })
    };
    // The threads inherit the network of the cluster.
    let threads: Vec<_> = cluster.beside(async { (0..clients).map(begin).collect() });
    let mut waits_ms = Vec::new();
    for thread in threads {
        waits_ms.extend(thread.join().expect("no client panics")?);
    }
    let rate = waits_ms.len() as f64 / began.elapsed().as_secs_f64();
    Ok([
        (format!("{clients} at once: chats a second"), rate),
        (format!("{clients} at once: median wait, ms"), median(waits_ms)),
    ])
}

pub(crate) fn measure(seconds: u64, scale: Scale) -> Result<Vec<Row>> {
    let (cluster, tls) = app::start(Cluster::hosts(3), &["/bin/sh", "-c", "exec tee -a ~/memory"])?;
    let app = App::new(&cluster, tls, 1, "caller")?;
    // The first chat with an agent creates its file.
    load(&cluster, &app, AGENTS, 1)?;
    let alone = load(&cluster, &app, 1, seconds)?;
    let together = load(&cluster, &app, AGENTS, seconds)?;
    thread::sleep(scale.pick(REPORTING, Duration::ZERO));
    for agent in cluster.agents().context("the leader lists no agents")? {
        ensure!(agent["uncopiedAnswers"].is_null(), "answers left without a copy: {agent}");
    }
    Ok([alone, together].concat())
}
