//! `fleet.v1.ManifestService`.
//!
//! The service runs the crate `fleet-manifest` with a client that has the caller's credential. So
//! the gate checks and audits each step, and a grant that ends stops the remaining steps.
//!
//! - `admission.rs` limits the memory and the processor time that these calls take from the leader.
//! - `claims.rs` orders the applies of a fleet, and `waits.rs` asks for the verdicts.
//! - `fleet_export.rs` collects all data of a fleet in an `archive.rs`.

mod admission;
mod archive;
mod claims;
mod fleet_export;
mod waits;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use fleet_client::{Client, GrantToken, IF_IDS, Relay, Sender, is_unanswered};
use fleet_control::{auth::caller::Caller, proposer::stated_ids};
use fleet_core::Role;
use fleet_manifest::{
    Refusal, Session,
    apply::{self, Rollout},
    export,
    format::{self, Attached, Contents, Limits},
    plan::{self, Line, Options, Plan},
};
use fleet_proto::{
    convert::api::{count, voter},
    error::{invalid_field, status},
    resource,
    v1::{
        ApplyManifestRequest, ApplyManifestResponse, ClaimFleetsRequest, ClaimFleetsResponse,
        ExportFleetRequest, ExportManifestRequest, ExportManifestResponse, ManifestFile, Member,
        PlanManifestRequest, PlanManifestResponse, manifest_service_server::ManifestService,
    },
};
use fleet_text::Text;
use fleet_types::limits::{
    MANIFEST_CALL_BYTES_MAX, MANIFEST_CALL_READ_BYTES_MAX, TRIAL_SECONDS_MAX,
};
use prost::Message;
use tonic::{Code, Request, Status};

use self::{
    admission::{Admission, Share, Turn},
    waits::Verdicts,
};
use crate::Api;

/// Time for which a step looks for a leader.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time for the waits of a call that states none, in seconds.
const TIMEOUT_S: u32 = 3_600;
/// Longest time that a call may state, in seconds.
const TIMEOUT_S_MAX: u32 = 7 * 86_400;
/// Most notes in a response.
const NOTES_MAX: usize = 200;
/// Longest note, in characters. A note may repeat a name of the manifest before it is checked.
const NOTE_CHARS_MAX: usize = 2_000;
/// Most fleets that an export names.
const NAMES_MAX: usize = 1_000;

/// The service.
pub(super) struct Manifests {
    api: Arc<Api>,
    admission: Arc<Admission>,
}

/// The warnings and remarks for a response.
#[derive(Default)]
struct Notes(Mutex<Vec<String>>);

impl Notes {
    fn add(&self, line: &str) {
        let mut all = self.0.lock().expect("no holder panics");
        if all.len() < NOTES_MAX {
            all.push(line.chars().take(NOTE_CHARS_MAX).collect());
        }
    }

    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock().expect("no holder panics"))
    }
}

/// An admitted call.
struct Call {
    client: Client,
    share: Share,
    notes: Arc<Notes>,
}

fn as_status(Refusal { code, reason, text, metadata }: Refusal) -> Status {
    let pairs: Vec<(&str, &str)> =
        metadata.iter().map(|(key, value)| (*key, value.as_str())).collect();
    status(code, &reason, text, &pairs)
}

fn refused(error: anyhow::Error) -> Status {
    as_status(Refusal::of(&error))
}

fn unfinished(mut refusal: Refusal) -> Status {
    // Reasons like NO_LEADER would otherwise tell a client that the earlier steps had no effect.
    if is_unanswered(&Status::new(refusal.code, "")) {
        refusal.metadata.push(("outcome", "unknown".into()));
    }
    as_status(refusal)
}

fn check_size(bytes: usize) -> Result<(), Status> {
    if bytes <= MANIFEST_CALL_BYTES_MAX {
        return Ok(());
    }
    let why = format!(
        "the manifest has {bytes} bytes, and one call takes at most {MANIFEST_CALL_BYTES_MAX}: \
         make a call for each fleet, or use the command line"
    );
    Err(status(Code::InvalidArgument, "MANIFEST_TOO_LARGE", why, &[]))
}

