//! Reads the ports that an agent opens to other fleets.

use std::collections::BTreeSet;

use fleet_types::limits::PORT_BLOCK_MAX;
use tonic::Status;

use crate::error::invalid_field;

/// Returns the numbers sorted, and each once. The API checks them against the agent's block later,
/// because the size of the block may depend on the configuration.
pub(super) fn parse(numbers: &[u32]) -> Result<Box<[u16]>, Status> {
    let parse_one = |number: &u32| {
        u16::try_from(*number).ok().filter(|it| *it < PORT_BLOCK_MAX).ok_or_else(|| {
            let why: &str = "count from the agent's first port: 0 opens PORT_BASE";
            invalid_field("PORT_INVALID", "agent.spec.open_ports", &number.to_string(), why)
        })
    };
    let sorted: BTreeSet<u16> = numbers.iter().map(parse_one).collect::<Result<_, _>>()?;
    Ok(sorted.into_iter().collect())
}
