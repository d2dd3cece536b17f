//! An agent that wants too much gets only its share, and does not disturb other agents.

use std::fs;

use cluster_tests::{CALM, Cluster, until};

fn cluster() -> Cluster {
    with_neighbour(Cluster::formed(1, CALM))
}

fn with_neighbour(cluster: Cluster) -> Cluster {
    cluster.ok(&["fleet", "create", "f"]);
    let quiet = ["--", "/bin/sleep", "infinity"];
    cluster.ok(&[&["agent", "create", "f/quiet", "--runtime", "exec"][..], &quiet].concat());
    cluster
}

fn create(cluster: &Cluster, limits: &[&str], command: &[&str]) {
    let create = ["agent", "create", "f/a", "--runtime", "exec", "--no-wait"];
    cluster.ok(&[&create[..], limits, &["--"], command].concat());
}

/// Checks that the other agent still runs its first process, and that the node answers.
fn unhurt(cluster: &Cluster) {
    let quiet = cluster.agent("f/quiet");
    assert_eq!((&quiet["state"], &quiet["starts"]), (&"STATE_READY".into(), &1.into()), "{quiet}");
}

#[test]
fn an_agent_over_its_memory_limit_is_killed_with_a_reason() {
    let cluster = cluster();
    let hog = "x = bytearray(0)\nwhile True: x += bytes(1 << 20)";
    create(&cluster, &["--memory", "64M"], &["/usr/bin/python3", "-c", hog]);
    let message = until(20, "an end", || {
        let agent = cluster.agent("f/a");
        let message = agent["stateMessage"].as_str()?.to_owned();
        message.contains("ended by itself").then_some(message)
    });
    assert!(message.contains("memory limit"), "{message}");
    unhurt(&cluster);
}

#[test]
fn a_greedy_tool_or_command_ends_alone_although_its_agent_is_larger() {
    let cluster = cluster();
    let hog = "x = []\nwhile True: x.append(b'x' * (1 << 20))";
    let gateway = "import subprocess, sys, time\nheld = b'x' * (70 << 20)\n\
                   wait = 'until grep -q 1000 /proc/$$/oom_score_adj; do sleep 0.1; done'\n\
                   tool = ['sh', '-c', wait + '; exec /usr/bin/python3 -c \"$0\"', sys.argv[1]]\n\
                   print('tool', subprocess.call(tool), flush=True)\ntime.sleep(1000)";
    create(&cluster, &["--memory", "120M"], &["/usr/bin/python3", "-c", gateway, hog]);
    cluster.wait_ready("f/a", 1, 20);
    let exec =
        |command: &[&str]| cluster.cli(&[&["agent", "exec", "-n", "f/a", "--"], command].concat());
    until(20, "the end of the tool", || {
        cluster.ok(&["agent", "logs", "f/a"]).contains("tool -9").then_some(())
    });
    assert_eq!(exec(&["/usr/bin/python3", "-c", hog]).code, 137);
    // OpenClaw marks its tools in this way.
    let said = exec(&["sh", "-c", "echo 1000 >/proc/self/oom_score_adj"]);
    assert_eq!(said.code, 0, "{said:?}");
    assert_eq!(cluster.agent("f/a")["starts"], 1);
}

#[test]
fn a_fork_bomb_stops_at_the_process_limit() {
    let cluster = cluster();
    let bomb = "import os, time\nmade = 0\ntry:\n  while True:\n    os.fork() or time.sleep(1000)\n    \
                made += 1\nexcept OSError:\n  print('made', made, flush=True)\n  time.sleep(1000)";
    create(&cluster, &["--processes", "20"], &["/usr/bin/python3", "-c", bomb]);
    let log = until(20, "the last fork", || {
        let log = cluster.ok(&["agent", "logs", "f/a"]);
        log.contains("made").then_some(log)
    });
    let made: u32 = log.trim().trim_start_matches("made ").parse().unwrap();
    assert!((1..20).contains(&made), "{log}");
    unhurt(&cluster);
    cluster.ok(&["agent", "stop", "f/a"]);
    assert_eq!(cluster.agent("f/a")["state"], "STATE_STOPPED");
}

/// The first agent leaves its control group behind, and the second agent reuses it.
#[test]
fn a_new_agent_with_an_old_name_has_no_old_limits() {
    let cluster = cluster();
    create(&cluster, &["--processes", "5"], &["/bin/sleep", "infinity"]);
    cluster.wait_ready("f/a", 1, 20);
    cluster.ok(&["agent", "delete", "f/a"]);
    // The line reaches the log without a flush.
    let forks = "import os, time\nfor n in range(30): os.fork() or time.sleep(1000)\n\
                 print('made', n)\ntime.sleep(1000)";
    create(&cluster, &[], &["/usr/bin/python3", "-c", forks]);
    until(20, "thirty processes", || {
        cluster.ok(&["agent", "logs", "f/a"]).contains("made 29").then_some(())
    });
}

