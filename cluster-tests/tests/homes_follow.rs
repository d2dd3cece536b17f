//! An agent keeps its HOME on whichever node it runs.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use cluster_tests::{CALM, Cluster, host_of, trace::Trace, until};

/// Agent that counts up, in two databases and a file of its HOME in turn. At every instant
/// `a >= s >= b >= a - 1` holds, so a copy that mixes two instants shows.
///
/// At its start the agent reports what it finds in its HOME, and then after each step what it has.
const WRITER: &str = r#"
import json, os, sqlite3, sys, time
def database(name):
    connection = sqlite3.connect(name, isolation_level=None)
    connection.execute('pragma journal_mode=wal')
    connection.execute('create table if not exists t(i integer primary key, v blob)')
    return connection
def newest(connection):
    return connection.execute('select coalesce(max(i), 0) from t').fetchone()[0]
a, b = database('a.sqlite'), database('b.sqlite')
s = json.load(open('s.json'))['i'] if os.path.exists('s.json') else 0
sound = all(c.execute('pragma integrity_check').fetchone()[0] == 'ok' for c in (a, b))
sound = sound and newest(a) >= s >= newest(b) >= newest(a) - 1
i = newest(a)
with open(sys.argv[1] + '/found', 'a') as found:
    found.write(f'{"sound" if sound else "broken"} {i}\n')
b.execute('insert or ignore into t values(?, ?)', (i, b''))
while True:
    i += 1
    a.execute('insert into t values(?, ?)', (i, os.urandom(2000)))
    with open('s.new', 'w') as new:
        json.dump({'i': i}, new)
    os.rename('s.new', 's.json')
    b.execute('insert into t values(?, ?)', (i, os.urandom(2000)))
    with open(sys.argv[1] + '/last.new', 'w') as last:
        last.write(str(i))
    os.rename(sys.argv[1] + '/last.new', sys.argv[1] + '/last')
    time.sleep(0.01)
"#;

/// Returns the count that the agent reported last.
fn last(shared: &Path) -> u64 {
    let text = fs::read_to_string(shared.join("last")).unwrap_or_default();
    text.parse().unwrap_or_default()
}

/// Waits for the start with this number, and returns the count that the agent found.
fn found(shared: &Path, start: usize) -> u64 {
    let line = until(60, "what the agent finds", || {
        let text = fs::read_to_string(shared.join("found")).unwrap_or_default();
        text.lines().nth(start - 1).map(ToOwned::to_owned)
    });
    let count = line.strip_prefix("sound ").unwrap_or_else(|| panic!("start {start}: {line}"));
    count.parse().expect("a number")
}

/// Waits until a node has a copy of the agent's HOME that contains the present count.
fn copied(cluster: &Cluster, agent: &str) {
    let count = last(&cluster.shared());
    until(30, "a new copy", || {
        let copies = cluster.agent(agent)["homeCopies"].clone();
        let age = copies[0]["ageMs"].as_str()?.parse::<u64>().ok()?;
        // The agent takes at least 10 ms for each step.
        (age < (last(&cluster.shared()) - count) * 10).then_some(())
    });
}

#[test]
fn a_home_follows_its_agent_through_losses_moves_and_drains() {
    let mut cluster = Cluster::formed(3, "fast");
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    let shared = cluster.shared();
    let directory = shared.display().to_string();
    let command = ["--", "python3", "-c", WRITER, &directory];
    cluster.ok(&[&["agent", "create", "f/a", "--runtime", "exec"][..], &command].concat());
    assert_eq!(found(&shared, 1), 0);

    copied(&cluster, "f/a");
    let lost = host_of(&cluster.agent("f/a"));
    cluster.power_off(lost);
    let had = last(&shared);
    let has = found(&shared, 2);
    assert!(has > 0 && has <= had + 1, "{has} of {had}");
    let events = cluster.ok(&["agent", "events", "f/a"]);
    assert!(events.contains("HOME_COPY_USED"), "{events}");

    cluster.power_on(lost);
    cluster.wait_active(3);
    let to = format!("n{lost}");
    // The agent loses nothing that it had before a planned move.
    let had = last(&shared);
    cluster.ok(&["agent", "move", "f/a", &to]);
    assert!(found(&shared, 3) >= had);
    let had = last(&shared);
    cluster.ok(&["node", "drain", &to]);
    assert!(found(&shared, 4) >= had);
    assert_ne!(host_of(&cluster.agent("f/a")), lost);
}

