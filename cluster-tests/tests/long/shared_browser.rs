//! The bots of `examples/shared-browser` share Playwright's real MCP server and Chromium.

use std::fs;

use cluster_tests::{Cluster, checkout, nanobots, read_checkout, until};
use serde_json::{Value, json};

use super::moving_in::Installation;
use crate::{model_libraries::installed, overview::Running};

const SITE: &str = "http://10.87.0.254:8087";
/// Sets a cookie at `/login`, and shows the path and the cookie of each request.
const SERVER: &str = "require('http').createServer((request, response) => {
    if (request.url === '/login') response.setHeader('set-cookie', 'who=ann');
    response.setHeader('content-type', 'text/html');
    response.end(`<h1>${request.url} with ${request.headers.cookie ?? 'no cookie'}</h1>`);
}).listen(8087)";

/// Calls a tool as a gateway does for a guest, and returns what the model reads.
fn call(cluster: &Cluster, [bot, guest]: [&str; 2], tool: &str, mut arguments: Value) -> String {
    arguments["_fleet"] = json!({"conversation": guest, "guest": guest, "message": "m"});
    let params: Value = json!({"name": format!("browser_{tool}"), "arguments": arguments});
    let request: String = json!({"id": 1, "method": "tools/call", "params": params}).to_string();
    let curl: &str = r#"curl -sS -H "Authorization: Bearer $FLEET_KEY" -d "$0" $FLEET_URL/bot/mcp"#;
    let reply: String = cluster.ok(&["agent", "exec", "-n", bot, "--", "sh", "-c", curl, &request]);
    let reply: Value = serde_json::from_str(&reply).unwrap();
    reply["result"]["content"][0]["text"].as_str().unwrap().into()
}

#[track_caller]
fn assert_has(text: &str, wanted: &str) {
    assert!(text.contains(wanted), "{wanted:?} in {text}");
}

#[test]
fn no_guest_sees_the_page_or_the_cookies_of_another() {
    let hosts: Cluster = Cluster::hosts(1);
    hosts.configure(1, &nanobots::install(&hosts).unwrap());
    let packages = Installation::of(&hosts, &installed("playwright"), "playwright");
    // The node has no way to the registry, and the site has a private address.
    let copy: String =
        format!("build: cp -a {}/node_modules $FLEET_BUILD_DIR #", packages.0.display());
    let manifest: String = read_checkout("examples/shared-browser/pool.yaml")
        .replace("build: npm", &copy)
        .replace("network: internet", "network: all")
        .replace("{from: ", &format!("{{from: {}/", checkout("examples/shared-browser").display()));
    let cluster: Cluster = hosts.form(1, "default");
    let _packages: Installation = packages;
    let _site = Running(cluster.spawn_at_switch("node", &["-e", SERVER]));
    let file = cluster.shared().join("pool.yaml");
    fs::write(&file, manifest).unwrap();
    assert_eq!(cluster.cli_with(&["secret", "set", "desk/provider"], "made-up-key").code, 0);
    cluster.ok(&["apply", file.to_str().unwrap(), "--no-wait", "--allow-overcommit"]);
    for agent in ["pool/browser", "desk/guide-1", "desk/guide-2"] {
        cluster.wait_ready(agent, 1, 180);
    }
    let open = |who: [&str; 2], url: &str| call(&cluster, who, "navigate", json!({"url": url}));
    let read = |who: [&str; 2]| call(&cluster, who, "snapshot", json!({}));

    let ann: [&str; 2] = ["desk/guide-1", "web:ann"];
    until(120, "a page", || open(ann, &format!("{SITE}/login")).contains("Page URL").then_some(()));
    open(ann, &format!("{SITE}/orders"));
    for other in [["desk/guide-1", "web:ben"], ["desk/guide-2", "web:ann"]] {
        assert_has(&read(other), "about:blank");
        open(other, &format!("{SITE}/menu"));
        assert_has(&read(other), "/menu with no cookie");
    }
    assert_has(&read(ann), "/orders with who=ann");

    assert_has(&open(ann, "chrome://inspect"), "Only http and https");
    assert_has(&open(ann, "http://localhost:8087/"), "ERR_NAME_NOT_RESOLVED");
    let guard: Value = json!({"filename": "/var/lib/fleets/pool/browser/guard.cjs"});
    assert_has(&call(&cluster, ann, "snapshot", guard), "denied");

    // The real gateway keeps one session, too.
    let tool = |name: &str, arguments: &Value| {
        cluster.ok(&["agent", "tools", "desk/guide-2", name, &arguments.to_string()])
    };
    tool("bot__browser_navigate", &json!({"url": format!("{SITE}/hours")}));
    assert_has(&tool("bot__browser_snapshot", &json!({})), "/hours with no cookie");

    cluster.ok(&["agent", "restart", "pool/browser"]);
    let after: String = read(ann);
    assert_has(&after, "The earlier session with this server has ended");
    assert_has(&after, "about:blank");
}
