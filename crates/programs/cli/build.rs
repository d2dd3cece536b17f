//! Sets `FLEET_VERSION` to the number of the release and the commit, like `0.3.0+1a2b3c4`.
//!
//! Only this crate knows the commit, so that a new commit compiles no other crate again.
#![allow(clippy::print_stdout, reason = "cargo reads the output of a build script")]

use std::{path::Path, process::Command};

/// Returns the output of git, or `None` if the sources are no checkout.
fn git(args: &[&str]) -> Option<String> {
    // Git must not search upwards, because an unpacked archive may lie in another repository.
    let output = Command::new("git").arg("--git-dir=../../../.git").args(args).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    // Tests start the program thousands of times, and relocating it is a large part of each start.
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "debug") {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
    let number = env!("CARGO_PKG_VERSION");
    // A build that checkouts share must not watch the files of git, or each commit would compile.
    if let Some(commit) = option_env!("FLEET_CODE_COMMIT") {
        // A source archive has no commit.
        let separator: &str = if commit.is_empty() { "" } else { "+" };
        println!("cargo::rustc-env=FLEET_VERSION={number}{separator}{commit}");
        println!("cargo::rerun-if-changed=build.rs");
        return;
    }
    let commit = git(&["rev-parse", "--short=7", "HEAD"]);
    let version = commit.map_or_else(|| number.to_owned(), |commit| format!("{number}+{commit}"));
    println!("cargo::rustc-env=FLEET_VERSION={version}");
    println!("cargo::rerun-if-changed=build.rs");
    // Every commit, checkout and pull appends to the log of HEAD.
    for file in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", file]);
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}
