//! Implements `cargo xtask check`, `doc`, `fix` and `bench`.

use std::{
    env,
    ffi::OsStr,
    path::Path,
    process::{Command, Output, Stdio},
    time::Instant,
};

use anyhow::{Result, bail, ensure};

use crate::{architecture, dependencies, folders, gen_proto, test, tidy};

/// Returns a command without the variables that `cargo run` has set.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command: Command = Command::new(program);
    // `cargo run` describes xtask in environment variables. The build script of `ring` runs again
    // when these variables change, and then most crates are compiled again.
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs cargo with further environment variables, and prints how long cargo took.
pub fn cargo(root: &Path, args: &[&str], variables: &[(&str, &str)]) -> Result<()> {
    let started = Instant::now();
    println!("── cargo {}", args.join(" "));
    let mut command = command(env!("CARGO"));
    command.args(args).envs(variables.iter().copied()).current_dir(root);
    if !command.status()?.success() {
        bail!("cargo {} failed", args.join(" "));
    }
    println!("   {} s", started.elapsed().as_secs());
    Ok(())
}

/// The packages and features of the tests, as in the alias `build-tests` of `.cargo/config.toml`.
pub const TESTED: [&str; 3] = [
    "--workspace",
    "--no-default-features",
    "--features=fleet-cluster/server,fleet-mutants/planted,fleet-sim/planted",
];

/// The tests of a check: all tests without a cluster, and the cluster tests that compare
/// transcripts with the manual.
const TESTS_OF_A_CHECK: &str = "not package(cluster-tests) \
    | test(the_manual_shows_how_a_manifest_changes_agents) \
    | test(two_of_three_voters_are_lost_and_the_third_continues) \
    | test(a_new_machine_continues_from_a_backup_and_the_worker_comes_back)";

/// Runs all linters, and the quick tests unless `no_tests` is set.
pub fn run(root: &Path, no_tests: bool, no_scripts: bool) -> Result<()> {
    println!("── tidy");
    tidy::check(root)?;
    println!("── dependency table");
    dependencies::check(root)?;
    println!("── crates in ARCHITECTURE.md");
    architecture::check(root)?;
    println!("── order of folders");
    folders::check(root)?;
    println!("── generated code");
    gen_proto::check(root)?;
    if !no_scripts && !Command::new(root.join(".ci/lint")).status()?.success() {
        bail!(".ci/lint failed");
    }
    cargo(root, &["fmt", "--all", "--check"], &[])?;
    cargo(
        root,
        &[&["clippy"], &TESTED[..], &["--all-targets", "--", "-D", "warnings"]].concat(),
        &[],
    )?;
    if !no_tests {
        test::nextest(root, &["--filterset", TESTS_OF_A_CHECK])?;
    }
    println!("all is well");
    Ok(())
}

/// Runs rustdoc as a linter. A check leaves rustdoc out, because rustdoc compiles every crate again.
pub fn doc(root: &Path) -> Result<()> {
    let warnings = [("RUSTDOCFLAGS", "-D warnings -A rustdoc::private_intra_doc_links")];
    cargo(root, &["doc", "--workspace", "--no-deps", "--document-private-items"], &warnings)
}

/// Returns the folder with the programs of the packages, and builds the packages if necessary.
fn packaged_programs(root: &Path) -> Result<String> {
    let mut script: Command = command(root.join("cluster-tests/tools/build-packages"));
    let built: Output = script.stderr(Stdio::inherit()).output()?;
    ensure!(built.status.success(), "the packages were not built; the reason stands above");
    Ok(format!("{}/programs", String::from_utf8(built.stdout)?.trim()))
}

/// Measures the programs of the packages. The program that creates the load is optimised as well;
/// otherwise the benchmark would measure a slow client.
pub fn bench(root: &Path, args: &[String]) -> Result<()> {
    let harness = ["-pfleet-bench", "--bin=fleet-bench", "-pcluster-tests", "--bin=fleet-stamp"];
    // With the features of the packages, cargo reuses the crates that it has compiled for them.
    let shipped = ["-pfleet-cluster", "-pfleet-guard", "-pfleet-init", "-pfleet-knowledge"];
    cargo(root, &[&["build", "--release"], &harness[..], &shipped[..]].concat(), &[])?;
    let mut bench: Command = command(env::var("CARGO_TARGET_DIR")? + "/release/fleet-bench");
    if !args.iter().any(|word| word.starts_with("--programs")) {
        bench.env("FLEET_BIN_DIR", packaged_programs(root)?);
    }
    ensure!(bench.args(args).status()?.success(), "a benchmark failed");
    Ok(())
}

/// Regenerates the generated code and formats all code.
pub fn fix(root: &Path) -> Result<()> {
    gen_proto::write(root)?;
    cargo(root, &["fmt", "--all"], &[])
}
