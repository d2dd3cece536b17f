//! Sends one chat to each of many resting agents, and cuts the leader's power meanwhile.

use std::{
    path::Path,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, ensure};
use cluster_tests::{Cluster, until, use_binary};
use serde_json::{Value, json};

use crate::{
    app::{self, App},
    nanobots::row_of_waits,
    scale::Scale,
};

const CLIENTS: usize = 100;
const STATUS_PAUSE: Duration = Duration::from_millis(500);

fn add_resting_agents(cluster: &Cluster, count: usize) -> Result<()> {
    let agent: Value = json!({
        "count": count, "runtime": "command", "command": ["/bin/sh", "-c", "exec tee -a ~/memory"],
        "idle": "stop", "idle_after": "2s", "wants": {"memory_bytes": "8M"},
    });
    let manifest: String = json!({"fleets": {"rest": {"agents": {"a": agent}}}}).to_string();
    let said = cluster.cli_with(&["apply", "-", "--timeout", "10m"], &manifest);
    ensure!(said.code == 0, "{}", said.err);
    until(300, "the rest of all agents", || {
        thread::sleep(Duration::from_secs(1));
        let nodes = cluster.nodes()?;
        let resting: u32 =
            nodes.iter().filter_map(|it| Some(it.memory.as_ref()?.agents_stopped)).sum();
        (resting as usize == count).then_some(())
    });
    Ok(())
}

/// Takes the `next` agent until none is left, and returns the seconds of each chat.
fn chat(app: &App, next: &AtomicUsize, count: usize) -> Result<Vec<f64>> {
    let numbers = std::iter::repeat_with(|| next.fetch_add(1, Relaxed) + 1);
    let time = |number: usize| {
        let sent = Instant::now();
        app.chat_with(&format!("rest/a-{number}"), 0)?;
        Ok(sent.elapsed().as_secs_f64())
    };
    numbers.take_while(|number| *number <= count).map(time).collect()
}

pub(crate) fn run(binary: &Path, scale: Scale) -> Result<()> {
    use_binary(binary);
    let (count, clients): (usize, usize) = scale.pick((1_000, CLIENTS), (12, 2));
    println!("\none chat to each of {count} resting agents, across the loss of the leader\n");
    let (mut cluster, tls) = app::start(Cluster::hosts(3), &["/bin/cat"])?;
    add_resting_agents(&cluster, count)?;
    let leader: u32 = cluster.leader();
    let app = App::new(&cluster, tls, leader % 3 + 1, "caller")?;
    let next = AtomicUsize::new(0);
    let mut statuses: Vec<f64> = Vec::new();
    let mut unanswered: usize = 0;
    let waits: Vec<Vec<f64>> = thread::scope(|scope| {
        let begin = |_| scope.spawn(|| chat(&app, &next, count));
        // The threads inherit the network of the cluster.
        let threads: Vec<_> = cluster.beside(async { (0..clients).map(begin).collect() });
        until(60, "a quarter of the chats", || (next.load(Relaxed) > count / 4).then_some(()));
        cluster.power_off(leader);
        while threads.iter().any(|it| !it.is_finished()) {
            let asked = Instant::now();
            let said = cluster.cli(&["status"]);
            statuses.push(asked.elapsed().as_secs_f64());
            // `status` reports problems with the code 6.
            if !matches!(said.code, 0 | 6) {
                eprintln!("status: {}", said.err);
                unanswered += 1;
            }
            thread::sleep(STATUS_PAUSE);
        }
        threads.into_iter().map(|it| it.join().expect("no client panics")).collect::<Result<_>>()
    })?;
    println!("| what | measured |\n|---|---|");
    row_of_waits("answered chats", waits.concat());
    row_of_waits("calls of `status` after the loss", statuses);
    ensure!(unanswered == 0, "{unanswered} calls of status got no answer");
    Ok(())
}
