//! `fleet.v1.GrantService`.

use std::ops::Bound;

use fleet_client::{GrantToken, Identity};
use fleet_control::{
    auth::{
        caller::{CERTIFICATE, Caller},
        secrets::grant_secret,
    },
    data_dir::VoterSecrets,
};
use fleet_core::{
    Operation, Outcome, Rejection,
    commands::{AcceptInvitation, ConfirmGrant, CreateGrant, EndCertificates, RevokeGrant},
    model::{Grant, GrantRole, Provisioning, Right, SitePart},
};
use fleet_proto::{
    convert::{api::timestamp, bounds},
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{
        self, ConfirmGrantRequest, ConfirmGrantResponse, CreateGrantRequest, CreateGrantResponse,
        EndCertificatesRequest, EndCertificatesResponse, GetCallerRequest, GetCallerResponse,
        ListGrantsRequest, ListGrantsResponse, RevokeGrantRequest, RevokeGrantResponse,
        grant_service_server::GrantService,
    },
};
use fleet_raft::Node;
use fleet_types::{
    FleetName, GrantName, Timestamp, TokenId,
    limits::{GRANT_FLEETS_MAX, GRANT_TTL_S_MAX, NOTIFIER_URL_BYTES_MAX, PROVIDER_URLS_MAX},
};
use sha2::{Digest, Sha256};
use tonic::{Code, Status};

use super::{Api, domain::people, paging::Page, store::Store};

/// Lifetime of a grant whose request names none, in seconds. It is 90 days.
const TTL_S: u64 = 90 * 24 * 3_600;

fn show_role(role: GrantRole) -> i32 {
    match role {
        GrantRole::Viewer => v1::GrantRole::Viewer,
        GrantRole::Caller => v1::GrantRole::Caller,
        GrantRole::Owner => v1::GrantRole::Owner,
        GrantRole::Operator => v1::GrantRole::Operator,
        GrantRole::Deployer => v1::GrantRole::Deployer,
        GrantRole::Provisioner => v1::GrantRole::Provisioner,
        GrantRole::Admin => v1::GrantRole::Admin,
    }
    .into()
}

fn show(grant: &Grant) -> v1::Grant {
    let (login_email, login_group) = people::show(grant);
    let limits: Option<&Provisioning> = grant.provisioning.as_deref();
    // Readers take an empty list for the whole cluster.
    let pattern: Option<String> = limits.map(|it| format!("{}*", it.prefix));
    v1::Grant {
        provisioning: limits.map(|it| v1::Provisioning {
            fleet_prefix: it.prefix.to_string(),
            fleets: it.fleets,
            bounds: Some(bounds::show(&it.bounds)),
            provider_urls: it.provider_urls.clone(),
        }),
        login_email,
        login_group,
        name: format!("grants/{}", grant.name),
        unique_id: grant.unique_id().to_string(),
        role: show_role(grant.role),
        may: grant.may.iter().map(|right| right.as_str().into()).collect(),
        invitation_expire_time: grant.invited_until().map(timestamp),
        fleet_ids: grant.fleets.iter().map(ToString::to_string).chain(pattern).collect(),
        expire_time: grant.expires.map(timestamp),
        create_time: Some(timestamp(grant.created)),
        unconfirmed: grant.is_unconfirmed,
    }
}

fn parse_name(field: &str, name: &str) -> Result<GrantName, Status> {
    let id = resource::parse_simple(field, "grants", name)?;
    id.parse().map_err(|error| invalid_field("INVALID_NAME", field, id, error))
}

fn invalid(field: &str, value: impl ToString, why: &str) -> Status {
    invalid_field("GRANT_INVALID", field, &value.to_string(), why)
}

