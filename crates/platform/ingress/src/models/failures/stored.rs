//! Keeps the runs of failed calls in a file, so that a restart of the daemon ends no problem.
//!
//! The file is not synced, because the next failed call raises a lost problem again.

use std::{fs, io, sync::MutexGuard, time::Duration};

use fleet_client::private_file;
use fleet_proto::host::SetRoutesRequest;
use fleet_runtime::clock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Failures, RouteKey, Run, Scope, fingerprint};

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StoredScope {
    Route,
    Model(String),
    Agent(String, bool),
    Transcription(String, String),
}

/// A run without its pause, so that a new daemon tests the provider at once.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct StoredRun {
    fleet: String,
    route: String,
    short_fingerprint: u64,
    scope: StoredScope,
    calls: u32,
    of_provider: u32,
    only_agent: Option<String>,
    refusal: Option<String>,
    last_why: String,
    last_at_ms: u64,
}

/// Keeps 16 bits, because a whole fingerprint would let the disk's reader confirm a guessed key.
fn shorten(fingerprint: u64) -> u64 {
    fingerprint & 0xffff
}

impl StoredRun {
    fn new((fleet, route, fingerprint): &RouteKey, scope: &Scope, run: &Run) -> Self {
        Self {
            fleet: fleet.to_string(),
            route: route.clone(),
            short_fingerprint: shorten(*fingerprint),
            scope: match scope {
                Scope::Route => StoredScope::Route,
                Scope::Model(model) => StoredScope::Model(model.clone()),
                Scope::Agent(id, converses) => StoredScope::Agent(id.to_string(), *converses),
                Scope::Transcription(id, stated) => {
                    StoredScope::Transcription(id.to_string(), stated.clone())
                }
            },
            calls: run.calls,
            of_provider: run.of_provider,
            only_agent: run.only_agent.as_ref().map(ToString::to_string),
            refusal: run.refusal.clone(),
            last_why: run.last_why.clone(),
            last_at_ms: run.last_at_ms,
        }
    }

    /// Returns the run, unless its route has changed meanwhile.
    fn restore(&self, routes: &SetRoutesRequest) -> Option<(RouteKey, Scope, Run)> {
        let present: u64 = fingerprint(routes.fleets.get(&self.fleet)?, &self.route);
        if shorten(present) != self.short_fingerprint {
            return None;
        }
        let scope: Scope = match &self.scope {
            StoredScope::Route => Scope::Route,
            StoredScope::Model(model) => Scope::Model(model.clone()),
            StoredScope::Agent(id, converses) => Scope::Agent(id.parse().ok()?, *converses),
            StoredScope::Transcription(id, stated) => {
                Scope::Transcription(id.parse().ok()?, stated.clone())
            }
        };
        let age: Duration = Duration::from_millis(clock::now().0.saturating_sub(self.last_at_ms));
        let run: Run = Run {
            calls: self.calls,
            of_provider: self.of_provider,
            only_agent: self.only_agent.as_deref().map(str::parse).transpose().ok()?,
            refusal: self.refusal.clone(),
            last_why: self.last_why.clone(),
            first_at: Instant::now(),
            last_at: Instant::now().checked_sub(age)?,
            last_at_ms: self.last_at_ms,
            paused_until: None,
        };
        Some(((self.fleet.parse().ok()?, self.route.clone(), present), scope, run))
    }
}

