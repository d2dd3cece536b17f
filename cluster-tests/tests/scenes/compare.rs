//! Decides whether the result of a step differs from the last release by more than additions.

use std::{collections::BTreeSet, process::Output};

use regex::Regex;
use serde_json::Value;

use super::steps::{self, Step};

/// The result of a step.
#[derive(Debug, Default)]
pub struct Seen {
    code: i32,
    pub out: String,
    /// The stable reasons in the standard error, whose other words may change.
    reasons: BTreeSet<String>,
    err: String,
}

/// Replacements for the values that differ between any two runs.
pub struct Masks {
    rules: Vec<(Regex, String)>,
    reason: Regex,
}

impl Masks {
    pub fn parse(text: &str) -> Self {
        let rules = text.lines().filter_map(|line| line.split_once(" => "));
        let rules = rules.map(|(from, to)| (Regex::new(from).unwrap(), to.to_owned())).collect();
        Self { rules, reason: Regex::new(r"\[[A-Z_]{4,}\]").unwrap() }
    }

    pub fn read(&self, output: &Output) -> Seen {
        let chunks = output.stdout.utf8_chunks();
        let mut out: String = chunks
            .map(|it| it.valid().to_owned() + &it.invalid().escape_ascii().to_string())
            .collect();
        for (from, to) in &self.rules {
            out = from.replace_all(&out, to).into_owned();
        }
        let err: String = String::from_utf8_lossy(&output.stderr).into_owned();
        let reasons = self.reason.find_iter(&err).map(|it| it.as_str().to_owned()).collect();
        Seen { code: output.status.code().unwrap_or(-1), out, reasons, err }
    }
}

/// Returns the values of `old` that `new` lacks. Only objects may grow.
fn lost_values(path: &str, old: &Value, new: Option<&Value>) -> Vec<String> {
    match (old, new) {
        (Value::Object(old), Some(Value::Object(new))) => old
            .iter()
            .flat_map(|(key, old)| lost_values(&format!("{path}.{key}"), old, new.get(key)))
            .collect(),
        (Value::Array(old), Some(Value::Array(new))) if old.len() == new.len() => (0..old.len())
            .flat_map(|at| lost_values(&format!("{path}[{at}]"), &old[at], new.get(at)))
            .collect(),
        (_, Some(new)) if new == old => Vec::new(),
        (_, Some(new)) => vec![format!("{path} was {old}, and is {new}")],
        (_, None) => vec![format!("{path} is gone")],
    }
}

fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.split("  ").map(str::trim).filter(|cell| !cell.is_empty())
}

/// Returns the first line of `old` whose cells do not follow in `new`.
fn lost_line<'a>(old: &'a str, new: &str) -> Option<&'a str> {
    let has_cells = |new: &str, old: &str| {
        let mut present = cells(new);
        cells(old).all(|cell| present.any(|it| it == cell))
    };
    let mut present = new.lines();
    old.lines().find(|old| !present.any(|new| has_cells(new, old)))
}

fn documents(text: &str) -> Option<Value> {
    let all = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    all.collect::<Result<Value, _>>().ok().filter(|_| text.starts_with(['{', '[']))
}

fn differences(step: &Step, old: &Seen, new: &Seen) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    if old.code != new.code {
        found.push(format!("the exit code was {}, and is {}", old.code, new.code));
    }
    found.extend(old.reasons.difference(&new.reasons).map(|it| format!("{it} is gone")));
    if step.is_for_people {
        found.extend(lost_line(&old.out, &new.out).map(|it| format!("no {it:?} in\n{}", new.out)));
    } else if let Some(old) = documents(&old.out) {
        found.extend(lost_values("JSON", &old, documents(&new.out).as_ref()));
    } else if old.out != new.out {
        found.push(format!("the output was {:?}, and is {:?}", old.out, new.out));
    }
    found
}

/// Judges a step. `mixed` is the result of the released command line with this build's daemons.
pub fn judge(step: &Step, released: &Seen, built: &Seen, mixed: &Seen) -> Result<(), String> {
    if released.code != step.code {
        return Err(format!("the scene does not fit the last release: {released:?}"));
    }
    let agrees = |who: &str, seen: &Seen| match differences(step, released, seen).join("\n") {
        found if found.is_empty() => Ok(()),
        found => Err(format!("{who}: {found}\n{}", seen.err)),
    };
    let of_mixed = agrees("the released command line with this build", mixed);
    let Some(correction) = &step.correction else {
        return agrees("this build", built).and(of_mixed);
    };
    let is_corrected = |seen: &Seen| {
        seen.code == correction.code && seen.out.trim().replace('\n', " ") == correction.out
    };
    if correction.ground.is_none() {
        Err(format!(
            "the correction {:?} lacks its ground: name a gain, a danger or a promise",
            correction.name
        ))
    } else if differences(step, released, built).is_empty() {
        Err(format!("the correction {:?} is stale: both builds give {built:?}", correction.name))
    } else if !is_corrected(built) {
        Err(format!("this build lacks the corrected result: {built:?}"))
    } else if is_corrected(mixed) {
        Ok(())
    } else {
        of_mixed
    }
}

#[test]
fn only_additions_and_true_corrections_pass() {
    let seen = |out: &str| Seen { out: out.into(), ..Seen::default() };
    for (scene, old, new, passes) in [
        ("0 $ x", r#"{"a":[1]}"#, r#"{"a":[1],"b":2}"#, true),
        ("0 $ x", r#"{"a":[1]}"#, r#"{"a":[1,2]}"#, false),
        ("0 $ x", r#"{"a":null}"#, "{}", false),
        ("0 $ x", "yes", "yes\n", false),
        ("1 $ x", "", "", false),
        ("0 $ x\n  = runs: 0 2", "3", "2", false),
        ("0 ~ x", "a  ready", "title\na  n1   ready", true),
        ("0 ~ x", "a  ready", "a  not ready", false),
        ("0 $ x\n  = runs: 0 2\n  ! danger: a guest pays three times", "3", "2", true),
        ("0 $ x\n  = runs: 0 2\n  ! gain: a guest waits a third less", "3", "2", true),
        ("0 $ x\n  = runs: 0 2\n  ! gain: better", "3", "2", false),
        ("0 $ x\n  = runs: 0 2\n  ! danger: a guest pays three times", "3", "1", false),
        ("0 $ x\n  = runs: 0 2\n  ! danger: a guest pays three times", "2", "2", false),
    ] {
        let verdict = judge(&steps::parse(scene)[0], &seen(old), &seen(new), &seen(old));
        assert_eq!(verdict.is_ok(), passes, "{scene}: {old} and {new}");
    }
    let step: &Step = &steps::parse("0 $ x")[0];
    assert!(judge(step, &seen(""), &seen(""), &Seen { code: 1, ..seen("") }).is_err());
    let refused = Seen { reasons: ["[GONE]".into()].into(), ..seen("") };
    assert!(judge(step, &refused, &seen(""), &refused).is_err());
}
