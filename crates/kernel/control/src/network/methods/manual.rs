//! Prints the list of methods as the table of `docs/reference/roles.md`.

use std::{cmp::Reverse, collections::BTreeMap};

use super::{METHODS, Method, Scope};

/// Returns the cells that say who may call a method.
fn rights(method: &Method<'_>) -> String {
    let roles: Vec<&str> = method.roles.iter().map(|role| role.as_str()).collect();
    let scope: &str = match method.scope {
        Scope::Named => "its fleets",
        Scope::Listed => "filtered",
        Scope::Cluster => "refused",
    };
    let right: &str = method.right.map_or("", |right| right.as_str());
    format!("{} | {scope} | {right}", roles.join(", "))
}

/// Returns a Markdown table in which methods with the same rights share a row. The methods for the
/// most roles come first.
pub fn table_of_roles() -> String {
    let mut rows: BTreeMap<(Reverse<usize>, String), Vec<String>> = BTreeMap::new();
    for method in METHODS.iter().filter(|it| it.is_for_grants() && !it.roles.is_empty()) {
        let key = (Reverse(method.roles.len()), rights(method));
        rows.entry(key).or_default().push(format!("`{}`", method.name()));
    }
    let mut table =
        String::from("| roles | with `--fleet` | `--may` | methods |\n|---|---|---|---|\n");
    for ((_, rights), names) in rows {
        table += &format!("| {rights} | {} |\n", names.join(", "));
    }
    table
}
