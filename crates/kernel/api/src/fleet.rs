//! `fleet.v1.FleetService`.

use std::{collections::BTreeSet, ops::Bound};

use fleet_control::{
    auth::caller::Caller,
    proposer::{is_by_admin, provisioner},
};
use fleet_core::{
    CreateFleet, DeleteFleet, Operation, Outcome, Rejection, State, Wants, check_wants,
    commands::{PurgeFleet, check_authority, check_no_remains, check_not_purging},
    model::{Ending, Models, NodeStatus, Shared},
    rules::RULES_OF_LIVES,
};
use fleet_proto::{
    convert::{
        api as convert, bounds, files,
        models::parse_models,
        placement::{self, Stated},
    },
    error::{from_rejection, invalid_field},
    resource,
    v1::{
        CreateFleetRequest, CreateFleetResponse, DeleteFleetRequest, DeleteFleetResponse, Fleet,
        GetFilesRequest, GetFilesResponse, GetFleetRequest, GetFleetResponse, ListFleetsRequest,
        ListFleetsResponse, PurgeFleetRequest, PurgeFleetResponse,
        fleet_service_server::FleetService,
    },
};
use fleet_types::{FleetName, Labels, Revision, SecretName};
use tonic::Status;

use super::{
    Api,
    paging::Page,
    status::route_problems,
    store::{idempotency, is_made_by},
};

/// Reads the names of the secrets that a fleet's agents get, and sorts them.
fn parse_names(field: &str, names: &[String]) -> Result<Vec<SecretName>, Status> {
    let parse = |name: &String| {
        name.parse().map_err(|error| invalid_field("INVALID_NAME", field, name, error))
    };
    let mut parsed = names.iter().map(parse).collect::<Result<Vec<SecretName>, Status>>()?;
    parsed.sort();
    parsed.dedup();
    Ok(parsed)
}

/// The defaults that a fleet gives its agents.
#[derive(Clone, Default)]
pub(super) struct FleetDefaults {
    pub(super) config: String,
    pub(super) wants: Wants,
    pub(super) ports: u16,
    pub(super) priority: i32,
    pub(super) secrets: Vec<SecretName>,
    pub(super) shared: Shared,
    /// Names of the variables in `shared`.
    pub(super) variables: BTreeSet<String>,
    /// The same variables with their values.
    pub(super) environment: Vec<(String, String)>,
    pub(super) models: Models,
}

impl FleetDefaults {
    /// Reads the defaults of a fleet that is to be created.
    fn parse(name: &FleetName, fleet: Fleet) -> Result<(Self, Labels), Status> {
        let labels = convert::parse_labels("fleet.labels", fleet.labels.clone())?;
        convert::check_priority("fleet.priority", fleet.priority)?;
        let wants = placement::parse_wants("fleet", &Stated::from(&fleet))?;
        check_wants(&wants).map_err(|rejection| from_rejection(&rejection))?;
        convert::check_variables("fleet.environment", &fleet.environment)?;
        let environment = files::environment_bundle(name, &fleet.environment);
        let shared = Shared {
            files: files::digest_of(fleet.files.as_ref()).into(),
            environment: environment.map(|bundle| bundle.digest).unwrap_or_default(),
        };
        let defaults = Self {
            shared,
            models: parse_models(&fleet)?,
            variables: fleet.environment.keys().cloned().collect(),
            environment: fleet.environment.into_iter().collect(),
            wants,
            ports: convert::parse_ports("fleet.ports", fleet.ports)?,
            priority: fleet.priority,
            config: convert::parse_config("fleet.config_json", fleet.config_json)?,
            secrets: parse_names("fleet.secrets", &fleet.secrets)?,
        };
        Ok((defaults, labels))
    }

    /// Returns the defaults of a fleet; none when there is no such fleet.
    pub(super) fn of(state: &State, name: &FleetName) -> Option<Self> {
        let fleet = state.fleets().get(name)?;
        let (config, wants) = (fleet.config.clone(), fleet.wants.clone());
        let secrets = fleet.secrets.clone();
        let bundle = state.bundle(name, &fleet.shared.environment).into_iter();
        let environment: Vec<(String, String)> =
            bundle.flat_map(|it| &it.environment).cloned().collect();
        Some(Self {
            config,
            wants,
            ports: fleet.ports,
            priority: fleet.priority,
            secrets,
            shared: fleet.shared.clone(),
            models: fleet.models.clone(),
            variables: environment.iter().map(|(name, _)| name.clone()).collect(),
            environment,
        })
    }
}

/// Reads a fleet that is to be created. Returns the command that creates the fleet, and the
/// defaults for its agents.
fn parse(name: FleetName, fleet: Fleet) -> Result<(CreateFleet, FleetDefaults), Status> {
    let (defaults, labels) = FleetDefaults::parse(&name, fleet)?;
    let FleetDefaults { config, wants, ports, priority, secrets, shared, models, .. } =
        defaults.clone();
    Ok((
        CreateFleet {
            fleet: name,
            config,
            labels,
            wants,
            ports,
            priority,
            secrets,
            shared,
            models,
            adopts: false,
        },
        defaults,
    ))
}

