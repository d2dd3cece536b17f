//! Requests that the cluster remembers, so that it carries out a retry only once.

use fleet_types::{RequestId, Revision, Timestamp};

/// A request that was carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRecord {
    /// Idempotency key of the caller.
    pub id: RequestId,
    /// Fingerprint of the content.
    pub fingerprint: u64,
    /// Order of arrival. The state forgets the oldest request first.
    pub serial: u64,
    /// Revision that the request made.
    pub revision: Revision,
    /// Time on the leader's clock when it was carried out; 0 under rules that do not store the
    /// time.
    pub at: Timestamp,
}
