//! The places in which a repository can lie.

use std::{path::Component, path::Path, str::FromStr};

use fleet_client::outbound::parse_roots;
use fleet_proto::{convert::api::HOMES, v1::BackupCredentials};

/// Longest location, in bytes.
const LOCATION_BYTES_MAX: usize = 1_024;
/// The forms of a location, for messages.
const FORMS: &str = "write /folder, sftp:user@host:/folder, sftp://user@host:port//folder or \
                     s3:https://host/bucket";

/// The kind of a location, with the parts that restic does not read by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// A folder that all nodes share.
    Folder,
    /// A folder on an SSH server.
    Sftp {
        /// Name of the user on the server.
        user: String,
        /// Name or address of the server.
        host: String,
        /// Port of the server.
        port: u16,
    },
    /// A bucket.
    S3,
}

/// Returns whether a name is safe as a word of the command line of `ssh`.
fn is_plain(name: &str, others: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || others.contains(it);
    !name.is_empty() && !name.starts_with('-') && name.chars().all(is_allowed)
}

fn parse_folder(text: &str) -> Result<Location, String> {
    let path = Path::new(text);
    if path.components().any(|part| part == Component::ParentDir) {
        return Err("write the folder without \"..\"".into());
    }
    if path.starts_with(HOMES) {
        return Err(format!("the folder lies among the HOMEs: choose one outside {HOMES}"));
    }
    Ok(Location::Folder)
}

/// Parses the text after `sftp:`.
fn parse_sftp(text: &str) -> Option<Location> {
    let (login, port, folder) = match text.strip_prefix("//") {
        Some(url) => {
            let (server, folder) = url.split_once('/')?;
            match server.rsplit_once(':').filter(|_| !server.ends_with(']')) {
                Some((login, port)) => (login, port.parse().ok()?, folder),
                None => (server, 22, folder),
            }
        }
        None => text.split_once(':').map(|(login, folder)| (login, 22, folder))?,
    };
    let (user, host) = login.split_once('@')?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let is_valid = is_plain(user, "._-") && is_plain(host, "._-:") && !folder.is_empty();
    is_valid.then(|| Location::Sftp { user: user.into(), host: host.into(), port })
}

/// Parses the text after `s3:`.
fn parse_s3(text: &str) -> Option<Location> {
    let rest = ["https://", "http://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let (server, bucket) = rest.unwrap_or(text).split_once('/')?;
    (is_plain(server, "._-:[]") && !bucket.is_empty()).then_some(Location::S3)
}

impl FromStr for Location {
    type Err = String;

    /// Returns an error that does not repeat the text, because the text may have a password.
    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > LOCATION_BYTES_MAX || text.chars().any(char::is_control) {
            return Err(format!("a location is one line of at most {LOCATION_BYTES_MAX} bytes"));
        }
        let parsed = match text.split_once(':') {
            _ if text.starts_with('/') => return parse_folder(text),
            Some(("sftp", rest)) => parse_sftp(rest),
            Some(("s3", rest)) => parse_s3(rest),
            _ => None,
        };
        parsed.ok_or_else(|| format!("this is no location: {FORMS}, without a password or a key"))
    }
}

impl Location {
    /// Returns the name of a field that this location needs and that is empty, with the way out.
    ///
    /// Without keys, restic would ask the cloud's metadata service for those of the machine.
    pub fn lacks(&self, credentials: &BackupCredentials) -> Option<(&'static str, &'static str)> {
        const S3: &str = "S3 needs an access key: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
        const KEY: &str = "SFTP needs a private key without a passphrase: use --ssh-key FILE";
        const HOSTS: &str = "SFTP needs the server's public key: save the output of `ssh-keyscan \
                             HOST` in a file, and use --ssh-known-hosts FILE";
        let needed = match self {
            Self::Folder => return None,
            Self::S3 => [
                (&credentials.s3_access_key_id, "s3_access_key_id", S3),
                (&credentials.s3_secret_access_key, "s3_secret_access_key", S3),
            ],
            Self::Sftp { .. } => [
                (&credentials.ssh_private_key, "ssh_private_key", KEY),
                (&credentials.ssh_known_hosts, "ssh_known_hosts", HOSTS),
            ],
        };
        let empty = needed.into_iter().find(|(value, ..)| value.trim().is_empty());
        empty.map(|(_, field, way_out)| (field, way_out))
    }
}

/// Checks the root certificates for a location. An empty text stands for those of the machine.
///
/// # Errors
/// The reason and the way out, without the text, because the text may be a private key.
pub fn check_ca(location: &str, ca: &str) -> Result<(), String> {
    if ca.is_empty() {
        Ok(())
    } else if !location.starts_with("s3:") || location.starts_with("s3:http://") {
        Err("a CA is only for s3:https://HOST/BUCKET: leave out --ca".into())
    } else if ca.contains("PRIVATE KEY") || parse_roots(ca).is_none() {
        Err("the file of --ca or RESTIC_CACERT must have certificates in PEM, and no key".into())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locations_have_the_forms_of_restic() {
        let sftp = |host: &str, port| Location::Sftp { user: "u".into(), host: host.into(), port };
        for (text, expected) in [
            ("/mnt/nas/my backups", Location::Folder),
            ("sftp:u@nas:/srv/b", sftp("nas", 22)),
            ("sftp://u@nas:2222//srv/b", sftp("nas", 2_222)),
            ("sftp://u@[fd00::1]/b", sftp("fd00::1", 22)),
            ("s3:http://10.0.0.9:8333/b/shop", Location::S3),
            ("s3:s3.example.com/b", Location::S3),
        ] {
            assert_eq!(text.parse(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused_and_not_repeated() {
        for text in [
            "",
            "backups",
            "/var/lib/fleets/b",
            "/mnt/../b",
            "/mnt/a\nb",
            "rclone:nas:b",
            "sftp:nas:/b",
            "sftp:u@my nas:/b",
            "sftp:-u@nas:/b",
            "sftp://u:hunter2@nas/b",
            "s3://bucket/b",
            "s3:https://key:hunter2@host/b",
            "s3:https://host",
        ] {
            let refusal = text.parse::<Location>().expect_err(text);
            assert!(!refusal.contains("hunter2"), "{refusal}");
        }
    }
}
