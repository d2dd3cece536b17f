//! Conversions of the commands of one log entry to and from their stored form.

use fleet_core as core;
use fleet_types::{Revision, Timestamp};
use prost::{
    Message,
    encoding::{decode_varint, encode_varint},
};

use super::{
    Malformed, Result, access,
    commands::{get_operation, put_operation},
    need, parse,
};
use crate::storage as wire;

fn put_command(command: &core::Command) -> wire::Command {
    let request = command.request.as_ref();
    wire::Command {
        at_ms: command.at.0,
        request_id: request.map(|r| r.id.to_string()).unwrap_or_default(),
        request_fingerprint: request.map_or(0, |r| r.fingerprint),
        audit: command.audit.as_deref().map(access::put_note),
        planned_at: command.planned_at.map(|it| it.0),
        if_ids: command.if_ids.iter().map(ToString::to_string).collect(),
        by_admin: command.by_admin,
        operation: Some(put_operation(&command.operation)),
    }
}

fn get_command(command: wire::Command) -> Result<core::Command> {
    let request = if command.request_id.is_empty() {
        None
    } else {
        let id = parse("request id", &command.request_id)?;
        Some(core::Request { id, fingerprint: command.request_fingerprint })
    };
    let operation = get_operation(need("operation", command.operation)?)?;
    let audit = command.audit.map(access::get_note).transpose()?.map(Box::new);
    Ok(core::Command {
        at: Timestamp(command.at_ms),
        request,
        operation,
        audit,
        by_admin: command.by_admin,
        planned_at: command.planned_at.map(Revision),
        if_ids: command.if_ids.iter().map(|id| parse("unique id", id)).collect::<Result<_>>()?,
    })
}

/// Tag byte in front of each command of a `Batch`: field 1, length-delimited.
const COMMAND_FOLLOWS: u8 = 0x0a;
/// Tag byte in front of the rules version of a `Batch`: field 2, a varint.
const RULES_FOLLOW: u8 = 0x10;

/// Encodes the commands of one log entry as a `Batch`.
///
/// `rules` is the version of the apply logic for these commands. The function encodes one command
/// at a time, so that memory never holds a second copy of the whole batch.
pub fn encode_batch(rules: u32, commands: &[core::Command]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if rules > 0 {
        bytes.push(RULES_FOLLOW);
        encode_varint(rules.into(), &mut bytes);
    }
    for command in commands {
        bytes.push(COMMAND_FOLLOWS);
        put_command(command).encode_length_delimited(&mut bytes).expect("a vector grows");
    }
    bytes
}

/// Decodes a `Batch` into its rules version and its commands.
///
/// The iterator decodes the commands one by one.
///
/// # Errors
/// Returns an error if the bytes are not a batch. The iterator ends after its first error.
pub fn decode_batch(
    mut bytes: &[u8],
) -> Result<(u32, impl Iterator<Item = Result<core::Command>> + '_)> {
    let mut rules = 0;
    if let Some((&RULES_FOLLOW, rest)) = bytes.split_first() {
        bytes = rest;
        rules = u32::try_from(decode_varint(&mut bytes)?).map_err(|_| Malformed::Field("rules"))?;
    }
    let commands = std::iter::from_fn(move || {
        let (first, rest) = bytes.split_first()?;
        bytes = rest;
        let command = match *first {
            COMMAND_FOLLOWS => wire::Command::decode_length_delimited(&mut bytes)
                .map_err(Malformed::from)
                .and_then(get_command),
            _ => Err(Malformed::Field("batch")),
        };
        if command.is_err() {
            bytes = &[];
        }
        Some(command)
    });
    Ok((rules, commands))
}
