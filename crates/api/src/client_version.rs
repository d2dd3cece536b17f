//! Finds the version of the API that the sender of an update knows.
//!
//! Problem: clients up to release 0.4.0 state no version. Their newest field shows the version,
//! except in the request that clears the last such field.
//!
//! Choice: with the setting `updates_clear_fields`, such a client counts as 0.4.0 at least. A
//! cluster that comes from 0.5.0 keeps that release's rule: in doubt a field stays, unless the
//! request looks like one of the command line. `cautious_updates` keeps the field in any case.

use fleet_core::State;
use fleet_proto::{
    later_fields::{keep, version_of_request},
    v1,
};
use prost::Name;
use tonic::Request;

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
}

impl ClientVersion {
    /// Returns the version whose fields the client may clear.
    pub(crate) fn assumed(self) -> u32 {
        if self.may_be_command_line { self.shown.max(LAST_UNSTATED) } else { self.shown }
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

/// Gives a specification the present values of the fields that are later than `version`.
pub(crate) fn keep_in_spec(
    path: &str,
    old: &v1::AgentSpec,
    new: &mut v1::AgentSpec,
    version: u32,
) -> Vec<String> {
    let stated: Option<v1::Resources> = new.requests;
    let paths = keep(path, old, new, version);
    drop_outdated_rest(old.requests, stated, &mut new.requests, paths)
}

/// Gives a fleet the present values of the fields that are later than `version`.
pub(crate) fn keep_in_fleet(old: &v1::Fleet, new: &mut v1::Fleet, version: u32) -> Vec<String> {
    let stated: Option<v1::Resources> = new.requests;
    let paths = keep("fleet", old, new, version);
    drop_outdated_rest(old.requests, stated, &mut new.requests, paths)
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
    /// Reads the evidence in a request, whose fields `api_version` and `request_id` are given.
    pub(crate) fn client_version(
        &self,
        request: &Request<impl Name>,
        stated: u32,
        request_id: &str,
    ) -> ClientVersion {
        let settings = self.raft.read(State::compatibility);
        let is_trusted = stated == 0 && settings.updates_clear_fields && !settings.cautious_updates;
        let stated = if is_trusted { LAST_UNSTATED } else { stated };
        let user_agent = request.metadata().get("user-agent");
        let may_be_command_line: bool = stated == 0
            && user_agent.is_some_and(|it| it.as_bytes().starts_with(COMMAND_LINE_AGENT))
            && request_id.len() == COMMAND_LINE_ID_DIGITS
            && request_id.bytes().all(|digit| digit.is_ascii_hexdigit())
            && !settings.cautious_updates;
        ClientVersion { shown: version_of_request(request.get_ref(), stated), may_be_command_line }
    }
}
