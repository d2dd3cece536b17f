//! `manual tables`: writes the tables of the reference that come from lists in the code.
//!
//! People write the text around these tables. A test compares the committed tables with the lists.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};
use fleet_control::network::methods::manual::table_of_roles;
use fleet_definition::bots::CHANNEL_KINDS;
use fleet_proto::problems::{KINDS, ProblemKind};

/// A table in Markdown, and its place in the reference.
struct Table {
    page: &'static str,
    /// The table to replace is the first one that begins at or after this text.
    start: String,
    text: String,
}

/// Returns the table of some kinds of problems that have the same topic.
fn problems(kinds: &[ProblemKind]) -> Table {
    let mut text = String::from("| reason | meaning |\n|---|---|\n");
    text.extend(kinds.iter().map(|it| format!("| `{}` | {} |\n", it.reason, it.meaning)));
    Table { page: "problems.md", start: format!("\n## {}\n", kinds[0].topic), text }
}

fn hosts_of_channels() -> Table {
    let mut text = String::from("| declared channel | adds |\n|---|---|\n");
    for kind in CHANNEL_KINDS.iter().filter(|kind| !kind.hosts.is_empty()) {
        let place: &str = if kind.opens_only_for_bots { " in `bot`" } else { "" };
        text += &format!("| `{}`{place} | `{}` |\n", kind.name, kind.hosts.join("`, `"));
    }
    Table { page: "network.md", start: "\n| declared channel |".into(), text }
}

fn tables() -> Vec<Table> {
    let roles = Table { page: "roles.md", start: "\n| roles |".into(), text: table_of_roles() };
    KINDS
        .chunk_by(|a, b| a.topic == b.topic)
        .map(problems)
        .chain([roles, hosts_of_channels()])
        .collect()
}

impl Table {
    /// Returns a page with this table in place of the old one; none if the page has no such table.
    fn put_into(&self, page: &str) -> Option<String> {
        let start: usize = page.find(&self.start)?;
        let (before, rest) = page.split_at(start + page[start..].find("\n|")? + 1);
        let after = rest.split_inclusive('\n').skip_while(|line| line.starts_with('|'));
        Some([before, self.text.as_str()].into_iter().chain(after).collect())
    }
}

/// Replaces the tables in the pages of a folder.
pub(super) fn renew(folder: &Path) -> Result<()> {
    for table in tables() {
        let path = folder.join(table.page);
        let renewing = || format!("renewing the table at {:?} in {}", table.start, path.display());
        let old: String = fs::read_to_string(&path).with_context(renewing)?;
        let new = table.put_into(&old).context("the page has no such table");
        fs::write(&path, new.with_context(renewing)?).with_context(renewing)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renews the committed tables.
    const RENEW: &str = "cargo run -p fleet-cluster -- manual tables docs/reference";

    #[test]
    fn the_committed_tables_follow_the_lists() {
        let folder = std::env::var("CARGO_MANIFEST_DIR").unwrap() + "/../../../docs/reference";
        for table in tables() {
            let page = fs::read_to_string(Path::new(&folder).join(table.page)).unwrap();
            let is_current: bool = table.put_into(&page).is_some_and(|new| new == page);
            assert!(
                is_current,
                "{} is outdated at {:?}. Renew it: {RENEW}",
                table.page, table.start
            );
        }
    }

    #[test]
    fn only_the_table_after_the_start_is_replaced() {
        let table = Table { page: "", start: "\n## B\n".into(), text: "| new |\n".into() };
        let page = |b: &str| format!("# A\n\n| a |\n\n## B\n\nText.\n\n{b}\n## C\n\n| c |\n");
        assert_eq!(table.put_into(&page("| old |\n| older |\n")), Some(page("| new |\n")));
        assert_eq!(table.put_into("# A\n\n| a |\n"), None);
    }
}
