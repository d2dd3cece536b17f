//! The order of the folders inside a crate.
//!
//! A file may import only from folders that stand before its own in [`ORDER`]. So there are no
//! import circles between folders, and a newcomer can read a crate from the first folder to the
//! last.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use syn::{
    Attribute, Item, UseTree,
    visit::{self, Visit},
};

/// Crates with their folders, the ones that import least first. A file directly below `src` counts
/// as a folder.
const ORDER: &[(&str, &[&str])] = &[
    (
        "kernel/core",
        &[
            "mistakes",
            "rules",
            "rejection",
            "model",
            "constraints",
            "restrictions",
            "capacity",
            "index",
            "state",
            "commands",
            "scheduler",
        ],
    ),
    (
        "kernel/manifest",
        &[
            "keys",
            "refusal",
            "session",
            "older_leader",
            "runtimes",
            "schedule",
            "format",
            "words",
            "plan",
            "apply",
            "export",
        ],
    ),
    (
        "kernel/host",
        &[
            "node",
            "lease",
            "assignments",
            "homes",
            "agent",
            "proxy",
            "host",
            "access",
            "home_service",
            "backup",
            "service",
        ],
    ),
    (
        "kernel/control",
        &[
            "test_records",
            "time_zones",
            "proposer",
            "network",
            "auth",
            "data_dir",
            "backup",
            "recovery",
            "lease",
            "registration",
            "leader",
        ],
    ),
    (
        "kernel/api",
        &[
            "store",
            "paging",
            "update_rule",
            "node_names",
            "audit",
            "files",
            "budgets",
            "models",
            "key_trials",
            "home_waits",
            "home",
            "home_files",
            "interruption",
            "replacement",
            "backup",
            "status",
            "fleet",
            "review",
            "agent",
            "change",
            "secret",
            "domain",
            "grant",
            "node",
            "event",
            "token",
            "join",
            "shutdown",
            "manifest",
            "wait",
            "cluster",
        ],
    ),
    ("platform/tasks", &["cron", "leader", "service", "calls", "results", "status"]),
    ("platform/models", &["standing", "usage", "actions", "status"]),
    ("platform/bots", &["hosting", "erasures", "status"]),
    ("platform/ingress", &["backend", "http_api", "proxy", "models", "webhooks"]),
    ("programs/server", &["membership", "access", "inbox", "domain", "daemon", "doctor"]),
    (
        "programs/cli",
        &[
            "keys",
            "args",
            "output",
            "own_node",
            "exit",
            "client",
            "mock",
            "lookup",
            "commands",
            "command_line",
        ],
    ),
    (
        "kernel/raft",
        &[
            "error",
            "thread",
            "acknowledged",
            "high_water",
            "changes",
            "snapshot_file",
            "type_config",
            "codec",
            "tail",
            "store",
            "integrity",
            "log_store",
            "snapshot",
            "applied",
            "digest",
            "differences",
            "state_machine",
            "saved",
            "directory",
            "silences",
            "clocks",
            "election_timer",
            "heartbeats",
            "answers",
            "network",
            "config",
            "pacing",
            "progress",
            "purge",
            "removal",
            "succession",
            "status",
            "shared",
            "service",
            "node",
        ],
    ),
];

/// Paths of a file that begin with `crate` or `super`, as lists of names.
#[derive(Default)]
struct Imports(Vec<Vec<String>>);

impl Imports {
    fn add_tree(&mut self, tree: &UseTree, before: &[String]) {
        match tree {
            UseTree::Path(path) => {
                let names = [before, &[path.ident.to_string()]].concat();
                self.add_tree(&path.tree, &names);
            }
            UseTree::Name(name) => self.0.push([before, &[name.ident.to_string()]].concat()),
            UseTree::Rename(name) => self.0.push([before, &[name.ident.to_string()]].concat()),
            UseTree::Glob(_) => self.0.push(before.to_vec()),
            UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.add_tree(tree, before))
            }
        }
    }
}

fn is_test_only(attributes: &[Attribute]) -> bool {
    let is_test = |attribute: &Attribute| {
        let condition = attribute.path().is_ident("cfg").then(|| attribute.meta.require_list());
        condition.is_some_and(|list| list.is_ok_and(|list| list.tokens.to_string() == "test"))
    };
    attributes.iter().any(is_test)
}

