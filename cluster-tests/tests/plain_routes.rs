//! Git and a client of MCP use keys that stay outside the agent.

use std::{fs, process::Command};

use cluster_tests::{CALM, Cluster, checkout, until};

use crate::{
    long::moving_in::Installation,
    model_libraries::installed,
    models::{KEY, URL, shell},
};

#[test]
fn git_and_a_remote_mcp_server_work_through_the_routes_of_the_guide() {
    let guide = fs::read_to_string(checkout("docs/guides/secrets.md")).unwrap();
    let section = guide.split_once("## Keep the key of an API outside").unwrap().1;
    let block = |start| section.split_once(start).unwrap().1.split_once("```").unwrap().0;
    let hosts = Cluster::hosts(1);
    let sdk = installed("mcp-sdk");
    let _mounted = Installation::of(&hosts, &sdk, "sdk");
    let cluster = hosts.form(1, CALM);
    let shared = cluster.shared().display().to_string();
    let script = format!("{shared}/apis.mjs");
    fs::write(&script, include_str!("../agents/keyed-apis.mjs")).unwrap();
    for name in ["site", "payroll"] {
        let path = format!("{shared}/shop/{name}.git");
        assert!(
            Command::new("git").args(["init", "-q", "--bare", &path]).status().unwrap().success()
        );
    }
    let mut server = cluster.spawn_at_switch("node", &[&script, &sdk, "serve", &shared, KEY]);
    let ask = ["--silent", "--noproxy", "*", URL];
    until(60, "the servers", || {
        cluster.spawn_at_switch("curl", &ask).wait().unwrap().success().then_some(())
    });

    for secret in ["shop/git-token", "shop/orders-token"] {
        assert_eq!(cluster.cli_with(&["secret", "set", secret], KEY).code, 0);
    }
    let manifest = block("```yaml\n").replace("https://git.example.com", URL);
    let file = format!("{shared}/fleet.yaml");
    fs::write(&file, manifest.replace("https://orders.example.com", URL)).unwrap();
    cluster.ok(&["apply", "-f", &file]);
    cluster.create_sleeper("shop/a");

    // Git sends more than 1 MiB in chunks.
    let work = format!(
        "set -e; {}
        cd site; head -c 3000000 /dev/urandom >large; git add large
        git -c user.name=a -c user.email=a@example.com commit -qm large; git push -q origin HEAD
        git clone -q $FLEET_URL/routes/git/site.git ../again; cmp large ../again/large
        node {script} {shared}/sdk call $FLEET_URL/routes/orders
        env; cat ~/.gitconfig .git/config",
        block("```sh\n")
    );
    let said = shell(&cluster, "shop/a", &work);
    let foreign = shell(&cluster, "shop/a", "git clone $FLEET_URL/routes/git/payroll.git");
    server.kill().and(server.wait()).unwrap();
    assert!(
        said.code == 0 && said.out.contains("17 orders") && !said.out.contains(KEY),
        "{said:?}"
    );
    assert!(foreign.code != 0 && foreign.err.contains("403"), "{foreign:?}");
    let log = cluster.log(1);
    assert!(log.contains("/routes/git/site.git/git-receive-pack") && !log.contains(KEY), "{log}");
}
