//! Replaces a secret many times a second. Each write must raise the version by exactly 1.
//!
//! The writes also drive memtables, snapshots and the log through several cycles in an hour.
//! Otherwise the whole run would see only the rising side of the first cycle.

use std::{
    sync::atomic::Ordering,
    thread::{self, ScopedJoinHandle},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, anyhow, ensure};
use fleet_client::Link;
use fleet_proto::v1::{
    SetSecretRequest, SetSecretResponse, secret_service_client::SecretServiceClient,
};

use super::{
    desk::{Desk, insist, rounds},
    levels::LEVEL_RUN,
};

const FLEET: &str = "ledger";
/// With this period, a snapshot is due every 10 minutes.
const PERIOD: Duration = Duration::from_millis(30);
/// With this size, a memtable is full every 3 minutes.
const VALUE_BYTES: usize = 2_500;
/// Number of entries that the audit keeps.
const AUDIT_ENTRIES: u64 = 50_000;
/// Number of threads that fill the audit.
const FILLERS: u64 = 50;

/// Sets a fleet's secret, and returns the new version.
fn write(desk: &Desk, fleet: &str, value: String, request_id: String) -> Result<u64> {
    let name: String = format!("fleets/{fleet}/secrets/counter");
    let request: SetSecretRequest =
        SetSecretRequest { name, value, request_id, ..Default::default() };
    let response: SetSecretResponse = insist(|| {
        let request: SetSecretRequest = request.clone();
        Ok(desk.api.call(move |link: Link| {
            let request: SetSecretRequest = request.clone();
            async move { SecretServiceClient::new(link).set_secret(request).await }
        })?)
    })?;
    Ok(response.secret.context("the secret is gone")?.version)
}

/// Fills the audit to its limit, or only in part for a short run.
pub fn fill_audit(desk: &Desk, length: Duration) -> Result<()> {
    let entries: u64 = AUDIT_ENTRIES * length.min(LEVEL_RUN).as_secs() / LEVEL_RUN.as_secs();
    let fill = |filler: u64| -> Result<()> {
        for number in 0..entries / FILLERS {
            write(desk, &format!("filler-{filler}"), number.to_string(), String::new())?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let fillers: Vec<ScopedJoinHandle<'_, Result<()>>> =
            (0..FILLERS).map(|filler| scope.spawn(move || fill(filler))).collect();
        fillers
            .into_iter()
            .try_for_each(|it| it.join().map_err(|_| anyhow!("a filler panicked"))?)
    })?;
    desk.say(&format!("the audit has about {entries} entries"));
    Ok(())
}

fn write_next(desk: &Desk, number: u64) -> Result<()> {
    let value: String = format!("{number}{}", "x".repeat(VALUE_BYTES));
    let version: u64 = write(desk, FLEET, value, format!("write-{number}"))?;
    let previous: u64 = desk.version.swap(version, Ordering::Relaxed);
    ensure!(version == previous + 1, "version {version} follows version {previous}");
    desk.count("writes that took effect exactly once", 1);
    Ok(())
}

/// Writes until `end`.
pub fn work(desk: &Desk, end: Instant) {
    rounds(PERIOD, end).for_each(|number| desk.check("writes", write_next(desk, number)));
}

/// Fails unless a further write continues after the acknowledged version.
pub fn judge(desk: &Desk, acknowledged: u64) -> Result<()> {
    let version: u64 = write(desk, FLEET, "last".into(), String::new())?;
    ensure!(version > acknowledged, "version {version} follows version {acknowledged}");
    Ok(())
}
