//! Every benchmark runs at a tiny size.

use std::{
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    process::Command,
};

use cluster_tests::{binary, harness_program};

/// Returns whether the benchmarks have succeeded, and their output.
fn bench(args: &[&str]) -> (bool, String) {
    let output = Command::new(harness_program("fleet-bench")).args(args).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    (output.status.success(), text)
}

fn run_tiny(name: &str) {
    let (is_ok, text) = bench(&["--tiny", &name.replace('_', "-")]);
    let mut rows = text.lines().skip_while(|line| !line.starts_with("|---"));
    assert!(is_ok && rows.any(|row| row.starts_with("| ")), "{text}");
}

macro_rules! tiny_runs {
    ($($name:ident)*) => {
        const NAMES: &[&str] = &[$(stringify!($name)),*];
        $(#[test]
        fn $name() {
            run_tiny(stringify!($name));
        })*
    };
}

tiny_runs! {
    node_lost density nanobots resting commits interfaces nomad neighbours crowd compare
}

#[test]
fn every_benchmark_has_a_test() {
    let (_, text) = bench(&["unknown"]);
    let names = NAMES.join(", ").replace('_', "-");
    assert!(text.contains(&format!("[possible values: {names}]")), "{text}");
}

#[test]
fn a_failed_init_or_join_ends_the_benchmark_with_its_reason() {
    let folder = tempfile::tempdir_in("/var/tmp").unwrap();
    symlink(binary().with_file_name("fleet-guard"), folder.path().join("fleet-guard")).unwrap();
    let program = folder.path().join("fleet-cluster");
    for step in ["init", "join"] {
        let refusal = format!("[ $1 != {step} ] || {{ echo no room >&2; exit 1; }}");
        fs::write(&program, format!("#!/bin/sh\n{refusal}\nexec {:?} \"$@\"\n", binary())).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let programs: &str = folder.path().to_str().unwrap();
        let (is_ok, text) = bench(&["--tiny", "compare", "--rows=creates", "--programs", programs]);
        assert!(!is_ok && text.contains(&format!("{step}` failed: no room")), "{text}");
    }
}
