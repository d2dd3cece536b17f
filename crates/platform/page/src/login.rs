//! Sends a browser to the login provider, and receives it back.
//!
//! Between the two steps only the browser holds a secret, in a cookie. So any node can finish a
//! login that another node has begun, and no other browser can.

use fleet_client::GrantToken;
use fleet_proto::{
    error::{metadata, reason, status},
    host::FinishLoginRequest,
};
use fleet_types::GrantName;
use http::{HeaderValue, StatusCode, header, request::Parts};
use tonic::{Code, Status};

use crate::{
    answers::{Answer, answer, refusal},
    site::cookie,
};

pub(crate) const START: &str = "/oidc/start";
pub(crate) const CALLBACK: &str = "/oidc/callback";

/// The cookie of a login under way, with the value `SECRET.GRANT`.
const COOKIE: &str = "__Host-fleet-login";

/// Time that a person has at the provider, in seconds.
const LOGIN_S: u32 = 15 * 60;

/// The leader's part of a login.
#[tonic::async_trait]
pub trait Logins: Send + Sync {
    /// Returns the address at the provider for the browser that holds a secret.
    async fn begin(&self, secret: &str) -> Result<String, Status>;

    /// Returns the token of a new session.
    async fn finish(&self, request: FinishLoginRequest) -> Result<String, Status>;

    /// Ends the session of a token. The token of a link stays valid.
    async fn end(&self, token: &GrantToken) -> Result<(), Status>;
}

fn parameter(head: &Parts, name: &str) -> String {
    let mut all = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes());
    all.find(|(key, _)| key == name).unwrap_or_default().1.into_owned()
}

/// Sends the browser on. An empty `value` deletes the cookie.
pub(crate) fn redirect(location: &str, value: &str) -> Answer {
    let seconds = if value.is_empty() { 0 } else { LOGIN_S };
    // A strict cookie would not come back from the provider's site.
    let cookie =
        format!("{COOKIE}={value}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Lax");
    let mut answer = refusal(StatusCode::SEE_OTHER, "");
    for (name, text) in [(header::LOCATION, location), (header::SET_COOKIE, &cookie)] {
        answer
            .headers_mut()
            .extend(HeaderValue::from_bytes(text.as_bytes()).ok().map(|it| (name, it)));
    }
    answer
}

/// Explains a failed login. Anybody can get this answer, so it repeats no text of the error but
/// the provider's answer to this very browser.
pub(crate) fn refused(error: &Status) -> Answer {
    let (code, why) = match reason(error).unwrap_or_default().as_str() {
        "LOGIN_WITHOUT_GRANT" => (
            StatusCode::FORBIDDEN,
            "This account has no access, or its address is not verified. Ask the operator.",
        ),
        "LOGIN_INVALID" => (
            StatusCode::BAD_REQUEST,
            "The login was cancelled, took too long, or began in another browser.",
        ),
        _ => (
            StatusCode::SERVICE_UNAVAILABLE,
            "The login has failed. If this happens again, tell the operator.",
        ),
    };
    let said = metadata(error, "said").map(|it| it.replace('&', "&amp;").replace('<', "&lt;"));
    let why = said.map_or(why.into(), |it| format!("The login provider has refused: {it}"));
    let page = include_str!("../assets/refused.html").replace("{why}", &why);
    answer(code, "text/html; charset=utf-8", page)
}

/// Begins a login. The parameter `grant` chooses among several grants of a person.
pub(crate) async fn start(logins: &dyn Logins, head: &Parts) -> Answer {
    let grant = parameter(head, "grant");
    if !grant.is_empty() && grant.parse::<GrantName>().is_err() {
        return refusal(StatusCode::BAD_REQUEST, "The link names no grant.");
    }
    let secret = const_hex::encode(rand::random::<[u8; 32]>());
    match logins.begin(&secret).await {
        Ok(location) => redirect(&location, &format!("{secret}.{grant}")),
        Err(error) => refused(&error),
    }
}

/// Returns the token for a browser that comes back from the provider.
pub(crate) async fn finish(logins: &dyn Logins, head: &Parts) -> Result<GrantToken, Status> {
    let begun = cookie(head, COOKIE).and_then(|it| it.split_once('.'));
    let code = parameter(head, "code");
    let error = match (parameter(head, "error"), parameter(head, "error_description")) {
        (name, words) if name.is_empty() || words.is_empty() => name,
        (name, words) => format!("{name} ({words})"),
    };
    let Some((secret, grant)) = begun.filter(|_| !code.is_empty() || !error.is_empty()) else {
        return Err(status(Code::InvalidArgument, "LOGIN_INVALID", "no login is under way", &[]));
    };
    let state = parameter(head, "state");
    let request =
        FinishLoginRequest { secret: secret.into(), grant: grant.into(), state, code, error };
    let token = logins.finish(request).await?;
    token.parse().map_err(|_| Status::internal("the leader has sent no token"))
}
