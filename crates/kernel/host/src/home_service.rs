//! gRPC service with which other nodes copy the HOMEs on this node.
//!
//! A call goes through these steps:
//!
//! 1. Check the leader's permission for the caller, and again before each message with changes.
//! 2. Find out what the caller's copy has: from the last answer, or from the caller's list.
//! 3. Read what differs, while the agent stands still for some milliseconds, and send it.
//! 4. Remember what the copy has now. After a failure, remember what it had before.

use std::{
    cell::Cell,
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, Instant, SystemTime},
};

use fleet_home::{
    Abilities, Index, OpenState, Pace, Round, Source, SourceError, permission::Permission,
};
use fleet_proto::{
    convert::host::parse_agent,
    error::status,
    home::{
        Change, ConfirmCopiesRequest, ConfirmCopiesResponse, FetchBuildRequest, FetchBuildResponse,
        RestingCopy, SyncEnd, SyncRequest, SyncResponse, SyncStart, UpdateCopyRequest,
        UpdateCopyResponse, home_copy_service_server::HomeCopyService, sync_request::Part,
    },
};
use fleet_runtime::{held_back, shares::apart};
use fleet_types::{AgentId, NodeId, Principal, StateNumber, limits::HOME_AGE_MAX_S};
use futures::{StreamExt, TryStreamExt, stream::BoxStream};
use prost::Message;
use tokio::{runtime::Handle, sync::mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::{
    homes::{
        arrival::age_max,
        copying::{BASE_UNKNOWN, HOME_MISSING, HOME_NOT_READ},
        demands::Run,
        pacing::{FROZEN_AGEING, Pacing},
        quiet::{Circumstances, Question, Quiet},
        served::Served,
        serving::{DOWNLOADED, Remembered, Serving},
        table::NodeHomes,
        turns::{Party, Turn, Turns},
        writes::EarlyRound,
    },
    host::{Host, standstill::Standstill},
};

/// Messages of an answer that wait for the network. A longer answer may have to wait for its
/// reader, and gives its turn up meanwhile.
const MESSAGES_WAITING: usize = 4;
/// Shortest pause between two awaited rounds that also compare a share of all files.
const SWEEP_PAUSE: Duration = Duration::from_secs(1);

/// Pause between two checks whether an acknowledgement waits for a queued round.
const AWAITED_POLL: Duration = Duration::from_millis(100);
/// Time after which a batch of confirmations looks at no more files, so that no copy grows old.
const LOOKING_MAX: Duration = Duration::from_secs(2);

/// Implementation of the service for one host.
pub struct HomeService {
    host: Host,
}

impl HomeService {
    /// Serves the HOMEs of `host`.
    pub fn new(host: Host) -> Self {
        Self { host }
    }
}

type Answers = mpsc::Sender<Result<SyncResponse, Status>>;

/// A permitted call.
struct Call {
    host: Host,
    agent: AgentId,
    start: SyncStart,
    reader: NodeId,
    /// Serial number of the round.
    serial: u64,
    copy: Remembered,
    answers: Answers,
    runtime: Handle,
    /// None while the call waits for another node.
    turn: Option<Turn>,
}

/// The facts that decide on the turn of a call.
struct Urgency<'a> {
    homes: &'a NodeHomes,
    start: &'a SyncStart,
    run: Run,
    party: Party,
}

impl<'a> Urgency<'a> {
    fn of(host: &'a Host, agent: &AgentId, start: &'a SyncStart, reader: NodeId) -> Self {
        let run: Run = (agent.clone(), start.generation);
        Self { homes: host.homes(), start, run, party: (agent.fleet.clone(), reader) }
    }

    fn turns(&self) -> &'a Turns {
        let Serving { rounds, first_rounds, .. } = &self.homes.serving;
        if self.start.is_first || is_for_history(self.start) { first_rounds } else { rounds }
    }

    /// Returns once somebody waits for the call.
    async fn awaited(&self) {
        let is_history: bool = is_for_history(self.start);
        while !self.start.inherits && (is_history || !self.homes.demands.is_awaited(&self.run)) {
            tokio::time::sleep(AWAITED_POLL).await;
        }
    }

    /// Sends a message, and holds no `turn` while it waits for the leader or the reader.
    async fn hand_over(
        &self,
        turn: &mut Option<Turn>,
        answers: &Answers,
        response: SyncResponse,
    ) -> io::Result<()> {
        let send = async {
            // A former keeper could otherwise hold a call open, and read later changes.
            if !self.homes.serving.is_named(&self.run.0, self.party.1).await {
                return Err(io::Error::other("the permission to read this HOME has ended"));
            }
            answers.send(Ok(response)).await.map_err(io::Error::other)
        };
        self.turns().wait_without(turn, &self.party, self.awaited(), send).await
    }
}