fn parse_seconds(
    field: &str,
    stated: Option<prost_types::Duration>,
    most: u32,
) -> Result<Option<u32>, Status> {
    let Some(stated) = stated else { return Ok(None) };
    let valid = u32::try_from(stated.seconds).ok().filter(|seconds| (1..=most).contains(seconds));
    valid.map(Some).ok_or_else(|| {
        let value = format!("{}s", stated.seconds);
        invalid_field("MANIFEST_INVALID", field, &value, format!("use 1s to {most}s, not {value}"))
    })
}

fn session<'a>(client: &'a Client, note: fleet_manifest::Note<'a>) -> Session<'a> {
    // The steps of the response say the same as the progress.
    Session::new(client, note, &drop).reading_at_most(MANIFEST_CALL_READ_BYTES_MAX)
}

/// Reads a manifest with its files. Returns its fleets, and the memory for their plan in bytes.
fn read(
    text: String,
    files: Vec<ManifestFile>,
    notes: &Notes,
) -> anyhow::Result<(Vec<Contents>, usize)> {
    let mut attached = Attached::new(files)?;
    let text = Text::from_bytes("manifest".into(), text.into_bytes());
    let loaded = format::load([text], Limits::OF_CALL, &|line| notes.add(&line))?;
    let fleets = loaded.fleets.into_iter().map(|fleet| fleet.with_files(&mut attached));
    let fleets = fleets.collect::<anyhow::Result<Vec<Contents>>>()?;
    let files_bytes: usize = fleets.iter().map(Contents::files_bytes).sum();
    Ok((fleets, loaded.memory_bytes + files_bytes))
}

impl Call {
    /// Reads a manifest. Other manifests wait while the turn is held.
    async fn read(
        &mut self,
        text: String,
        files: Vec<ManifestFile>,
    ) -> Result<(Vec<Contents>, Turn), Status> {
        check_size(text.len())?;
        let turn = self.share.turn().await;
        let notes = self.notes.clone();
        let (fleets, bytes) =
            turn.compute(move || read(text, files, &notes).map_err(refused)).await?;
        self.share.resize(bytes)?;
        Ok((fleets, turn))
    }
}

impl Manifests {
    pub(super) fn new(api: Arc<Api>) -> Self {
        Self { api, admission: Arc::default() }
    }

    /// Admits a call, and gives it a client that has exactly the rights of its caller. A step
    /// that no node can serve is repeated for `patience`.
    fn admit(&self, request: &Request<impl Message>, patience: Duration) -> Result<Call, Status> {
        let caller = Caller::of(request)?;
        let header = request.metadata().get("authorization").and_then(|it| it.to_str().ok());
        let token: Option<GrantToken> = header.and_then(|it| it.split_once(' ')?.1.parse().ok());
        let name = caller.name();
        let sender = match (&caller, &token) {
            (Caller::Grant(_), Some(token)) => Sender::Grant(token),
            (Caller::Certificate | Caller::Root(_), _) => Sender::Certificate(&name),
            (Caller::Grant(_) | Caller::Agent(_), _) => {
                return Err(Status::internal("the gate has admitted a call without a credential"));
            }
        };
        let share =
            self.admission.admit(caller.first_fleet().cloned(), request.get_ref().encoded_len())?;
        let voters: Vec<Member> = self.api.raft.read(|state| {
            let voters = state.nodes().values().filter(|node| node.role == Role::Voter);
            voters.map(|node| voter(node.id, &node.address)).collect()
        });
        let client = Relay::new(&self.api.identity, &voters)?.client(sender, patience);
        Ok(Call { client, share, notes: Arc::default() })
    }
}

#[fleet_proto::service]
impl ManifestService for Manifests {
    async fn plan_manifest(
        &self,
        request: Request<PlanManifestRequest>,
    ) -> Result<PlanManifestResponse, Status> {
        let mut call = self.admit(&request, STEP_TIMEOUT)?;
        let PlanManifestRequest {
            manifest,
            files,
            allow_overcommit,
            prune,
            reset,
            retry,
            adopt,
            if_absent,
        } = request.into_inner();
        let options = Options {
            allow_overcommit,
            prune: prune.map(|it| it as usize),
            reset,
            retry,
            adopt,
            if_absent,
        };
        let (fleets, _turn) = call.read(manifest, files).await?;
        let note = |line: String| call.notes.add(&line);
        let Plan { lines, unstated_count, unstated_values, reviewed } =
            plan::plan(&session(&call.client, &note), &fleets, options).await.map_err(refused)?;
        Ok(PlanManifestResponse {
            has_changes: lines.iter().any(Line::is_change),
            steps: lines.into_iter().map(Into::into).collect(),
            notes: call.notes.take(),
            unstated_count: count(unstated_count),
            unstated_values,
            reviewed_plan: reviewed.to_string(),
        })
    }

