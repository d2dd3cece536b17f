//! Runs commands with variables in their environment.

use crate::{Cluster, Said, run};

impl Cluster {
    /// Runs `fleet-cluster ARGS` on a host, as the operator, with `variables` in its environment
    /// and `input` on its standard input.
    pub fn on_with(
        &self,
        number: u32,
        variables: &[(&str, &str)],
        args: &[&str],
        input: &str,
    ) -> Said {
        let mut command = self.command(number, args);
        command.env("FLEET_CLUSTER_CONTEXT", self.context()).envs(variables.iter().copied());
        run(command, input)
    }
}
