//! Reads the server that a request to the proxy names.

use fleet_types::{Host, HostPort};
use http::Uri;

/// Returns the server in the form of the entries of `allowed_hosts`.
pub(super) fn target(uri: &Uri) -> Option<HostPort> {
    let without_login = uri.authority()?.as_str().rsplit('@').next()?;
    let target = HostPort::parse(without_login, 80).ok()?;
    let Host::Name(name) = target.host() else { return Some(target) };
    Some(HostPort::new(Host::Name(name.trim_end_matches('.').into()), target.port()))
}
