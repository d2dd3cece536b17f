//! Measures what a noisy fleet costs a quiet fleet on its node, and what one HOME costs the daemon.

use std::{
    fs,
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use cluster_tests::{Cluster, host_of, until, use_binary};
use fleet_types::limits::{HOME_INDEX_BYTES_MAX, HOME_INDEX_PATH_BYTES, HOME_PATH_BYTES_MAX};
use serde_json::json;

use crate::{
    app::{self, AGENTS, App},
    median,
    resting::private_megabytes,
    scale::Scale,
};

/// Number of the noisy agents. It exceeds the common turns for copies.
const NOISY: usize = 9;
/// Goal for the quiet fleet's 99th percentile, as a multiple of that beside the first noise.
const RATIO_MAX: f64 = 3.0;
/// Goal for the growth of a daemon by the largest HOME, in MB.
const GROWTH_MAX: f64 = 200.0;
/// Duration of the measurement beside one noise.
const BESIDE: Duration = Duration::from_secs(12);
const SAMPLE_PAUSE: Duration = Duration::from_millis(50);

const SYNC: &str = r#"curl -sf -XPOST -H "Authorization: Bearer $FLEET_KEY" $FLEET_URL/home/sync"#;

/// The noises, each with the number of its agents, their preparation, and the step that they repeat.
/// The others are compared with the first one. PART divides the sizes.
const NOISES: [(&str, usize, &str, &str); 5] = [
    ("nine agents only compute", NOISY, "", "while :; do :; done"),
    (
        "nine agents each write 120 MB and await the copy",
        NOISY,
        "",
        "head -c $((120 / PART))M /dev/urandom > large; SYNC",
    ),
    (
        "nine agents write single bytes to two files in turn",
        NOISY,
        "exec 3> one 4> other",
        "echo >&3; echo >&4",
    ),
    (
        "one agent changes a file of 1 GiB and awaits the copy",
        1,
        "yes | head -c $((1024 / PART))M > table",
        "date 1<> table; SYNC",
    ),
    (
        "one agent has 50,000 paths of 3,850 bytes, which is too much",
        1,
        "for _ in $(seq 15); do d=$(printf %0255d 0); mkdir $d; cd -P $d; done; \
         seq $((50000 / PART)) | xargs touch",
        "date > 1; SYNC; sleep 1",
    ),
];

/// A cluster whose quiet fleet `f` has agents on `node`.
struct Scene {
    cluster: Cluster,
    app: App,
    node: u32,
    /// The numbers of the quiet agents on that node.
    quiet: Vec<u32>,
    scale: Scale,
}

impl Scene {
    fn new(scale: Scale) -> Result<Self> {
        let (cluster, tls) =
            app::start(Cluster::hosts(3), &["/bin/sh", "-c", "exec tee -a ~/memory"])?;
        cluster.ok(&["placement", "set", "--rebalance", "false"]);
        let node_of = |number: &u32| host_of(&cluster.agent(&format!("f/a{number}")));
        let node: u32 = node_of(&0);
        let quiet: Vec<u32> = (0..AGENTS).filter(|it| node_of(it) == node).collect();
        // A walk through this HOME takes long, so its answers show lost events.
        let fill: String = format!("seq {} | xargs touch", scale.pick(40_000, 10));
        cluster.ok(&["agent", "exec", "-n", "f/a0", "--", "sh", "-c", &fill]);
        let app = App::new(&cluster, tls, node, "caller")?;
        cluster.beside(async { quiet.iter().try_for_each(|number| app.chat(*number)) })?;
        Ok(Self { cluster, app, node, quiet, scale })
    }

    /// Starts a fleet on the node, and waits until its agents have run `prepare`.
    fn add_fleet(&self, fleet: &str, count: usize, prepare: &str, step: &str) -> Result<()> {
        let marks: PathBuf = self.cluster.shared().join(fleet);
        let script: String = format!(
            "PART={part}; until [ -e {marks}.go ]; do sleep 0.2; done\n{prepare}\n\
             mktemp {marks}.prepared.XXXXXX; while :; do {step}; done",
            part = self.scale.pick(1, 100),
            marks = marks.display(),
        );
        let command = ["/bin/sh", "-c", &script.replace("SYNC", SYNC)];
        let agent = json!({"count": count, "runtime": "exec", "ports": 1, "command": command});
        let manifest: String = json!({"fleets": {fleet: {"agents": {"a": agent}}}}).to_string();
        let tell_others = |verb: &str| {
            for other in (1..=3).filter(|it| *it != self.node) {
                self.cluster.ok(&["node", verb, &format!("n{other}")]);
            }
        };
        tell_others("cordon");
        let said = self.cluster.cli_with(&["apply", "-", "--allow-overcommit"], &manifest);
        ensure!(said.code == 0, "{}", said.err);
        tell_others("uncordon");
        fs::write(marks.with_extension("go"), "")?;
        let mark: String = format!("{fleet}.prepared.");
        until(600, "prepared agents", || {
            let files = fs::read_dir(self.cluster.shared()).ok()?.flatten();
            let found = files.filter(|it| it.file_name().to_string_lossy().starts_with(&mark));
            (found.count() >= count).then_some(())
        });
        Ok(())
    }

    /// Returns the sorted waits for the acknowledgements of the quiet agents, in milliseconds.
    fn waits(&self) -> Result<Vec<f64>> {
        let (began, time) = (Instant::now(), self.scale.pick(BESIDE, BESIDE / 12));
        let mut waits: Vec<f64> = Vec::new();
        self.cluster.beside(async {
            for number in self.quiet.iter().cycle().take_while(|_| began.elapsed() < time) {
                let sent = Instant::now();
                self.app.chat(*number)?;
                waits.push(sent.elapsed().as_secs_f64() * 1_000.0);
            }
            anyhow::Ok(())
        })?;
        waits.sort_by(f64::total_cmp);
        Ok(waits)
    }

    /// Prints a row for each noise, and returns whether all have met the goal.
    fn time_noises(&self) -> Result<bool> {
        println!("| beside | answers | median, ms | 99th percentile, ms | to the first row |");
        println!("|---|---|---|---|---|");
        let (mut first, mut is_met): (Option<f64>, bool) = (None, true);
        for (number, (title, count, prepare, step)) in NOISES.into_iter().enumerate() {
            let fleet: String = format!("noisy{number}");
            self.add_fleet(&fleet, count, prepare, step)?;
            let waits: Vec<f64> = self.waits()?;
            let (answers, slow) = (waits.len(), waits[waits.len() * 99 / 100]);
            let ratio: f64 = slow / *first.get_or_insert(slow);
            println!("| {title} | {answers} | {:.0} | {slow:.0} | {ratio:.1} |", median(waits));
            is_met &= ratio <= RATIO_MAX;
            // Without the purge, the keepers would fetch this fleet's last changes beside the next.
            let count: String = count.to_string();
            self.cluster.ok(&["fleet", "delete", &fleet, "--with-agents", &count, "--purge"]);
        }
        Ok(is_met)
    }

    /// Returns the peak growth of each daemon until the largest HOME has its copy, in MB.
    fn growth_by_largest_home(&mut self) -> Result<[f64; 3]> {
        // These paths reach both limits of an index, except for room for some further paths.
        let most: u64 = (HOME_INDEX_BYTES_MAX - HOME_PATH_BYTES_MAX) / HOME_INDEX_PATH_BYTES;
        // A name has at most 255 bytes, so a directory takes half of each path.
        let (count, length) = (most - 100, (HOME_PATH_BYTES_MAX / most - "/".len() as u64) / 2);
        let fill: String = format!(
            "d=$(printf %0{length}d 0); mkdir $d; cd $d\n\
             seq -f %0{length}.0f $(({count} / PART)) | xargs touch\n\
             until SYNC | grep true; do sleep 1; done"
        );
        let daemons: [String; 3] = [1, 2, 3].map(|it| self.cluster.daemon_pid(it).to_string());
        let sizes = || daemons.each_ref().map(|pid| private_megabytes(pid).unwrap_or(f64::NAN));
        let before: [f64; 3] = sizes();
        let mut growth: [f64; 3] = [0.0; 3];
        thread::scope(|scope| {
            let filling = scope.spawn(|| self.add_fleet("largest", 1, &fill, "sleep 1000"));
            while !filling.is_finished() {
                for ((most, now), before) in growth.iter_mut().zip(sizes()).zip(before) {
                    *most = most.max(now - before);
                }
                thread::sleep(SAMPLE_PAUSE);
            }
            filling.join().ok().context("the largest HOME got no copy")?
        })?;
        Ok(growth)
    }
}

pub(crate) fn run(binary: &Path, scale: Scale) -> Result<()> {
    use_binary(binary);
    println!("\nacknowledged chats of a quiet fleet, beside a noisy fleet on the same node\n");
    let are_quick: bool = Scene::new(scale)?.time_noises()?;
    // Daemons that have served the noises would reuse memory that they have freed.
    let mut scene: Scene = Scene::new(scale)?;
    let growth: [f64; 3] = scene.growth_by_largest_home()?;
    println!("\nthe largest HOME on n{} grew the three daemons by {growth:.0?} MB", scene.node);
    ensure!(scale.passes(are_quick), "a ratio is above {RATIO_MAX}");
    let is_small: bool = growth.iter().all(|it| *it <= GROWTH_MAX);
    ensure!(scale.passes(is_small), "a daemon grew by more than {GROWTH_MAX} MB");
    Ok(())
}
