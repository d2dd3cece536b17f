//! Creates and changes fleets and agents, so that they are as a manifest says.
//!
//! A run compares, claims its fleets, and takes the steps. Nothing happens if the dry run has found
//! a fault. If another apply writes meanwhile and does not contradict this one, the run compares
//! again, and does what is left.
//!
//! `round.rs` orders the steps of all fleets, `steps.rs` takes those of one fleet, and `results.rs`
//! sums them up. `room.rs` comes first if the bounds of a fleet do not hold all steps at once.

mod results;
mod room;
mod round;
mod steps;

use std::collections::BTreeSet;

use anyhow::Result;
use fleet_client::{PLANNED_AT, request_id};
use fleet_proto::v1::{
    FleetClaim, WaitForAgentsRequest, manifest_step::Kind, wait_for_agents_request::Goal,
};
use fleet_types::limits::AGENTS_PER_PLAN_MAX;
use futures::future::BoxFuture;
use tonic::Code;

pub use self::results::Applied;
use crate::{
    format::Contents,
    plan::{
        Line, Options, Rehearsal, ReviewedPlan,
        claims::{Claims, Digests},
        name_taken, prune, rehearse_all,
    },
    refusal::Refusal,
    session::Session,
};

/// Most comparisons of one run. Each other apply of the same fleet can cost a few.
const ROUNDS_MAX: usize = 200;

/// Reason of the refusal for values that belong to a stopped change.
pub const CHANGE_FAILED: &str = "CHANGE_FAILED";

/// The options of `apply` beside those of its dry run.
pub struct Rollout {
    /// Most agents of a fleet that a change takes down at the same time; 0 for the default.
    pub at_once: u32,
    /// Time for which a new or changed agent must stay ready, in seconds.
    pub trial_seconds: Option<u32>,
    /// True if only a deletion waits for the steps before it.
    pub no_wait: bool,
    /// True if a fleet is pruned even if another fleet fails.
    pub prune_each_fleet: bool,
    /// Idempotency key; empty for none.
    pub request_id: String,
    /// The only steps that the run may take.
    pub reviewed: Option<ReviewedPlan>,
}

/// A change that brings values of the manifests to agents.
pub struct Begun {
    /// Name of the fleet.
    pub fleet: String,
    /// Number of the change.
    pub number: u64,
}

/// Asks `WaitService` for its verdicts. The implementor sets the timeout, and shows the progress.
pub trait Waits: Sync {
    /// Waits until the run may compare. The permission ends when the result is dropped.
    fn turn(&self) -> BoxFuture<'_, Box<dyn Send>> {
        Box::pin(async { Box::new(()) as Box<dyn Send> })
    }

    /// Waits until a change has succeeded.
    fn change(&self, change: Begun) -> BoxFuture<'_, Result<(), Refusal>>;

    /// Tells the user that changes go on without a wait.
    fn leave(&self, changes: &[Begun]);

    /// Waits until agents have reached a goal.
    fn agents(&self, request: WaitForAgentsRequest) -> BoxFuture<'_, Result<(), Refusal>>;
}

/// Waits until deleted agents are gone.
pub async fn wait_gone(waits: &dyn Waits, names: &[String]) -> Result<()> {
    for names in names.chunks(AGENTS_PER_PLAN_MAX) {
        let goal = Goal::Deleted.into();
        waits
            .agents(WaitForAgentsRequest { names: names.to_vec(), goal, ..Default::default() })
            .await?;
    }
    Ok(())
}

/// Fails if the dry run has found a fault.
fn check_no_fault(rehearsal: &Rehearsal) -> Result<()> {
    let Some(mut refusal) = rehearsal.refusal() else { return Ok(()) };
    refusal.text.push_str("\nnothing was created or changed");
    let missing = rehearsal.missing();
    if !missing.is_empty() {
        refusal.text.push_str(&format!(", so these are still missing: {missing}"));
    }
    Err(refusal.into())
}

/// One call of `apply`.
struct Run<'a> {
    session: &'a Session<'a>,
    waits: &'a dyn Waits,
    options: Options,
    rollout: &'a Rollout,
    /// The fleets that no other apply has taken.
    fleets: Vec<Contents>,
    digests: Digests,
    all_digests: Digests,
    /// The idempotency key, until the cluster has stored it.
    request_id: &'a str,
    /// The agents and schedules whose number the caller has confirmed.
    prunable: BTreeSet<String>,
    /// True once the run has made room, which has changed the subjects of a reviewed plan.
    has_made_room: bool,
    /// True if the run may only create fleets, and no earlier call with its key can have done so.
    wants_new_names: bool,
    applied: Applied,
}