    async fn apply_manifest(
        &self,
        request: Request<ApplyManifestRequest>,
    ) -> Result<ApplyManifestResponse, Status> {
        let mut call = self.admit(&request, STEP_TIMEOUT)?;
        let request = request.into_inner();
        let timeout = parse_seconds("timeout", request.timeout, TIMEOUT_S_MAX)?;
        let rollout = Rollout {
            at_once: request.at_once,
            trial_seconds: parse_seconds("trial", request.trial, TRIAL_SECONDS_MAX)?,
            no_wait: request.no_wait,
            prune_each_fleet: request.prune_each_fleet,
            request_id: request.request_id,
            reviewed: (!request.reviewed_plan.is_empty())
                .then(|| request.reviewed_plan.parse())
                .transpose()
                .map_err(as_status)?,
        };
        let prune = request.prune.map(|it| it as usize);
        let options = Options {
            allow_overcommit: request.allow_overcommit,
            prune,
            reset: request.reset,
            retry: request.retry,
            adopt: request.adopt,
            if_absent: request.if_absent,
        };
        let (fleets, turn) = call.read(request.manifest, request.files).await?;
        drop(turn);
        let note = |line: String| call.notes.add(&line);
        let session = session(&call.client, &note);
        let waits = Verdicts::new(&call.client, &call.share, &note, timeout.unwrap_or(TIMEOUT_S));
        let steps = apply::carry_out(&session, fleets, options, &rollout, &waits);
        let ids: Vec<String> = stated_ids().iter().map(ToString::to_string).collect();
        let applied = IF_IDS.scope(ids, steps).await.map_err(refused)?;
        if let Some(failure) = applied.failure().filter(|_| !request.return_failures) {
            return Err(unfinished(failure));
        }
        Ok(ApplyManifestResponse {
            fleets: applied.results(),
            steps: applied.lines.into_iter().map(Into::into).collect(),
            notes: call.notes.take(),
        })
    }

    async fn claim_fleets(
        &self,
        caller: Caller,
        request: ClaimFleetsRequest,
    ) -> Result<ClaimFleetsResponse, Status> {
        self.api.claim(&caller, request).await
    }

    type ExportFleetStream = fleet_export::Parts;

    async fn export_fleet(
        &self,
        request: Request<ExportFleetRequest>,
    ) -> Result<fleet_export::Parts, Status> {
        let fleet = resource::parse_fleet("name", &request.get_ref().name)?;
        let call = self.admit(&request, fleet_export::PATIENCE)?;
        let may_lack_deleted: bool = request.get_ref().without_deleted_agents;
        self.begin_export(call, fleet, may_lack_deleted).await
    }

    async fn export_manifest(
        &self,
        request: Request<ExportManifestRequest>,
    ) -> Result<ExportManifestResponse, Status> {
        let call = self.admit(&request, STEP_TIMEOUT)?;
        let ExportManifestRequest { names, in_force, as_json } = request.into_inner();
        if names.len() > NAMES_MAX {
            let why = format!("name at most {NAMES_MAX} fleets, or none for all");
            return Err(invalid_field(
                "MANIFEST_TOO_LARGE",
                "names",
                &names.len().to_string(),
                why,
            ));
        }
        let parse = |name: &String| resource::parse_fleet("names", name).map(|it| it.to_string());
        let names: Vec<String> = names.iter().map(parse).collect::<Result<_, _>>()?;
        let turn = call.share.turn().await;
        let note = |line: String| call.notes.add(&line);
        let file =
            export::read(&session(&call.client, &note), &names, in_force).await.map_err(refused)?;
        let write = move || {
            // The writers build a tree of many times this size.
            check_size(serde_json::to_vec(&file).map_or(0, |compact| compact.len()))?;
            export::write(&file, as_json).map_err(refused)
        };
        let manifest = turn.compute(write).await?;
        check_size(manifest.len())?;
        Ok(ExportManifestResponse { manifest, notes: call.notes.take() })
    }
}
