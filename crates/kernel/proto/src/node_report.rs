//! Texts and figures in the reports of a node that the leader must recognise.

/// Entry in the node's list of things that it lacks, for as long as the disk is nearly full.
pub const LOW_DISK: &str = fleet_core::NodeReport::LOW_DISK;
/// Beginning of the entry in that list while the listener for webhooks does not work.
pub const WEBHOOKS_DOWN: &str = "no webhooks are received";
/// Beginning of the entry in that list while the certificate for webhooks is about to expire.
pub const WEBHOOK_CERTIFICATE_ENDS: &str = "the certificate for webhooks ends";

/// End of the reason why a node does not use the swap that it has.
pub const NOT_ENCRYPTED: &str = "is not encrypted";
/// Reason why a node cannot use its swap: the kernel would reclaim only cached files.
pub const NO_SWAPPINESS: &str = "its kernel has `vm.swappiness = 0`";
/// The way out for [`NO_SWAPPINESS`].
pub const RAISE_SWAPPINESS: &str =
    "run `sysctl vm.swappiness=60`, correct the value in /etc/sysctl.d, and restart the daemon";

/// Returns the memory of agents that placement may put into swap of this size, in bytes.
///
/// A third counts. A gateway that may use swap grows to one and a half times its request, and
/// Linux writes unchanged pages again once more than half of the swap is in use.
pub fn placeable(swap_bytes: u64) -> u64 {
    swap_bytes / 3
}

/// Returns the warning for the owner of a new agent on a node that reports [`LOW_DISK`].
pub fn low_disk_warning(node: &str) -> String {
    format!(
        "node {node} is short of disk, so a new agent may be parked there; make room or add a \
         node (`fleet-cluster status` names the largest files)"
    )
}
