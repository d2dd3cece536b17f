//! Creates a fleet with the definitions of another fleet.
//!
//! Problem: the other fleet may belong to another owner, whose keys, accounts and guests must not
//! reach the new owner.
//!
//! Choice: the copy is an ordinary creation from definitions. Values of secrets and HOMEs are tied
//! to the fleet's name, so they stay behind. This file removes what the definitions say of persons.

use std::collections::{BTreeMap, BTreeSet};

use fleet_core::{Lifecycle, Rejection, State};
use fleet_manifest::words::secrets::plain_keys;
use fleet_proto::{
    convert::{api as convert, files},
    error::{from_rejection, invalid_field, status},
    resource,
    v1::{self, CopyFleetRequest, CopyFleetResponse, PlannedFleet, bot::Audience},
};
use fleet_types::FleetName;
use tonic::{Code, Status};

use super::Service;

/// Endings of the names of variables that usually hold credentials.
const SECRET_ENDINGS: [&str; 4] = ["TOKEN", "KEY", "SECRET", "PASSWORD"];

fn refuse(why: String) -> Status {
    status(Code::FailedPrecondition, "FLEET_NOT_COPIED", why, &[])
}

/// Refuses the name of a deleted fleet whose remains the new owner would inherit.
fn check_unused(state: &State, name: &FleetName) -> Result<(), Status> {
    let has_remains = state.fleet_secrets(name).next().is_some()
        || state.grants_for(name).next().is_some()
        || state.notifiers_of(Some(name)).next().is_some()
        || state.homes().any(|home| home.agent.fleet == *name);
    // For an existing fleet, the creation tells a repeated request from a taken name.
    if has_remains && !state.fleets().contains_key(name) {
        return Err(refuse(format!(
            "the name {name} has secrets, grants, notifiers or HOMEs already: choose another name, \
             or erase them with `fleet-cluster fleet delete {name} --purge`"
        )));
    }
    Ok(())
}

struct Copier<'a> {
    state: &'a State,
    source: &'a FleetName,
    request: &'a CopyFleetRequest,
    /// The keys that hold credentials in the configurations of the runtimes.
    secret_forms: Vec<v1::SecretReferences>,
    /// Digests of the sets of files that the copy states already.
    stated: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

