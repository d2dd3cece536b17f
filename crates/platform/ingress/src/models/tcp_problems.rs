//! Collects the failures of TCP routes on this node, which the leader reads with those of calls.

use std::{collections::BTreeMap, sync::Mutex};

use fleet_proto::{host::SetRoutesRequest, v1::ModelRoute};

/// The reasons why TCP routes fail on this node.
#[derive(Default)]
pub struct TcpProblems {
    unbound: Mutex<BTreeMap<u16, String>>,
    /// The latest connection of a route has failed, by `fleet/route`.
    failed: Mutex<BTreeMap<String, (ModelRoute, String)>>,
}

impl TcpProblems {
    /// Replaces the reasons why ports cannot be bound.
    pub fn set_unbound(&self, ports: BTreeMap<u16, String>) {
        *self.unbound.lock().expect("no holder panics") = ports;
    }

    /// Notes why the latest connection of the route `fleet/route` has failed, or that it has not.
    pub fn note(&self, name: String, route: &ModelRoute, failure: Option<String>) {
        let mut failed = self.failed.lock().expect("no holder panics");
        match failure {
            Some(why) => failed.insert(name, (route.clone(), why)),
            None => failed.remove(&name),
        };
    }

    /// Returns the reasons by `fleet/route`. Forgets the failures of routes that have changed.
    pub(super) fn reports(&self, all: &SetRoutesRequest) -> BTreeMap<String, String> {
        let mut failed = self.failed.lock().expect("no holder panics");
        failed.retain(|name, (route, _)| {
            let now = name.split_once('/').and_then(|it| all.fleets.get(it.0)?.routes.get(it.1));
            now == Some(route)
        });
        let mut reports: BTreeMap<String, String> =
            failed.iter().map(|(name, (_, why))| (name.clone(), why.clone())).collect();
        for (port, why) in self.unbound.lock().expect("no holder panics").iter() {
            for (fleet, routes) in &all.fleets {
                let routes = routes.routes.iter().filter(|it| it.1.port == u32::from(*port));
                reports.extend(routes.map(|(name, _)| (format!("{fleet}/{name}"), why.clone())));
            }
        }
        reports
    }
}
