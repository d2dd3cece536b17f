//! Examples of agents with a setup and with a build.

use fleet_core::{
    Admission, AgentDraft, AgentSpec, CreateAgents, Desired, Operation,
    model::{Build, Setup},
};

use super::{agent, spec};

pub fn operation() -> Operation {
    let setup = Setup { command: "make".into(), timeout_seconds: 90 };
    creating(AgentSpec { setup: Some(Box::new(setup)), ..spec() })
}

pub fn building() -> Operation {
    let step = Setup { command: "make".into(), timeout_seconds: 90 };
    let build = Build { step, inputs: vec!["app/Makefile".into()], variables: vec!["CC".into()] };
    creating(AgentSpec { build: Some(Box::new(build)), ..spec() })
}

fn creating(spec: AgentSpec) -> Operation {
    let draft = AgentDraft { name: agent().agent, spec, desired: Desired::Running, node: None };
    Operation::CreateAgents(CreateAgents {
        fleet: agent().fleet,
        agents: vec![draft],
        admission: Admission::Unchecked,
    })
}
