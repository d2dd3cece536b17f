//! Closed-loop load: each client sends its next write when the previous write is answered.

use std::{
    future::Future,
    time::{Duration, Instant},
};

use anyhow::Result;

/// A client that makes one write per call. Each call gets a new number.
pub(crate) trait Write: Send + 'static {
    fn write(&mut self, number: u64) -> impl Future<Output = Result<()>> + Send;
}

/// Runs `clients` clients for `seconds` seconds, and returns their writes a second.
///
/// A failed write fails the whole measurement, because a rate that includes errors would mean
/// nothing.
pub(crate) async fn rate<W: Write>(
    clients: usize,
    seconds: u64,
    make: impl Fn(usize) -> W,
) -> Result<f64> {
    let started = Instant::now();
    let end = started + Duration::from_secs(seconds);
    let tasks: Vec<_> = (0..clients)
        .map(|client| {
            let mut writer = make(client);
            tokio::spawn(async move {
                let mut writes: u64 = 0;
                while Instant::now() < end {
                    writer.write(writes).await?;
                    writes += 1;
                }
                anyhow::Ok(writes)
            })
        })
        .collect();
    let mut writes: u64 = 0;
    for task in tasks {
        writes += task.await??;
    }
    Ok(writes as f64 / started.elapsed().as_secs_f64())
}
