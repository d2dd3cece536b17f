//! Says which IP addresses are blocked for agents, and which belong to one machine.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::OnceLock,
};

/// Addresses at which clouds give a machine's credentials to any program on the machine: most
/// clouds, Alibaba, Amazon and Google. Some also answer DNS queries there.
/// <https://docs.aws.amazon.com/AWSEC2/latest/UserGuide/instancedata-data-retrieval.html>
/// <https://www.alibabacloud.com/help/en/ecs/user-guide/view-instance-metadata>
/// <https://cloud.google.com/compute/docs/metadata/querying-metadata>
const METADATA: [IpAddr; 4] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 169, 254)),
    IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254)),
    IpAddr::V6(Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254)),
];
/// Further addresses that the operator has blocked. The daemon calls [`set_blocked`].
static BLOCKED_BY_OPERATOR: OnceLock<Vec<IpAddr>> = OnceLock::new();

/// Sets the addresses that the operator has blocked. Only the first call of a process counts.
pub fn set_blocked(blocked: &[IpAddr]) {
    BLOCKED_BY_OPERATOR.get_or_init(|| blocked.to_vec());
}

/// Returns the addresses that no agent may reach: metadata services, and those of the operator.
pub fn blocked_addresses() -> impl Iterator<Item = IpAddr> {
    METADATA.into_iter().chain(BLOCKED_BY_OPERATOR.get().into_iter().flatten().copied())
}

/// Returns the address under which the slots of a machine are counted.
///
/// All loopback addresses count as one machine. So do the IPv6 addresses of a /64 network, because
/// a single machine may use all of them.
pub fn machine(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        own if own.is_loopback() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        other => other,
    }
}
