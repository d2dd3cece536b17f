//! Examples of the allowed hosts of an agent, of a fleet and of bounds.

use fleet_core::{Operation as Op, model::Bounds};
use fleet_types::HostList;

pub fn operations() -> Vec<Op> {
    let texts = ["*", "*.a.test", "b.test:80", "[fd00::1]:22"];
    let hosts: HostList = texts.iter().map(|it| it.parse().unwrap()).collect();
    let with_hosts = |mut operation| {
        let allowed_hosts = Some(hosts.clone());
        match &mut operation {
            Op::CreateAgents(create) => {
                create.agents.first_mut()?.spec.allowed_hosts = allowed_hosts
            }
            Op::CreateFleet(create) => {
                create.models.bounds = Some(Bounds { allowed_hosts, ..Bounds::default() });
            }
            Op::ChangeFleet(change) => {
                change.models.defaults.allowed_hosts = Some(HostList::default());
            }
            _ => return None,
        }
        Some(operation)
    };
    super::operations().into_iter().filter_map(with_hosts).collect()
}
