//! Checks which crates depend on which others. Pure crates may depend only on pure crates and on
//! crates with plain data. The kernel may not depend on the platform, and neither of them on the
//! programs.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process::Command,
};

use anyhow::{Result, bail};
use serde_json::Value;

/// Each crate of the workspace, with the workspace crates that it may depend on.
const TABLE: &[(&str, &[&str])] = &[
    ("fleet-types", &[]),
    ("fleet-core", &["fleet-types"]),
    ("fleet-supervision", &["fleet-types"]),
    ("fleet-macros", &[]),
    ("fleet-proto", &["fleet-types", "fleet-core", "fleet-macros"]),
    ("fleet-text", &["fleet-types"]),
    ("fleet-runtime", &["fleet-types", "fleet-text"]),
    ("fleet-process", &["fleet-types", "fleet-guard", "fleet-init"]),
    ("fleet-init", &[]),
    ("fleet-runner", &["fleet-types", "fleet-process"]),
    ("fleet-knowledge", &["fleet-text"]),
    ("fleet-mutants", &[]),
    ("fleet-guard", &["fleet-types", "fleet-init", "fleet-mutants"]),
    ("fleet-home", &["fleet-types", "fleet-proto"]),
    ("fleet-client", &["fleet-types", "fleet-proto"]),
    ("fleet-mcp", &["fleet-types", "fleet-proto", "fleet-client"]),
    (
        "fleet-manifest",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-text",
            "fleet-runtime",
            "fleet-client",
        ],
    ),
    ("fleet-page", &["fleet-types", "fleet-proto", "fleet-text", "fleet-runtime", "fleet-client"]),
    ("fleet-raft", &["fleet-types", "fleet-core", "fleet-proto", "fleet-runtime", "fleet-mutants"]),
    (
        "fleet-definition",
        &[
            "fleet-types",
            "fleet-supervision",
            "fleet-proto",
            "fleet-text",
            "fleet-home",
            "fleet-process",
            "fleet-runner",
        ],
    ),
    ("fleet-restic", &["fleet-proto", "fleet-home", "fleet-client"]),
    (
        "fleet-host",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-supervision",
            "fleet-proto",
            "fleet-runtime",
            "fleet-home",
            "fleet-guard",
            "fleet-mutants",
            "fleet-process",
            "fleet-client",
            "fleet-definition",
            "fleet-restic",
        ],
    ),
    (
        "fleet-control",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-runtime",
            "fleet-home",
            "fleet-mutants",
            "fleet-client",
            "fleet-raft",
            "fleet-definition",
            "fleet-restic",
        ],
    ),
    (
        "fleet-api",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-runtime",
            "fleet-client",
            "fleet-raft",
            "fleet-definition",
            "fleet-restic",
            "fleet-control",
            "fleet-text",
            "fleet-manifest",
        ],
    ),
    (
        "fleet-tasks",
        &[
            "fleet-api",
            "fleet-client",
            "fleet-control",
            "fleet-core",
            "fleet-definition",
            "fleet-home",
            "fleet-proto",
            "fleet-raft",
            "fleet-runtime",
            "fleet-types",
        ],
    ),
    (
        "fleet-models",
        &[
            "fleet-api",
            "fleet-client",
            "fleet-control",
            "fleet-core",
            "fleet-proto",
            "fleet-raft",
            "fleet-runtime",
            "fleet-text",
            "fleet-types",
        ],
    ),
    (
        "fleet-bots",
        &[
            "fleet-api",
            "fleet-control",
            "fleet-core",
            "fleet-definition",
            "fleet-manifest",
            "fleet-models",
            "fleet-proto",
            "fleet-runtime",
            "fleet-text",
            "fleet-types",
        ],
    ),
    (
        "fleet-ingress",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-runtime",
            "fleet-client",
            "fleet-mcp",
            "fleet-page",
        ],
    ),
    (
        "fleet-server",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-runtime",
            "fleet-guard",
            "fleet-process",
            "fleet-client",
            "fleet-raft",
            "fleet-definition",
            "fleet-host",
            "fleet-control",
            "fleet-api",
            "fleet-tasks",
            "fleet-models",
            "fleet-bots",
            "fleet-ingress",
        ],
    ),
    (
        "fleet-cluster",
        &[
            "fleet-types",
            "fleet-proto",
            "fleet-text",
            "fleet-runtime",
            "fleet-client",
            "fleet-mcp",
            "fleet-manifest",
            "fleet-page",
            "fleet-definition",
            "fleet-control",
            "fleet-server",
        ],
    ),
    ("fleet-sim", &["fleet-types", "fleet-core", "fleet-supervision"]),
    (
        "fleet-testbed",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-runtime",
            "fleet-client",
            "fleet-host",
            "fleet-definition",
            "fleet-control",
            "fleet-server",
            "fleet-ingress",
        ],
    ),
    (
        "fleet-fuzz",
        &[
            "fleet-types",
            "fleet-core",
            "fleet-proto",
            "fleet-text",
            "fleet-home",
            "fleet-runner",
            "fleet-client",
            "fleet-definition",
            "fleet-manifest",
        ],
    ),
    ("xtask", &[]),
    ("fleet-bench", &["fleet-types", "fleet-client", "fleet-proto", "cluster-tests"]),
    ("cluster-tests", &["fleet-client", "fleet-ingress", "fleet-proto", "fleet-types"]),
];