#[test]
fn an_agent_cannot_open_more_files_than_its_limit() {
    let cluster = cluster();
    let open = "import time\nfiles = []\ntry:\n  while True: files.append(open('/dev/null'))\n\
                except OSError as e:\n  print(len(files), e.strerror, flush=True)\n  time.sleep(1000)";
    create(&cluster, &["--open-files", "64"], &["/usr/bin/python3", "-c", open]);
    let log = until(20, "the last file", || {
        let log = cluster.ok(&["agent", "logs", "f/a"]);
        log.contains("files").then_some(log)
    });
    let opened: u32 = log.split(' ').next().unwrap().parse().unwrap();
    assert!(opened <= 61 && log.contains("Too many open files"), "{log}");
    unhurt(&cluster);
}

#[test]
fn a_busy_agent_gets_only_its_share_of_the_processor() {
    let cluster = cluster();
    let spin = "import time\nstart, used = time.monotonic(), time.process_time()\n\
                while time.monotonic() < start + 2: pass\n\
                print('share', time.process_time() - used, flush=True)\ntime.sleep(1000)";
    create(&cluster, &["--cpus", "0.2"], &["/usr/bin/python3", "-c", spin]);
    let share: f64 = until(20, "its end", || {
        let log = cluster.ok(&["agent", "logs", "f/a"]);
        log.trim().strip_prefix("share ")?.parse().ok()
    });
    // The agent may use a fifth of a core for two seconds, and the kernel may allow one more
    // period.
    assert!(share < 0.8, "{share} s of processor time");
    unhurt(&cluster);
}

#[test]
fn a_flooded_log_keeps_its_latest_lines() {
    const LOG_BYTES_MAX: u64 = 1 << 20;
    let cluster = Cluster::hosts(1);
    // The machine's file system can remove the start of a file. The next test has one that cannot.
    let data = tempfile::tempdir_in("/var/tmp").unwrap();
    fs::remove_dir(cluster.folder(1, "data")).unwrap();
    std::os::unix::fs::symlink(data.path(), cluster.folder(1, "data")).unwrap();
    cluster.configure(1, &format!("log_bytes_max = {LOG_BYTES_MAX}\n"));
    let cluster = cluster.form(1, CALM);
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, &[], &["/usr/bin/yes", "a flood"]);
    let older = cluster.folder(1, "data").join("logs/f/a.log.1");
    let changed = || fs::metadata(&older).and_then(|about| about.modified()).ok();
    for cut in 0..3 {
        let before = changed();
        until(20, &format!("cut number {cut}"), || (changed() > before).then_some(()));
    }
    // The agent still writes, so a rotation may be in progress. Its copy must not exceed the limit.
    let kept = fs::metadata(&older).map_or(0, |about| about.len());
    assert!(kept <= LOG_BYTES_MAX, "{kept} bytes");
    // The log is empty directly after a rotation.
    until(20, "a line", || cluster.ok(&["agent", "logs", "f/a"]).contains("a flood").then_some(()));
    cluster.ok(&["agent", "stop", "f/a"]);
}

#[test]
fn a_flooded_log_with_its_own_size_limit_disturbs_no_neighbour() {
    const LOG_BYTES_MAX: u64 = 64 << 10;
    let cluster = cluster();
    let size = LOG_BYTES_MAX.to_string();
    create(&cluster, &["--log-size", &size], &["/usr/bin/yes", "a flood"]);
    let older = cluster.folder(1, "data").join("logs/f/a.log.1");
    let length = || fs::metadata(&older).map(|about| about.len()).ok();
    let kept = until(20, "a cut", || length().filter(|bytes| *bytes > 0));
    assert!(kept <= LOG_BYTES_MAX, "{kept} bytes");
    unhurt(&cluster);
    let said = cluster.ok(&["agent", "logs", "f/quiet"]);
    assert_eq!(said, "", "each agent writes only to its own log");
    cluster.ok(&["agent", "stop", "f/a"]);
}