/// Script that adds a line with its generation to a file in HOME, and logs the whole file.
const DIARY: &str = "echo $FLEET_GENERATION >> diary; echo $(cat diary); exec sleep infinity";

/// Returns the last line that an agent logged at a generation.
fn diary(cluster: &Cluster, agent: &str, generation: u64) -> String {
    cluster.wait_ready(agent, generation, 60);
    until(10, "the diary", || {
        cluster.ok(&["agent", "logs", agent]).lines().last().map(ToOwned::to_owned)
    })
}

/// Creates an agent that keeps a diary, and waits until another node has a copy. Returns the
/// agent's node.
fn with_diary(cluster: &Cluster, options: &[&str]) -> u32 {
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    let create = ["agent", "create", "f/a", "--runtime", "exec"];
    cluster.ok(&[&create[..], options, &["--", "sh", "-c", DIARY]].concat());
    assert_eq!(diary(cluster, "f/a", 1), "1");
    until(30, "a copy of the diary", || {
        let copy = cluster.agent("f/a")["homeCopies"][0].clone();
        copy["bytes"].as_str().is_some_and(|bytes| bytes != "0").then_some(())
    });
    host_of(&cluster.agent("f/a"))
}

#[test]
fn slow_an_agent_waits_rather_than_forget_what_it_did() {
    let mut cluster = Cluster::formed(3, "fast");
    // This age outlasts the lease, so that a current copy would let the agent continue.
    let node = with_diary(&cluster, &["--home-copy-age", "15s"]);
    // The leader replaces a keeper that fails, but no keeper can copy a file of over 1 TiB.
    let large = cluster.folder(node, "fleets").join("f/a/large");
    fs::File::create(&large).unwrap().set_len(2 << 40).unwrap();
    until(60, "an old copy", || {
        let age = cluster.agent("f/a")["homeCopies"][0]["ageMs"].as_str()?.parse::<u64>().ok()?;
        (age > 20_000).then_some(())
    });
    cluster.power_off(node);
    fs::remove_file(large).unwrap();
    let waits = until(30, "the reason for the wait", || {
        let agent = cluster.agent("f/a");
        let message = agent["stateMessage"].as_str()?.to_owned();
        message.contains("agent home accept f/a").then_some(message)
    });
    assert!(waits.starts_with(&format!("its node n{node} is down, and ")), "{waits}");
    assert_eq!(cluster.agent("f/a")["generation"], "1");

    cluster.power_on(node);
    assert_eq!(diary(&cluster, "f/a", 2), "1 2");
    assert_eq!(host_of(&cluster.agent("f/a")), node);
}

#[test]
fn a_home_that_went_on_elsewhere_is_set_aside_and_comes_back_on_request() {
    let cluster = Cluster::formed(2, CALM);
    cluster.ok(&["failover", "always"]);
    let node = with_diary(&cluster, &[]);
    cluster.ok(&["node", "cordon", &format!("n{node}")]);
    cluster.ok(&["agent", "stop", "f/a"]);
    cluster.ok(&["node", "drain", &format!("n{node}")]);
    let moved = cluster.agent("f/a");
    assert_ne!(host_of(&moved), node);
    // The HOME of the stopped agent arrives at once, so that its old node may be switched off.
    until(30, "the HOME", || {
        let homes = cluster.ok(&["agent", "home", "list", "f/a"]);
        let own = format!("n{} ", host_of(&moved));
        homes.lines().any(|line| line.starts_with(&own) && line.contains(" home ")).then_some(())
    });
    cluster.ok(&["agent", "start", "f/a"]);
    assert_eq!(diary(&cluster, "f/a", 2), "1 2");
    cluster.ok(&["node", "uncordon", &format!("n{node}")]);
    let left = until(30, "the HOME that was set aside", || {
        let homes = cluster.ok(&["agent", "home", "list", "f/a"]);
        let left = homes.split_whitespace().find(|word| word.starts_with("left-"));
        left.map(ToOwned::to_owned)
    });
    cluster.ok(&["agent", "home", "restore", "f/a", &left]);
    assert_eq!(diary(&cluster, "f/a", 2), "1 2");
}

/// Returns the content of a file in the copy of the agent `f/a` on a node.
fn in_copy(cluster: &Cluster, keeper: u32, path: &str) -> Option<String> {
    fs::read_to_string(cluster.folder(keeper, "fleets").join(".homes/f/a/copy").join(path)).ok()
}

