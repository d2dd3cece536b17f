//! Reads the bodies of requests into memory, within limits for each fleet and for the node.

use std::time::Duration;

use fleet_runtime::shares::{Queue, Turn};
use fleet_types::{
    FleetName,
    limits::{FLEET_MODEL_BUFFER_BYTES_MAX, MODEL_BUFFER_BYTES_MAX, MODEL_REQUEST_BYTES_MAX},
};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Bytes, Incoming};
use tokio::time::timeout;

use super::answer::Refusal;

/// Longest time for which a request waits for memory.
const WAITING_MAX: Duration = Duration::from_secs(60);

/// Longest time in which an agent must send a body, so that a stalled upload frees its memory.
const READING_MAX: Duration = Duration::from_secs(45);

/// Largest request that may use the spare memory, in bytes.
const SMALL_BYTES_MAX: u32 = 1 << 20;

/// Factor by which the spare memory is smaller than the main memory.
const SPARE_DIVISOR: usize = 8;

/// The free memory for requests. A turn of a queue stands for one byte.
pub(super) struct Buffers {
    main: Queue,
    /// Memory for small requests only, so that chats do not queue behind large or stalled uploads.
    spare: Queue,
}

/// A body, which returns its permits when the last reference to its bytes is dropped.
struct Buffer {
    bytes: Vec<u8>,
    permits: Turn,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn too_large() -> Refusal {
    let why: String =
        format!("a request to a model may have {} MiB: send less", MODEL_REQUEST_BYTES_MAX >> 20);
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "request_too_large", why)
}

fn incomplete() -> Refusal {
    let why: String =
        format!("the whole request did not arrive within {} s: try again", READING_MAX.as_secs());
    Refusal::new(StatusCode::REQUEST_TIMEOUT, "request_incomplete", why)
}

async fn collect(body: &mut Incoming) -> Result<Vec<u8>, Refusal> {
    let mut bytes: Vec<u8> = Vec::with_capacity(body.size_hint().lower().try_into().unwrap_or(0));
    while let Some(frame) = body.frame().await {
        let piece: Bytes = frame.map_err(|_| incomplete())?.into_data().unwrap_or_default();
        if bytes.len() + piece.len() > MODEL_REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        bytes.extend_from_slice(&piece);
    }
    bytes.shrink_to_fit();
    Ok(bytes)
}

impl Buffers {
    pub(super) fn new() -> Self {
        let (bound, share) = (MODEL_BUFFER_BYTES_MAX, FLEET_MODEL_BUFFER_BYTES_MAX);
        let spare: Queue = Queue::new(bound / SPARE_DIVISOR, share / SPARE_DIVISOR);
        Self { main: Queue::new(bound, share), spare }
    }

    async fn reserve(&self, fleet: &FleetName, bytes: u32) -> Turn {
        tokio::select! {
            biased;
            permits = self.main.take_many(fleet, bytes) => permits,
            permits = self.spare.take_many(fleet, bytes), if bytes <= SMALL_BYTES_MAX => permits,
        }
    }

    /// Reads a whole body. Waits while other requests use the memory.
    pub(super) async fn read(
        &self,
        fleet: &FleetName,
        body: &mut Incoming,
    ) -> Result<Bytes, Refusal> {
        // A body of unknown length reserves the maximum, because growing reservations can deadlock.
        let size: u64 = body.size_hint().exact().unwrap_or(MODEL_REQUEST_BYTES_MAX as u64);
        let size: u32 = size.try_into().unwrap_or(u32::MAX);
        if size as usize > MODEL_REQUEST_BYTES_MAX {
            return Err(too_large());
        }
        let Ok(permits) = timeout(WAITING_MAX, self.reserve(fleet, size)).await else {
            let why: &str = "this node is overloaded with large requests: try again";
            return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "route_unavailable", why));
        };
        let bytes: Vec<u8> =
            timeout(READING_MAX, collect(body)).await.map_err(|_| incomplete())??;
        let mut buffer: Buffer = Buffer { bytes, permits };
        for permit in &mut buffer.permits {
            drop(permit.split(permit.num_permits().saturating_sub(buffer.bytes.len())));
        }
        Ok(Bytes::from_owner(buffer))
    }
}