impl Failures {
    fn saved(&self) -> MutexGuard<'_, Option<Vec<StoredRun>>> {
        self.saved.lock().expect("no holder panics")
    }

    fn to_stored(&self) -> Vec<StoredRun> {
        let mut stored: Vec<StoredRun> = Vec::new();
        for (key, runs) in self.runs().iter() {
            stored.extend(runs.iter().map(|(scope, run)| StoredRun::new(key, scope, run)));
        }
        stored
    }

    /// Takes over the runs of the previous daemon, when the first routes arrive.
    pub(in crate::models) fn restore(&self, routes: &SetRoutesRequest) {
        let bytes: Vec<u8> = fs::read(&self.file).unwrap_or_default();
        let stored: Vec<StoredRun> = serde_json::from_slice(&bytes).unwrap_or_default();
        for (key, scope, run) in stored.iter().filter_map(|run| run.restore(routes)) {
            self.runs().entry(key).or_default().insert(scope, run);
        }
        *self.saved() = Some(stored);
    }

    /// Returns whether the file lacks a change.
    pub(in crate::models) fn is_unsaved(&self) -> bool {
        let Ok(saved) = self.saved.try_lock() else { return false };
        saved.as_ref().is_some_and(|saved| *saved != self.to_stored())
    }

    /// Writes the file if the file lacks a change. This blocks.
    pub(in crate::models) fn save(&self) -> io::Result<()> {
        let mut saved: MutexGuard<'_, Option<Vec<StoredRun>>> = self.saved();
        let present: Vec<StoredRun> = self.to_stored();
        if saved.as_ref().is_some_and(|saved| *saved != present) {
            private_file::write_unsynced(&self.file, &serde_json::to_vec(&present)?)?;
            *saved = Some(present);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use fleet_proto::{host::FleetRoutes, v1::ModelRoute};
    use serde_json::json;
    use tokio::sync::watch;

    use super::*;

    fn routes_with_key(key: &str) -> Arc<SetRoutesRequest> {
        let mut fleet = FleetRoutes::default();
        fleet.routes.insert("r".into(), ModelRoute { secret: "s".into(), ..Default::default() });
        fleet.keys.insert("r".into(), key.into());
        Arc::new(SetRoutesRequest { fleets: [("f".into(), fleet)].into(), ..Default::default() })
    }

    #[test]
    fn failed_transcriptions_count_for_a_day_because_voice_notes_are_rare() {
        let mut routes = Arc::unwrap_or_clone(routes_with_key("key"));
        routes.fleets.get_mut("f").unwrap().agents.insert("a".into(), Default::default());
        let known = fingerprint(&routes.fleets["f"], "r") % 65_536;
        let routes = Arc::new(routes);
        for (hours, problems) in [(23, 1), (25, 0)] {
            let stored = json!([{"fleet": "f", "route": "r", "short_fingerprint": known,
                "scope": {"transcription": ["f/a", ""]}, "calls": 3, "of_provider": 0,
                "last_why": "400", "last_at_ms": clock::now().0 - hours * 3_600_000}]);
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, stored.to_string()).unwrap();
            let failures =
                Failures::new(watch::channel(Some(routes.clone())).1, file.path().into());
            failures.restore(&routes);
            assert_eq!(failures.failing().len(), problems, "{hours}");
        }
    }

    #[test]
    fn a_stored_refusal_lasts_until_a_new_key_or_the_next_day() {
        for (key, hours, problems) in [("old", 23, 1), ("new", 0, 0), ("old", 25, 0)] {
            let stored = [json!("route"), json!({"model": "m"}), json!({"agent": ["f/a", true]})];
            let known = fingerprint(&routes_with_key("old").fleets["f"], "r") % 65_536;
            let stored = stored.map(|scope| {
                json!({"fleet": "f", "route": "r", "short_fingerprint": known, "scope": scope,
                    "calls": 1, "of_provider": 1, "only_agent": "f/a", "refusal": "401",
                    "last_why": "401", "last_at_ms": clock::now().0 - hours * 3_600_000})
            });
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(&file, json!(stored).to_string()).unwrap();
            let routes = routes_with_key(key);
            let failures =
                Failures::new(watch::channel(Some(routes.clone())).1, file.path().into());
            // A daemon that stops before it has heard a leader must keep the file.
            failures.save().unwrap();
            failures.restore(&routes);
            assert_eq!(failures.failing().len(), problems, "{key} {hours}");
            assert!(failures.is_unsaved());
            failures.save().unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap().matches("fleet").count(), problems);
        }
    }
}
