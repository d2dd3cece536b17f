//! Interprets the messages of restic, which has few exit codes, and none of them in version 0.14.

use std::{fs::File, io, os::unix::fs::FileExt};

use fleet_proto::v1::BackupCredentials;

use crate::ResticError;

/// Most bytes to read of the start of restic's messages, and of their end.
const PIECE_BYTES: usize = 512 << 10;
/// Most characters to show of one line.
const LINE_CHARS_MAX: usize = 300;
/// Words between a failed request and the pause before restic repeats the request.
const RETRY: &str = "returned error, retrying after ";
/// Pause from which on a repeated request counts as failed, in seconds. Restic 0.14 gives up
/// before such a pause, but 0.18 goes on for 15 minutes.
const RETRY_PAUSE_S_MAX: f64 = 30.0;
/// Words with which targets say that they are full, that an object is missing, and that a write
/// has failed for another reason than room.
const FULL: [&str; 5] =
    ["no space left", "quota", "minimum free d", "insufficient storage", "storage cap"];
const ABSENT: [&str; 2] = ["no such file", "does not exist"];
const NOT_FULL: &[&str] = &[
    // The request got no answer. Go begins each such error with the method and the URL.
    "put \"http",
    "post \"http",
    "dial tcp",
    "connection",
    "timeout",
    "broken pipe",
    "context canceled",
    // The server is busy or down.
    "request rate",
    "slow down",
    "too many requests",
    "unavailable",
    "bad gateway",
    // The caller lacks a right.
    "denied",
    "forbidden",
    "not permitted",
    "read-only",
    "signature",
    "access key",
    // The disk fails.
    "input/output error",
];
/// Beginnings of the texts of [`ResticError::Full`] and [`ResticError::Locked`].
pub(crate) const IS_FULL: &str = "the target takes no more data";
pub(crate) const IS_LOCKED: &str = "the repository is locked";

fn has_any(line: &str, words: &[&str]) -> bool {
    let line: String = line.to_lowercase();
    words.iter().any(|word| line.contains(word))
}

/// Returns whether making room may help after a write has failed with these words.
///
/// SFTP and many S3 servers name no reason when their disk is full, so an unknown reason counts.
pub(crate) fn may_lack_room(why: &str) -> bool {
    has_any(why, &FULL) || !has_any(why, NOT_FULL) && !has_any(why, &ABSENT)
}

/// Returns whether the failure of a node, which arrives as text, may be that of a full target.
pub fn means_full(failure: &str) -> bool {
    // Another error, such as an invalid lock, can take precedence and quote the refused write.
    failure.contains(IS_FULL) || failure.contains("Save(<") && has_any(failure, &FULL)
}

/// Returns whether the failure of a node, which arrives as text, is that of a locked repository.
pub fn means_locked(failure: &str) -> bool {
    failure.contains(IS_LOCKED)
}

/// Reads the messages so far. The file's position stays, because restic writes there.
pub(crate) fn read(file: &File) -> io::Result<String> {
    let piece: u64 = PIECE_BYTES as u64;
    let end: u64 = file.metadata()?.len().saturating_sub(piece).max(piece);
    let mut bytes: Vec<u8> = vec![0; 2 * PIECE_BYTES];
    let mut length: usize = file.read_at(&mut bytes[..PIECE_BYTES], 0)?;
    length += file.read_at(&mut bytes[length..], end)?;
    Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
}

/// Returns the first of restic's messages, which often has the cause, and its last fatal one.
pub(crate) fn summary(messages: &str, credentials: &BackupCredentials) -> String {
    let mut messages = messages.to_owned();
    for secret in [&credentials.password, &credentials.s3_secret_access_key] {
        // Hiding a very short secret would make the message unreadable.
        if secret.len() >= 6 {
            messages = messages.replace(secret, "***");
        }
    }
    // `ssh` draws a frame around its warning about a changed key.
    let lines = messages.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.contains("@@@"));
    // Restic goes on without its cache, so that warning is never the cause.
    let lines = lines.filter(|line| !line.starts_with("unable to open cache"));
    let fatal = lines.clone().rfind(|line| line.starts_with("Fatal: "));
    let mut shown: Vec<&str> = lines.take(1).chain(fatal).collect();
    shown.dedup();
    // On a busy machine, restic can end before it has passed on the message of `ssh`.
    if messages.contains("start the sftp session") && !messages.contains("subprocess ssh") {
        shown.push("check the host, --ssh-key and --ssh-known-hosts");
    }
    let short =
        |line: &str| line.trim_start_matches("Fatal: ").chars().take(LINE_CHARS_MAX).collect();
    shown.into_iter().map(short).collect::<Vec<String>>().join("; ")
}

fn retries<'a>(messages: &'a str, request: &'a str) -> impl Iterator<Item = &'a str> {
    // The request is the first word, so that the name of an agent's file cannot pass for it.
    let is_meant = move |word: &str| -> bool {
        word.contains('(') && !word.starts_with('{') && word.contains(request)
    };
    messages
        .lines()
        .filter(move |line| line.split(' ').next().is_some_and(is_meant) && line.contains(RETRY))
}

/// Returns whether restic 0.18 keeps asking for a repository, as after a wrong key of S3.
fn cannot_open(messages: &str) -> bool {
    retries(messages, "(<config/").count() >= 3
}

