//! Reserves the agents' ports, so that the kernel does not use them for outgoing connections.

use std::{fs, path::Path};

use fleet_types::PortRange;

/// Ports and ranges, separated by commas, that the kernel assigns only to sockets that ask for them
/// by number. <https://docs.kernel.org/networking/ip-sysctl.html>
const RESERVED: &str = "/proc/sys/net/ipv4/ip_local_reserved_ports";

/// Reserves `range` in this network namespace and keeps the reservations of other programs.
///
/// The file `note` holds the range of the previous call, whose reservation is removed. Returns the
/// reason if the ports cannot be reserved.
pub fn reserve(range: PortRange, note: &Path) -> Option<String> {
    reserve_in(Path::new(RESERVED), range, note)
}

fn reserve_in(file: &Path, range: PortRange, note: &Path) -> Option<String> {
    let own = format!("{}-{}", range.first(), range.last());
    let before = fs::read_to_string(note).unwrap_or_default();
    let all = fs::read_to_string(file).map(|all| {
        let others = all.trim().split(',').filter(|it| !it.is_empty() && *it != before);
        // The kernel merges overlapping ranges.
        others.chain([own.as_str()]).collect::<Vec<_>>().join(",")
    });
    if let Err(why) = all.and_then(|all| fs::write(file, all)) {
        return Some(format!("connections may be given agents' ports: {}: {why}", file.display()));
    }
    if let Err(error) = fs::write(note, &own) {
        tracing::warn!(%error, "the ports stay reserved until a reboot, because the note failed");
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_of_other_programs_stay() {
        let dir = tempfile::tempdir().unwrap();
        let [file, note] = ["reserved", "note"].map(|name| dir.path().join(name));
        let range = PortRange::new(10_240, 10_495).unwrap();
        fs::write(&file, "\n").unwrap();
        assert_eq!(reserve_in(&file, range, &note), None);
        assert_eq!(fs::read_to_string(&file).unwrap(), "10240-10495");
        fs::write(&file, "8080,9000-9010,10240-10495\n").unwrap();
        assert_eq!(reserve_in(&file, range, &note), None);
        assert_eq!(fs::read_to_string(&file).unwrap(), "8080,9000-9010,10240-10495");
        let other = PortRange::new(20_480, 20_735).unwrap();
        assert_eq!(reserve_in(&file, other, &note), None);
        assert_eq!(fs::read_to_string(&file).unwrap(), "8080,9000-9010,20480-20735");
        let why = reserve_in(&dir.path().join("none"), range, &note).unwrap();
        assert!(why.contains("agents' ports"));
    }
}