fn parse_fleets(ids: &[String], role: GrantRole) -> Result<Vec<FleetName>, Status> {
    if ids.len() > GRANT_FLEETS_MAX {
        return Err(invalid(
            "fleet_ids",
            ids.len(),
            &format!("name at most {GRANT_FLEETS_MAX} fleets"),
        ));
    }
    if role == GrantRole::Owner && ids.is_empty() {
        return Err(invalid("fleet_ids", "", "the role owner needs a fleet: add --fleet FLEET"));
    }
    if role == GrantRole::Admin && !ids.is_empty() {
        let why =
            "an admin can give itself any grant, so no fleet limits it: use the role deployer";
        return Err(invalid("fleet_ids", &ids[0], why));
    }
    let parse =
        |id: &String| id.parse().map_err(|e| invalid_field("INVALID_NAME", "fleet_ids", id, e));
    let mut fleets = ids.iter().map(parse).collect::<Result<Vec<FleetName>, Status>>()?;
    fleets.sort();
    fleets.dedup();
    Ok(fleets)
}

fn parse_provisioning(
    request: &CreateGrantRequest,
    role: GrantRole,
) -> Result<Option<Box<Provisioning>>, Status> {
    if role != GrantRole::Provisioner {
        let why = "only the role provisioner has these limits: leave them out";
        return request
            .provisioning
            .as_ref()
            .map_or(Ok(None), |_| Err(invalid("provisioning", "", why)));
    }
    if let Some(id) = request.fleet_ids.first() {
        return Err(invalid("fleet_ids", id, "a provisioner takes --fleet-prefix instead"));
    }
    let v1::Provisioning { fleet_prefix, fleets, bounds, provider_urls } =
        request.provisioning.clone().unwrap_or_default();
    let refuse = |why: String| invalid("provisioning.fleet_prefix", &fleet_prefix, &why);
    let prefix = fleet_prefix.parse().map_err(refuse)?;
    if fleets == 0 {
        return Err(invalid("provisioning.fleets", 0, "state a number above 0 with --max-fleets"));
    }
    let is_address = |url: &String| {
        let uri = url.parse::<http::Uri>().ok().filter(|_| url.len() <= NOTIFIER_URL_BYTES_MAX);
        uri.is_some_and(|it| matches!(it.scheme_str(), Some("http" | "https")))
    };
    if provider_urls.len() > PROVIDER_URLS_MAX || !provider_urls.iter().all(is_address) {
        let why =
            format!("state at most {PROVIDER_URLS_MAX} addresses like https://example.com/v1");
        return Err(invalid("provisioning.provider_urls", "", &why));
    }
    let mut bounds: v1::FleetBounds = bounds.unwrap_or_default();
    // A stolen token of a provisioner must not open the private network.
    if bounds.network == 0 && bounds.allowed_hosts.is_none() {
        bounds.network = v1::Network::Internet.into();
    }
    let bounds = bounds::parse_widest(&bounds)?;
    Ok(Some(Box::new(Provisioning { prefix, fleets, bounds, provider_urls })))
}

fn parse_rights(names: &[String], role: GrantRole) -> Result<Vec<Right>, Status> {
    if let Some(unknown) =
        names.iter().find(|name| Right::ALL.iter().all(|it| it.as_str() != *name))
    {
        return Err(invalid("may", unknown, "use conversations, edit or approve"));
    }
    let takes_rights = !matches!(role, GrantRole::Viewer | GrantRole::Caller | GrantRole::Operator);
    if let Some(name) = names.first().filter(|_| !takes_rights) {
        return Err(invalid("may", name, "has no effect with this role: use owner or deployer"));
    }
    Ok(Right::ALL.into_iter().filter(|it| names.iter().any(|name| name == it.as_str())).collect())
}

fn parse_ttl_ms(request: &CreateGrantRequest) -> Result<u64, Status> {
    let Some(ttl) = request.ttl else {
        return Ok(if request.never_expires { 0 } else { TTL_S * 1_000 });
    };
    match u64::try_from(ttl.seconds) {
        _ if request.never_expires => Err(invalid("ttl", ttl, "leave it out with `never_expires`")),
        Ok(seconds @ 1..=GRANT_TTL_S_MAX) => Ok(seconds * 1_000),
        _ => Err(invalid("ttl", ttl, &format!("{ttl} is not between a second and ten years"))),
    }
}

