//! A skill that a manifest takes from Git or ClawHub, pinned by the digest of its files.

use std::fmt;

use anyhow::{Result, anyhow, bail, ensure};
use fleet_proto::convert::files::check_path;

/// Longest address of a repository, in bytes.
const URL_BYTES_MAX: usize = 1_024;
/// Longest owner, name or version at ClawHub, in bytes.
const WORD_BYTES_MAX: usize = 128;
/// Other transports of Git, such as `ext`, run a program that the address names.
const SCHEMES: [&str; 5] = ["https", "http", "ssh", "git", "file"];

/// The place of a skill.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    /// A folder of a repository. An empty path stands for its root.
    Git {
        /// Address of the repository.
        url: String,
        /// The folder with `SKILL.md`.
        path: String,
    },
    /// A skill at ClawHub.
    ClawHub {
        /// Its publisher.
        owner: String,
        /// Its name.
        slug: String,
    },
}

/// A skill whose files are fixed.
#[derive(Clone, Debug, PartialEq)]
pub struct Pin {
    /// The place of the skill.
    pub source: Source,
    /// The state of the skill at that place.
    pub revision: Revision,
    /// Digest of the files, in lower case.
    pub sha256: String,
}

/// One state of a skill.
#[derive(Clone, Debug, PartialEq)]
pub enum Revision {
    /// A commit. ClawHub has no versions of the skills that it leaves at GitHub.
    Commit(String),
    /// A version at ClawHub.
    Version(String),
}

fn is_word(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_.+".contains(it);
    text.len() <= WORD_BYTES_MAX
        && text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text.chars().all(is_allowed)
}

/// Returns hexadecimal digits in lower case.
fn hex(key: &str, text: &str, digits: usize) -> Result<String> {
    ensure!(
        text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "{key}: \"{text:.80}\" does not have {digits} hexadecimal digits: copy the entry that \
         `fleet-cluster skill pin` prints"
    );
    Ok(text.to_ascii_lowercase())
}

fn check_url(url: &str) -> Result<()> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let login: Option<&str> =
        rest.split('/').next().and_then(|it| it.rsplit_once('@')).map(|it| it.0);
    // The error leaves the address out, because it may have a token.
    ensure!(
        !login.is_some_and(|it| it.contains(':') || scheme.to_lowercase().starts_with("http")),
        "git: the address has a login: remove it, and use a credential helper of Git or SSH"
    );
    let is_ssh: bool = scheme.is_empty() && login.is_some_and(is_word) && rest.contains(':');
    ensure!(
        (is_ssh || SCHEMES.contains(&scheme))
            && url.len() <= URL_BYTES_MAX
            && !url.contains(|it: char| it.is_whitespace() || it.is_control()),
        "git: \"{url:.80}\" is no address of a repository: write one like \
         https://git.example.com/skills.git or git@git.example.com:skills.git"
    );
    Ok(())
}

impl Source {
    /// Checks the address of a repository, and the path of a folder in it.
    ///
    /// # Errors
    /// When one of them is invalid.
    pub fn git(url: &str, path: &str) -> Result<Self> {
        check_url(url)?;
        let path: &str = path.trim_start_matches("./").trim_end_matches('/');
        let path: &str = if path == "." { "" } else { path };
        ensure!(
            path.is_empty() || check_path(path).is_ok(),
            "path: \"{path:.80}\" is no folder in a repository: write one like skills/pdf"
        );
        Ok(Self::Git { url: url.into(), path: path.into() })
    }

    /// Checks a name like `cafe/menu`. ClawHub's own pages write it with an `@` in front.
    ///
    /// # Errors
    /// When the name is invalid.
    pub fn clawhub(name: &str) -> Result<Self> {
        let parts = name.strip_prefix('@').unwrap_or(name).split_once('/');
        let (owner, slug) = parts.filter(|it| is_word(it.0) && is_word(it.1)).ok_or_else(|| {
            anyhow!(
                "clawhub: \"{name:.80}\" is not OWNER/NAME: write a name that \
                 `fleet-cluster skill search` prints"
            )
        })?;
        Ok(Self::ClawHub { owner: owner.to_lowercase(), slug: slug.into() })
    }
}

impl Revision {
    /// Checks the complete id of a commit.
    ///
    /// # Errors
    /// When the text is anything else, such as a branch.
    pub fn commit(text: &str) -> Result<Self> {
        hex("commit", text, 40).map(Self::Commit)
    }

    /// Checks a version at ClawHub.
    ///
    /// # Errors
    /// When the text is no version.
    pub fn version(text: &str) -> Result<Self> {
        ensure!(is_word(text), "version: \"{text:.80}\" is no version: write one like 1.2.0");
        Ok(Self::Version(text.into()))
    }

    /// Returns the commit or the version.
    pub fn as_str(&self) -> &str {
        let (Self::Commit(text) | Self::Version(text)) = self;
        text
    }
}

/// The keys of an entry of a manifest that make a pin.
pub(super) struct Keys<'a> {
    pub(super) git: Option<&'a str>,
    pub(super) path: Option<&'a str>,
    pub(super) clawhub: Option<&'a str>,
    pub(super) commit: Option<&'a str>,
    pub(super) version: Option<&'a str>,
    pub(super) sha256: Option<&'a str>,
}

impl Keys<'_> {
    /// Returns the pin; none if the entry has none of the keys.
    pub(super) fn pin(&self) -> Result<Option<Pin>> {
        const COPY: &str = "copy the entry that `fleet-cluster skill pin` prints";
        let Self { git, path, clawhub, commit, version, sha256 } = *self;
        let source: Source = match (git, clawhub) {
            (Some(url), None) => Source::git(url, path.unwrap_or_default())?,
            (None, Some(_)) if path.is_some() => bail!("path needs git: remove the key"),
            (None, Some(name)) => Source::clawhub(name)?,
            (Some(_), Some(_)) => bail!("state only one of git and clawhub"),
            (None, None) if path.or(commit).or(version).or(sha256).is_none() => return Ok(None),
            (None, None) => bail!(
                "path, commit, version and sha256 need git or clawhub; `from` names a folder on \
                 this machine"
            ),
        };
        let revision: Revision = match (commit, version) {
            (Some(commit), None) => Revision::commit(commit)?,
            _ if git.is_some() => bail!("git needs commit, and takes no version: {COPY}"),
            (None, Some(version)) => Revision::version(version)?,
            _ => bail!("clawhub needs one of version and commit: {COPY}"),
        };
        let sha256: &str = sha256.ok_or_else(|| anyhow!("sha256 is missing: {COPY}"))?;
        Ok(Some(Pin { source, revision, sha256: hex("sha256", sha256, 64)? }))
    }
}

/// Writes the entry of a manifest. Each value has quotes, because YAML may take it for a number.
impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quoted = |text: &str| serde_json::Value::from(text);
        match &self.source {
            Source::Git { url, path } if path.is_empty() => write!(f, "{{git: {}", quoted(url)),
            Source::Git { url, path } => {
                write!(f, "{{git: {}, path: {}", quoted(url), quoted(path))
            }
            Source::ClawHub { owner, slug } => write!(f, "{{clawhub: \"{owner}/{slug}\""),
        }?;
        let key = if matches!(self.revision, Revision::Commit(_)) { "commit" } else { "version" };
        write!(f, ", {key}: \"{}\", sha256: \"{}\"}}", self.revision.as_str(), self.sha256)
    }
}
