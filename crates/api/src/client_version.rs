//! Finds the version of the API that the sender of an update knows.
//!
//! Problem: clients up to release 0.4.0 state no version. Their newest field shows the version,
//! except in the request that clears the last such field.
//!
//! Choice: a request gives the oldest and the newest version that its sender may know. The sender
//! clears the fields up to the oldest version, and keeps those beyond the newest one. If the
//! request lacks a field in between, the server refuses it, because a wrong guess would either
//! erase a limit or leave a revoked secret in force.
//!
//! The settings narrow that range. With `updates_clear_fields`, a client counts as 0.4.0 at least.
//! With `cautious_updates`, a client knows no more than its request shows. The command lines up to
//! 0.4.0 are never refused, because all later ones state their version.

use fleet_core::State;
use fleet_proto::{
    convert::models::has_default_network,
    error::status,
    later_fields::{API_VERSION, keep, version_of_request},
    v1,
};
use fleet_text::words::some_of;
use prost::Name;
use tonic::{Code, Request, Status};

use crate::Api;

/// Version of release 0.4.0, the last one whose command line states no version.
const LAST_UNSTATED: u32 = 10;
/// The `user-agent` of the command lines up to 0.4.0. A forwarding node appends its own.
const COMMAND_LINE_AGENT: &[u8] = b"tonic/0.14.9";
/// Number of hexadecimal digits in the request ids of those command lines.
const COMMAND_LINE_ID_DIGITS: usize = 32;

/// The evidence about the version of a client.
#[derive(Clone, Copy)]
pub(crate) struct ClientVersion {
    /// The version that the request states, or shows by its fields.
    pub(crate) shown: u32,
    /// True if the request may come from the command line of 0.4.0.
    pub(crate) may_be_command_line: bool,
    /// The newest version that the client may know; 0 if it knows no more than the assumed one.
    newest: u32,
}

/// The fields that a request lacks, and that keep their values.
#[derive(Default)]
pub(crate) struct Kept {
    paths: Vec<String>,
    /// Those of `paths` that the client may know, and may have left out on purpose.
    doubtful: Vec<String>,
}

impl Kept {
    pub(crate) fn extend(&mut self, more: Self) {
        self.paths.extend(more.paths);
        self.doubtful.extend(more.doubtful);
    }
}

impl ClientVersion {
    /// Returns the version whose fields the client may clear.
    pub(crate) fn assumed(self) -> u32 {
        if self.may_be_command_line { self.shown.max(LAST_UNSTATED) } else { self.shown }
    }

    /// Completes `new` with `keep`, which restores the fields that are later than a version.
    pub(crate) fn complete<M: Clone>(
        self,
        new: &mut M,
        keep: impl Fn(&mut M, u32) -> Vec<String>,
    ) -> Kept {
        let certain = (self.newest > self.assumed()).then(|| keep(&mut new.clone(), self.newest));
        let paths = keep(new, self.assumed());
        let is_doubtful = |path: &&String| certain.as_ref().is_some_and(|it| !it.contains(path));
        Kept { doubtful: paths.iter().filter(is_doubtful).cloned().collect(), paths }
    }

    /// Rules out the command line of 0.4.0 if `sent` lacks a field of `expected` which that
    /// command line would have sent back.
    pub(crate) fn check_echo(&mut self, expected: &v1::Fleet, sent: &v1::Fleet) {
        let completed = |version: u32| {
            let mut fleet: v1::Fleet = sent.clone();
            keep("", expected, &mut fleet, version);
            fleet
        };
        self.may_be_command_line =
            self.may_be_command_line && completed(self.shown) == completed(LAST_UNSTATED);
    }
}

/// Gives the specification of an agent in `fleet` the present values of the fields that are later
/// than the client.
pub(crate) fn keep_in_spec(
    path: &str,
    fleet: &v1::Fleet,
    old: &v1::AgentSpec,
    new: &mut v1::AgentSpec,
    client: ClientVersion,
) -> Kept {
    let stated: Option<v1::Resources> = new.requests;
    let states_network: bool = new.network != 0 || new.allowed_hosts.is_some();
    let mut kept = client.complete(new, |new, version| {
        let paths = keep(path, old, new, version);
        drop_outdated_rest(old.requests, stated, &mut new.requests, paths)
    });
    if !kept.doubtful.is_empty() && !states_network && has_default_network(fleet, old) {
        // If the client cleared these fields, the fleet would give them the same values again.
        let inherited = [format!("{path}.network"), format!("{path}.allowed_hosts")];
        kept.doubtful.retain(|it| !inherited.contains(it));
    }
    kept
}

