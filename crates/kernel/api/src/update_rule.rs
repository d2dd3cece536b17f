//! Decides what an update means by a field that it leaves out.
//!
//! Problem: on the wire, a field that the client does not know looks like a field that it wants to
//! clear. A wrong guess would erase a limit, or leave a revoked secret in force.
//!
//! Choice: the server does not guess. An omission clears a field only if the request has a mask or
//! states its `api_version`. A stated version keeps the fields that came later.

use fleet_proto::{
    error::{invalid_field, status},
    later_fields::{self, API_VERSION, OLDEST_API_VERSION},
};
use fleet_text::words::some_of;
use prost::Name;
use tonic::{Code, Status};

/// The version of the API that a request states.
#[derive(Clone, Copy, PartialEq)]
pub enum StatedVersion {
    /// The request states no version.
    None,
    /// The version of the last release.
    LastRelease,
    /// The version of this build, or a later one.
    Present,
}

impl StatedVersion {
    /// Reads `api_version`, and refuses the versions before the last release.
    pub fn parse(version: u32) -> Result<Self, Status> {
        match version {
            0 => Ok(Self::None),
            OLDEST_API_VERSION => Ok(Self::LastRelease),
            API_VERSION.. => Ok(Self::Present),
            _ => {
                let why = format!(
                    "a client before version {OLDEST_API_VERSION} would erase the fields that it \
                     does not know: upgrade the command line, or generate the client from the \
                     present proto files and state {API_VERSION}"
                );
                Err(invalid_field("API_VERSION_TOO_OLD", "api_version", &version.to_string(), why))
            }
        }
    }

    /// Gives `new` the present values of the fields that the client cannot know, and returns their
    /// paths, which begin with `path`.
    pub fn keep<M: Name + Default>(
        self,
        path: &str,
        old: &M,
        new: &mut M,
        named: &[String],
    ) -> Vec<String> {
        if self == Self::LastRelease {
            later_fields::keep(path, old, new, named)
        } else {
            Vec::new()
        }
    }
}

/// Refuses a request without mask and version, if it would erase the values at these paths.
pub fn check_nothing_erased(paths: &[String]) -> Result<(), Status> {
    if paths.is_empty() {
        return Ok(());
    }
    let why = format!(
        "the request would erase values of {} by leaving them out, and states no `api_version`; \
         nothing was changed. Send those values, too. To erase them, state the version of your \
         proto files, which is {API_VERSION} for this release, or name the fields in a mask",
        some_of(paths)
    );
    Err(status(Code::FailedPrecondition, "UPDATE_AMBIGUOUS", why, &[("fields", &paths.join(","))]))
}
