//! Backups to MinIO over TLS, with a self-signed certificate and with that of a private CA.

use std::fs;

use cluster_tests::{CALM, Cluster, Said, until};

use super::backup_servers::{S3_KEYS, Server, installed, restic_script};
use crate::backup_target::{assert_fails, burn_and_restore, create, memory};

const LOCATION: &str = "s3:https://10.87.0.254:9000/backups/shop";
const CERTIFICATE: &str = "openssl req -x509 -newkey rsa:2048 -nodes";
const OF_SERVER: &str = "-subj /CN=nas -addext subjectAltName=IP:10.87.0.254 \
    -keyout certs/private.key -out certs/public.crt";

fn file(cluster: &Cluster, name: &str) -> String {
    cluster.shared().join(name).to_str().unwrap().to_owned()
}

/// Runs a script in the shared folder, in which `rclone` knows the server as `nas:`.
#[track_caller]
fn shell(cluster: &Cluster, script: &str) -> String {
    let rclone = installed("backup-servers/bin/rclone");
    let script = format!(
        "cd {:?}; rclone() {{ env -i {rclone:?} --config ./rclone.conf --ca-cert ca.pem \"$@\"; }}
         {script}",
        cluster.shared()
    );
    let output = cluster.command_at_switch("sh").args(["-ec", &script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts MinIO. Clients must trust `ca.pem`, and `other.pem` is of no use to them.
fn minio(cluster: &Cluster, is_self_signed: bool) -> Server {
    let own = match is_self_signed {
        true => format!("{CERTIFICATE} {OF_SERVER}; cp certs/public.crt ca.pem"),
        false => format!(
            "{CERTIFICATE} -subj /CN=ca -keyout ca.key -out ca.pem
             {CERTIFICATE} {OF_SERVER} -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
        ),
    };
    let other = format!("{CERTIFICATE} -subj /CN=other -keyout other.key -out other.pem");
    shell(cluster, &format!("mkdir certs minio; {own}; {other}"));
    let [(_, key), (_, secret)] = S3_KEYS;
    let remote = format!(
        "[nas]\ntype = s3\nprovider = Minio\nendpoint = https://10.87.0.254:9000\n\
         region = attic\naccess_key_id = {key}\nsecret_access_key = {secret}\n"
    );
    fs::write(file(cluster, "rclone.conf"), remote).unwrap();
    let script = format!(
        "cd {:?}; exec env -i HOME=$PWD MINIO_ROOT_USER={key} MINIO_ROOT_PASSWORD={secret} \
         MINIO_UPDATE=off MINIO_BROWSER=off MINIO_SITE_REGION=attic {:?} server minio \
         --address 10.87.0.254:9000 --certs-dir certs >minio.log 2>&1",
        cluster.shared(),
        installed("backup-servers/bin/minio")
    );
    let server = Server::start(cluster, 9_000, &script);
    shell(cluster, "rclone mkdir nas:backups");
    server
}

fn with_agent(cluster: Cluster) -> Cluster {
    cluster.ok(&["fleet", "create", "f"]);
    create(&cluster, "f/a", &[]);
    cluster.ok(&["agent", "exec", "f/a", "--", "sh", "-c", "head -c 200k /dev/urandom > large"]);
    cluster
}

fn set_target(cluster: &Cluster, options: &[&str]) -> Said {
    cluster.on_with(1, &S3_KEYS, &[&["backup", "to", LOCATION], options].concat(), "")
}

fn damage_largest_object(cluster: &Cluster) {
    let script = "data=nas:backups/shop/data
        object=$data/$(rclone ls $data | sort -n | awk 'END { print $2 }')
        rclone cat $object > object; printf rotten | dd of=object bs=1 seek=9000 conv=notrunc
        rclone copyto --ignore-times object $object";
    shell(cluster, script);
}

/// Makes a backup that repairs the target, and returns the list of backups.
#[track_caller]
fn repair(cluster: &Cluster, options: &[&str]) -> String {
    let said = cluster.cli(&[&["backup", "now"], options].concat());
    assert!(said.code == 0 && said.err.contains("needed a repair"), "{said:?}");
    let objects = shell(cluster, "rclone lsf nas:backups/shop");
    assert!(objects.contains("-reserve-2") && objects.contains("-damaged-"), "{objects}");
    assert!(!objects.contains("-trial-"), "{objects}");
    cluster.ok(&["backup", "list"])
}

#[track_caller]
fn assert_repairs(cluster: &Cluster, options: &[&str]) {
    let listed = repair(cluster, options);
    assert!(listed.lines().skip(1).all(|line| line.contains("sound")), "{listed}");
}

fn restart(cluster: &mut Cluster, host: u32, variables: &[(&str, &str)]) {
    let starts = |cluster: &Cluster| cluster.log(host).matches("this node is ready").count();
    cluster.end(host, "TERM");
    let before = starts(cluster);
    cluster.start_with(host, |command| {
        command.envs(variables.iter().copied());
    });
    until(90, "a ready node", || (starts(cluster) > before).then_some(()));
    memory(cluster, "f/a");
}

/// Restarts a daemon with the machine's `roots`, while its restic always trusts the server.
fn restart_with_roots(cluster: &mut Cluster, host: u32, roots: &str) {
    let script = format!("SSL_CERT_FILE={} exec restic \"$@\"", file(cluster, "ca.pem"));
    let path = restic_script(cluster, &script);
    let roots = file(cluster, roots);
    restart(cluster, host, &[("PATH", &path), ("SSL_CERT_FILE", &roots)]);
}

fn back_up_repair_and_restore(mut cluster: Cluster) {
    let ca = file(&cluster, "ca.pem");
    assert_fails(&set_target(&cluster, &[]), "--ca FILE");
    assert_fails(&set_target(&cluster, &["--ca", &file(&cluster, "other.pem")]), "--ca FILE");
    assert_fails(&set_target(&cluster, &["--ca", &file(&cluster, "other.key")]), "in PEM");
    assert_fails(&cluster.cli(&["backup", "to", "/mnt", "--ca", &ca]), "only for s3:https");
    let set = set_target(&cluster, &["--ca", &ca]);
    assert!(set.code == 0 && !set.err.contains("warning"), "{set:?}");
    damage_largest_object(&cluster);
    assert_repairs(&cluster, &["--read-all"]);

    // The CA stays with the location.
    shell(&cluster, "rclone backend versioning nas:backups Enabled");
    let again = set_target(&cluster, &[]);
    assert!(again.code == 0 && again.err.contains("keeps old versions"), "{again:?}");

    let check = ["backup", "check", "--from", LOCATION];
    assert_fails(&cluster.on_with(1, &S3_KEYS, &check, &set.out), "--ca FILE");
    let variables = [S3_KEYS[0], S3_KEYS[1], ("RESTIC_CACERT", &ca)];
    let checked = cluster.on_with(1, &variables, &check, &set.out);
    assert_eq!(checked.code, 0, "{checked:?}");

    let typed = format!("{}n1\ndone\n", set.out);
    let new = burn_and_restore(&mut cluster, &["--from", LOCATION, "--ca", &ca], &S3_KEYS, &typed);
    fs::remove_file(ca).unwrap();
    cluster.start(new);
    assert_eq!(memory(&cluster, "f/a"), "f/a");
    let said = cluster.cli(&["backup", "now"]);
    assert!(said.code == 0 && !said.err.contains("warning"), "{said:?}");
}

#[test]
fn a_self_signed_server_is_repaired_and_restores_a_new_machine() {
    let cluster = with_agent(Cluster::hosts(1).form(1, CALM));
    let _server = minio(&cluster, true);
    back_up_repair_and_restore(cluster);
}

#[test]
fn a_server_with_a_private_ca_does_the_same_with_new_restic() {
    let mut cluster = with_agent(Cluster::hosts(1).form(1, CALM));
    let _server = minio(&cluster, false);
    let script = format!("exec {:?} \"$@\"", installed("backup-servers/bin/restic"));
    let path = restic_script(&cluster, &script);
    restart(&mut cluster, 1, &[("PATH", &path)]);
    back_up_repair_and_restore(cluster);
}

#[test]
fn damage_is_recorded_while_only_restic_reaches_the_target() {
    let mut cluster = with_agent(Cluster::hosts(1).form(1, CALM));
    let _server = minio(&cluster, true);
    restart_with_roots(&mut cluster, 1, "ca.pem");
    let set = set_target(&cluster, &[]);
    assert!(set.code == 0 && !set.err.contains("warning"), "{set:?}");
    restart_with_roots(&mut cluster, 1, "other.pem");
    let without_reserve = cluster.cli(&["backup", "now"]);

    damage_largest_object(&cluster);
    // The second attempt reads only a share of the data, and must not forget the damage.
    for command in [&["backup", "now", "--read-all"][..], &["backup", "now"]] {
        assert_fails(&cluster.cli(command), "certificate");
        let listed = cluster.ok(&["backup", "list"]);
        assert!(listed.contains("SUSPECT") && !listed.contains("sound"), "{listed}");
        let status = cluster.cli(&["status"]).out;
        assert!(status.contains("BACKUP_DAMAGED") && !status.contains("proved"), "{status}");
    }
    assert!(without_reserve.err.contains("the reserve"), "{without_reserve:?}");
    restart_with_roots(&mut cluster, 1, "ca.pem");
    assert_repairs(&cluster, &[]);
}

#[test]
fn a_follower_that_could_not_repair_the_target_is_named() {
    let mut cluster = with_agent(Cluster::hosts(3).form(3, CALM));
    let _server = minio(&cluster, true);
    for (host, roots) in [(1, "ca.pem"), (2, "ca.pem"), (3, "other.pem")] {
        restart_with_roots(&mut cluster, host, roots);
    }
    cluster.wait_active(3);
    assert_fails(&set_target(&cluster, &[]), "on node n3, restic opens the repository, but");
    assert!(cluster.ok(&["backup", "status"]).contains("no target"));
    let set = set_target(&cluster, &["--ca", &file(&cluster, "ca.pem")]);
    assert!(set.code == 0 && !set.err.contains("warning"), "{set:?}");
    cluster.power_off(3);
    until(180, "a warning of the absent voter", || {
        set_target(&cluster, &["--no-wait"]).err.contains("n3 is down").then_some(())
    });
}
