//! `fleet.v1.TokenService`.

use std::ops::{Bound, RangeBounds};

use fleet_client::Token as Secret;
use fleet_control::{
    auth::{pki::Authority, secrets::join_secret},
    data_dir::VoterSecrets,
};
use fleet_core::{CreateToken, JoinToken, Operation, Outcome, RevokeToken};
use fleet_proto::{
    convert::api as convert,
    error::{invalid_field, status},
    resource,
    v1::{
        CreateTokenRequest, CreateTokenResponse, ListTokensRequest, ListTokensResponse,
        RevokeTokenRequest, RevokeTokenResponse, Token, token_service_server::TokenService,
    },
};
use fleet_raft::Node;
use fleet_types::TokenId;
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use super::{Api, paging::Page, store::Store};

/// Lifetime of a token whose request names none, in milliseconds. It is one hour.
const TTL_MS: u64 = 3_600_000;

fn show(token: &JoinToken) -> Token {
    Token {
        name: format!("tokens/{}", token.id),
        role: convert::role(token.role).into(),
        uses_left: token.uses_left,
        expire_time: Some(convert::timestamp(token.expires)),
        create_time: Some(convert::timestamp(token.created)),
    }
}

fn ttl_ms(request: &CreateTokenRequest) -> Result<u64, Status> {
    let Some(ttl) = request.ttl else { return Ok(TTL_MS) };
    let ms = u64::try_from(ttl.seconds).ok().and_then(|s| s.checked_mul(1_000));
    ms.ok_or_else(|| {
        invalid_field("TOKEN_TERMS_INVALID", "ttl", &ttl.seconds.to_string(), "is negative")
    })
}

/// Serves `TokenService`.
pub(crate) struct Service {
    store: Store,
    raft: Node,
    secrets: VoterSecrets,
    authority: Authority,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            raft: api.raft.clone(),
            secrets: api.secrets.clone(),
            authority: api.authority.clone(),
        }
    }
}

#[fleet_proto::service]
impl TokenService for Service {
    async fn create_token(
        &self,
        request: CreateTokenRequest,
    ) -> Result<CreateTokenResponse, Status> {
        let again = resource::parse_request_id(&request.request_id)?;
        let secret_of = |key: &[u8; 32], id: &TokenId| match &again {
            Some(request) => join_secret(key, request, id),
            None => rand::random(),
        };
        let id: TokenId =
            const_hex::encode(rand::random::<[u8; 6]>()).parse().expect("12 hexadecimal digits");
        let secret = secret_of(&self.secrets.sealing.current(), &id);
        let operation = Operation::CreateToken(CreateToken {
            token: id.clone(),
            secret_sha256: Sha256::digest(secret).into(),
            role: convert::parse_role("role", request.role)?,
            ttl_ms: ttl_ms(&request)?,
            uses: request.uses.max(1),
        });
        let made = match self.store.change(&request.request_id, &request, operation).await? {
            // The first call created the token under another id. Find the token by its secret,
            // unless it is gone.
            Outcome::Repeated(_) => self.raft.read(|state| {
                let mut tokens = self.secrets.sealing.all().into_iter().flat_map(|key| {
                    state.tokens().values().map(move |it| (it, secret_of(&key, &it.id)))
                });
                let same = |(token, secret): &(&JoinToken, [u8; 32])| {
                    token.secret_sha256 == <[u8; 32]>::from(Sha256::digest(secret))
                };
                tokens.find(same).map(|(token, secret)| (token.id.clone(), secret))
            }),
            _ => Some((id, secret)),
        };
        let Some((id, secret)) = made else {
            return Ok(CreateTokenResponse::default());
        };
        let token = self.raft.read(|state| state.tokens().get(&id).map(show));
        let ca_sha256 = self.authority.sha256().map_err(|e| Status::internal(e.to_string()))?;
        let secret = Secret { ca_sha256, id, secret }.reveal();
        Ok(CreateTokenResponse { token, secret })
    }

    async fn list_tokens(&self, request: ListTokensRequest) -> Result<ListTokensResponse, Status> {
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let names = (page.start(|name| Ok(name.to_owned()))?, Bound::Unbounded);
        self.store
            .read(|state| {
                let tokens = state.tokens().values().map(show);
                page.fill(tokens.filter(|token| names.contains(&token.name)));
            })
            .await?;
        let (tokens, next_page_token) = page.finish(|token| &token.name);
        Ok(ListTokensResponse { tokens, next_page_token })
    }

    async fn revoke_token(
        &self,
        request: RevokeTokenRequest,
    ) -> Result<RevokeTokenResponse, Status> {
        let id = resource::parse_simple("name", "tokens", &request.name)?;
        let unknown = || {
            let message =
                format!("there is no token {id:?}; `fleet-cluster token list` shows them");
            status(Code::NotFound, "TOKEN_UNKNOWN", message, &[])
        };
        let token = id.parse().map_err(|_| unknown())?;
        let operation = Operation::RevokeToken(RevokeToken { token });
        let revoked = self.store.change(&request.request_id, &request, operation).await;
        revoked.map_err(|refused| match refused.code() {
            Code::PermissionDenied => unknown(),
            _ => refused,
        })?;
        Ok(RevokeTokenResponse {})
    }
}
