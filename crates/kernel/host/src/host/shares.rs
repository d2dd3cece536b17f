//! Divides the processor among agents of different classes.

use std::time::Duration;

use fleet_types::AgentClass;

use crate::host::Host;

/// Pause between checks of the number of agents.
const POLL_PAUSE: Duration = Duration::from_secs(5);

impl Host {
    /// Keeps the processor weight of each class proportional to its number of agents. Never
    /// returns.
    ///
    /// The kernel first divides the processor among the classes. With equal weights, a single agent
    /// of one class would get as much as all agents of another class together.
    pub(crate) async fn share_processor(self) {
        let mut known = None;
        loop {
            let running = self.running();
            if known != Some(running) {
                for class in AgentClass::ALL {
                    let weighed = self.class_context(class).limiter.weigh(running[class as usize]);
                    if let Err(error) = weighed {
                        tracing::warn!(%class, %error, "cannot set this class's share of the processor");
                    }
                }
                known = Some(running);
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}
