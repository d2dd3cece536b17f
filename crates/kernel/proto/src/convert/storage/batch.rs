//! Conversions of the commands of one log entry to and from their stored form.

use fleet_core::commands::{Command, Operation, Request};
use fleet_types::RequestId;
use prost::{
    Message,
    encoding::{decode_varint, encode_varint},
};

use super::{
    Malformed, Result,
    pair::{Stored, get},
};
use crate::storage::{self as wire, command::Operation as StoredOperation};

/// Pairs each operation with the stored choice of the same name.
macro_rules! operations {
    ($($name:ident,)+) => {
        impl Stored<StoredOperation> for Operation {
            fn put(&self) -> StoredOperation {
                match self {
                    $(Self::$name(it) => StoredOperation::$name(it.put()),)+
                    Self::NoteBackup(it) => StoredOperation::NoteBackupMs(it.put()),
                }
            }

            fn get(stored: StoredOperation) -> Result<Self> {
                match stored {
                    $(StoredOperation::$name(it) => get(it).map(Self::$name),)+
                    StoredOperation::NoteBackupMs(it) => get(it).map(Self::NoteBackup),
                }
            }
        }
    };
}

operations! {
    AcceptHome, AcceptInvitation, AdmitNode, AdvanceCall, AdvanceReplacement, CancelTasks,
    ChangeFleet, ClaimFleets, ConfirmFleetPurged, ConfirmGrant, ConfirmPurged, ConfirmStopped,
    ContinuePurge, CountWebhooks, CreateAgents, CreateAll, CreateFleet, CreateGrant, CreateNotifier,
    CreateToken, DecideTasks, DeleteAgent, DeleteAgents, DeleteFleet, DeleteNotifier,
    DeleteSchedule, DeleteSecret, EditBot, EndAttempt, EndCertificates, EndTelling, EvictAgents,
    FenceNode, FireSchedule, HoldNode, InitCluster, NoteBackupRun, NoteNewerStates, NoteTroubles,
    NoteWrites, PauseSchedule, PlaceAgents, PurgeFleet, PurgeHome, QuarantinePorts, RecordAccess,
    RecordErasure, RecordNews, RecordOutage, RecordProtection, RecordTold, RecordUsage,
    RegisterNode, ReleasePorts, RemoveNode, RemoveWebhook, ReplaceHome, ReportDoubleRun,
    ReportHomesLost, ReportParked, ReportRestarted, ReportVersions, RequestBackup, Reseal,
    RestartAgent, RetryTasks, RevokeGrant, RevokeLease, RevokeToken, RollAgents, SeparateFleets,
    SetAgentDesired, SetBackupTarget, SetBans, SetCompatibility, SetCopyLists, SetHealth,
    SetLoginSession, SetMovePolicy, SetNodeAddress, SetPlacementPolicy, SetRole, SetSchedulable,
    SetSchedule, SetSecret, SetSite, SetSuspension, ShutDownNode, StartAttempt, SteerChange,
    SteerWebhooks, StoreBundles, StoreWebhook, SubmitTasks, SweepTasks, WithdrawCalls,
}
required!(Operation => StoredOperation, "operation");

pair!(Command => wire::Command {
    at => at_ms,
    operation,
    audit,
    by_admin,
    planned_at,
    if_ids,
    (request) => (request_id, request_fingerprint) by (put_request, get_request),
});

fn put_request(request: &Option<Request>) -> (String, u64) {
    request.as_ref().map(|it| (it.id.to_string(), it.fingerprint)).unwrap_or_default()
}

fn get_request(id: String, fingerprint: u64) -> Result<Option<Request>> {
    let id: Option<RequestId> = get(id)?;
    Ok(id.map(|id| Request { id, fingerprint }))
}

/// Tag byte in front of each command of a `Batch`: field 1, length-delimited.
const COMMAND_FOLLOWS: u8 = 0x0a;
/// Tag byte in front of the rules version of a `Batch`: field 2, a varint.
const RULES_FOLLOW: u8 = 0x10;

/// Encodes the commands of one log entry as a `Batch`.
///
/// `rules` is the version of the apply logic for these commands. The function encodes one command
/// at a time, so that memory never holds a second copy of the whole batch.
pub fn encode_batch(rules: u32, commands: &[Command]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if rules > 0 {
        bytes.push(RULES_FOLLOW);
        encode_varint(rules.into(), &mut bytes);
    }
    for command in commands {
        bytes.push(COMMAND_FOLLOWS);
        let stored: wire::Command = command.put();
        stored.encode_length_delimited(&mut bytes).expect("a vector grows");
    }
    bytes
}

/// Decodes a `Batch` into its rules version and its commands.
///
/// The iterator decodes the commands one by one.
///
/// # Errors
/// Returns an error if the bytes are not a batch. The iterator ends after its first error.
pub fn decode_batch(mut bytes: &[u8]) -> Result<(u32, impl Iterator<Item = Result<Command>> + '_)> {
    let mut rules = 0;
    if let Some((&RULES_FOLLOW, rest)) = bytes.split_first() {
        bytes = rest;
        rules = u32::try_from(decode_varint(&mut bytes)?).map_err(|_| Malformed::Field("rules"))?;
    }
    let commands = std::iter::from_fn(move || {
        let (first, rest) = bytes.split_first()?;
        bytes = rest;
        let command: Result<Command> = match *first {
            COMMAND_FOLLOWS => wire::Command::decode_length_delimited(&mut bytes)
                .map_err(Malformed::from)
                .and_then(get),
            _ => Err(Malformed::Field("batch")),
        };
        if command.is_err() {
            bytes = &[];
        }
        Some(command)
    });
    Ok((rules, commands))
}