/// Reads a request for a grant, which gets an id and the hash of a secret.
fn parse(
    request: &CreateGrantRequest,
    id: TokenId,
    secret: &[u8; 32],
) -> Result<CreateGrant, Status> {
    let name = &request.grant_id;
    if name == CERTIFICATE {
        return Err(invalid(
            "grant_id",
            name,
            "the audit uses this name for certificates: choose another",
        ));
    }
    let role = GrantRole::ALL.into_iter().find(|role| show_role(*role) == request.role);
    let why = "use viewer, caller, owner, operator, deployer, provisioner or admin";
    let role = role.ok_or_else(|| invalid("role", request.role, why))?;
    let grant = Grant {
        name: name
            .parse()
            .map_err(|error| invalid_field("INVALID_NAME", "grant_id", name, error))?,
        id,
        secret_sha256: Sha256::digest(secret).into(),
        role,
        login: people::parse(request)?,
        may: parse_rights(&request.may, role)?,
        invitation_sha256: request.invitation.then(|| Sha256::digest(secret).into()),
        fleets: parse_fleets(&request.fleet_ids, role)?,
        provisioning: parse_provisioning(request, role)?,
        expires: None,
        created: Timestamp(0),
        space: None,
        is_unconfirmed: false,
    };
    Ok(CreateGrant { grant, ttl_ms: parse_ttl_ms(request)?, renews: request.renew })
}

/// Serves `GrantService`.
pub(crate) struct Service {
    store: Store,
    raft: Node,
    secrets: VoterSecrets,
    identity: Identity,
}

impl Service {
    pub(crate) fn new(api: &Api) -> Self {
        Self {
            store: api.store.clone(),
            raft: api.raft.clone(),
            secrets: api.secrets.clone(),
            identity: api.identity.clone(),
        }
    }
}

#[fleet_proto::service]
impl GrantService for Service {
    async fn create_grant(
        &self,
        request: CreateGrantRequest,
    ) -> Result<CreateGrantResponse, Status> {
        let again = resource::parse_request_id(&request.request_id)?;
        let secret_of = |key: &[u8; 32], id: &TokenId| match &again {
            Some(request) => grant_secret(key, request, id),
            None => rand::random(),
        };
        let id: TokenId =
            const_hex::encode(rand::random::<[u8; 6]>()).parse().expect("12 hexadecimal digits");
        let mut secret = secret_of(&self.secrets.sealing.current(), &id);
        let create = parse(&request, id, &secret)?;
        let name = create.grant.name.clone();
        let has_provider =
            self.store.read_to_commit(|it| it.site(SitePart::Provider).is_some()).await?;
        if create.grant.login.is_some() && !has_provider {
            let why = "nobody could log in to this grant: run `fleet-cluster domain login` first";
            return Err(status(Code::FailedPrecondition, "DOMAIN_NEEDED", why, &[]));
        }
        let outcome = self
            .store
            .change(&request.request_id, &request, Operation::CreateGrant(create))
            .await?;
        let grant = self.raft.read(|state| state.grants().get(&name).cloned());
        if let (Outcome::Repeated(_), Some(grant)) = (outcome, &grant) {
            // The key may have been replaced since the first call.
            let fits = |it: &[u8; 32]| grant.secret_sha256 == <[u8; 32]>::from(Sha256::digest(it));
            let keys: Vec<[u8; 32]> = self.secrets.sealing.all();
            secret = keys.iter().map(|key| secret_of(key, &grant.id)).find(fits).unwrap_or(secret);
        }
        let grant = grant.filter(|it| it.secret_sha256 == <[u8; 32]>::from(Sha256::digest(secret)));
        let Some(grant) = grant else {
            let why =
                format!("the grant {name} of this request was revoked: use another request id");
            return Err(status(
                Code::NotFound,
                "GRANT_NOT_FOUND",
                why,
                &[("subject", name.as_str())],
            ));
        };
        let token = GrantToken { cluster: self.identity.cluster.clone(), name, secret }.reveal();
        let token = if grant.login.is_some() { String::new() } else { token };
        Ok(CreateGrantResponse { grant: Some(show(&grant)), token })
    }