/// Refuses an operation that a purge, the caller's role or remains forbid, so that a dry run shows
/// that.
pub(super) fn check_allowed(state: &State, operation: &Operation) -> Result<(), Rejection> {
    check_not_purging(state, operation)?;
    if !is_by_admin() {
        check_authority(state, operation, provisioner().as_ref())?;
    }
    if state.rules() >= RULES_OF_LIVES { check_no_remains(state, operation) } else { Ok(()) }
}

/// Returns the grants and the secrets that are tied to the name of a fleet.
fn remains(state: &State, fleet: &FleetName) -> DeleteFleetResponse {
    DeleteFleetResponse {
        grant_ids: state.grants_for(fleet).map(|it| it.name.to_string()).collect(),
        secret_ids: state.fleet_secrets(fleet).map(|it| it.name.to_string()).collect(),
        ended_grant_ids: Vec::new(),
    }
}

fn texts(names: &[impl ToString]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

/// Returns the revision at which a command on a fleet took effect, now or earlier.
fn revision_of(outcome: Outcome) -> Revision {
    match outcome {
        Outcome::Done(revision) | Outcome::Repeated(revision) => revision,
        Outcome::NodeAdmitted { .. } | Outcome::NodeRegistered { .. } => Revision(0),
    }
}

impl Api {
    /// Returns the progress of a purge with this `ending`, or else of the name's latest purge.
    pub(crate) fn purge_result(
        &self,
        state: &State,
        fleet: &FleetName,
        ending: Option<&Ending>,
    ) -> PurgeFleetResponse {
        let mut result: PurgeFleetResponse = self.purge_progress(state, fleet);
        let Some(ending) = ending else { return result };
        if state.tenancy(fleet).is_some_and(|it| it.purge != ending.purge) {
            // A later purge of the name has begun, so this one is over.
            let backup_location: String = result.backup_location;
            result = PurgeFleetResponse { done: true, backup_location, ..Default::default() };
        }
        if let Some(name) = result.done.then(|| state.billed_as(fleet, ending.purge)).flatten() {
            result.usage_fleet_id = name.to_string();
        }
        let (grant_ids, secret_ids) = (texts(&ending.grants), texts(&ending.secrets));
        PurgeFleetResponse { grant_ids, secret_ids, ..result }
    }

    /// Returns the progress of a purge, and asks the nodes that must still erase files for news.
    fn purge_progress(&self, state: &State, fleet: &FleetName) -> PurgeFleetResponse {
        let stopping =
            state.fleet_agents(fleet).filter(|it| state.is_of_purged_fleet(fleet, it.uid));
        let mut progress: PurgeFleetResponse = PurgeFleetResponse {
            done: !state.is_purging(fleet),
            stopping_agents: convert::count(stopping.count()),
            backup_location: state
                .backups()
                .map(|it| it.target.location.clone())
                .unwrap_or_default(),
            ..PurgeFleetResponse::default()
        };
        let Some(tenancy) = state.tenancy(fleet) else { return progress };
        progress.usage_fleet_id = tenancy.billed_as.iter().map(FleetName::as_str).collect();
        for node in state.erasing_nodes(tenancy) {
            if node.status == NodeStatus::Active {
                self.copies.call(node.id);
                progress.erasing_nodes.push(node.name.to_string());
            } else {
                progress.down_nodes.push(node.name.to_string());
            }
        }
        progress
    }

    /// Reads a fleet that is to be created, and checks its environment and its routes.
    pub(super) fn creation(
        &self,
        name: FleetName,
        fleet: Fleet,
    ) -> Result<(CreateFleet, FleetDefaults), Status> {
        self.check_shared_environment(&fleet.environment)?;
        let (create, defaults) = parse(name, fleet)?;
        self.check_models(&create.models, &create.secrets)?;
        self.check_new_keys(&create.fleet, &create.models)?;
        Ok((create, defaults))
    }

    /// Returns a creation that adopts the remains of its name, if the caller asks for that.
    pub(super) fn adopting(&self, create: CreateFleet, adopt: bool) -> CreateFleet {
        // Older rules always adopt, and cannot read the wish.
        CreateFleet { adopts: adopt && self.raft.rules() >= RULES_OF_LIVES, ..create }
    }

    pub(super) async fn fleet(&self, name: FleetName) -> Result<Fleet, Status> {
        let found = self
            .store
            .read(|state| state.fleets().get(&name).map(|fleet| convert::fleet(state, fleet)))
            .await?;
        found.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name)))
    }
}

