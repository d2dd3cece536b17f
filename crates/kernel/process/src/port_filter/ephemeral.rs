//! Finds the ports that the kernel could give a socket that binds port 0.

use std::{fs, io, ops::RangeInclusive};

/// Most ranges that the filter compares a port with. Agents bind no port of a further range.
const RANGES_MAX: usize = 256;

/// Returns the ephemeral ports of this network namespace that are not reserved.
pub(super) fn ports() -> io::Result<Vec<RangeInclusive<u16>>> {
    let range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
    let reserved = fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports")?;
    Ok(unreserved(&range, &reserved))
}

/// Reads one port, or the first and the last port of a range.
fn parse(text: &str) -> Option<RangeInclusive<u16>> {
    let mut numbers = text.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok());
    let first = numbers.next()?;
    Some(first..=numbers.next().unwrap_or(first))
}

fn unreserved(range: &str, reserved: &str) -> Vec<RangeInclusive<u16>> {
    let mut ranges = Vec::from_iter(parse(range));
    // The kernel lists the reserved ports in ascending order, so only the last range can have them.
    for (low, high) in reserved.split(',').filter_map(parse).map(RangeInclusive::into_inner) {
        let Some((first, last)) = ranges.pop().map(RangeInclusive::into_inner) else { break };
        ranges.extend((first < low).then(|| first..=last.min(low - 1)));
        ranges.extend((high < last).then(|| first.max(high + 1)..=last));
    }
    ranges.truncate(RANGES_MAX);
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_are_left_out() {
        assert_eq!(unreserved("32768\t60999\n", "\n"), Vec::from_iter(Some(32_768..=60_999)));
        let ranges = unreserved("32768\t60999\n", "80,10240-32768,40000,60990-61000,65535\n");
        assert_eq!(ranges, [32_769..=39_999, 40_001..=60_989]);
        assert!(unreserved("32768\t65535\n", "0-65535\n").is_empty());
    }
}
