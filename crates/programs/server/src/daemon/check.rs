//! Checks the configuration for `run --check-config`.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use fleet_control::data_dir::{DataDir, DataDirError};
use fleet_definition::{Runtimes, definition::Definition};
use fleet_process::Group;
use fleet_runtime::Config;
use fleet_types::AgentClass;

/// Checks all that a start of the daemon reads: its settings, the directories that they name, the
/// runtime definitions and the certificate for webhooks.
///
/// # Errors
/// The first thing that is wrong, with its file.
pub fn check(config: &Config) -> Result<()> {
    check_start(config)?;
    super::encryption::check_encryption(config)?;
    check_surroundings(config)
}

/// Checks that this machine can run the runtime `name`, and describes the runtime.
///
/// # Errors
/// If a definition is not valid, or the runtime is unknown or not installed.
pub fn check_runtime(config: &Config, name: &str) -> Result<fleet_proto::v1::Runtime> {
    let runtimes: Runtimes = Runtimes::load(&config.runtime_dirs, &config.runtime_variables)?;
    runtimes.check_texts()?;
    let definition: &Definition = runtimes.get(&name.parse()?).with_context(|| {
        let known: Vec<&str> = runtimes.names().map(|it| it.as_str()).collect();
        format!("there is no file or runtime {name:?}; the runtimes are {}", known.join(", "))
    })?;
    let (installed, reasons) = runtimes.installed(definition);
    ensure!(!installed.is_empty(), "runtime {name} cannot run here: {}", reasons.join("; "));
    Ok(definition.outline())
}

/// Checks the settings against files that a machine may get only after it has joined.
pub(crate) fn check_surroundings(config: &Config) -> Result<()> {
    Runtimes::load(&config.runtime_dirs, &config.runtime_variables)?.check_texts()?;
    let usual = Config::default();
    check_data(&config.data_dir, &usual.data_dir)?;
    if DataDir::new(&config.data_dir).load().is_ok() {
        check_guards(&config.guard_dir, &usual.guard_dir)?;
    }
    config.webhooks.iter().try_for_each(fleet_ingress::webhooks::check).context("[webhooks]")
}

/// Checks the settings with which no daemon could ever start.
pub(crate) fn check_start(config: &Config) -> Result<()> {
    config.check()?;
    Runtimes::load(&config.runtime_dirs, &config.runtime_variables)?;
    check_directory("data_dir", &config.data_dir)?;
    check_directory("guard_dir", &config.guard_dir)?;
    if let Ok(root) = Group::root() {
        check_directory("cgroup", &root.path().join(&config.cgroup))?;
    }
    Ok(())
}

/// Refuses a path at which no directory can be created.
fn check_directory(key: &str, path: &Path) -> Result<()> {
    match path.ancestors().find(|ancestor| ancestor.exists()) {
        Some(file) if !file.is_dir() => {
            bail!("{key} = {path:?}: {} is a file; name a directory", file.display())
        }
        _ => Ok(()),
    }
}

/// Refuses a data directory whose node cannot be read, and an empty one on a machine that has its
/// node in the `usual` directory.
fn check_data(configured: &Path, usual: &Path) -> Result<()> {
    let data = DataDir::new(configured);
    match data.load() {
        Ok(node) => {
            data.identity(&node.cluster)?;
            if node.voter && !data.is_removed() {
                data.voter_secrets()?;
            }
        }
        Err(DataDirError::Missing(_)) => ensure!(
            DataDir::new(usual).load().is_err(),
            "data_dir = {configured:?} holds no node, but {} does: remove the setting, or stop the \
             daemon and move the directory",
            usual.display()
        ),
        // Anybody may check the other settings.
        Err(DataDirError::NeedsRoot(_)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Refuses a directory without guards on a machine whose guards are in the `usual` directory.
fn check_guards(configured: &Path, usual: &Path) -> Result<()> {
    let has_guards = |at: &Path| at.join(AgentClass::Strict.as_str()).exists();
    ensure!(
        has_guards(configured) || !has_guards(usual),
        "guard_dir = {configured:?} has no guards, but {} has: remove the setting, or give the \
         guards the same directory with `systemctl edit fleet-guard@`",
        usual.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use fleet_types::LeaseProfile;

    use super::*;
    use crate::setup::{Place, init};

    #[test]
    fn directories_that_would_stop_a_daemon_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let (usual, typo) = (dir.path().join("usual"), dir.path().join("typo"));
        assert!(check_data(&typo, &usual).is_ok(), "a machine that has not joined");
        assert!(check_guards(&typo, &usual).is_ok(), "a machine without guards");

        let place = Place::new("n1".parse().unwrap(), "127.0.0.1", None).unwrap();
        init(&DataDir::new(&usual), &place, LeaseProfile::Default).unwrap();
        fs::create_dir(usual.join("strict")).unwrap();
        assert!(check_data(&usual, &usual).is_ok() && check_guards(&usual, &usual).is_ok());
        let said = |checked: Result<()>| checked.unwrap_err().to_string();
        assert!(said(check_data(&typo, &usual)).contains("holds no node"));
        assert!(said(check_guards(&typo, &usual)).contains("has no guards"));
        assert!(said(check_directory("data_dir", &usual.join("ca.crt/x"))).contains("is a file"));
        fs::remove_file(usual.join("node.key")).unwrap();
        assert!(said(check_data(&usual, &usual)).contains("node.key"));
    }
}
