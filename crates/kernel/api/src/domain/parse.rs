//! Checks the settings of the domain and of the login provider.

use fleet_client::outbound::parse_roots;
use fleet_core::State;
use fleet_proto::{
    error::invalid_field,
    storage::{SiteDomain, SiteProvider},
    v1::{Domain, LoginProvider, SetDomainRequest, SetLoginProviderRequest},
};
use fleet_types::host_name::is_dns_name;
use http::Uri;
use tonic::Status;

const TEXT_BYTES_MAX: usize = 2_048;
const CA_BYTES_MAX: usize = 64 << 10;
const WORKERS_MAX: usize = 64;
const SCOPES_MAX: usize = 16;
/// Usual and longest lifetime of a session, in seconds.
const SESSION_S: i64 = 12 * 3_600;
const SESSION_S_MAX: i64 = 30 * 24 * 3_600;

fn invalid(field: &str, value: &str, advice: &str) -> Status {
    let value = format!("{value:.80}");
    invalid_field("DOMAIN_INVALID", field, &value, format!("{value:?} does not fit: {advice}"))
}

fn check(is_valid: bool, field: &str, value: &str, advice: &str) -> Result<(), Status> {
    if is_valid { Ok(()) } else { Err(invalid(field, value, advice)) }
}

/// Returns a name with its port as browsers send it in `Host`.
fn normal_host(text: &str) -> Option<String> {
    let (name, port) = text.split_once(':').unwrap_or((text, "443"));
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let port: u16 = port.parse().ok().filter(|port| *port > 0)?;
    is_dns_name(&name).then(|| if port == 443 { name } else { format!("{name}:{port}") })
}

fn check_url(field: &str, url: &str) -> Result<(), Status> {
    let has_password = url.contains('@');
    let is_https = url.parse::<Uri>().is_ok_and(|it| it.scheme_str() == Some("https"));
    let is_valid = is_https && !has_password && url.is_ascii() && url.len() <= TEXT_BYTES_MAX;
    let advice = "write an address with https://, without a password, in at most 2,048 bytes";
    check(is_valid, field, if has_password { "(hidden)" } else { url }, advice)
}

fn check_roots(field: &str, pem: &str) -> Result<(), Status> {
    let is_valid =
        pem.len() <= CA_BYTES_MAX && !pem.contains("PRIVATE KEY") && parse_roots(pem).is_some();
    let advice = "give certificates in PEM, without a key, in at most 64 KiB";
    check(pem.is_empty() || is_valid, field, "(hidden)", advice)
}

fn check_word(field: &str, word: &str) -> Result<(), Status> {
    let is_valid =
        (1..=TEXT_BYTES_MAX).contains(&word.len()) && word.bytes().all(|it| it.is_ascii_graphic());
    check(is_valid, field, word, "write 1 to 2,048 characters of ASCII, without spaces")
}

pub(super) fn domain(
    state: &State,
    request: &SetDomainRequest,
) -> Result<Option<SiteDomain>, Status> {
    let renew = request.renew;
    let uses_acme = request.domain.as_ref().is_some_and(|it| !it.acme_directory.is_empty());
    check(uses_acme || !renew, "renew", "true", "only a domain with ACME is renewed")?;
    let Some(Domain { host, acme_directory, acme_ca, workers, without_management }) =
        request.domain.clone()
    else {
        return Ok(None);
    };
    let advice = "write a DNS name in ASCII and perhaps a port, like bots.example.com";
    let host = normal_host(&host).ok_or_else(|| invalid("domain.host", &host, advice))?;
    if let Some(agent) = host.split(':').next().and_then(|name| state.host_names().get(name)) {
        let advice = format!("it is a host name of agent {agent}, so choose another name");
        return Err(invalid("domain.host", &host, &advice));
    }
    if uses_acme || !acme_ca.is_empty() {
        check_url("domain.acme_directory", &acme_directory)?;
    }
    check_roots("domain.acme_ca", &acme_ca)?;
    let count = workers.len();
    check(count <= WORKERS_MAX, "domain.workers", &count.to_string(), "name at most 64")?;
    let number = |name: &String| {
        let node = state.nodes().values().find(|it| it.name.as_str() == name);
        let advice = "name a node of `fleet-cluster node list`";
        node.map(|it| it.id.0).ok_or_else(|| invalid("domain.workers", name, advice))
    };
    let workers = workers.iter().map(number).collect::<Result<_, _>>()?;
    Ok(Some(SiteDomain { host, acme_directory, acme_ca, workers, renew, without_management }))
}

pub(super) fn provider(request: &SetLoginProviderRequest) -> Result<Option<SiteProvider>, Status> {
    let client_secret = request.client_secret.clone();
    let bytes_max = if request.login_provider.is_some() { TEXT_BYTES_MAX } else { 0 };
    let advice = "give at most 2,048 bytes, together with `login_provider`";
    check(client_secret.len() <= bytes_max, "client_secret", "(hidden)", advice)?;
    let Some(stated) = request.login_provider.clone() else { return Ok(None) };
    let LoginProvider { issuer, client_id, scopes, groups_claim, session_ttl, ca } = stated;
    let groups_claim = if groups_claim.is_empty() { "groups".into() } else { groups_claim };
    check_url("login_provider.issuer", &issuer)?;
    check_word("login_provider.client_id", &client_id)?;
    check_word("login_provider.groups_claim", &groups_claim)?;
    check_roots("login_provider.ca", &ca)?;
    let count = scopes.len();
    check(count <= SCOPES_MAX, "login_provider.scopes", &count.to_string(), "name at most 16")?;
    scopes.iter().try_for_each(|it| check_word("login_provider.scopes", it))?;
    let seconds = session_ttl.map_or(SESSION_S, |it| it.seconds);
    let is_valid = (1..=SESSION_S_MAX).contains(&seconds);
    let advice = "give a time from a second to 30 days";
    check(is_valid, "login_provider.session_ttl", &format!("{seconds}s"), advice)?;
    let session_ms = seconds.unsigned_abs() * 1_000;
    Ok(Some(SiteProvider {
        issuer,
        client_id,
        scopes,
        groups_claim,
        ca,
        session_ms,
        client_secret,
    }))
}
