//! gRPC service with which other nodes copy the HOMEs on this node.
//!
//! A call goes through these steps:
//!
//! 1. Check the leader's permission for the caller.
//! 2. Find out what the caller's copy has: from the last answer, or from the caller's list.
//! 3. Read what differs, while the agent stands still for some milliseconds, and send it.
//! 4. Remember what the copy has now.

use std::{sync::Arc, time::Duration};

use fleet_home::{Index, OpenState, Source};
use fleet_process::Freezer;
use fleet_proto::{
    convert::host::parse_agent,
    error::status,
    home::{
        Change, SyncEnd, SyncRequest, SyncResponse, SyncStart,
        home_copy_service_server::HomeCopyService, sync_request::Part,
    },
};
use fleet_types::{AgentId, NodeId, Principal};
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::{
    homes::{copying::BASE_UNKNOWN, permission::Permission, served::Served},
    host::Host,
};

/// Messages of an answer that wait for the network.
const MESSAGES_WAITING: usize = 4;
/// Copying one HOME may take one part in so many of a core's time.
const PAUSE_PER_CPU: u32 = 50;
/// Shortest pause between two updates of a copy.
const PAUSE: Duration = Duration::from_secs(5);

/// Implementation of the service for one host.
pub struct HomeService {
    host: Host,
}

impl HomeService {
    /// Serves the HOMEs of `host`.
    pub fn new(host: Host) -> Self {
        Self { host }
    }
}

type Answers = mpsc::Sender<Result<SyncResponse, Status>>;

/// A permitted call.
struct Call {
    host: Host,
    agent: AgentId,
    start: SyncStart,
    reader: NodeId,
    index: Index,
    answers: Answers,
}

/// Passes calls of `fleet_home` to the freezer of a control group.
struct Standstill(Freezer);

impl fleet_home::Freezer for Standstill {
    fn freeze(&self) -> std::io::Result<()> {
        self.0.freeze().map_err(std::io::Error::other)
    }

    fn thaw(&self) {
        self.0.thaw();
    }
}

fn refused(code: Code, reason: &str, message: String) -> Status {
    status(code, reason, message, &[])
}

/// Compresses a response.
fn pack(response: &SyncResponse) -> SyncResponse {
    let packed = lz4_flex::compress_prepend_size(&response.encode_to_vec());
    SyncResponse { packed, ..SyncResponse::default() }
}

impl Call {
    /// Sends the difference, and remembers what the copy has then. This blocks.
    fn answer(mut self) {
        let result = self.send();
        if let Err(status) = result {
            tracing::debug!(agent = %self.agent, reader = self.reader.0, %status, "a HOME is not copied");
            // This fails if the caller has gone, who then calls again.
            let _ = self.answers.blocking_send(Err(status));
        }
    }

    fn send(&mut self) -> Result<(), Status> {
        let failed = |why: String| refused(Code::Unavailable, "HOME_NOT_READ", why);
        let homes = self.host.homes();
        let Served { state, generation, descent, is_new } =
            homes.served(&self.agent, &self.start)?;
        let resting = self.host.resting(&self.agent);
        let open = match homes.of(&self.agent).open(state) {
            Ok(open) => Some(open),
            Err(_) if is_new => None,
            Err(error) => return Err(failed(error.to_string())),
        };
        let empty = tempfile::tempdir().map_err(|error| failed(error.to_string()))?;
        let path = open.as_ref().map_or(empty.path(), |open| open.path());
        let uid = open.as_ref().map_or(self.start.uid, OpenState::owner);
        let freezer = match resting {
            None if state == "home" => self.host.freezer(&self.agent).map(Standstill),
            _ => None,
        };
        let skip = self.host.skipped(&self.start.runtime);
        let (mut sent, answers) = (0, self.answers.clone());
        let mut send = |changes: Vec<Change>| {
            let response = SyncResponse { changes, ..SyncResponse::default() };
            let response = pack(&response);
            let bytes = u64::try_from(response.packed.len()).unwrap_or(u64::MAX);
            homes.serving.pace(sent, bytes);
            sent += bytes;
            answers.blocking_send(Ok(response)).map_err(std::io::Error::other)
        };
        let source = Source::new(path, &skip, uid);
        let freezer = freezer.as_ref().map(|it| it as &dyn fleet_home::Freezer);
        let round = source.sync(&mut self.index, freezer, &mut send);
        let round = round.map_err(|error| failed(error.to_string()))?;
        let base = if round.changed || self.start.base == 0 {
            rand::random_range(1..=u64::MAX)
        } else {
            self.start.base
        };
        // The copy is final only if the agent rested the whole time.
        let is_final = state != "home"
            || resting.is_some_and(|since| self.host.resting(&self.agent) == Some(since));
        let pause = PAUSE.max(round.cpu * PAUSE_PER_CPU);
        let end = SyncEnd {
            base,
            generation,
            line: descent.line,
            continues: descent.continues,
            r#final: is_final,
            entries: round.entries,
            bytes: round.bytes,
            pause_ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
        };
        let index = std::mem::take(&mut self.index);
        homes.serving.remember(&self.agent, self.reader, base, index);
        let last = SyncResponse { end: Some(end), ..SyncResponse::default() };
        let _ = self.answers.blocking_send(Ok(last));
        Ok(())
    }
}

#[tonic::async_trait]
impl HomeCopyService for HomeService {
    type SyncStream = ReceiverStream<Result<SyncResponse, Status>>;

    async fn sync(
        &self,
        request: Request<Streaming<SyncRequest>>,
    ) -> Result<Response<Self::SyncStream>, Status> {
        let Some(Principal::Node(reader)) = request.extensions().get::<Principal>().copied() else {
            return Err(Status::permission_denied("only nodes of the cluster may call this"));
        };
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.part);
        let Some(Part::Start(start)) = first else {
            return Err(Status::invalid_argument("the first message must be `start`"));
        };
        let agent = parse_agent(&start.fleet, &start.agent)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let homes = self.host.homes().clone();
        let (uid, generation) = (start.uid, start.generation);
        let permission = Permission { agent: &agent, uid, generation, reader };
        let key = homes.serving.key.lock().expect("no holder panics").clone();
        if !permission.is_signed(&key, &start.permission) {
            let why = format!("the leader has not permitted node {reader} to read this HOME yet");
            return Err(refused(Code::Unavailable, "NOT_PERMITTED", why));
        }
        let index = if start.base == 0 {
            let mut index = Index::default();
            while let Some(request) = requests.message().await? {
                if let Some(Part::Known(known)) = request.part {
                    index.add_known(known);
                }
            }
            index
        } else {
            homes.serving.take(&agent, reader, start.base).ok_or_else(|| {
                let why = format!("{BASE_UNKNOWN}: send the list of files");
                refused(Code::FailedPrecondition, BASE_UNKNOWN, why)
            })?
        };
        let alone = homes.serving.alone(&agent).await;
        let turn = Arc::clone(&homes.serving.rounds).acquire_owned().await;
        let turn = turn.map_err(|_| Status::unavailable("the node is stopping"))?;
        let (answers, responses) = mpsc::channel(MESSAGES_WAITING);
        let call = Call { host: self.host.clone(), agent, start, reader, index, answers };
        tokio::task::spawn_blocking(move || {
            call.answer();
            drop((turn, alone));
        });
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}
