//! Faults of the network that leave a host partly reachable.

use std::{fs, sync::atomic::Ordering, time::Duration};

use crate::{Cluster, cable::Quality, ip};

/// A name of 10.87.0.254, for hosts that [`Cluster::set_names_resolve`] has prepared.
pub const OUTSIDE_NAME: &str = "outside.test";

impl Cluster {
    /// Creates hosts without daemons, for [`Cluster::set_round_trip`].
    pub fn distant(count: u32) -> Self {
        Self::wired(count, Some(Quality { lost_permille: 0, delay_max: Duration::ZERO }))
    }

    /// Sets the time of a round trip between any two hosts. The operator stays close to each host.
    pub fn set_round_trip(&self, round_trip: Duration) {
        assert!(self.cables.is_some(), "the kernel's cables have no delay: use `Cluster::distant`");
        self.one_way_us.store((round_trip / 2).as_micros().try_into().unwrap(), Ordering::Relaxed);
    }

    /// Drops the TCP packets that reach a host and match a selector of `ip rule`, such as
    /// `dport 7400-7402`. As behind a firewall, neither side gets an error.
    pub fn drop_inbound(&self, number: u32, selector: &str) {
        // The rule that delivers packets to the host has priority 0, and must follow the new rule.
        let rules = format!(
            "rule add pref 2 lookup local\nrule del pref 0\n\
             rule add pref 1 iif eth0 ipproto tcp {selector} blackhole"
        );
        let netns = &self.hosts[number as usize - 1].netns;
        ip(netns, &rules);
        // Open connections would otherwise bypass the rules.
        let said = self.shell(number, "echo 0 >/proc/sys/net/ipv4/ip_early_demux");
        assert_eq!(said.code, 0, "{said:?}");
        self.observer.disconnect();
    }

    /// Removes the effect of [`Cluster::drop_inbound`].
    pub fn accept_inbound(&self, number: u32) {
        let netns = &self.hosts[number as usize - 1].netns;
        ip(netns, "rule add pref 0 lookup local\nrule del pref 1\nrule del pref 2");
    }

    /// Sets the MTU of a host's port at the switch, which drops larger frames without notice. The
    /// hosts have an MTU of 1,500 bytes.
    pub fn set_switch_mtu(&self, number: u32, bytes: u32) {
        // Virtual cables let a packet of several segments pass, whatever its size.
        self.hosts.iter().for_each(|host| ip(&host.netns, "link set eth0 gso_max_segs 1"));
        // A bridge adopts the lowest MTU of its ports, unless its own MTU was ever changed.
        let bridge = "link set br0 mtu 1499\nlink set br0 mtu 1500 gso_max_segs 1";
        ip(&format!("{}s", self.prefix), &format!("{bridge}\nlink set p{number} mtu {bytes}"));
    }

    /// Lets a host resolve [`OUTSIDE_NAME`], or ask a name server on its loopback that is down.
    /// Make the first call before the host starts.
    pub fn set_names_resolve(&self, number: u32, resolves: bool) {
        let known = if resolves { format!("10.87.0.254 {OUTSIDE_NAME}\n") } else { String::new() };
        fs::write(self.folder(number, "hosts"), format!("127.0.0.1 localhost\n{known}")).unwrap();
        fs::write(self.folder(number, "resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
    }
}