impl Copier<'_> {
    /// Gives the first reference to a set of files its contents.
    fn fill(&mut self, set: &mut Option<v1::FileSet>) {
        if let Some(bundle) = self.state.bundle(self.source, files::digest_of(set.as_ref()))
            && self.stated.insert(bundle.digest.clone())
        {
            *set = Some(files::for_request(bundle));
        }
    }

    /// Refuses credentials in plain text, which a copy would hand to the new owner.
    fn check_plain(
        &mut self,
        config: &str,
        variables: &BTreeMap<String, String>,
    ) -> Result<(), Status> {
        let in_config = self.secret_forms.iter().flat_map(|form| plain_keys(config, Some(form)));
        let is_secret = |name: &&String| SECRET_ENDINGS.iter().any(|end| name.ends_with(end));
        if let Some(key) = in_config.chain(variables.keys().filter(is_secret).cloned()).next() {
            return Err(refuse(format!(
                "fleet {} has {key} in plain text, and the copy would get that value: first make \
                 it a secret, with `fleet-cluster secret move` or --secret-env",
                self.source
            )));
        }
        if !config.is_empty() || !variables.is_empty() {
            let text =
                "`config` and `environment` are copied as they are: check them for ids of persons";
            self.warnings.insert(text.into());
        }
        Ok(())
    }

    fn bot(&mut self, bot: &mut v1::Bot) -> Result<(), Status> {
        self.fill(&mut bot.skills);
        for (name, _) in bot.channels.iter().filter(|(_, it)| !it.account.is_empty()) {
            self.warnings
                .insert(format!("the channel {name} is left out, because it names an account"));
        }
        bot.channels.retain(|_, channel| channel.account.is_empty());
        let needs_id = bot.audience() != Audience::Everyone;
        for (name, channel) in &mut bot.channels {
            channel.invited.clear();
            channel.groups.clear();
            channel.me = self.request.owner_ids.get(name).cloned().into_iter().collect();
            if needs_id && channel.me.is_empty() {
                let why = format!(
                    "a bot would answer nobody, because ids are not copied: state the new owner's \
                     id at {name} (--owner-id {name}=ID)"
                );
                return Err(invalid_field("BOT_INVALID", "owner_ids", name, why));
            }
        }
        Ok(())
    }

    fn agent(&mut self, agent: &fleet_core::Agent) -> Result<v1::CreateAgentRequest, Status> {
        let mut spec = convert::agent(self.state, agent).spec.unwrap_or_default();
        self.check_plain(&spec.config_json, &spec.environment)?;
        self.fill(&mut spec.files);
        if let Some(bot) = &mut spec.bot {
            self.bot(bot)?;
        }
        Ok(v1::CreateAgentRequest {
            agent_id: agent.id.agent.to_string(),
            agent: Some(Box::new(v1::Agent { spec: Some(spec), ..Default::default() })),
            ..Default::default()
        })
    }

    /// Points the fleet's references to itself at the copy, and drops other callers.
    fn redirect(&mut self, fleet: &mut v1::Fleet) {
        let new = &self.request.fleet_id;
        for caller in std::mem::take(&mut fleet.callers) {
            if caller == self.source.as_str() {
                fleet.callers.push(new.clone());
            } else {
                self.warnings.insert(format!("the caller {caller} is left out"));
            }
        }
        for route in fleet.models.values_mut() {
            if let Some(agent) = route.target_agent.strip_prefix(&format!("{}/", self.source)) {
                route.target_agent = format!("{new}/{agent}");
            }
        }
    }

    fn fleet(&mut self) -> Result<PlannedFleet, Status> {
        let Self { state, source, .. } = *self;
        let unknown = || from_rejection(&Rejection::FleetUnknown(source.clone()));
        let record = state.fleets().get(source).ok_or_else(unknown)?;
        // These fields change without an edit, and a repeated request must have the same content.
        let mut fleet = v1::Fleet {
            revision: 0,
            in_force: None,
            unique_id: String::new(),
            ..convert::fleet(state, record)
        };
        self.check_plain(&fleet.config_json, &fleet.environment)?;
        self.fill(&mut fleet.files);
        self.redirect(&mut fleet);
        if state.has_change(record, |it| it.is_unfinished()) {
            self.warnings
                .insert(format!("the copy has the values of an unfinished change of {source}"));
        }
        if state.schedules().keys().any(|(fleet, _)| fleet == source) {
            self.warnings.insert("schedules are left out".into());
        }
        let agents = state.fleet_agents(source).filter(|it| it.lifecycle == Lifecycle::Live);
        let requests = agents.map(|agent| self.agent(agent)).collect::<Result<_, _>>()?;
        Ok(PlannedFleet {
            fleet_id: self.request.fleet_id.clone(),
            fleet: Some(fleet),
            requests,
            adopt: false,
        })
    }
}

/// Refuses an id for a channel that no bot of the copy has, because the id would have no effect.
fn check_channels(request: &CopyFleetRequest, planned: &PlannedFleet) -> Result<(), Status> {
    let bots =
        planned.requests.iter().filter_map(|it| it.agent.as_ref()?.spec.as_ref()?.bot.as_ref());
    let channels: BTreeSet<&String> = bots.flat_map(|bot| bot.channels.keys()).collect();
    let Some(unknown) = request.owner_ids.keys().find(|it| !channels.contains(it)) else {
        return Ok(());
    };
    let why = format!("no bot of the copy has the channel {unknown:.20}: choose from {channels:?}");
    Err(invalid_field("BOT_INVALID", "owner_ids", unknown, why))
}

impl Service {
    pub(super) async fn copy(
        &self,
        request: CopyFleetRequest,
    ) -> Result<CopyFleetResponse, Status> {
        let source = resource::parse_fleet("name", &request.name)?;
        let id = &request.fleet_id;
        let name: FleetName =
            id.parse().map_err(|e| invalid_field("INVALID_NAME", "fleet_id", id, e))?;
        let runtimes = self.api.runtimes.names().filter_map(|name| self.api.runtimes.get(name));
        let secret_forms = runtimes.filter_map(|it| it.outline().secret_references).collect();
        let copied = self.api.store.read(|state| {
            check_unused(state, &name)?;
            let mut copier = Copier {
                state,
                source: &source,
                request: &request,
                secret_forms,
                stated: BTreeSet::new(),
                warnings: BTreeSet::new(),
            };
            copier.fleet().map(|planned| (planned, copier.warnings))
        });
        let (planned, warnings) = copied.await??;
        check_channels(&request, &planned)?;
        let creation = v1::CreateFleetsAndAgentsRequest {
            fleets: vec![planned],
            request_id: request.request_id,
            allow_overcommit: request.allow_overcommit,
        };
        self.api.create_together(creation).await?;
        let summary = self.api.raft.read(|state| self.summary(state, &name));
        Ok(CopyFleetResponse { summary, warnings: warnings.into_iter().collect() })
    }
}
