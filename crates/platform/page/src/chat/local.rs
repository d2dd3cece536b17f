//! Serves the web chat of one bot without a domain, through the API of any voter.

use std::{convert::Infallible, io, sync::Arc, time::Duration};

use fleet_client::{Client, Link, callers::Callers};
use fleet_proto::{
    resource,
    v1::{
        ConnectionStart, OpenConnectionRequest, access_service_client::AccessServiceClient,
        open_connection_request::Part, open_connection_response,
    },
};
use fleet_runtime::next_connection;
use fleet_types::AgentId;
use futures::{StreamExt, TryStreamExt, channel::mpsc, future::ready, stream};
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite, duplex, join},
    net::TcpListener,
};
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Code, Status};

use super::{BODY_BYTES_MAX, Chat, PATH, gateway::PAUSE};
use crate::REQUEST_MAX;

const CONNECTIONS_MAX: usize = 900;
/// Time after which a call goes on at another voter.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);

async fn open(
    link: Link,
    name: String,
    only_if_running: bool,
) -> Result<tonic::Response<impl AsyncRead + AsyncWrite + Send + Unpin>, Status> {
    let (writer, written) = duplex(BODY_BYTES_MAX);
    let public_path = PATH.into();
    let start = ConnectionStart {
        name,
        public_path,
        needs_web_chat: true,
        only_if_running,
        ..Default::default()
    };
    let start = Part::Start(start);
    let data = ReaderStream::new(written).filter_map(|it| ready(it.ok().map(Part::Data)));
    let requests =
        stream::iter([start]).chain(data).map(|it| OpenConnectionRequest { part: Some(it) });
    let (sender, sent) = mpsc::channel(1);
    fleet_runtime::spawn(requests.map(Ok).forward(sender));
    let answers = AccessServiceClient::new(link).open_connection(sent).await?;
    Ok(answers.map(|answers| {
        let read = answers.map_err(io::Error::other).map_ok(|it| match it.part {
            Some(open_connection_response::Part::Data(data)) => data,
            _ => Default::default(),
        });
        join(StreamReader::new(read), writer)
    }))
}

/// Serves until the future is dropped.
pub async fn serve(client: &Client, bot: AgentId, listener: TcpListener) -> ! {
    let client = client.with_attempt(ATTEMPT_MAX);
    let chat = Chat::new(move |asked, only_if_running| {
        let client = client.clone();
        let name = (asked == bot).then(|| resource::agent(&bot));
        async move {
            let name = name.ok_or_else(|| {
                fleet_proto::error::status(Code::NotFound, "AGENT_NOT_FOUND", "another bot", &[])
            })?;
            client.call(|link| open(link, name.clone(), only_if_running)).await
        }
    });
    let callers = Callers::new(CONNECTIONS_MAX);
    loop {
        let (stream, from) = next_connection(&listener, "a guest's connection", PAUSE).await;
        let Some(caller) = callers.admit(from.ip()) else { continue };
        let close = caller.close.clone();
        let shared = Arc::new((chat.clone(), caller));
        let answer = service_fn(move |request| {
            let shared = shared.clone();
            async move { Ok::<_, Infallible>(shared.0.answer(request, &shared.1).await) }
        });
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(REQUEST_MAX);
        fleet_runtime::spawn(
            close.run_until_cancelled_owned(server.serve_connection(TokioIo::new(stream), answer)),
        );
    }
}