/// Creates the agent `f/a` in a cluster of two nodes that copy often. Returns the cluster, the
/// agent's node and the other node.
fn copying_often(command: &[&str]) -> (Cluster, u32, u32) {
    let cluster = Cluster::hosts(2).timers("home_copy_pause_ms = 300").form(2, CALM);
    cluster.ok(&["placement", "set", "--rebalance", "false"]);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&[&["agent", "create", "f/a", "--runtime", "exec", "--"][..], command].concat());
    let node = cluster.wait_ready("f/a", 1, 60);
    (cluster, node, 3 - node)
}

/// Agent that makes files of all kinds, and then counts in a memory mapping.
const MAKER: &str = r"
import mmap, os, time
if not os.path.exists('one'):
    open('one', 'w').write('linked')
    os.link('one', 'two')
    os.setxattr('one', 'user.k', b'value')
    os.mkdir('node-shm')
    os.chmod('node-shm', 0o2750)
    os.mkfifo('pipe')
    open('mapped', 'w').write('0' * 8)
found = os.stat('two').st_nlink, os.getxattr('two', 'user.k'), oct(os.stat('node-shm').st_mode)
print(*found, flush=True)
with open('mapped', 'r+b') as file:
    page = mmap.mmap(file.fileno(), 8)
while True:
    page[:] = b'%08d' % (int(page[:]) + 1)
    time.sleep(0.01)
";

#[test]
fn everything_in_a_home_is_copied_or_named() {
    let (cluster, node, keeper) = copying_often(&["python3", "-c", MAKER]);
    let made = diary(&cluster, "f/a", 1);
    assert_eq!(made, "2 b'value' 0o42750");
    let mapped = cluster.folder(node, "fleets").join("f/a/mapped");
    for _ in 0..3 {
        let count = fs::read_to_string(&mapped).unwrap();
        until(20, "the mapped count", || {
            in_copy(&cluster, keeper, "mapped").filter(|it| *it > count)
        });
    }
    until(20, "the name of the pipe", || {
        let sheet = cluster.ok(&["agent", "get", "f/a"]);
        sheet.contains("pipe (a socket, pipe or device)").then_some(())
    });
    cluster.ok(&["agent", "move", "f/a", &format!("n{keeper}")]);
    assert_eq!(diary(&cluster, "f/a", 2), made);
}

/// Agent that keeps a file open, and counts each signal in a mapping of the file. The first mapping
/// lasts only for its write.
const SIGNALLED: &str = r"
import mmap, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
file = open('mapped', 'w+b', buffering=0)
file.write(b'0')
for count in 1, 2, 3, 4:
    signal.sigwait([signal.SIGUSR1])
    if count < 3:
        page = mmap.mmap(file.fileno(), 1)
    page[:] = b'%d' % count
    if count == 1:
        page.close()
";

/// The count leaves no room for a round, or for a timer that opens a file of each agent.
#[test]
fn an_idle_agent_is_hardly_visited_and_its_mapped_writes_reach_the_copy() {
    let hosts = Cluster::hosts(2).on_disks().timers("home_copy_pause_ms = 750");
    let mut cluster = hosts.form(2, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "python3", "-c", SIGNALLED]);
    let node = cluster.wait_ready("f/a", 1, 60);
    let keeper = 3 - node;
    let pid = cluster.agent("f/a")["pid"].to_string();
    let traces =
        [node, keeper].map(|host| Trace::start(cluster.daemon_pid(host), &["--trace=%file"]));
    let visits = || -> usize {
        traces.iter().flat_map(|trace| ["/f/a", "/f.a"].map(|it| trace.calls_with(it).len())).sum()
    };
    // For each confirmation, the keeper checks that its copy exists.
    let confirmations = || traces[1].calls_with("/f/a/copy\"").len();
    let await_quiet = |wanted: usize| {
        let mut others = 0;
        let mut first = 0;
        until(60, "confirmations without any other visit", || {
            let confirmed = confirmations();
            let now = visits() - confirmed;
            if now != others {
                others = now;
                first = confirmed;
            }
            (confirmed >= first + wanted).then_some(())
        });
    };
    let await_copy = |count: &str| {
        until(30, "the count", || in_copy(&cluster, keeper, "mapped").filter(|it| it == count));
    };
    await_copy("0");
    await_quiet(8);
    for count in ["1", "2", "3"] {
        await_quiet(2);
        assert!(
            std::process::Command::new("kill").args(["-USR1", &pid]).status().unwrap().success()
        );
        let signalled = traces[1].calls_with("").len();
        await_copy(count);
        let later_calls = traces[1].calls_with("").split_off(signalled);
        let before_round = later_calls.iter().take_while(|call| !call.contains("/f/a/incoming"));
        let confirmed = before_round.filter(|call| call.contains("/f/a/copy\"")).count();
        assert!(confirmed <= 4, "{confirmed} confirmations of a copy that lacks write {count}");
    }
}