    async fn accept_invitation(
        &self,
        caller: Caller,
        request: v1::AcceptInvitationRequest,
    ) -> Result<v1::AcceptInvitationResponse, Status> {
        let Caller::Grant(invited) = caller else {
            return Err(invalid("authorization", "", "send the invitation as the token"));
        };
        let Grant { name, id, .. } = *invited;
        let secret: [u8; 32] = match resource::parse_request_id(&request.request_id)? {
            Some(again) => grant_secret(&self.secrets.sealing.current(), &again, &id),
            None => rand::random(),
        };
        let secret_sha256: [u8; 32] = Sha256::digest(secret).into();
        let accept = AcceptInvitation { name: name.clone(), id, secret_sha256 };
        self.store
            .change(&request.request_id, &request, Operation::AcceptInvitation(accept))
            .await?;
        // The request id may be that of another grant's call.
        let grant = self.raft.read(|state| state.grants().get(&name).cloned());
        let grant = grant.filter(|it| it.secret_sha256 == secret_sha256);
        let grant =
            grant.ok_or_else(|| from_rejection(&Rejection::InvitationUsed(name.clone())))?;
        let token = GrantToken { cluster: self.identity.cluster.clone(), name, secret }.reveal();
        Ok(v1::AcceptInvitationResponse { grant: Some(show(&grant)), token })
    }

    async fn list_grants(
        &self,
        caller: Caller,
        request: ListGrantsRequest,
    ) -> Result<ListGrantsResponse, Status> {
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| parse_name("page_token", name))?;
        let ended = self.store.read(|state| {
            let grants = state.grants().range((start, Bound::Unbounded)).map(|(_, it)| &**it);
            let is_listed =
                |grant: &&Grant| caller.provisioning().is_none_or(|it| it.manages(grant));
            page.fill(grants.filter(is_listed).map(show));
            state.certificates_ended()
        });
        let certificates_end_time = ended.await?.map(timestamp);
        let (grants, next_page_token) = page.finish(|grant| &grant.name);
        Ok(ListGrantsResponse { grants, next_page_token, certificates_end_time })
    }

    async fn revoke_grant(
        &self,
        request: RevokeGrantRequest,
    ) -> Result<RevokeGrantResponse, Status> {
        let revoke = RevokeGrant { name: parse_name("name", &request.name)? };
        self.store.change(&request.request_id, &request, Operation::RevokeGrant(revoke)).await?;
        Ok(RevokeGrantResponse {})
    }

    async fn confirm_grant(
        &self,
        request: ConfirmGrantRequest,
    ) -> Result<ConfirmGrantResponse, Status> {
        let confirm = ConfirmGrant { name: parse_name("name", &request.name)? };
        self.store.change(&request.request_id, &request, Operation::ConfirmGrant(confirm)).await?;
        Ok(ConfirmGrantResponse {})
    }

    async fn end_certificates(
        &self,
        caller: Caller,
        request: EndCertificatesRequest,
    ) -> Result<EndCertificatesResponse, Status> {
        self.store.read_to_commit(|_| ()).await?;
        if caller == Caller::Certificate {
            let why = "this call would end the certificate that it uses: first run `fleet-cluster access \
                       grant NAME --role admin --save FILE`, then repeat this command with --context FILE";
            return Err(status(Code::FailedPrecondition, "GRANT_NEEDED", why, &[]));
        }
        self.store
            .change(&request.request_id, &request, Operation::EndCertificates(EndCertificates))
            .await?;
        Ok(EndCertificatesResponse::default())
    }

    async fn get_caller(
        &self,
        caller: Caller,
        _: GetCallerRequest,
    ) -> Result<GetCallerResponse, Status> {
        let grant = if let Caller::Grant(grant) = &caller { Some(show(grant)) } else { None };
        Ok(GetCallerResponse {
            caller: caller.name(),
            role: show_role(caller.role()),
            leader_rules: fleet_core::RULES,
            methods: caller.methods(),
            grant,
        })
    }
}
