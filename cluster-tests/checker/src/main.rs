//! Lets Porcupine check whether a history of registers is linearizable.
//!
//! `check-history FILE` reads a JSON list of calls, and prints one verdict for each register. It
//! draws each history that has not passed into `REGISTER.html`, beside the file.

use std::{collections::BTreeMap, error::Error, fs, path::PathBuf, time::Duration};

use porcupine_rs::{CheckResult, Model, Operation, check_operations_info_timeout, visualize_path};
use serde::Deserialize;

/// Longest search for one register.
const SEARCH_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Action {
    Read(u64),
    Write(u64),
    /// Writes `to` if the register holds `from`. Without an answer, `took` is none.
    Swap {
        from: u64,
        to: u64,
        took: Option<bool>,
    },
}

#[derive(Deserialize)]
struct Call {
    register: String,
    host: u32,
    began_us: i64,
    /// None if the outcome is unknown. The call may then take effect at any later time, or never.
    ended_us: Option<i64>,
    action: Action,
}

/// A number that begins as 0.
#[derive(Clone, Debug)]
struct Register;

impl Model for Register {
    type State = u64;
    type Op = Action;
    type Metadata = ();

    fn init() -> u64 {
        0
    }

    fn step(state: &u64, action: &Action) -> (bool, u64) {
        match *action {
            Action::Read(value) => (value == *state, *state),
            Action::Write(value) => (true, value),
            Action::Swap { from, to, took } if from == *state => (took != Some(false), to),
            Action::Swap { took, .. } => (took != Some(true), *state),
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let path: PathBuf = std::env::args_os().nth(1).ok_or("usage: check-history FILE")?.into();
    let calls: Vec<Call> = serde_json::from_slice(&fs::read(&path)?)?;
    let end_us: i64 = calls.iter().map(|it| it.ended_us.unwrap_or(it.began_us)).max().unwrap_or(0);
    let mut histories: BTreeMap<String, Vec<Operation<Register>>> = BTreeMap::new();
    for call in calls {
        histories.entry(call.register).or_default().push(Operation {
            client_id: Some(call.host),
            call_time: call.began_us,
            return_time: call.ended_us.unwrap_or(end_us + 1),
            op: call.action,
            metadata: None,
        });
    }
    for (register, history) in histories {
        let (verdict, found) = check_operations_info_timeout(&history, SEARCH_MAX);
        println!("{register} {verdict:?}");
        if verdict != CheckResult::Ok {
            visualize_path::<Register>(&found, &path.with_file_name(format!("{register}.html")))?;
        }
    }
    Ok(())
}