impl Run<'_> {
    /// Gives up the fleets whose claims show that another manifest has overtaken this one.
    fn drop_overtaken(&mut self, claims: &mut Claims, is_lost: impl Fn(&FleetClaim) -> bool) {
        for (name, _) in claims.by_fleet.extract_if(.., |_, it| is_lost(it)) {
            self.digests.by_fleet.remove(&name);
            self.fleets.retain(|it| it.stated.name != name);
            let is_created = |line: &Line| line.kind == Kind::CreateFleet && line.name == name;
            if self.wants_new_names && !self.applied.lines.iter().any(is_created) {
                self.applied.fleets.insert(name.clone(), Err(name_taken(&name)));
            } else {
                self.applied.note_overtaken(name);
            }
        }
    }

    /// Makes the dry run, and fails unless the caller has allowed all its steps.
    async fn compare(&mut self, session: &Session<'_>, claims: &Claims) -> Result<Rehearsal> {
        let _turn = self.waits.turn().await;
        let rehearsal = Box::pin(rehearse_all(session, &self.fleets, self.options)).await?;
        rehearsal.check_absent(|name| {
            claims.by_fleet.get(name).is_some_and(|it| it.held && it.created_under_claim)
        })?;
        let unstated = prune::all(&rehearsal.compared);
        // An earlier call may have pruned some fleets.
        let is_continued = self.rollout.prune_each_fleet
            && claims.revision.is_some()
            && claims.by_fleet.values().all(|it| it.held)
            && Some(unstated.len()) <= self.options.prune;
        match self.rollout.reviewed.as_ref().filter(|_| !self.has_made_room) {
            Some(plan) => plan.check(&rehearsal, &self.all_digests, claims)?,
            None if is_continued || unstated.is_subset(&self.prunable) => {}
            None => prune::check(&rehearsal.compared, self.options.prune)?,
        }
        self.prunable = unstated;
        check_no_fault(&rehearsal)?;
        Ok(rehearsal)
    }

    /// Compares, claims and takes the steps. Returns false if the comparison was outdated.
    async fn round(&mut self, comparing: &Session<'_>, seen: &Claims) -> Result<bool> {
        let rehearsal = match self.compare(comparing, seen).await {
            Ok(rehearsal) => rehearsal,
            // A dry run beside another apply can find faults that the manifest does not have.
            Err(error) => {
                return match self.digests.claims(self.session, None, "").await {
                    Ok(now) if now.by_fleet != seen.by_fleet => Ok(false),
                    _ => Err(error),
                };
            }
        };
        let mut taken = Claims::default();
        if seen.revision.is_some() {
            taken = self
                .digests
                .claims(self.session, seen.revision, std::mem::take(&mut self.request_id))
                .await?;
        }
        if !taken
            .by_fleet
            .values()
            .zip(seen.by_fleet.values())
            .all(|(now, then)| now.held && now.write_revision == then.write_revision)
        {
            return Ok(false);
        }
        let steps = steps::Steps {
            session: self.session,
            waits: self.waits,
            rollout: self.rollout,
            stated: &self.fleets,
        };
        if let Some(fleet) = rehearsal.compared.iter().find(|it| it.lacks_room) {
            self.has_made_room = true;
            let room = Box::pin(steps.make_room(fleet, &mut self.applied.lines));
            return PLANNED_AT.scope(taken.revision, room).await.map(|()| false);
        }
        let is_final = PLANNED_AT
            .scope(taken.revision, Box::pin(steps.round(rehearsal, &mut self.applied)))
            .await;
        if is_final && let Some(planned_at) = taken.revision {
            // The waits may have judged the agents of another manifest.
            let mut now = self.digests.claims(self.session, None, "").await?;
            self.drop_overtaken(&mut now, |it| {
                it.parts_revision.unwrap_or(it.since_revision) > planned_at
            });
            let own = now.by_fleet.into_iter();
            self.applied.unique_ids.extend(own.map(|(name, claim)| (name, claim.unique_id)));
        }
        Ok(is_final)
    }

    async fn rounds(&mut self) -> Result<()> {
        let session = self.session;
        let note = session.without_repeats();
        let mut claims = self.digests.claims(session, None, self.request_id).await?;
        claims.tell(session);
        let began = claims.first_revision.or(claims.revision).unwrap_or_default();
        if claims.first_revision.is_some() {
            self.request_id = "";
            self.wants_new_names = false;
        }
        if claims.revision.is_none() && !self.request_id.is_empty() {
            session.note("warning: the key has no effect until all voters are upgraded".into());
        }
        for _ in 0..ROUNDS_MAX {
            self.drop_overtaken(&mut claims, |it| {
                !it.held && it.rival_revision.unwrap_or(it.since_revision) > began
            });
            let has_lost_all = self.fleets.is_empty() && !self.applied.is_empty();
            if has_lost_all || self.round(&session.anew(&note), &claims).await? {
                return Ok(());
            }
            claims = self.digests.claims(session, None, "").await?;
        }
        let text = "others keep changing these fleets: apply again [ETAG_OUTDATED]";
        Err(Refusal::new(Code::Aborted, "ETAG_OUTDATED", text.into()).into())
    }
}

/// Applies manifests, and returns the result for each fleet.
///
/// # Errors
/// When the run has ended before its first step, as after a fault in the dry run.
pub async fn carry_out(
    session: &Session<'_>,
    fleets: Vec<Contents>,
    options: Options,
    rollout: &Rollout,
    waits: &dyn Waits,
) -> Result<Applied> {
    let mut digests = Digests::of(&fleets, options.reset);
    // These options write what the manifest does not state, or allow no other manifest in between.
    if options.prune.is_none() && !options.reset && !options.if_absent && rollout.reviewed.is_none()
    {
        digests.claim_only_parts(&fleets);
    }
    let all_digests = digests.clone();
    if options.if_absent {
        // Two customers may send equal manifests, and only one of them may get the fleet.
        let key = Some(rollout.request_id.clone()).filter(|it| !it.is_empty());
        digests.tie_to(&key.unwrap_or_else(request_id));
    }
    let mut run = Run {
        session,
        waits,
        options,
        rollout,
        fleets,
        all_digests,
        digests,
        request_id: &rollout.request_id,
        prunable: BTreeSet::new(),
        has_made_room: false,
        wants_new_names: options.if_absent,
        applied: Applied::default(),
    };
    match Box::pin(run.rounds()).await {
        Err(error) if run.applied.is_empty() && !run.has_made_room => return Err(error),
        Err(error) => run.applied.note_end(run.digests.by_fleet.into_keys(), &error.into()),
        Ok(()) => {}
    }
    Ok(run.applied)
}
