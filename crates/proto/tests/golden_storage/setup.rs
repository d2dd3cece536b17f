//! An example of an agent with a setup.

use fleet_core::{
    Admission, AgentDraft, AgentSpec, CreateAgents, Desired, Operation, model::Setup,
};

use super::{agent, spec};

pub fn operation() -> Operation {
    let setup = Setup { command: "make".into(), timeout_seconds: 90 };
    let spec = AgentSpec { setup: Some(Box::new(setup)), ..spec() };
    let draft = AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None };
    Operation::CreateAgents(CreateAgents {
        fleet: agent().fleet,
        agents: vec![draft],
        admission: Admission::Unchecked,
    })
}