/// Pure crates. They are `no_std` outside tests, and the only external crates they may use are
/// those in [`DATA`].
const PURE: &[&str] = &["fleet-types", "fleet-core", "fleet-supervision"];
/// External crates that contain only data types: `no_std`, no I/O, no clock.
const DATA: &[&str] = &["smallvec", "smol_str"];

/// External crates that only one workspace crate may depend on.
const ONLY: &[(&str, &str)] = &[("openraft", "fleet-raft"), ("rocksdb", "fleet-raft")];

/// The folders of `crates` with shipped code, the lowest first. No crate may depend on a later part
/// than its own. `dev` has no place in this order, because the kernel uses `fleet-mutants`.
const PARTS: [&str; 3] = ["kernel", "platform", "programs"];

/// Returns the position in [`PARTS`] of the part that contains `path`.
fn part_of(root: &Path, path: &Value) -> Option<usize> {
    let path: &Path = Path::new(path.as_str()?);
    PARTS.iter().position(|part| path.starts_with(root.join("crates").join(part)))
}

/// Returns a complaint for each dependency of `package` on a later part, also for those that only
/// its tests or its build script use.
fn dependencies_on_later_parts(root: &Path, package: &Value) -> Vec<String> {
    let Some(own) = part_of(root, &package["manifest_path"]) else { return Vec::new() };
    let name: &str = package["name"].as_str().unwrap_or_default();
    let mut wrong: Vec<String> = Vec::new();
    for dependency in package["dependencies"].as_array().into_iter().flatten() {
        if let Some(other) = part_of(root, &dependency["path"])
            && other > own
        {
            let used: &str = dependency["name"].as_str().unwrap_or_default();
            wrong.push(format!(
                "{name} in crates/{} may not depend on {used} in crates/{}",
                PARTS[own], PARTS[other]
            ));
        }
    }
    wrong
}

/// Returns cargo's description of the crates of the workspace.
pub fn metadata(root: &Path) -> Result<Value> {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--format-version", "1"])
        .current_dir(root)
        .output()?;
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Checks all dependencies of the workspace against the tables above.
pub fn check(root: &Path) -> Result<()> {
    let metadata = metadata(root)?;
    let table: BTreeMap<&str, &[&str]> = TABLE.iter().copied().collect();
    let mut wrong = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = package["name"].as_str().unwrap_or_default();
        wrong.extend(dependencies_on_later_parts(root, package));
        let Some(allowed) = table.get(name) else {
            wrong.push(format!("{name} is not in the table"));
            continue;
        };
        let normal = package["dependencies"].as_array().into_iter().flatten();
        let normal: BTreeSet<&str> = normal
            .filter(|dependency| dependency["kind"].is_null())
            .filter_map(|dependency| dependency["name"].as_str())
            .collect();
        for dependency in normal {
            if table.contains_key(dependency) {
                if !allowed.contains(&dependency) {
                    wrong.push(format!("{name} may not depend on {dependency}"));
                }
            } else if PURE.contains(&name) && !DATA.contains(&dependency) {
                wrong.push(format!("{name} is pure and may not depend on {dependency}"));
            }
            let only = ONLY.iter().find(|(foreign, _)| *foreign == dependency);
            if let Some((foreign, owner)) = only
                && *owner != name
            {
                wrong.push(format!("only {owner} may depend on {foreign}, not {name}"));
            }
        }
    }
    for name in PURE {
        let short = name.trim_start_matches("fleet-");
        let text = std::fs::read_to_string(root.join(format!("crates/kernel/{short}/src/lib.rs")))?;
        if !text.contains("no_std") {
            wrong.push(format!("{name} is not no_std"));
        }
    }
    if wrong.is_empty() { Ok(()) } else { bail!("{}", wrong.join("\n")) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_crate_may_depend_on_a_later_part() {
        let complaints = |part: &str| -> Vec<String> {
            let package: Value = json!({
                "name": "x",
                "manifest_path": format!("/checkout/crates/{part}/x/Cargo.toml"),
                "dependencies": [
                    {"name": "anyhow"},
                    {"name": "core", "path": "/checkout/crates/kernel/core"},
                    {"name": "page", "path": "/checkout/crates/platform/page"},
                    {"name": "server", "path": "/checkout/crates/programs/server", "kind": "dev"},
                    {"name": "mutants", "path": "/checkout/crates/dev/mutants"},
                ],
            });
            dependencies_on_later_parts(Path::new("/checkout"), &package)
        };
        assert_eq!(
            complaints("kernel"),
            [
                "x in crates/kernel may not depend on page in crates/platform",
                "x in crates/kernel may not depend on server in crates/programs"
            ]
        );
        assert_eq!(
            complaints("platform"),
            ["x in crates/platform may not depend on server in crates/programs"]
        );
        assert!(complaints("programs").is_empty());
        assert!(complaints("dev").is_empty());
    }
}
