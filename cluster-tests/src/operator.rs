//! The operator of a cluster, who can act from another thread than the test.

use std::{path::PathBuf, process::Command};

use crate::{Cluster, Said, binary, run};

/// Runs the command line outside the hosts, with the operator's credentials.
pub struct Operator {
    netns: String,
    context: PathBuf,
}

impl Cluster {
    /// Returns the operator.
    pub fn operator(&self) -> Operator {
        Operator { netns: format!("{}s", self.prefix), context: self.context() }
    }
}

impl Operator {
    /// Runs `fleet-cluster ARGS`, with `input` on its standard input.
    pub fn run(&self, args: &[&str], input: &str) -> Said {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net=/run/netns/{}", self.netns))
            .arg(binary())
            .args(args)
            .env("FLEET_CLUSTER_CONTEXT", &self.context);
        run(command, input)
    }
}
