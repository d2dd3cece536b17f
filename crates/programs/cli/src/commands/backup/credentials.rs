//! Reads the secrets that open a target, from files and from the environment.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use fleet_proto::v1::BackupCredentials;
use fleet_text::Text;
use fleet_types::limits::BACKUP_CREDENTIALS_BYTES_MAX;

/// Options that name the secrets of a target. No option takes a secret itself, because other users
/// can see the arguments of a command.
#[derive(Parser)]
pub struct Credentials {
    /// File with the password of the restic repository; - for standard input
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// For S3: PEM file with the server's CA or self-signed certificate [default: $RESTIC_CACERT]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// For SFTP: file with a private key without a passphrase
    #[arg(long, value_name = "FILE")]
    pub ssh_key: Option<PathBuf>,
    /// For SFTP: file with the server's public keys, as `ssh-keyscan` prints them
    #[arg(long, value_name = "FILE")]
    pub ssh_known_hosts: Option<PathBuf>,
}

/// Returns the content of the file that an option names; an empty text without the option.
fn read(option: &str, file: Option<&PathBuf>) -> Result<String> {
    let Some(file) = file else { return Ok(String::new()) };
    let text = Text::read(file, BACKUP_CREDENTIALS_BYTES_MAX)?;
    ensure!(!text.text.trim().is_empty(), "{option}: {} is empty", text.name);
    Ok(text.text.trim().to_owned())
}

impl Credentials {
    /// Returns the secrets for a location.
    ///
    /// # Errors
    /// When a file cannot be read or is empty.
    pub fn read(&self, location: &str) -> Result<BackupCredentials> {
        let is_s3 = location.starts_with("s3:");
        let variable = |name| std::env::var(name).ok().filter(|_| is_s3).unwrap_or_default();
        // Amazon's temporary keys begin like this, and work only together with their token.
        anyhow::ensure!(
            !variable("AWS_ACCESS_KEY_ID").starts_with("ASIA")
                || variable("AWS_SESSION_TOKEN").is_empty(),
            "AWS_ACCESS_KEY_ID is a temporary key, with which backups would soon fail: use the \
             lasting key of an IAM user, and unset AWS_SESSION_TOKEN"
        );
        let uses_tls = is_s3 && !location.starts_with("s3:http://");
        let of_restic = std::env::var_os("RESTIC_CACERT").filter(|it| uses_tls && !it.is_empty());
        let s3_ca = match &self.ca {
            Some(file) => read("--ca", Some(file))?,
            None => read("RESTIC_CACERT", of_restic.map(PathBuf::from).as_ref())
                .context("RESTIC_CACERT must name one file with the server's CA, or be unset")?,
        };
        Ok(BackupCredentials {
            password: read("--password-file", self.password_file.as_ref())?,
            s3_access_key_id: variable("AWS_ACCESS_KEY_ID"),
            s3_secret_access_key: variable("AWS_SECRET_ACCESS_KEY"),
            s3_region: variable("AWS_DEFAULT_REGION"),
            s3_ca,
            ssh_private_key: read("--ssh-key", self.ssh_key.as_ref())?,
            ssh_known_hosts: read("--ssh-known-hosts", self.ssh_known_hosts.as_ref())?,
        })
    }
}
