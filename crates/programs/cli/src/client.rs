//! The connection of a command to its cluster, and waiting for results.

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::OnceLock,
    time::Duration,
};

use anyhow::{Context as _, Result};
use fleet_client::{
    Client, Context, ContextError, OUTCOME_WARNING, silence::KnownNodes, with_unknown_outcome,
};
pub use fleet_client::{call, request_id};
use fleet_proto::v1::{ListNodesRequest, Role, node_service_client::NodeServiceClient};
use tonic::Status;

use crate::{
    args::{CONFIG, Global},
    exit::TimedOut,
    own_node,
};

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

/// Returns the context file's content. Without a file, a voter uses its own keys, which the
/// settings in `config` lead to.
fn context(global: &Global, config: &Path) -> Result<Context> {
    let no_file = match context_path(global).map(|path| Context::load(&path)) {
        Ok(Err(missing @ ContextError::Missing(_))) if global.context.is_none() => missing.into(),
        // The context that `init` wrote on a voter stops working with all other certificates.
        Ok(Ok(stored))
            if global.context.is_none()
                && stored.token.is_empty()
                && own_node::have_certificates_ended(config, &stored.cluster) =>
        {
            return Ok(own_node::context(config).ok().flatten().unwrap_or(stored));
        }
        Ok(loaded) => return Ok(loaded?),
        Err(no_home) => no_home,
    };
    own_node::context(config)?.ok_or(no_file)
}

/// The connection, which remembers the node that answered last.
static CLIENT: OnceLock<Client> = OnceLock::new();

/// Returns the connection to the cluster that the context file names, or else to the cluster of
/// this machine.
pub fn client(global: &Global) -> Result<Client> {
    client_by_config(global, Path::new(CONFIG))
}

/// Returns the connection like [`client`], for a command that names the daemon's settings.
pub fn client_by_config(global: &Global, config: &Path) -> Result<Client> {
    if let Some(client) = CLIENT.get() {
        return Ok(client.clone());
    }
    let client = client_with(global, &context(global, config)?)?;
    Ok(CLIENT.get_or_init(|| client).clone())
}

/// Returns the context that a command uses, or with `own_keys` the context of root on this voter.
pub fn chosen_context(global: &Global, own_keys: bool) -> Result<Context> {
    if !own_keys {
        return context(global, Path::new(CONFIG));
    }
    let own = own_node::context(Path::new(CONFIG))?;
    own.context("--own-keys needs the keys of a voter: run this command as root on a voter")
}

/// Returns a connection with the endpoints and the credential of a context.
pub fn client_with(global: &Global, context: &Context) -> Result<Client> {
    let identity = context.identity(&context_path(global).unwrap_or_default())?;
    Ok(Client::new(context, &identity, Duration::from_secs(global.connect_timeout))?)
}

/// Returns the nodes of the context file.
pub fn known_nodes(global: &Global) -> Result<KnownNodes> {
    Ok(KnownNodes::of(chosen_context(global, false)?, |it| client_with(global, it).ok()))
}

/// Returns a connection that calls only these endpoints.
pub fn client_to(global: &Global, endpoints: Vec<String>) -> Result<Client> {
    let context = context(global, Path::new(CONFIG))?;
    client_with(global, &Context { endpoints, members: Vec::new(), ..context })
}

/// Writes the present addresses of all nodes into the context file, so that the next command finds
/// a node that is up. Ignores failures, because the command itself has succeeded.
pub async fn learn_members(global: &Global) {
    let learnt = async {
        let path = context_path(global)?;
        let mut context = Context::load(&path)?;
        // A command that has not called the cluster must not wait for the cluster now.
        let client = CLIENT.get().context("no call was made")?;
        let list = |channel| async move {
            NodeServiceClient::new(channel).list_nodes(ListNodesRequest::default()).await
        };
        let mut nodes = client.call(list).await?.nodes;
        // The node that gets a call sees its token, so workers get no calls with a token.
        nodes.retain(|node| context.token.is_empty() || node.role() == Role::Voter);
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

/// Seconds after which a waiting command first prints its progress.
const PROGRESS_FIRST: u64 = 5;
/// Seconds between later progress messages.
const PROGRESS_EVERY: u64 = 30;

/// Prints from time to time what a command waits for, because a silent command looks as if it hung.
pub struct Progress {
    what: String,
    began: tokio::time::Instant,
    next_seconds: u64,
}

impl Progress {
    /// Begins a wait. `what` says what is missing, like "agent f/a is not ready".
    pub fn new(what: String) -> Self {
        Self { what, began: tokio::time::Instant::now(), next_seconds: PROGRESS_FIRST }
    }

    /// Prints the obstacle if a message is due.
    pub fn note(&mut self, obstacle: &str) {
        let waited = self.began.elapsed().as_secs();
        if waited >= self.next_seconds {
            eprintln!("{} after {waited} s: {obstacle}", self.what);
            self.next_seconds = waited + PROGRESS_EVERY;
        }
    }

    /// Returns the error of a wait whose `seconds` are over.
    pub fn timed_out(&self, seconds: u64, obstacle: &str) -> anyhow::Error {
        TimedOut(format!("{} after {seconds} s: {obstacle}", self.what)).into()
    }
}

/// Calls `look` until it returns a result or `seconds` are over.
///
/// The warning about a call with an unknown outcome appears only if the wait fails, because the
/// user has nothing to decide before.
pub async fn wait_for<T, F>(seconds: u64, what: &str, mut look: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<Result<T, String>>>,
{
    let mut progress = Progress::new(what.into());
    let mut warning: &str = "";
    loop {
        let last = match look().await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(last)) => last,
            Err(error) => match error.downcast_ref::<Status>() {
                Some(status) if !warning.is_empty() && status.source().is_none() => {
                    return Err(with_unknown_outcome(status).into());
                }
                _ => return Err(error),
            },
        };
        if last.contains(OUTCOME_WARNING) {
            warning = OUTCOME_WARNING;
        }
        let last: String = last.replace(OUTCOME_WARNING, "");
        if progress.began.elapsed().as_secs() >= seconds {
            return Err(progress.timed_out(seconds, &format!("{last}{warning}")));
        }
        progress.note(&last);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_wait_warns_of_an_earlier_call_with_an_unknown_outcome() {
        for is_refused in [false, true] {
            let mut looks = 0;
            let look = || {
                looks += 1;
                std::future::ready(match looks {
                    1 => Ok(Err(format!("silent{OUTCOME_WARNING}"))),
                    _ if is_refused => Err(Status::failed_precondition("stopped").into()),
                    _ => Ok(Err::<(), _>("starting".into())),
                })
            };
            let said = crate::exit::describe(&wait_for(1, "away", look).await.unwrap_err());
            assert_eq!(said.matches(OUTCOME_WARNING).count(), 1, "{said}");
        }
    }
}