fn has_long_pause(line: &str) -> bool {
    let pause: &str = line.split(RETRY).nth(1).and_then(|it| it.split(':').next()).unwrap_or("");
    let seconds: Option<f64> = pause.trim_end_matches('s').parse().ok();
    seconds.map_or(pause.contains('m') && !pause.ends_with("ms"), |it| it >= RETRY_PAUSE_S_MAX)
}

/// Returns whether a restic that still runs only repeats requests that will fail.
pub(crate) fn is_hopeless(messages: &str) -> bool {
    // Restic 0.14 asks for 45 s for each directory in a lost object.
    let is_cut: bool = messages.contains(": unexpected file size");
    let is_lost = |line: &&str| -> bool { is_cut || has_any(line, &ABSENT) };
    cannot_open(messages)
        || retries(messages, "Load(<data/").filter(is_lost).count() >= 2
        || retries(messages, "Save(<").any(|line| has_any(line, &FULL))
        // SFTP has no code for a full disk.
        || retries(messages, "Save(<").filter(|line| line.contains("SSH_FX_FAILURE")).count() >= 3
        // Restic's client of S3 has repeated such a write already before restic reports it.
        || retries(messages, "Save(<").any(|line| has_any(line, &["internal error"]))
        || retries(messages, "").any(has_long_pause)
}

/// Returns whether restic cannot open its cache, or has read wrong bytes from there or elsewhere.
pub(crate) fn may_blame_cache(messages: &str) -> bool {
    has_any(
        messages,
        &["unable to open cache", "invalid data returned", "ciphertext verification failed"],
    )
}

/// Returns the error of a restic that has failed. `said` is the [`summary`] of `messages`.
pub(crate) fn error(
    command: &str,
    code: Option<i32>,
    said: String,
    messages: String,
) -> ResticError {
    let is_refused = |line: &str| -> bool {
        line.contains("Save(<") && may_lack_room(line)
            || !matches!(command, "restore" | "check") && has_any(line, &FULL[..1])
    };
    // Agents choose the names of their files, so messages about files decide first.
    if code == Some(3) || has_any(&messages, &["ignoring error for ", "not found in index"]) {
        ResticError::Files { said, messages }
    } else if messages.contains("wrong password") {
        ResticError::WrongPassword
    } else if said.contains("x509: ") {
        ResticError::Untrusted(said)
    } else if messages.contains("Is there a repository") || cannot_open(&messages) {
        ResticError::NoRepository(said)
    } else if has_any(&messages, &["is already locked", "invalid lock"]) {
        ResticError::Locked(said)
    } else if messages.lines().any(is_refused) {
        ResticError::Full(if has_any(&messages, &FULL) {
            format!("it is full: {said}")
        } else {
            said
        })
    } else if matches!(command, "check" | "stats") {
        ResticError::Files { said, messages }
    } else {
        ResticError::Failed(said)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_has_the_cause_and_the_verdict_but_no_secret() {
        let credentials = BackupCredentials { password: "hunter22".into(), ..Default::default() };
        let messages =
            "subprocess ssh: Permission denied\nretrying\nFatal: hunter22 failed\nmore\n";
        assert_eq!(
            summary(messages, &credentials),
            "subprocess ssh: Permission denied; *** failed"
        );
        assert_eq!(summary("unable to open cache: empty\nFatal: full\n", &credentials), "full");
    }

    #[test]
    fn a_target_is_called_full_only_if_it_says_so() {
        for (why, makes_room, is_called_full) in [
            ("Put \"https://nas/b\": dial tcp: lookup nas: no such host", false, false),
            ("Put \"https://nas/b\": connect: network is unreachable", false, false),
            ("Please reduce your request rate.", false, false),
            ("The specified bucket does not exist", false, false),
            ("sftp: \"Failure\" (SSH_FX_FAILURE)", true, false),
            ("Storage backend has reached its minimum free drive threshold.", true, true),
        ] {
            let messages = format!("Save(<data/82504d321a>) {RETRY}1s: {why}");
            let text = error("backup", Some(1), why.into(), messages).to_string();
            assert_eq!(means_full(&text), makes_room, "{text}");
            assert_eq!(text.contains("full"), is_called_full, "{text}");
        }
    }

    #[test]
    fn only_requests_that_cannot_succeed_end_restic_early() {
        let retry =
            |request: &str, pause: &str, why: &str| format!("{request} {RETRY}{pause}: {why}\n");
        let lost = retry("Load(<data/82504d321a>, 251, 750)", "1.08s", "file does not exist");
        assert!(is_hopeless(&lost.repeat(2)) && !is_hopeless(&lost));
        for (pause, why, is_over) in [
            ("552.3ms", "connection reset", false),
            ("28.1s", "connection reset", false),
            ("1m2.5s", "connection reset", true),
            ("552.3ms", "Bucket quota exceeded", true),
        ] {
            let messages = retry("Save(<data/82504d321a>)", pause, why);
            assert_eq!(is_hopeless(&messages), is_over, "{messages}");
            let text = error("backup", None, String::new(), messages).to_string();
            assert_eq!(means_full(&text), why.contains("quota"), "{text}");
        }
        let file = format!("  tree 82: file \"wrong password {RETRY}1m\" blob not found in index");
        assert!(!is_hopeless(&file));
        assert!(matches!(error("check", Some(1), String::new(), file), ResticError::Files { .. }));
        let bucket = retry("Stat(<config/0000000000>)", "1s", "no bucket").repeat(3);
        assert!(is_hopeless(&bucket));
        assert!(matches!(error("cat", None, String::new(), bucket), ResticError::NoRepository(_)));
    }
}
