//! Calls a node in memory that answers only the fleet `quiet`.

use std::{
    future::{Ready, pending, ready},
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use fleet_client::{Identity, STREAMS_MAX};
use fleet_proto::{
    error::{reason, status},
    home::{
        ConfirmCopiesRequest, ConfirmCopiesResponse, FetchBuildRequest, FetchBuildResponse,
        SyncRequest, SyncResponse, SyncStart, UpdateCopyRequest, UpdateCopyResponse,
        home_copy_service_client::HomeCopyServiceClient,
        home_copy_service_server::{HomeCopyService, HomeCopyServiceServer},
        sync_request::Part,
    },
};
use fleet_runtime::{held_back, spawn};
use fleet_types::{AgentId, NodeId, share};
use futures::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream::{self, BoxStream},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{DuplexStream, duplex},
    sync::watch,
    time::timeout,
};
use tonic::{
    Code, Request, Status, Streaming,
    codegen::Service,
    transport::{Endpoint, Server, Uri},
};

use super::{ASKS_MAX, Peers};
use crate::homes::{copying::HOME_MISSING, demands::Ask};

pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The node in memory. Its address is empty, so that a call on any other connection fails at once.
pub(crate) const OTHER: NodeId = NodeId(2);

/// Counts the calls that hang.
struct OtherNode(watch::Sender<usize>);

impl OtherNode {
    async fn hang_unless_quiet(&self, name: &str) {
        if !name.starts_with("quiet") {
            self.0.send_modify(|count| *count += 1);
            pending::<()>().await;
        }
    }
}

#[fleet_proto::service]
impl HomeCopyService for OtherNode {
    type SyncStream = BoxStream<'static, Result<SyncResponse, Status>>;
    type FetchBuildStream = BoxStream<'static, Result<FetchBuildResponse, Status>>;

    async fn sync(
        &self,
        request: Request<Streaming<SyncRequest>>,
    ) -> Result<Self::SyncStream, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.part);
        if let Some(Part::Start(start)) = first {
            self.hang_unless_quiet(&start.fleet).await;
        }
        Err(status(Code::FailedPrecondition, HOME_MISSING, "this node has no files", &[]))
    }

    async fn update_copy(&self, request: UpdateCopyRequest) -> Result<UpdateCopyResponse, Status> {
        self.hang_unless_quiet(&request.agent).await;
        Ok(UpdateCopyResponse {})
    }

    async fn confirm_copies(
        &self,
        _: Request<ConfirmCopiesRequest>,
    ) -> Result<ConfirmCopiesResponse, Status> {
        Err(Status::unimplemented("no test calls this"))
    }

    async fn fetch_build(
        &self,
        _: Request<FetchBuildRequest>,
    ) -> Result<Self::FetchBuildStream, Status> {
        Err(Status::unimplemented("no test calls this"))
    }
}

/// Gives a channel its only connection.
struct Wire(Option<DuplexStream>);

impl Service<Uri> for Wire {
    type Response = TokioIo<DuplexStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<DuplexStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::Error::other("the wire is cut")))
    }
}

pub(crate) fn identity() -> Identity {
    Identity {
        cluster: "ab".repeat(8).parse().unwrap(),
        ca_pem: String::new(),
        certificate_pem: String::new(),
        key_pem: String::new(),
        own: None,
    }
}

impl Peers {
    /// Connects to [`OTHER`], and returns the number of the calls that hang there.
    pub(crate) fn connect_in_memory(&self) -> watch::Receiver<usize> {
        let (near, far) = duplex(1 << 20);
        let (count, hanging) = watch::channel(0);
        let incoming = stream::iter([Ok::<_, io::Error>(far)]).chain(stream::pending());
        let mut server = Server::builder().max_concurrent_streams(STREAMS_MAX);
        let service = HomeCopyServiceServer::new(OtherNode(count));
        spawn(server.add_service(service).serve_with_incoming(incoming));
        let endpoint = Endpoint::from_static("http://other.invalid");
        let channel = endpoint.connect_with_connector_lazy(Wire(Some(near)));
        self.channels.lock().unwrap().insert(OTHER, (String::new(), channel));
        hanging
    }
}

fn connected() -> (Arc<Peers>, watch::Receiver<usize>) {
    let peers: Arc<Peers> = Arc::new(Peers::new(identity()));
    let hanging = peers.connect_in_memory();
    (peers, hanging)
}

fn request(ask: &Ask, fleet: &str, number: u32) -> BoxFuture<'static, bool> {
    let agent: AgentId = format!("{fleet}/a{number}").parse().unwrap();
    ask(&(OTHER, String::new()), &(agent, 1), false)
}

/// Opens requests that hang. The paused clock advances only once each has got as far as it can.
async fn open_requests(ask: &Ask, fleet: &str, count: u32) {
    let open = join_all((0..count).map(|number| spawn(request(ask, fleet, number))));
    assert!(timeout(PATIENCE, open).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_fleet_whose_requests_for_rounds_hang_keeps_no_other_fleet_from_the_keeper() {
    let (peers, hanging) = connected();
    let ask: Ask = peers.asking();
    open_requests(&ask, "noisy", STREAMS_MAX).await;
    assert_eq!(timeout(PATIENCE, request(&ask, "quiet", 0)).await, Ok(true));
    assert_eq!(*hanging.borrow(), share::most(ASKS_MAX));
}

#[tokio::test(start_paused = true)]
async fn requests_for_rounds_leave_streams_for_the_rounds() {
    let (peers, hanging) = connected();
    let ask: Ask = peers.clone().asking();
    for number in 0..6 {
        open_requests(&ask, &format!("noisy{number}"), STREAMS_MAX / 4).await;
    }
    let mut source = HomeCopyServiceClient::new(peers.channel(OTHER, "").unwrap());
    let start = SyncStart { fleet: "quiet".into(), ..SyncStart::default() };
    let round = source.sync(stream::iter([SyncRequest { part: Some(Part::Start(start)) }]));
    let answer = timeout(PATIENCE, Box::pin(round)).await.expect("a free stream");
    assert_eq!(reason(&answer.unwrap_err()).as_deref(), Some(HOME_MISSING));
    assert_eq!(*hanging.borrow(), ASKS_MAX);
}

#[tokio::test(start_paused = true)]
async fn a_fleet_whose_request_for_a_round_gets_no_place_is_reported() {
    let ask: Ask = connected().0.asking();
    open_requests(&ask, "asking", STREAMS_MAX / 4).await;
    assert_eq!(held_back::lately()["asking"], "requests for copies");
}
