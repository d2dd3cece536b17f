//! Creates the cluster. This is the first command of every log.

use alloc::string::String;

use fleet_types::{
    ClusterId, LeaseProfile, NodeId, NodeName, Timestamp,
    limits::{AGENT_UIDS, EARLIER_AGENT_UIDS},
};

use crate::{
    commands::{Apply, Context, Outcome},
    model::{Cluster, MovePolicy, Node, NodeAddress, PlacementPolicy, Recovery},
    rejection::Rejection,
    rules::{RULES_OF_SEPARATION, RULES_OF_UIDS},
    state::State,
};

/// Creates the cluster and its first node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitCluster {
    /// Random id of the cluster.
    pub cluster: ClusterId,
    /// Lease timings of all nodes.
    pub profile: LeaseProfile,
    /// Number of the first node.
    pub node: NodeId,
    /// Name of the first node.
    pub name: NodeName,
    /// Addresses of its listeners.
    pub address: NodeAddress,
    /// Id of its data directory.
    pub storage: String,
}

impl Apply for InitCluster {
    fn apply(&self, state: &mut State, context: Context) -> Result<Outcome, Rejection> {
        let Context { rules, revision, at } = context;
        if state.cluster().is_some() {
            return Err(Rejection::ClusterExists);
        }
        // An older cluster keeps the range of uids that it began with.
        let uids = if rules >= RULES_OF_UIDS { AGENT_UIDS } else { EARLIER_AGENT_UIDS };
        state.put_cluster(Cluster {
            id: self.cluster.clone(),
            profile: self.profile,
            next_uid: *uids.start(),
            moves: MovePolicy {
                retries_parked: context.rules >= crate::rules::RULES_OF_OUTCOMES,
                ..MovePolicy::default()
            },
            placement: PlacementPolicy::default(),
            created: at,
            backed_up: Timestamp(0),
            recovery: Recovery::default(),
            revision,
            certificates_ended: None,
            separates_fleets: rules >= RULES_OF_SEPARATION,
            compatibility: crate::model::Compatibility {
                updates_clear_fields: context.rules >= crate::rules::RULES_OF_CLAIMS,
                ..Default::default()
            },
        });
        let Self { node, name, address, storage, .. } = self;
        state.put_node(Node::new_voter(*node, name, address, storage, at, revision));
        Ok(Outcome::Done(revision))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use fleet_types::{LeaseProfile, NodeId};

    use super::*;
    use crate::{
        commands::{Command, Operation, apply_by},
        model::NodeAddress,
        rules::RULES,
    };

    #[test]
    fn a_cluster_keeps_the_range_of_uids_that_it_began_with() {
        let address = NodeAddress { api: String::new(), peer: String::new(), lease: String::new() };
        let init = InitCluster {
            cluster: "0123456789abcdef".parse().unwrap(),
            profile: LeaseProfile::Default,
            node: NodeId(1),
            name: "n1".parse().unwrap(),
            address,
            storage: String::new(),
        };
        let operation = Operation::InitCluster(init);
        let command = Command {
            at: Timestamp(1),
            request: None,
            operation,
            audit: None,
            by_admin: false,
            planned_at: None,
            if_ids: Vec::new(),
        };
        for (rules, first) in [(1, 2_000_000), (5, 2_000_000), (RULES, 1_879_048_192)] {
            let mut state = State::default();
            apply_by(rules, &mut state, 1, &command).unwrap();
            assert_eq!(state.cluster().unwrap().next_uid, first, "by rules {rules}");
        }
    }
}
