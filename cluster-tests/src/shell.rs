//! Runs shell commands on a host, as an operator who has logged in there does.

use std::process::Command;

use crate::{Cluster, Said, run};

impl Cluster {
    /// Returns a root shell on a host, which finds the host's programs and has no context file.
    pub fn shell_command(&self, number: u32) -> Command {
        let host = &self.hosts[number as usize - 1];
        let programs = host.binary.parent().unwrap().display();
        let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
        let mut command = self.within(number);
        command.arg("sh").env("PATH", path).env("HOME", host.dir.join("etc"));
        command.env_remove("XDG_CONFIG_HOME").env_remove("FLEET_CLUSTER_CONTEXT");
        command.current_dir(&host.dir);
        command
    }

    /// Pastes `lines` into a root shell on a host.
    pub fn shell(&self, number: u32, lines: &str) -> Said {
        run(self.shell_command(number), lines)
    }
}
