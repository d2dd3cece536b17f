//! The tokens of grants, `FG1.{cluster}.{name}.{secret}`, and the connection that sends them.

use std::{fmt, str::FromStr};

use fleet_types::{AgentId, ClusterId, GrantName};
use tonic::{
    Request, Status,
    metadata::AsciiMetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

/// The token of a grant. The `Debug` output does not contain the secret.
#[derive(Clone, PartialEq, Eq)]
pub struct GrantToken {
    /// The cluster that issued the token.
    pub cluster: ClusterId,
    /// Name of the grant.
    pub name: GrantName,
    /// The secret, 256 bits.
    pub secret: [u8; 32],
}

/// The error for a text that is not the token of a grant. It contains no part of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not the token of a grant: expected FG1.<cluster>.<name>.<64 hex digits>, as \
     `fleet-cluster access grant --token` prints it"
)]
pub struct InvalidGrantToken;

impl FromStr for GrantToken {
    type Err = InvalidGrantToken;

    fn from_str(text: &str) -> Result<Self, InvalidGrantToken> {
        let parts: Vec<&str> = text.trim_start_matches('\u{feff}').trim().splitn(5, '.').collect();
        let ["FG1", cluster, name, secret] = parts[..] else { return Err(InvalidGrantToken) };
        Ok(Self {
            cluster: cluster.parse().map_err(|_| InvalidGrantToken)?,
            name: name.parse().map_err(|_| InvalidGrantToken)?,
            secret: const_hex::decode_to_array(secret).map_err(|_| InvalidGrantToken)?,
        })
    }
}

impl GrantToken {
    /// Returns the token as text, including the secret.
    pub fn reveal(&self) -> String {
        format!("FG1.{}.{}.{}", self.cluster, self.name, const_hex::encode(self.secret))
    }
}

impl fmt::Debug for GrantToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GrantToken").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Adds the headers that say for whom a call is made, such as the token of a grant.
#[derive(Clone)]
pub struct Bearer(Vec<(&'static str, AsciiMetadataValue)>);

impl Bearer {
    pub(crate) fn of_grant(token: &GrantToken) -> Self {
        let text = format!("Bearer {}", token.reveal());
        let mut value: AsciiMetadataValue = text.parse().expect("names and digits are ASCII");
        value.set_sensitive(true);
        Self(vec![("authorization", value)])
    }

    pub(crate) fn of_agent(id: &AgentId) -> Self {
        Self(vec![("fleet-agent", id.to_string().parse().expect("names are ASCII"))])
    }

    pub(crate) fn of_certificate(name: &str) -> Self {
        Self(vec![("fleet-caller", name.parse().expect("names are ASCII"))])
    }

    /// Lets each call state these values of [`IF_ID_HEADER`].
    pub(crate) fn stating(mut self, ids: &[AsciiMetadataValue]) -> Self {
        self.0.extend(ids.iter().map(|id| (IF_ID_HEADER, id.clone())));
        self
    }

    /// Marks the calls as those that a node makes for somebody else.
    pub(crate) fn passed_on(mut self) -> Self {
        self.0.push(("fleet-passed-on", AsciiMetadataValue::from_static("1")));
        self
    }
}

/// The header with the revision against which a step of an apply was planned.
pub const PLANNED_AT_HEADER: &str = "fleet-planned-at";

/// The header with the unique ids of the fleets, agents and grants that a call is meant for.
pub const IF_ID_HEADER: &str = "fleet-if-id";

tokio::task_local! {
    /// The values of [`IF_ID_HEADER`] for all calls of a task.
    pub static IF_IDS: Vec<String>;
    /// The value of [`PLANNED_AT_HEADER`] for all calls of a task, so that no step can lack it.
    pub static PLANNED_AT: Option<u64>;
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (name, value) in &self.0 {
            if *name == IF_ID_HEADER {
                request.metadata_mut().append(*name, value.clone());
            } else {
                request.metadata_mut().insert(*name, value.clone());
            }
        }
        if let Ok(Some(revision)) = PLANNED_AT.try_with(|it| *it) {
            request.metadata_mut().insert(PLANNED_AT_HEADER, revision.into());
        }
        for id in IF_IDS.try_with(Clone::clone).unwrap_or_default() {
            let invalid = |_| Status::invalid_argument(format!("{IF_ID_HEADER} must be ASCII"));
            request.metadata_mut().append(IF_ID_HEADER, id.parse().map_err(invalid)?);
        }
        Ok(request)
    }
}

/// A connection to the public API that shows the caller's token, if the caller has one.
pub type Link = InterceptedService<Channel, Bearer>;

/// Returns a connection that sends `token` with each call.
pub fn with_token(channel: Channel, token: Option<&GrantToken>) -> Link {
    InterceptedService::new(channel, token.map_or(Bearer(Vec::new()), Bearer::of_grant))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_the_ways_in_which_editors_save_it() {
        let cluster = "0123456789abcdef".parse().unwrap();
        let token = GrantToken { cluster, name: "app".parse().unwrap(), secret: [7; 32] };
        let text = token.reveal();
        assert_eq!(format!("\u{feff} {text}\r\n").parse(), Ok(token));
        for wrong in [&text[1..], &text[..text.len() - 1], &format!("{text}.x"), ""] {
            assert_eq!(wrong.parse::<GrantToken>(), Err(InvalidGrantToken));
        }
    }
}
