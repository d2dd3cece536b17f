//! Real S3 and SSH servers for backups. They run in the network namespace of a cluster's switch.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use cluster_tests::{Cluster, until};
use tokio::net::TcpStream;

/// Address of the switch.
const ADDRESS: &str = "10.87.0.254";
/// The access key of the S3 server.
pub const S3_KEYS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", "fleet"), ("AWS_SECRET_ACCESS_KEY", "secret-of-the-test-bucket")];
pub const S3_LOCATION: &str = "s3:http://10.87.0.254:8333/backups/shop";

/// Returns a path in the build folder, where `scripts/gate` installs programs.
pub fn installed(path: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name(path);
    assert!(path.exists(), "{} is missing: run `scripts/gate --build`", path.display());
    path
}

/// Returns a `PATH` on which `restic` is this shell script. The script has the usual `PATH`.
pub fn restic_script(cluster: &Cluster, script: &str) -> String {
    let path = std::env::var("PATH").unwrap();
    let file = cluster.shared().join("restic");
    fs::write(&file, format!("#!/bin/sh\nPATH={path:?}\n{script}\n")).unwrap();
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    format!("{}:{path}", cluster.shared().display())
}

/// A server, which ends when this value is dropped.
pub struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Server {
    /// Starts a shell script that ends with `exec`, and waits until a port is open.
    pub fn start(cluster: &Cluster, port: u16, script: &str) -> Self {
        let server = Self(cluster.spawn_at_switch("unshare", &["--mount", "sh", "-ec", script]));
        until(120, "a server that listens", || {
            cluster.beside(async { TcpStream::connect((ADDRESS, port)).await.ok().map(drop) })
        });
        server
    }
}

/// Starts SeaweedFS. Its data outlasts the returned server.
pub fn s3(cluster: &Cluster) -> Server {
    let folder = cluster.shared().join("seaweedfs");
    fs::create_dir_all(&folder).unwrap();
    let [(_, key), (_, secret)] = S3_KEYS;
    let identities = serde_json::json!({"identities": [{
        "name": "fleet",
        "credentials": [{"accessKey": key, "secretKey": secret}],
        "actions": ["Admin", "Read", "Write", "List"],
    }]});
    fs::write(folder.join("s3.json"), identities.to_string()).unwrap();
    let script = format!(
        "cd {}; exec {} server -dir=. -ip=127.0.0.1 -ip.bind=0.0.0.0 -s3 -s3.config=s3.json \
         -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=32 -volume.minFreeSpace=0 >>log 2>&1",
        folder.display(),
        installed("backup-servers/bin/weed").display()
    );
    Server::start(cluster, 8_333, &script)
}

/// Starts an S3 server whose buckets are the folders in `folder`, where tests damage objects.
pub fn s3_of_folder(cluster: &Cluster, folder: &Path) -> Server {
    let [(_, key), (_, secret)] = S3_KEYS;
    let script = format!(
        "exec {} serve s3 {} --addr {ADDRESS}:8333 --auth-key {key},{secret} --dir-cache-time 1s \
         --config /dev/null 2>{}/rclone.log",
        installed("backup-servers/bin/rclone").display(),
        folder.display(),
        cluster.shared().display()
    );
    Server::start(cluster, 8_333, &script)
}

/// Creates a pair of keys, and returns the public key.
pub fn key_pair(file: &Path) -> String {
    let mut keygen = Command::new("ssh-keygen");
    assert!(
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(file).status().unwrap().success()
    );
    fs::read_to_string(file.with_extension("pub")).unwrap()
}

/// Starts an SSH server that offers only SFTP. Writes the files `key` and `known_hosts` for its
/// clients into `folder`.
pub fn sftp(cluster: &Cluster, folder: &Path) -> Server {
    fs::create_dir_all(folder).unwrap();
    let host_key = key_pair(&folder.join("host"));
    fs::write(folder.join("known_hosts"), format!("[{ADDRESS}]:2222 {host_key}")).unwrap();
    key_pair(&folder.join("key"));
    let folder = folder.display();
    let config = format!(
        "ListenAddress {ADDRESS}:2222\nHostKey {folder}/host\nAuthorizedKeysFile {folder}/key.pub\n\
         StrictModes no\nPidFile none\nPerSourcePenalties no\nPasswordAuthentication no\n\
         Subsystem sftp internal-sftp\nForceCommand internal-sftp\n"
    );
    fs::write(format!("{folder}/config"), config).unwrap();
    // The server sees users and a `/var/empty` of its own, so that the machine stays as it is.
    let users = "backup:x:0:0::/:/bin/sh\nsshd:x:65534:65534::/:/bin/false\n";
    fs::write(format!("{folder}/passwd"), users).unwrap();
    fs::write(format!("{folder}/shadow"), "backup:*:19000::::::\n").unwrap();
    let script = format!(
        "cd {folder}; mount --bind passwd /etc/passwd; mount --bind shadow /etc/shadow
         mkdir -p var/empty var/tmp; mount --rbind /var/tmp var/tmp; mount --rbind var /var
         exec {} -D -e -f config 2>log",
        installed("backup-servers/bin/sshd").display()
    );
    Server::start(cluster, 2_222, &script)
}