#[test]
fn an_agent_with_a_hundred_thousand_open_files_disturbs_nobody() {
    let cluster = cluster();
    let open = "import resource, time\n\
                most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]\n\
                resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))\nfiles = []\ntry:\n  \
                while len(files) < 100000: files.append(open('/dev/null'))\n\
                except OSError as e: print(e.strerror)\n\
                print('opened', len(files), flush=True)\ntime.sleep(1000)";
    create(&cluster, &[], &["/usr/bin/python3", "-c", open]);
    until(60, "the last file", || {
        cluster.ok(&["agent", "logs", "f/a"]).contains("opened").then_some(())
    });
    unhurt(&cluster);
    cluster.create_sleeper("f/b");
    cluster.ok(&["agent", "stop", "f/a"]);
}

#[test]
fn absurd_limits_are_refused_by_name() {
    let cluster = cluster();
    for (limits, says) in [
        (["--memory", "1K"], "memory_bytes = 1024 is not between"),
        (["--cpus", "5000"], "cpu_millis = 5000000 is not between"),
        (["--open-files", "3"], "open_files = 3 is not between"),
    ] {
        let create = ["agent", "create", "f/a", "--runtime", "exec"];
        let said = cluster.cli(&[&create[..], &limits, &["--", "/bin/true"]].concat());
        assert_ne!(said.code, 0);
        assert!(said.err.contains(says) && said.err.contains("LIMITS_INVALID"), "{}", said.err);
    }
}

/// Lets an agent write more than its HOME may hold, in many small files, so that no single file is
/// too large.
fn fill_home(mebibytes: u32, files: u32) {
    let cluster = cluster();
    let fill = format!(
        "import os, time\nfor n in range({files}):\n  \
         open(os.path.expanduser(f'~/{{n}}'), 'wb').write(bytes(1 << 20))\n  \
         time.sleep(0.02)\nprint('full', flush=True)\ntime.sleep(1000)"
    );
    let size = format!("{mebibytes}M");
    create(&cluster, &["--home-size", &size], &["/usr/bin/python3", "-c", &fill]);
    let message = until(40, "an end", || {
        let agent = cluster.agent("f/a");
        let message = agent["stateMessage"].as_str()?.to_owned();
        (agent["state"] == "STATE_CRASH_LOOPING").then_some(message)
    });
    let says = format!("may hold {mebibytes};");
    assert!(message.contains("its HOME holds") && message.contains(&says), "{message}");
    unhurt(&cluster);
}

#[test]
fn an_agent_that_fills_its_home_is_parked_with_a_reason() {
    fill_home(20, 60);
}

/// The first regular scan would come only after a minute.
#[test]
fn a_large_home_is_scanned_as_soon_as_its_disk_fills() {
    fill_home(150, 200);
}

#[test]
fn no_file_can_grow_far_beyond_the_limit_of_its_home() {
    let cluster = cluster();
    let grow = "import os, signal, time\nsignal.signal(signal.SIGXFSZ, signal.SIG_IGN)\n\
                f = open(os.path.expanduser('~/big'), 'wb')\nf.truncate(1 << 30)\ntry:\n  \
                f.truncate((1 << 30) + 1)\nexcept OSError as e:\n  print(e.strerror, flush=True)\n\
                time.sleep(1000)";
    create(&cluster, &["--home-size", "5M"], &["/usr/bin/python3", "-c", grow]);
    let log = until(20, "the end of the file", || {
        Some(cluster.ok(&["agent", "logs", "f/a"])).filter(|log| !log.is_empty())
    });
    assert_eq!(log.trim(), "File too large");
    unhurt(&cluster);
}

/// The agent stays far below its own limit.
#[test]
fn an_agent_that_fills_the_shared_disk_is_parked_before_the_disk_is_full() {
    let cluster = Cluster::hosts(1);
    cluster.own_disk(1, "fleets");
    let cluster = with_neighbour(cluster.form(1, CALM));
    let fill = "import os, time\nhome, n = os.path.expanduser('~'), 0\nwhile True:\n  \
                held = os.statvfs(home)\n  open(f'{home}/{n}', 'wb').write(bytes(1 << 20))\n  \
                n += 1\n  if held.f_bavail * held.f_frsize < 40 << 20: time.sleep(0.3)";
    create(&cluster, &[], &["/usr/bin/python3", "-c", fill]);
    let message = until(60, "an end", || {
        let agent = cluster.agent("f/a");
        let message = agent["stateMessage"].as_str()?.to_owned();
        (agent["state"] == "STATE_CRASH_LOOPING").then_some(message)
    });
    assert!(message.contains("while little was left on the disk"), "{message}");
    until(10, "word of the disk in the status", || {
        let status = cluster.cli(&["status"]).out;
        let said =
            status.contains("little is left on the disk") && status.contains("NODE_DISK_LOW");
        said.then_some(())
    });
    unhurt(&cluster);
}