/// Gives a fleet the present values of the fields that are later than the client.
pub(crate) fn keep_in_fleet(old: &v1::Fleet, new: &mut v1::Fleet, client: ClientVersion) -> Kept {
    let stated: Option<v1::Resources> = new.requests;
    client.complete(new, |new, version| {
        let paths = keep("fleet", old, new, version);
        drop_outdated_rest(old.requests, stated, &mut new.requests, paths)
    })
}

/// Drops a kept resting memory if the requested memory changes, of which it is a part. Returns
/// the `paths` that stay kept.
fn drop_outdated_rest(
    old: Option<v1::Resources>,
    stated: Option<v1::Resources>,
    kept: &mut Option<v1::Resources>,
    mut paths: Vec<String>,
) -> Vec<String> {
    let stated: v1::Resources = stated.unwrap_or_default();
    if let Some(kept) = kept
        && stated.memory_bytes != old.unwrap_or_default().memory_bytes
    {
        kept.resting_memory_bytes = stated.resting_memory_bytes;
        paths.retain(|it| !it.ends_with(".resting_memory_bytes"));
    }
    paths
}

impl Api {
    /// Reads the evidence in a request, whose `api_version`, `request_id` and agents are given.
    pub(crate) fn client_version(
        &self,
        request: &Request<impl Name>,
        stated: u32,
        request_id: &str,
        agents: &[v1::Agent],
    ) -> ClientVersion {
        let settings = self.raft.read(State::compatibility);
        let user_agent = request.metadata().get("user-agent");
        let is_like_command_line: bool = stated == 0
            && user_agent.is_some_and(|it| it.as_bytes().starts_with(COMMAND_LINE_AGENT))
            && request_id.len() == COMMAND_LINE_ID_DIGITS
            && request_id.bytes().all(|digit| digit.is_ascii_hexdigit());
        let newest: u32 = if stated > 0 || is_like_command_line {
            0
        } else if agents.iter().any(|it| it.condition.is_some()) {
            // The client has got all fields, so it may have removed any of them.
            API_VERSION
        } else if settings.cautious_updates {
            0
        } else if agents.iter().any(|it| it.create_time.is_some()) {
            // The client has read the agent, and has dropped the condition, which came with 0.5.0.
            LAST_UNSTATED
        } else {
            API_VERSION
        };
        let is_trusted = stated == 0 && settings.updates_clear_fields && !settings.cautious_updates;
        let stated = if is_trusted { LAST_UNSTATED } else { stated };
        ClientVersion {
            shown: version_of_request(request.get_ref(), stated),
            may_be_command_line: is_like_command_line && !settings.cautious_updates,
            newest,
        }
    }

    /// Returns the paths of the kept fields.
    ///
    /// # Errors
    /// `UPDATE_AMBIGUOUS` if the client may have wanted to clear one of them, unless the request
    /// repeats one that has taken effect.
    pub(crate) async fn check_kept(
        &self,
        kept: Kept,
        request_id: &str,
        content: &impl Name,
    ) -> Result<Vec<String>, Status> {
        if kept.doubtful.is_empty() || self.is_done(request_id, content).await? {
            return Ok(kept.paths);
        }
        let why = format!(
            "the request lacks {} and states no `api_version`, so it could mean to keep or to \
             clear that; nothing was changed. State the version of your proto files, which is \
             {API_VERSION} for this release and 11 for 0.5.0, or name only the fields to change in \
             a mask. For a program that can do neither, an admin can run `fleet-cluster \
             compatibility set --cautious-updates true`",
            some_of(&kept.doubtful)
        );
        let fields = kept.doubtful.join(",");
        Err(status(Code::FailedPrecondition, "UPDATE_AMBIGUOUS", why, &[("fields", &fields)]))
    }
}