fn not_read(why: impl ToString) -> Status {
    refused(Code::Unavailable, HOME_NOT_READ, why.to_string())
}

/// Returns the node that calls.
fn reader_of<T>(request: &Request<T>) -> Result<NodeId, Status> {
    match request.extensions().get::<Principal>() {
        Some(Principal::Node(reader)) => Ok(*reader),
        _ => Err(Status::permission_denied("only nodes of the cluster may call this")),
    }
}

fn circumstances_of(host: &Host, agent: &AgentId) -> Circumstances {
    let homes = host.homes();
    let rest = host.resting(agent);
    let home = homes.home_label(agent);
    let used_at_ms = home.and_then(|home| homes.last_uses.of(home.uid));
    Circumstances { rest, home, copy: homes.copy(agent).map(|it| it.label), used_at_ms }
}

/// Returns whether the first copy of an agent should wait for the agent's first start, or with an
/// empty HOME for the starts of many other agents. This blocks.
///
/// An agent without a copy survives a loss only while it is younger than the allowed age of a copy.
fn awaits_first_start(host: &Host, agent: &AgentId) -> bool {
    let is_empty =
        || host.homes().of(agent).home().read_dir().is_ok_and(|mut it| it.next().is_none());
    host.assigned(agent).is_some_and(|it| {
        let [home, copy] = host.homes().standings(agent, it.uid);
        let has_no_round: bool = host.homes().numbers.last(agent, it.generation).round == 0;
        let is_new = it.home_source.is_none()
            && !it.expects_home
            && copy.is_none()
            && (home.is_none() || has_no_round && host.has_long_start_queue() && is_empty());
        it.run && is_new && age_max(&it).is_some_and(|age| age.as_secs() >= HOME_AGE_MAX_S.into())
    })
}

/// Returns whether a copy in the batch that `began` at this time needs no round. This blocks.
fn is_current(host: &Host, reader: NodeId, copy: &RestingCopy, began: Instant) -> bool {
    let homes = host.homes();
    let Ok(agent) = parse_agent(&copy.fleet, &copy.agent) else { return false };
    if copy.base == 0 {
        return awaits_first_start(host, &agent);
    }
    if !homes.serving.readers.includes(&agent, reader) {
        return false;
    }
    let circumstances = circumstances_of(host, &agent);
    let cpu_time_us = if circumstances.rest.is_none() { host.cpu_time_us(&agent) } else { None };
    let question =
        Question { copy: (agent.clone(), reader), base: copy.base, circumstances, cpu_time_us };
    let is_current = homes.serving.confirm(&question, began.elapsed() < LOOKING_MAX);
    if is_current && let Some((number, round)) = homes.serving.numbers_of(&question.copy, copy.base)
    {
        note_applied(host, &agent, reader, number);
        homes.demands.note_safe_round(&(agent, number.generation), reader, Some(round));
    }
    is_current
}

/// Notes that a reader has the state with this number, if that is a state of the present HOME.
fn note_applied(host: &Host, agent: &AgentId, reader: NodeId, number: StateNumber) {
    let homes = host.homes();
    if number.round > 0
        && homes.home_label(agent).is_some_and(|it| it.generation == number.generation)
    {
        homes.demands.note_applied_round(&(agent.clone(), number.generation), reader);
    }
}

fn refused(code: Code, reason: &str, message: String) -> Status {
    status(code, reason, message, &[])
}

/// Returns whether a call fetches an earlier state, which has nothing to do with the caller's copy.
fn is_for_history(start: &SyncStart) -> bool {
    !["", "home", "copy", DOWNLOADED].contains(&start.point.as_str())
        && start.base == 0
        && !start.inherits
}

/// Compresses a response.
fn pack(response: &SyncResponse) -> SyncResponse {
    let packed = lz4_flex::block::compress_prepend_size(&response.encode_to_vec());
    SyncResponse { packed, ..SyncResponse::default() }
}

impl Call {
    /// Waits for a turn, and answers the call.
    async fn answer_in_turn(mut self) {
        let urgency = Urgency::of(&self.host, &self.agent, &self.start, self.reader);
        let turn: Turn = urgency.turns().take(urgency.party.clone(), urgency.awaited()).await;
        self.turn = Some(turn);
        let answers: Answers = self.answers.clone();
        if let Ok(last) = apart(move || self.answer()).await {
            // This fails if the caller has gone, who then calls again.
            let _ = answers.send(last).await;
        }
    }