#[test]
fn the_copy_of_a_stopped_agent_stays_current_and_follows_a_start() {
    let (cluster, node, keeper) =
        copying_often(&["sh", "-c", "echo >>starts; exec sleep infinity"]);
    cluster.ok(&["agent", "stop", "f/a"]);
    let label = cluster.folder(keeper, "fleets").join(".homes/f/a/copy.json");
    let is_final = || fs::read_to_string(&label).is_ok_and(|it| it.contains(r#""final":true"#));
    until(20, "a final copy", || is_final().then_some(()));
    let stopped = Instant::now();
    until(30, "a confirmation", || {
        let age = cluster.agent("f/a")["homeCopies"][0]["ageMs"].as_str()?.parse().ok()?;
        (Duration::from_millis(age) + Duration::from_secs(2) < stopped.elapsed()).then_some(())
    });
    fs::write(cluster.folder(node, "fleets").join("f/a/by-root"), "1").unwrap();
    until(20, "the operator's file", || in_copy(&cluster, keeper, "by-root"));
    cluster.ok(&["agent", "start", "f/a"]);
    until(20, "the second start", || in_copy(&cluster, keeper, "starts").filter(|it| it == "\n\n"));
    until(20, "a copy that is not final", || (!is_final()).then_some(()));
}

#[test]
fn an_imported_home_survives_the_loss_of_its_node_at_once() {
    let mut cluster = Cluster::formed(3, "fast");
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    cluster.ok(&["agent", "stop", "f/a"]);
    until(30, "a copy", || cluster.agent("f/a")["homeCopies"].get(0).map(drop));
    let host = host_of(&cluster.agent("f/a"));
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("note"), "imported").unwrap();
    cluster.ok(&["agent", "home", "import", "f/a", folder.path().to_str().unwrap()]);
    cluster.power_off(host);
    cluster.point_at(&(1..=3).filter(|other| *other != host).collect::<Vec<_>>());
    cluster.ok(&["agent", "start", "f/a"]);
    assert_eq!(cluster.ok(&["agent", "exec", "f/a", "--", "cat", "note"]).trim(), "imported");
}

#[test]
fn a_single_node_keeps_earlier_states() {
    let cluster = Cluster::hosts(1).timers("home_copy_pause_ms = 100").form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    let script = "[ -e note ] || echo earlier >note; exec sleep infinity";
    cluster.ok(&["agent", "create", "f/a", "--runtime", "exec", "--", "sh", "-c", script]);
    let points = cluster.folder(1, "fleets/.homes/f/a/points");
    until(60, "a state on the disk", || points.exists().then_some(()));
    let state = until(30, "an hourly state", || {
        let list = cluster.ok(&["agent", "home", "list", "f/a"]);
        list.split_whitespace().find(|word| word.starts_with("hourly-")).map(str::to_owned)
    });
    let note = cluster.folder(1, "fleets/f/a/note");
    fs::write(&note, "spoilt").unwrap();
    cluster.ok(&["agent", "home", "restore", "f/a", &state]);
    assert_eq!(fs::read_to_string(note).unwrap(), "earlier\n");
}

#[test]
fn a_restored_home_without_its_mark_fails_the_command_and_the_start() {
    let cluster = Cluster::hosts(1).form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    cluster.create_sleeper("f/a");
    cluster.ok(&["agent", "stop", "f/a"]);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join(".fleet-erasures.json"), "{}").unwrap();
    // No file can take the place of a folder.
    fs::create_dir_all(folder.path().join(".fleet-restored/obstacle")).unwrap();
    let import = cluster.cli(&["agent", "home", "import", "f/a", folder.path().to_str().unwrap()]);
    let start = cluster.cli(&["agent", "start", "f/a"]);
    for said in [import, start] {
        assert!(said.code != 0 && said.err.contains("keeps the links"), "{said:?}");
    }
    let mark = cluster.folder(1, "fleets/f/a/.fleet-restored");
    fs::remove_dir_all(&mark).unwrap();
    cluster.ok(&["agent", "restart", "f/a"]);
    assert!(mark.is_file());
}
