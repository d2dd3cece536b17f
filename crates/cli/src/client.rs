//! The connection of a command to its cluster, and waiting for results.

use std::{
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context as _, Result};
use fleet_client::{Client, Context};
use fleet_proto::v1::{ListNodesRequest, node_service_client::NodeServiceClient};
use rand::RngCore;
use tonic::{Response, Status, transport::Channel};

use crate::{args::Global, exit::TimedOut};

/// Longest time for updating the addresses in the context file.
const LEARNING: Duration = Duration::from_secs(1);

/// Returns the default path of the context file.
pub fn default_context() -> Result<PathBuf> {
    let base = match std::env::var_os("XDG_CONFIG_HOME") {
        Some(base) => PathBuf::from(base),
        None => {
            let home = std::env::var_os("HOME")
                .context("HOME is not set; name the context file with --context")?;
            Path::new(&home).join(".config")
        }
    };
    Ok(base.join("fleet-cluster/context.json"))
}

/// Returns the path of the context file that a command uses.
pub fn context_path(global: &Global) -> Result<PathBuf> {
    match &global.context {
        Some(path) => Ok(path.clone()),
        None => default_context(),
    }
}

/// The connection, which remembers the node that answered last.
static CLIENT: OnceLock<Client> = OnceLock::new();

/// Returns the connection to the cluster that the context file names.
pub fn client(global: &Global) -> Result<Client> {
    if let Some(client) = CLIENT.get() {
        return Ok(client.clone());
    }
    let path = context_path(global)?;
    let context = Context::load(&path)?;
    let identity = context.identity(&path)?;
    let client = Client::new(&context, &identity, Duration::from_secs(global.connect_timeout))?;
    Ok(CLIENT.get_or_init(|| client).clone())
}

/// Returns a connection for a context that is in no file.
pub fn client_with(global: &Global, context: &Context) -> Result<Client> {
    let identity = context.identity(Path::new("the context"))?;
    Ok(Client::new(context, &identity, Duration::from_secs(global.connect_timeout))?)
}

/// Returns a connection that calls only these endpoints.
pub fn client_to(global: &Global, endpoints: Vec<String>) -> Result<Client> {
    let path = context_path(global)?;
    let context = Context { endpoints, members: Vec::new(), ..Context::load(&path)? };
    let identity = context.identity(&path)?;
    Ok(Client::new(&context, &identity, Duration::from_secs(global.connect_timeout))?)
}

/// Writes the present addresses of all nodes into the context file, so that the next command finds
/// a node that is up. Ignores failures, because the command itself has succeeded.
pub async fn learn_members(global: &Global) {
    let learnt = async {
        let path = context_path(global)?;
        let mut context = Context::load(&path)?;
        let client = client(global)?;
        let list = |channel| async move {
            NodeServiceClient::new(channel).list_nodes(ListNodesRequest::default()).await
        };
        let nodes = client.call(list).await?.nodes;
        let mut members: Vec<String> = nodes.into_iter().map(|node| node.api_address).collect();
        let answered = client.endpoint().map(str::to_owned);
        members.sort_by_key(|address| Some(address) != answered.as_ref());
        if context.members != members {
            context.members = members;
            context.save(&path)?;
        }
        anyhow::Ok(())
    };
    let _ = tokio::time::timeout(LEARNING, learnt).await;
}

/// Returns the addresses of the nodes in the context file that accept no connection.
pub async fn silent_nodes(global: &Global) -> Result<Vec<String>> {
    let context = Context::load(&context_path(global)?)?;
    let mut addresses =
        if context.members.is_empty() { context.endpoints } else { context.members };
    addresses.sort();
    let if_silent = |address: String| async move {
        let connected = tokio::time::timeout(LEARNING, tokio::net::TcpStream::connect(&address));
        (!matches!(connected.await, Ok(Ok(_)))).then_some(address)
    };
    let silent = futures::future::join_all(addresses.into_iter().map(if_silent)).await;
    Ok(silent.into_iter().flatten().collect())
}

/// Returns a new idempotency key, with which the client can safely repeat a call.
pub fn request_id() -> String {
    let mut bytes = [0_u8; 16];
    rand::rng().fill_bytes(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Seconds after which a waiting command first prints its progress.
const PROGRESS_FIRST: u64 = 5;
/// Seconds between later progress messages.
const PROGRESS_EVERY: u64 = 30;

/// Calls `look` until it returns a result or `seconds` are over. Prints from time to time what the
/// command waits for, because a silent command looks as if it hung.
pub async fn wait_for<T, F>(seconds: u64, what: &str, mut look: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<Result<T, String>>>,
{
    let begin = tokio::time::Instant::now();
    let mut said = 0;
    loop {
        let last = match look().await? {
            Ok(found) => return Ok(found),
            Err(last) => last,
        };
        let waited = begin.elapsed().as_secs();
        if waited >= seconds {
            return Err(TimedOut(format!("{what} after {seconds} s: {last}")).into());
        }
        let next = if said == 0 { PROGRESS_FIRST } else { said + PROGRESS_EVERY };
        if waited >= next {
            eprintln!("{what} after {waited} s: {last}");
            said = waited;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Beginnings of the names of the methods that only read.
const READING: [&str; 6] = ["get_", "list_", "explain_", "plan_", "watch_", "tail_"];

/// Makes a call. The error of a call that changes something says if its outcome is unknown.
pub async fn call_method<T, F>(
    client: &Client,
    method: &str,
    call: impl FnMut(Channel) -> F,
) -> Result<T, Status>
where
    F: Future<Output = Result<Response<T>, Status>>,
{
    if READING.iter().any(|prefix| method.starts_with(prefix)) {
        client.call(call).await
    } else {
        client.change(call).await
    }
}

/// Calls a method of a service. Each attempt takes a copy of `request`, because the client repeats
/// the call at the next node when a node does not answer.
macro_rules! call {
    ($client:expr, $service:ident::$method:ident, $request:ident) => {
        $crate::client::call_method(&$client, stringify!($method), |channel| {
            let request = $request.clone();
            async move { $service::new(channel).$method(request).await }
        })
    };
}
pub(crate) use call;