#[fleet_proto::service]
impl FleetService for Api {
    async fn create_fleet(
        &self,
        request: CreateFleetRequest,
    ) -> Result<CreateFleetResponse, Status> {
        let id = &request.fleet_id;
        let name: FleetName =
            id.parse().map_err(|e| invalid_field("INVALID_NAME", "fleet_id", id, e))?;
        let mut fleet = request.fleet.clone().unwrap_or_default();
        let bundles = self.receive_files(&name, Some(&mut fleet), Vec::new())?;
        let (create, _) = self.creation(name.clone(), fleet)?;
        self.store_bundles(bundles).await?;
        let operation = Operation::CreateFleet(self.adopting(create, request.adopt));
        self.store.change(&request.request_id, &request, operation).await?;
        let key = idempotency(&request.request_id, &request)?;
        let made = |state: &State| {
            let fleet = state.fleets().get(&name);
            let own = fleet.filter(|it| is_made_by(state, key.as_ref(), it.created))?;
            Some(convert::fleet(state, own))
        };
        let fleet: Option<Fleet> = self.store.read(made).await?;
        let fleet = fleet.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name)))?;
        Ok(CreateFleetResponse { fleet: Some(fleet) })
    }

    async fn get_fleet(&self, request: GetFleetRequest) -> Result<GetFleetResponse, Status> {
        let name = resource::parse_fleet("name", &request.name)?;
        let describe = |state: &State| {
            state.fleets().get(&name).map(|fleet| GetFleetResponse {
                fleet: Some(convert::fleet(state, fleet)),
                suspend_time: state.suspension(&name).map(|it| convert::timestamp(it.since)),
                suspend_message: state
                    .suspension(&name)
                    .map(|it| it.message.clone())
                    .unwrap_or_default(),
                bounds_used: bounds::used(state, fleet),
                route_health: route_problems::health(state, &self.meters, &self.links, fleet),
            })
        };
        let found: Option<GetFleetResponse> = self.store.read(describe).await?;
        found.ok_or_else(|| from_rejection(&Rejection::FleetUnknown(name)))
    }

    async fn get_files(&self, request: GetFilesRequest) -> Result<GetFilesResponse, Status> {
        let files = Some(self.stored_files(request).await?);
        Ok(GetFilesResponse { files })
    }

    async fn list_fleets(
        &self,
        caller: Caller,
        request: ListFleetsRequest,
    ) -> Result<ListFleetsResponse, Status> {
        let labels = convert::parse_labels("labels", request.labels)?;
        let mut page = Page::new(request.page_size, &request.page_token)?;
        let start = page.start(|name| resource::parse_fleet("page_token", name))?;
        self.store
            .read(|state| {
                let fleets = state.fleets().range((start, Bound::Unbounded));
                let fleets =
                    fleets.filter(|(name, it)| caller.sees(name) && it.labels.have(&labels));
                page.fill(fleets.map(|(_, fleet)| convert::fleet(state, fleet)));
            })
            .await?;
        let (fleets, next_page_token) = page.finish(|fleet| &fleet.name);
        Ok(ListFleetsResponse { fleets, next_page_token })
    }

    async fn delete_fleet(
        &self,
        request: DeleteFleetRequest,
    ) -> Result<DeleteFleetResponse, Status> {
        let fleet = resource::parse_fleet("name", &request.name)?;
        let operation = Operation::DeleteFleet(DeleteFleet { fleet: fleet.clone() });
        let done = revision_of(self.store.change(&request.request_id, &request, operation).await?);
        Ok(self.raft.read(|state| {
            match state.endings(&fleet).iter().rfind(|it| it.purge == 0 && it.revision == done) {
                Some(ending) => DeleteFleetResponse {
                    grant_ids: Vec::new(),
                    secret_ids: texts(&ending.secrets),
                    ended_grant_ids: texts(&ending.grants),
                },
                // Rules before version 14 note no ending. The name may be that of a successor.
                None if state.fleets().contains_key(&fleet) => DeleteFleetResponse::default(),
                None => remains(state, &fleet),
            }
        }))
    }

    async fn purge_fleet(&self, request: PurgeFleetRequest) -> Result<PurgeFleetResponse, Status> {
        let fleet: FleetName = resource::parse_fleet("name", &request.name)?;
        // Rules before version 14 note no ending, so only the first call can name the remains.
        let mut left: DeleteFleetResponse = DeleteFleetResponse::default();
        let mut done: Option<Revision> = self.store.done_at(&request.request_id, &request).await?;
        if done.is_none() {
            left = self.store.read(|state| remains(state, &fleet)).await?;
            let purge = PurgeFleet { fleet: fleet.clone(), agents: request.agents };
            let outcome =
                self.store.change(&request.request_id, &request, Operation::PurgeFleet(purge));
            done = Some(revision_of(outcome.await?));
        }
        let result = self.store.read(|state| {
            // A call that has found a purge under way has the result of that purge.
            let is_own = |it: &&Ending| it.purge > 0 && Some(it.revision) <= done;
            let ending: Option<&Ending> = state.endings(&fleet).iter().rfind(is_own);
            let result: PurgeFleetResponse = self.purge_result(state, &fleet, ending);
            let DeleteFleetResponse { grant_ids, secret_ids, .. } = left;
            if ending.is_some() {
                result
            } else {
                PurgeFleetResponse { grant_ids, secret_ids, ..result }
            }
        });
        result.await
    }
}
