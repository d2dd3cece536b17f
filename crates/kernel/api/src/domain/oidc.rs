//! Asks the login provider who a person is: OpenID Connect's code flow with PKCE.
//!
//! The state, the nonce and the verifier are hashes of the secret in the browser's cookie. So the
//! leader remembers nothing between the two steps, and strangers cannot fill its memory.

use std::{collections::BTreeMap, time::Duration};

use anyhow::Context;
use fleet_definition::channels::one_line;
use fleet_proto::{error::status, host::FinishLoginRequest, storage::SiteProvider};
use fleet_types::Revision;
use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, IdToken, IssuerUrl, Nonce, OAuth2TokenResponse,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, Scope, TokenResponse, UserInfoClaims,
    core::{
        CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim,
        CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::{
    sync::{Mutex, Semaphore},
    time::Instant,
};
use tonic::{Code, Status};

use super::{fetch::Fetcher, people::Person};

/// Time for which the provider's configuration and keys, or its failure, are remembered.
const DISCOVERY_KEPT: Duration = Duration::from_secs(10);
/// Most codes that are redeemed at the same time. Further logins wait.
const REDEEMING_MAX: usize = 16;
/// Longest code, in bytes.
const CODE_BYTES_MAX: usize = 8_192;
/// Most characters that a message quotes from the provider.
const QUOTED_CHARS_MAX: usize = 400;

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;
type Token =
    IdToken<Further, CoreGenderClaim, CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm>;
type Discovery = Result<CoreProviderMetadata, Status>;

/// The claims that the standard does not name.
#[derive(Debug, Deserialize, Serialize)]
struct Further {
    #[serde(flatten)]
    claims: BTreeMap<String, Value>,
}

impl AdditionalClaims for Further {}

impl Further {
    /// Returns the groups in a claim. Some providers state a single group without a list.
    fn groups(&self, claim: &str) -> Option<Vec<String>> {
        let value = self.claims.get(claim)?;
        let all = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        Some(all.iter().filter_map(Value::as_str).map(Into::into).collect())
    }
}

/// The settings of a login.
pub(super) struct Settings {
    pub(super) host: String,
    pub(super) provider: SiteProvider,
    pub(super) revision: Revision,
}

/// Limits the requests that visitors cause at the provider.
pub(super) struct Logins {
    discovered: Mutex<Option<(Revision, Instant, Discovery)>>,
    redeeming: Semaphore,
}

impl Default for Logins {
    fn default() -> Self {
        Self { discovered: Mutex::default(), redeeming: Semaphore::new(REDEEMING_MAX) }
    }
}

fn derive(secret: &str, purpose: &str) -> String {
    const_hex::encode(Sha256::digest(format!("{purpose}\0{secret}")))
}

fn verifier(secret: &str) -> PkceCodeVerifier {
    PkceCodeVerifier::new(derive(secret, "verifier"))
}

fn failed(provider: &SiteProvider, error: impl Into<anyhow::Error>) -> Status {
    let error = format!("{:#}", error.into());
    let issuer = &provider.issuer;
    let why = format!(
        "the leader cannot use the login provider {issuer}: {error:.500}; check the values of \
         `fleet-cluster domain login`"
    );
    tracing::warn!(why, "a call to the login provider has failed");
    status(Code::FailedPrecondition, "LOGIN_PROVIDER_FAILED", why, &[])
}

/// Reads the provider's configuration and keys.
pub(super) async fn discover(provider: &SiteProvider) -> Discovery {
    let issuer = IssuerUrl::new(provider.issuer.clone()).map_err(|it| failed(provider, it))?;
    let fetcher = Fetcher::trusting(&provider.ca);
    CoreProviderMetadata::discover_async(issuer, &fetcher).await.map_err(|it| failed(provider, it))
}

/// Warns of scopes that the provider does not list. A refusal would be wrong, because the standard
/// lets a provider accept further scopes.
pub(super) fn unknown_scopes(
    provider: &SiteProvider,
    found: &CoreProviderMetadata,
) -> Option<String> {
    let listed: Vec<&str> = found.scopes_supported()?.iter().map(|it| it.as_str()).collect();
    let stated = provider.scopes.iter().map(String::as_str);
    let unknown: Vec<&str> = stated.filter(|it| !listed.contains(it)).collect();
    (!unknown.is_empty()).then(|| {
        format!(
            "the provider will probably refuse each login with the scope {}, because it lists only \
             {}: repeat the command without that --scope",
            unknown.join(", "),
            one_line(&listed.join(", "), QUOTED_CHARS_MAX)
        )
    })
}

/// Redeems a code, and checks signature, issuer, audience, nonce and time of the ID token.
async fn redeem(
    client: &Client,
    provider: &SiteProvider,
    request: &FinishLoginRequest,
) -> anyhow::Result<Person> {
    let fetcher = Fetcher::trusting(&provider.ca);
    let exchange = client.exchange_code(AuthorizationCode::new(request.code.clone()))?;
    let exchange = exchange.set_pkce_verifier(verifier(&request.secret));
    let tokens = exchange.request_async(&fetcher).await?;
    let token: Token = tokens.id_token().context("it sends no ID token")?.to_string().parse()?;
    let nonce = Nonce::new(derive(&request.secret, "nonce"));
    // Zitadel names further audiences. Such a token counts if it was issued to this client.
    let checks = client.id_token_verifier().set_other_audience_verifier_fn(|_| true);
    let claims = token.into_claims(&checks, &nonce)?;
    let is_own =
        claims.audiences().len() == 1 || claims.authorized_party() == Some(client.client_id());
    anyhow::ensure!(is_own, "its ID token has further audiences, and `azp` is not this client");
    let mut email = claims.email().filter(|_| claims.email_verified() == Some(true)).cloned();
    let mut groups = claims.additional_claims().groups(&provider.groups_claim);
    // The standard lets a provider keep these claims out of the ID token.
    if (email.is_none() || groups.is_none()) && client.user_info_url().is_some() {
        let ask =
            client.user_info(tokens.access_token().clone(), Some(claims.subject().clone()))?;
        let info: Result<UserInfoClaims<Further, CoreGenderClaim>, _> =
            ask.request_async(&fetcher).await;
        match info {
            Ok(info) => {
                let verified = info.email().filter(|_| info.email_verified() == Some(true));
                email = email.or(verified.cloned());
                groups = groups.or(info.additional_claims().groups(&provider.groups_claim));
            }
            // The ID token may have all that the person's grant needs.
            Err(error) if email.is_some() || groups.is_some() => {
                let why: String = one_line(&error.to_string(), QUOTED_CHARS_MAX);
                tracing::warn!(why, "a login goes on without the provider's user info");
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Person {
        subject: claims.subject().as_str().into(),
        email: email.map(|it| it.as_str().into()),
        groups: groups.unwrap_or_default(),
    })
}

impl Logins {
    async fn client(&self, settings: &Settings) -> Result<Box<Client>, Status> {
        let Settings { host, provider, revision } = settings;
        let mut known = self.discovered.lock().await;
        let metadata = match &*known {
            Some((of, at, found)) if of == revision && at.elapsed() < DISCOVERY_KEPT => {
                found.clone()
            }
            _ => {
                let found = discover(provider).await;
                known.insert((*revision, Instant::now(), found)).2.clone()
            }
        }?;
        let methods = metadata.token_endpoint_auth_methods_supported();
        let has_basic =
            methods.is_none_or(|it| it.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let id = ClientId::new(provider.client_id.clone());
        let secret = Some(provider.client_secret.clone()).filter(|it| !it.is_empty());
        let back = RedirectUrl::new(format!("https://{host}/oidc/callback"));
        let client =
            CoreClient::from_provider_metadata(metadata, id, secret.map(ClientSecret::new))
                .set_auth_type(if has_basic { AuthType::BasicAuth } else { AuthType::RequestBody })
                .set_redirect_uri(back.map_err(|it| failed(provider, it))?);
        Ok(Box::new(client))
    }

    /// Returns the address at the provider for the browser that holds `secret`.
    pub(super) async fn begin(&self, settings: &Settings, secret: &str) -> Result<String, Status> {
        let client = self.client(settings).await?;
        let state = CsrfToken::new(derive(secret, "state"));
        let nonce = Nonce::new(derive(secret, "nonce"));
        let (url, ..) = client
            .authorize_url(CoreAuthenticationFlow::AuthorizationCode, || state, || nonce)
            .add_scope(Scope::new("email".into()))
            .add_scopes(settings.provider.scopes.iter().cloned().map(Scope::new))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier(secret)))
            .url();
        Ok(url.into())
    }

    /// Returns the person whose browser has come back from the provider.
    pub(super) async fn finish(
        &self,
        settings: &Settings,
        request: &FinishLoginRequest,
    ) -> Result<Person, Status> {
        if request.state != derive(&request.secret, "state") || request.code.len() > CODE_BYTES_MAX
        {
            let why = "the provider's answer does not belong to this browser: log in again";
            return Err(status(Code::InvalidArgument, "LOGIN_INVALID", why, &[]));
        }
        if !request.error.is_empty() {
            let said = one_line(&request.error, QUOTED_CHARS_MAX);
            let why = "the login provider has refused a login";
            tracing::warn!(said, "{why}");
            return Err(status(Code::InvalidArgument, "LOGIN_INVALID", why, &[("said", &said)]));
        }
        let _permit = self.redeeming.acquire().await;
        let client = self.client(settings).await?;
        let provider = &settings.provider;
        Box::pin(redeem(&client, provider, request)).await.map_err(|it| failed(provider, it))
    }
}