    /// Sends the difference, and remembers what the copy has then. Returns the last message. This
    /// blocks.
    fn answer(mut self) -> Result<SyncResponse, Status> {
        self.copy.early_round = None;
        self.copy.quiet = None;
        let sent: Result<SyncResponse, Status> =
            if self.start.point == DOWNLOADED { self.send_download() } else { self.send() };
        let last = sent.inspect_err(|status| {
            tracing::debug!(agent = %self.agent, reader = self.reader.0, %status, "a HOME is not copied");
        });
        // The agent has moved to the caller, so no further round follows.
        let has_left: bool = self.start.inherits
            && last.as_ref().is_ok_and(|it| it.end.is_some_and(|end| end.r#final));
        // A failed round leaves the index as it was, so that the next one need not read everything.
        // The index of an earlier state would replace that of the caller's copy.
        if self.copy.base != 0 && self.start.point.is_empty() && !has_left {
            self.host.homes().serving.remember(&self.agent, self.reader, self.copy);
        } else {
            // Dropping a large index takes long.
            let index: Index = self.copy.index;
            apart(move || drop(index));
        }
        last
    }

    /// Sends the HOME that this node has downloaded for the caller, and returns the last message.
    fn send_download(&mut self) -> Result<SyncResponse, Status> {
        let serving: &Serving = &self.host.homes().serving;
        let key: (AgentId, NodeId) = (self.agent.clone(), self.reader);
        let path: Option<PathBuf> =
            serving.downloads.lock().expect("no holder panics").get(&key).cloned();
        let path: PathBuf = path.ok_or_else(|| not_read("the restore has ended"))?;
        let round: Round =
            self.read(&path, path.metadata().map_err(not_read)?.uid(), None, false)?;
        let end: SyncEnd = SyncEnd {
            base: rand::random_range(1..=u64::MAX),
            generation: self.start.generation,
            line: rand::random_range(1..=u64::MAX),
            r#final: true,
            entries: round.entries,
            bytes: round.bytes,
            ..SyncEnd::default()
        };
        Ok(SyncResponse { end: Some(end), ..SyncResponse::default() })
    }

    /// Sends the changes, and returns the last message.
    fn send(&mut self) -> Result<SyncResponse, Status> {
        let began = Instant::now();
        let before = circumstances_of(&self.host, &self.agent);
        let rest = before.rest;
        let cpu_time_us = self.host.cpu_time_us(&self.agent);
        let homes = self.host.homes().clone();
        let start = self.start.clone();
        let Served { state, generation, descent, is_new } = homes.served(&self.agent, &start)?;
        self.check_state(state)?;
        let open = match homes.of(&self.agent).open(state) {
            Ok(open) if is_for_history(&start) => Some(open.unlocking_point()),
            Ok(open) => Some(open),
            Err(_) if is_new => None,
            Err(error) => return Err(not_read(error)),
        };
        let (mut number, mut acknowledged) = (StateNumber::default(), (0, 0));
        let round = match &open {
            Some(open) if state == "home" => {
                let (round, numbered) = self.read_home(open, generation, rest.is_none())?;
                number = numbered;
                acknowledged = homes.numbers.acknowledged(&self.agent, number);
                round
            }
            Some(open) => {
                let copy = homes.copy(&self.agent).filter(|_| state == "copy" && generation > 0);
                let numbers = copy.map(|it| (it.label.number(), it.label.acknowledged));
                (number, acknowledged) = numbers.unwrap_or_default();
                self.read_stored(open)?
            }
            None => {
                let empty = tempfile::tempdir().map_err(not_read)?;
                self.read(empty.path(), self.start.uid, None, false)?
            }
        };
        let order = self.host.resting(&self.agent);
        let has_rested = rest.is_some() && rest == order;
        if state == "home" && rest.is_some() && order.is_none() && round.changed {
            // The agent was not frozen, so the changes may be from different moments.
            self.copy.base = 0;
            return Err(not_read("the agent has started while its HOME was read"));
        }
        self.note_use(&round, began, state == "home" && open.is_some());
        self.copy.note_answer(self.serial, round.changed, began, number);
        self.copy.early_round = order.is_none().then(|| EarlyRound::after(&round));
        // Only the kernel or a label can tell of a change without a round.
        let can_confirm = round.is_watched && !is_new && generation > 0 || open.is_none();
        let pause = self.host.pacing(&self.agent).pause(&round);
        // A batch knows no pauses, and would start the rounds of all busy agents at one moment.
        let is_calm = pause <= homes.pause && (!round.changed || start.base == 0);
        let is_quiet = can_confirm && rest == order && (has_rested || is_calm);
        self.copy.quiet = is_quiet.then(|| Quiet::new(before, cpu_time_us));
        let end = SyncEnd {
            base: self.copy.base,
            generation,
            line: descent.line,
            continues: descent.continues,
            // The copy is final only if the agent rested the whole time.
            r#final: state != "home" || has_rested,
            entries: round.entries,
            bytes: round.bytes,
            digest: Some(self.digest_to_pass(open.as_ref(), round.digest)),
            pause_ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
            is_resting: is_quiet,
            used_at_ms: homes.last_uses.of(start.uid).unwrap_or(0),
            epoch: number.epoch,
            round: number.round,
            acknowledged_epoch: acknowledged.0,
            acknowledged_round: acknowledged.1,
        };
        let left_out = self.copy.index.left_out();
        Ok(SyncResponse { end: Some(end), left_out, ..SyncResponse::default() })
    }

    fn digest_to_pass(&self, open: Option<&OpenState>, sent: u64) -> u64 {
        let point = open.filter(|_| !self.start.point.is_empty());
        point.map_or(sent, |it| self.host.homes().of(&self.agent).digest_to_pass(it, sent))
    }

    /// Refuses a damaged state to a caller that would make it a HOME.
    fn check_state(&self, state: &str) -> Result<(), Status> {
        let is_restore = self.start.inherits && !self.start.point.is_empty();
        if is_restore {
            let store = self.host.homes().of(&self.agent);
            let checked = store.check_state(&store.open(state).map_err(not_read)?);
            return checked
                .map_err(|error| refused(Code::DataLoss, HOME_NOT_READ, error.to_string()));
        }
        if state == "copy"
            && self.start.refuses_damage
            && self.host.homes().finds_damage(&self.agent, Pace::Full).map_err(not_read)?
        {
            let why = format!("the copy on node {} is damaged", self.host.homes().node);
            return Err(refused(Code::FailedPrecondition, HOME_MISSING, why));
        }
        Ok(())
    }

    /// Notes what a round shows about the use of the agent, and that another node has the HOME.
    fn note_use(&self, round: &Round, began: Instant, is_home: bool) {
        let homes = self.host.homes();
        if is_home && self.start.point.is_empty() {
            // Without the note, the HOME only stays for longer after the agent has left.
            let _ = homes.of(&self.agent).note_served(SystemTime::now() - began.elapsed());
        }
        // A first round has changes although the agent has written nothing.
        if round.changed && self.copy.base != 0 {
            homes.last_uses.note_write(self.start.uid);
        }
        if homes.demands.is_awaited(&(self.agent.clone(), self.start.generation)) {
            homes.last_uses.note_acknowledgement(self.start.uid);
        }
    }

    /// Sends the difference between a copy or an earlier state here and the caller's files.
    fn read_stored(&mut self, open: &OpenState) -> Result<Round, Status> {
        let round: Round = self.read(open.path(), open.owner(), None, false)?;
        self.host.homes().of(&self.agent).check_still_open(open).map_err(not_read)?;
        Ok(round)
    }

    /// Sends the difference between the HOME and the copy, and returns the number of the new state.
    fn read_home(
        &mut self,
        open: &OpenState,
        generation: u64,
        may_run: bool,
    ) -> Result<(Round, StateNumber), Status> {
        let homes = self.host.homes().clone();
        let agent: AgentId = self.agent.clone();
        let number: Cell<StateNumber> = Cell::new(self.copy.number);
        let numbering = || {
            // A full disk must still hand its HOMEs over, and the HOME of an earlier agent of this
            // name has no numbers of the present agent. Such a state gets no number.
            let next =
                (generation > 0).then(|| homes.numbers.next(&agent, &homes.of(&agent), generation));
            let (next, file) = next.and_then(Result::ok).unzip();
            number.set(next.unwrap_or_default());
            file
        };
        let lacks_number = self.copy.number.round == 0 || self.copy.number.generation != generation;
        // A round that finds no change shows no single moment, so its number must come before it.
        let first: Option<File> = lacks_number.then(numbering).flatten();
        let round: Round = self.read(open.path(), open.owner(), Some(&numbering), may_run)?;
        if let Some(file) = first.filter(|_| !round.changed) {
            file.sync_data().map_err(not_read)?;
        }
        Ok((round, number.get()))
    }

    /// Sends the difference between the directory `path` and the copy. Only a HOME has a
    /// `numbering`.
    fn read(
        &mut self,
        path: &Path,
        uid: u32,
        numbering: Option<&dyn Fn() -> Option<File>>,
        may_run: bool,
    ) -> Result<Round, Status> {
        let (host, agent) = (&self.host, &self.agent);
        let serving = &host.homes().serving;
        let skip = host.skipped(&self.start.runtime);
        let is_home: bool = numbering.is_some();
        let run: Run = (agent.clone(), self.start.generation);
        let (reader, serial): (NodeId, u64) = (self.reader, self.serial);
        let note_moment = || host.homes().demands.note_moment(&run, reader, serial);
        let watcher = is_home.then(|| serving.watcher(agent)).flatten();
        let mut source = Source::new(path, &skip, uid);
        source.numbering = numbering;
        source.on_moment = is_home.then_some(&note_moment as &dyn Fn());
        source.is_awaited = host.homes().demands.is_awaited(&run);
        source.limits = host.pacing(agent).limits(self.copy.synced.map(|at| at.elapsed()));
        if source.is_awaited {
            // Beyond this time the round sends its changes during the freeze, which prolongs it.
            source.limits.frozen = source.limits.frozen.max(FROZEN_AGEING);
        }
        if source.is_awaited && self.copy.swept.is_some_and(|at| at.elapsed() < SWEEP_PAUSE) {
            source.limits.sweep_rounds = None;
        } else {
            self.copy.swept = Some(Instant::now());
        }
        source.watcher = watcher.as_ref();
        source.write_back = fleet_process::start_write_back;
        if is_home && !self.start.inherits {
            source.memory = Some((&serving.memory, &agent.fleet));
        } else if self.start.base == 0 {
            // A pool has the index of any other base already.
            source.memory = Some((&serving.transfer_memory, &agent.fleet));
            source.limits.index_bytes = u64::MAX;
        }
        source.reader = self.copy.abilities;
        // Later rounds read only files that have changed.
        if is_home && (self.copy.base == 0 || host.homes().is_home_damaged(agent)) {
            source.stored = host.homes().of(agent).stored_digests(host.homes().descent(agent).line);
        }
        let stopping = Pacing::stopping(&source.limits);
        let standstill = Standstill::new(host, agent, stopping).for_answers_of(&run);
        let freezer = may_run.then_some(&standstill as &dyn fleet_home::Freezer);
        let urgency = Urgency::of(host, agent, &self.start, reader);
        let (runtime, answers, turn) = (&self.runtime, &self.answers, &mut self.turn);
        let mut sent = 0;
        let mut send = |changes: Vec<Change>| {
            let response = pack(&SyncResponse { changes, ..SyncResponse::default() });
            let bytes = u64::try_from(response.packed.len()).unwrap_or(u64::MAX);
            serving.pace(&agent.fleet, sent, bytes);
            sent += bytes;
            runtime.block_on(urgency.hand_over(turn, answers, response))
        };
        let round = source.sync(&mut self.copy.index, freezer, &mut send);
        match &round {
            Err(SourceError::Damaged { .. }) => host.homes().note_damaged_home(agent),
            Err(SourceError::ShareUsedUp) => held_back::note(&agent.fleet, "memory for indexes"),
            Ok(round) if source.watcher.is_some() && !round.is_watched => {
                held_back::note(&agent.fleet, "watches (fs.inotify.max_user_watches)");
            }
            _ => {}
        }
        round.map_err(not_read)
    }
}

/// Reads the list of the files that the caller's copy has.
async fn listed(requests: &mut Streaming<SyncRequest>) -> Result<Index, Status> {
    let mut index = Index::default();
    while let Some(request) = requests.message().await? {
        if let Some(Part::Known(known)) = request.part {
            index.add_known(known);
        }
    }
    Ok(index)
}

#[fleet_proto::service]
impl HomeCopyService for HomeService {
    type SyncStream = ReceiverStream<Result<SyncResponse, Status>>;

    async fn sync(
        &self,
        request: Request<Streaming<SyncRequest>>,
    ) -> Result<Self::SyncStream, Status> {
        let reader = reader_of(&request)?;
        let mut requests = request.into_inner();
        let first = requests.message().await?.and_then(|request| request.part);
        let Some(Part::Start(start)) = first else {
            return Err(Status::invalid_argument("the first message must be `start`"));
        };
        let agent = parse_agent(&start.fleet, &start.agent)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let homes = self.host.homes().clone();
        let (uid, generation) = (start.uid, start.generation);
        let permission = Permission { agent: &agent, uid, generation, reader };
        let key = homes.serving.key.lock().expect("no holder panics").clone();
        if !permission.is_signed(&key, &start.permission)
            || !homes.serving.is_named(&agent, reader).await
        {
            let why = format!("the leader does not permit node {reader} to read this HOME now");
            return Err(refused(Code::Unavailable, "NOT_PERMITTED", why));
        }
        let abilities = Abilities { takes_extended_attributes: start.takes_extended_attributes };
        let replaces_index: bool = start.base == 0 && start.point.is_empty();
        if replaces_index {
            homes.serving.forget(&agent, reader).await;
        }
        let index = if start.base == 0 { listed(&mut requests).await? } else { Index::default() };
        let alone = match is_for_history(&start) {
            true => None,
            false => Some(homes.serving.alone(&agent, reader).await),
        };
        if replaces_index {
            homes.demands.note_safe_round(&(agent.clone(), generation), reader, None);
        }
        let copy = if start.base == 0 {
            Remembered::listed(index, abilities)
        } else {
            // After an upgrade, the caller takes parts of files that it has not got so far.
            let fits = |copy: &Remembered| (copy.base, copy.abilities) == (start.base, abilities);
            homes.serving.take(&agent, reader).filter(fits).ok_or_else(|| {
                let why = format!("{BASE_UNKNOWN}: send the list of files");
                refused(Code::FailedPrecondition, BASE_UNKNOWN, why)
            })?
        };
        if copy.base != 0 {
            note_applied(&self.host, &agent, reader, copy.number);
        }
        let (answers, responses) = mpsc::channel(MESSAGES_WAITING);
        let call = Call {
            host: self.host.clone(),
            agent,
            start,
            reader,
            serial: homes.serving.next_serial(),
            copy,
            answers,
            runtime: Handle::current(),
            turn: None,
        };
        fleet_runtime::spawn(async move {
            let _alone = alone;
            if !call.answers.is_closed() {
                call.answer_in_turn().await;
            }
        });
        Ok(ReceiverStream::new(responses))
    }

    type FetchBuildStream = BoxStream<'static, Result<FetchBuildResponse, Status>>;

    async fn fetch_build(
        &self,
        request: Request<FetchBuildRequest>,
    ) -> Result<Self::FetchBuildStream, Status> {
        reader_of(&request)?;
        let parts = ReceiverStream::new(self.host.send_build(&request.get_ref().name)?);
        Ok(parts.map_ok(|part| FetchBuildResponse { data: part.data }).boxed())
    }

    async fn update_copy(
        &self,
        request: Request<UpdateCopyRequest>,
    ) -> Result<UpdateCopyResponse, Status> {
        let caller: NodeId = reader_of(&request)?;
        let UpdateCopyRequest { agent, generation, apply } = request.into_inner();
        let invalid = |_| Status::invalid_argument(format!("{agent:?} names no agent"));
        let id: AgentId = agent.parse().map_err(invalid)?;
        let is_source: bool = self.host.homes().source_of(&id) == Some(caller.0);
        if is_source && self.host.homes().update_now(&id, generation).await {
            if apply {
                let store = self.host.homes().of(&id);
                let applied = apart(move || store.complete_copy().is_ok());
                if !applied.await.unwrap_or(false) {
                    return Err(Status::unavailable("the copy has not taken its journal"));
                }
            }
            return Ok(UpdateCopyResponse {});
        }
        Err(Status::unavailable("this node keeps no copy of the caller's HOME"))
    }

    /// Needs no signature, because only a permitted reader knows the random `base`.
    async fn confirm_copies(
        &self,
        request: Request<ConfirmCopiesRequest>,
    ) -> Result<ConfirmCopiesResponse, Status> {
        let (reader, host) = (reader_of(&request)?, self.host.clone());
        let began = Instant::now();
        let answer = move |copy: &RestingCopy| is_current(&host, reader, copy, began);
        let confirm = move || request.get_ref().copies.iter().map(answer).collect();
        let is_current = tokio::task::spawn_blocking(confirm).await;
        let is_current = is_current.map_err(|_| Status::unavailable("the node is stopping"))?;
        Ok(ConfirmCopiesResponse { is_current })
    }
}
