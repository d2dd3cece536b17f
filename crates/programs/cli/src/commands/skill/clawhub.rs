//! Searches ClawHub, and reads a skill from it. These calls of its API need no account.

use std::{env, fmt::Write as _};

use anyhow::{Context as _, Result, ensure};
use fleet_manifest::format::Revision;
use http::Uri;
use hyper::body::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::{Fetched, archive, download};

const REGISTRY: &str = "https://clawhub.ai";
const JSON_BYTES_MAX: usize = 1 << 20;
/// Largest archive of one skill. It need not be compressed.
const SKILL_BYTES_MAX: usize = 16 << 20;
/// Largest archive of a repository at GitHub, which has other folders, too.
const REPOSITORY_BYTES_MAX: usize = 128 << 20;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

fn address(path: &str, query: &[(&str, &str)]) -> Result<Uri> {
    let stated: Option<String> = env::var("CLAWHUB_REGISTRY").ok().filter(|it| !it.is_empty());
    let registry: &str = stated.as_deref().unwrap_or(REGISTRY).trim_end_matches('/');
    ensure!(
        (registry.starts_with("https://") || registry.starts_with("http://"))
            && !registry.contains('@'),
        "CLAWHUB_REGISTRY is no address without a login: write one like {REGISTRY}"
    );
    let mut url: String = format!("{registry}/api/v1/{path}");
    for (index, (key, value)) in query.iter().enumerate() {
        let separator: char = if index == 0 { '?' } else { '&' };
        write!(url, "{separator}{key}={}", utf8_percent_encode(value, ESCAPED))?;
    }
    url.parse().with_context(|| format!("{url:.100} is no address"))
}

/// Reads an answer that must have `key`, so that the page of another server is no empty result.
fn parse(body: &[u8], key: &str) -> Result<Value> {
    let answer: Option<Value> = serde_json::from_slice(body).ok();
    answer.filter(|it| !it[key].is_null()).with_context(|| {
        format!(
            "the answer of ClawHub is no JSON with `{key}`: check the name and CLAWHUB_REGISTRY"
        )
    })
}

/// Returns name, version and summary of the skills that match some words.
pub(super) async fn search(words: &str) -> Result<Vec<Value>> {
    let uri: Uri = address("search", &[("q", words), ("limit", "25")])?;
    let answer: Value = parse(&download::get(uri, JSON_BYTES_MAX).await?, "results")?;
    let skill = |it: &Value| {
        let owners = [&it["publisher"]["handle"], &it["ownerHandle"], &it["owner"]["handle"]];
        let owner: &str = owners.into_iter().find_map(Value::as_str)?;
        let name: String = format!("{owner}/{}", it["slug"].as_str()?);
        Some(json!({"name": name, "version": it["version"], "summary": it["summary"]}))
    };
    // ClawHub also lists the catalogue of skills.sh, whose skills have no name that can be pinned.
    let own = answer["results"].as_array().into_iter().flatten();
    Ok(own.filter(|it| it["source"] != "skills-sh").filter_map(skill).collect())
}

/// Returns ClawHub's verdict, unless ClawHub has blocked the skill or the scanned version.
///
/// `moderation` is about the latest version, so only `scan` tells of an older one.
fn verdict(name: &str, moderation: &Value, scan: Option<&Value>) -> Result<String> {
    let own: &Value = scan.map_or(&moderation["verdict"], |it| &it["status"]);
    let is_judged = |word: &str| moderation["verdict"] == word || own == word;
    ensure!(
        moderation["isMalwareBlocked"] != true && !is_judged("malicious"),
        "ClawHub has blocked {name} as malware: choose another skill"
    );
    if moderation["isSuspicious"] == true || is_judged("suspicious") {
        eprintln!("warning: ClawHub finds {name} suspicious: read its files before you use it");
        return Ok("suspicious".into());
    }
    Ok(format!("{:.40}", own.as_str().unwrap_or("none")))
}

/// Fetches a skill at a revision, or else at its latest.
pub(super) async fn fetch(owner: &str, slug: &str, wanted: Option<&Revision>) -> Result<Fetched> {
    let name: String = format!("{owner}/{slug}");
    let asking = || format!("asking ClawHub for {name}");
    let mut query: Vec<(&str, &str)> = vec![("ownerHandle", owner)];
    let about = download::get(address(&format!("skills/{slug}"), &query)?, JSON_BYTES_MAX).await;
    let about: Value = parse(&about.with_context(asking)?, "skill")?;
    let version: Option<&str> = match wanted {
        Some(Revision::Version(version)) => Some(version),
        Some(Revision::Commit(_)) => None,
        None => about["latestVersion"]["version"].as_str(),
    };
    let mut scan: Option<Value> = None;
    if let Some(older) = version.filter(|it| about["latestVersion"]["version"] != *it)
        && !about["latestVersion"].is_null()
    {
        let path: String =
            format!("skills/{slug}/versions/{}", utf8_percent_encode(older, ESCAPED));
        let answer = download::get(address(&path, &query)?, JSON_BYTES_MAX).await;
        scan = Some(parse(&answer.with_context(asking)?, "version")?["version"]["security"].take());
    }
    let verdict = Some(verdict(&name, &about["moderation"], scan.as_ref())?);
    query.push(("slug", slug));
    query.extend(version.map(|it| ("version", it)));
    let uri: Uri = address("download", &query)?;
    let body: Bytes = download::get(uri.clone(), SKILL_BYTES_MAX).await.with_context(asking)?;
    if !body.trim_ascii_start().starts_with(b"{") {
        let version: &str = version.with_context(|| {
            format!("{name} has versions, and no commit: run `fleet-cluster skill pin {name}`")
        })?;
        let revision: Revision = Revision::version(version)?;
        return Ok(Fetched { revision, folder: archive::unpack(&body, None)?, verdict });
    }
    // ClawHub leaves some skills at GitHub, and names only the commit that it has checked last.
    let handoff: Value = parse(&body, "archiveUrl")?;
    let text = |key: &str| handoff[key].as_str().unwrap_or_default();
    let revision: Revision = Revision::commit(text("commit"))?;
    ensure!(
        wanted.is_none_or(|it| *it == revision),
        "ClawHub offers {name} only at commit {} now: run `fleet-cluster skill pin {name}`, or \
         pin the old commit of https://github.com/{:.100} with --path {:.100} and --at",
        revision.as_str(),
        text("repo"),
        text("path")
    );
    let repository: Uri = download::referred(&uri, text("archiveUrl"))?;
    let body: Bytes = download::get(repository, REPOSITORY_BYTES_MAX).await?;
    let path: &str = text("path").trim_start_matches("./").trim_matches('/');
    let folder = archive::unpack(&body, Some(if path == "." { "" } else { path }))?;
    Ok(Fetched { revision, folder, verdict })
}