impl<'ast> Visit<'ast> for Imports {
    fn visit_item(&mut self, item: &'ast Item) {
        let attributes: &[Attribute] = match item {
            Item::Mod(module) => &module.attrs,
            Item::Use(import) => &import.attrs,
            Item::Fn(function) => &function.attrs,
            Item::Impl(block) => &block.attrs,
            _ => &[],
        };
        if !is_test_only(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_use(&mut self, item: &'ast syn::ItemUse) {
        self.add_tree(&item.tree, &[]);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        self.0.push(path.segments.iter().map(|segment| segment.ident.to_string()).collect());
        visit::visit_path(self, path);
    }
}

fn imports(path: &Path) -> Result<Vec<Vec<String>>> {
    let text: String = fs::read_to_string(path)?;
    let file: syn::File = syn::parse_file(&text).with_context(|| path.display().to_string())?;
    let mut imports = Imports::default();
    imports.visit_file(&file);
    Ok(imports.0)
}

fn rust_files(folder: &Path, found: &mut Vec<PathBuf>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path: PathBuf = entry?.path();
        if path.is_dir() {
            rust_files(&path, found)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    Ok(())
}

/// Names of the modules that a file is in, outermost first: `a/b.rs` is in `a`, `b`.
fn module_of(file: &Path) -> Vec<String> {
    let names = file.with_extension("");
    let names = names.iter().map(|name| name.to_string_lossy().into_owned());
    names.filter(|name| name != "mod").collect()
}

/// Returns the first name below the crate's root that a path leads to, if the path begins with
/// `crate` or `super`.
fn target(module: &[String], path: &[String]) -> Option<String> {
    let ups = path.iter().take_while(|name| *name == "super").count();
    let (base, rest): (&[String], &[String]) = match path.first()?.as_str() {
        "crate" => (&[], &path[1..]),
        "super" => (&module[..module.len().checked_sub(ups)?], &path[ups..]),
        _ => return None,
    };
    base.iter().chain(rest).next().cloned()
}

fn check_crate(root: &Path, name: &str, order: &[&str], wrong: &mut Vec<String>) -> Result<()> {
    let source: PathBuf = root.join("crates").join(name).join("src");
    let place = |folder: &str| order.iter().position(|known| *known == folder);
    // A name that the crate's root exports again belongs to the folder that defines it.
    let root_file =
        ["lib.rs", "main.rs"].map(|file| source.join(file)).into_iter().find(|file| file.exists());
    let exported = imports(&root_file.context("a crate has a root file")?)?.into_iter();
    let exported: BTreeMap<String, String> = exported
        .filter_map(|path| Some((path.last()?.clone(), path.first()?.clone())))
        .filter(|(_, folder)| place(folder).is_some())
        .collect();
    let mut files = Vec::new();
    rust_files(&source, &mut files)?;
    for file in files {
        let relative: &Path = file.strip_prefix(&source)?;
        let module: Vec<String> = module_of(relative);
        let folder: &str = &module[0];
        if matches!(folder, "lib" | "main" | "bin" | "tests") || folder.ends_with("_tests") {
            continue;
        }
        let Some(own) = place(folder) else {
            wrong.push(format!("{}: {folder} is not in ORDER of {}", relative.display(), file!()));
            continue;
        };
        for path in imports(&file)? {
            let Some(target) = target(&module, &path) else { continue };
            let target: &String = exported.get(&target).unwrap_or(&target);
            if place(target).is_some_and(|other| other > own) {
                let shown = path.join("::");
                wrong.push(format!(
                    "crates/{name}/src/{}: {folder} may not import {shown}",
                    relative.display()
                ));
            }
        }
    }
    Ok(())
}

/// Checks that no file imports against the order of its crate's folders.
pub fn check(root: &Path) -> Result<()> {
    let mut wrong = Vec::new();
    for (name, order) in ORDER {
        check_crate(root, name, order, &mut wrong)?;
    }
    wrong.sort_unstable();
    wrong.dedup();
    if wrong.is_empty() { Ok(()) } else { bail!("{}", wrong.join("\n")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(path: &str) -> Vec<String> {
        path.split("::").map(str::to_owned).collect()
    }

    #[test]
    fn finds_the_folder_that_a_path_leads_to() {
        let target = |module: &str, path: &str| target(&names(module), &names(path));
        assert_eq!(target("a::b", "crate::c::D").as_deref(), Some("c"));
        assert_eq!(target("a::b", "super::D").as_deref(), Some("a"));
        assert_eq!(target("a::b", "super::super::c::D").as_deref(), Some("c"));
        assert_eq!(target("a", "super::c").as_deref(), Some("c"));
        assert_eq!(target("a", "std::fs"), None);
    }

    #[test]
    fn names_an_import_against_the_order() {
        let root = tempfile::tempdir().unwrap();
        let source = root.path().join("crates/x/src");
        fs::create_dir_all(source.join("low")).unwrap();
        fs::write(source.join("lib.rs"), "mod high; mod low; pub use high::Thing;").unwrap();
        fs::write(source.join("high.rs"), "use crate::low::part; pub struct Thing;").unwrap();
        fs::write(
            source.join("low/mod.rs"),
            "mod part; #[cfg(test)] mod tests { use crate::Thing; }",
        )
        .unwrap();
        fs::write(source.join("low/part.rs"), "fn f() { crate::Thing; }").unwrap();
        let mut wrong = Vec::new();
        check_crate(root.path(), "x", &["low", "high"], &mut wrong).unwrap();
        assert_eq!(wrong, ["crates/x/src/low/part.rs: low may not import crate::Thing"]);
        wrong.clear();
        check_crate(root.path(), "x", &["high", "low"], &mut wrong).unwrap();
        assert_eq!(wrong, ["crates/x/src/high.rs: high may not import crate::low::part"]);
    }
}
