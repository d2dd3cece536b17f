//! One name gives HTTPS and a login, with the authority Pebble and with oidc-provider.

use std::{
    fs,
    process::{Command, Stdio},
};

use cluster_tests::{CALM, Cluster, Said, checkout, until};
use serde_json::json;

use crate::{
    host_names::visit,
    overview::{Running, curl},
};

const DIRECTORY: &str = "https://10.87.0.254:14000/dir";
const ISSUER: &str = "https://10.87.0.254:9443";
const SECRET: &str = "a secret+of:the/test";
pub const PAGE: &str = "https://bots.test";

/// A cluster beside an authority, its name server and a login provider.
pub struct World {
    _servers: [Running; 3],
    pub cluster: Cluster,
}

impl World {
    /// Starts the servers. Certificates last for `life_s` seconds.
    pub fn start(cluster: Cluster, life_s: u32) -> Self {
        let tools =
            Command::new(checkout("cluster-tests/tools/install-domain-tools")).output().unwrap();
        assert!(tools.status.success(), "{tools:?}");
        let folder = cluster.shared();
        let made = rcgen::generate_simple_self_signed(["10.87.0.254".to_owned()]).unwrap();
        fs::write(folder.join("server.pem"), made.cert.pem()).unwrap();
        fs::write(folder.join("server.key"), made.signing_key.serialize_pem()).unwrap();
        let settings = json!({"pebble": {
            "listenAddress": "10.87.0.254:14000", "managementListenAddress": "10.87.0.254:15000",
            "certificate": "server.pem", "privateKey": "server.key", "tlsPort": 443,
            "certificateValidityPeriod": life_s,
        }});
        fs::write(folder.join("pebble.json"), settings.to_string()).unwrap();
        let start = |program: &str, args: &[&str]| {
            let mut command = cluster.command_at_switch(program);
            command.args(args).current_dir(&folder).stdout(Stdio::null());
            command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_AUTHZREUSE", "0");
            Running(command.env("PEBBLE_WFE_NONCEREJECT", "0").spawn().unwrap())
        };
        let script = checkout("cluster-tests/clients/login-provider.mjs");
        let modules = String::from_utf8(tools.stdout).unwrap();
        let _servers = [
            start("pebble", &["-config=pebble.json", "-dnsserver=127.0.0.1:8053"]),
            start(
                "pebble-challtestsrv",
                &["-defaultIPv6=", "-http01=", "-https01=", "-tlsalpn01="],
            ),
            start("node", &[script.to_str().unwrap(), modules.trim(), "."]),
        ];
        let world = Self { _servers, cluster };
        let get = |url: &str| {
            until(120, url, || {
                let answer = curl(&world.cluster, &["--cacert", &world.file("server.pem"), url]);
                answer.strip_suffix("200").map(str::to_owned)
            })
        };
        let root = get("https://10.87.0.254:15000/roots/0");
        fs::write(world.file("roots.pem"), root + &made.cert.pem()).unwrap();
        get(DIRECTORY);
        get(&format!("{ISSUER}/jwks"));
        world
    }

    pub fn file(&self, name: &str) -> String {
        self.cluster.shared().join(name).display().to_string()
    }

    /// Lets the authority find the name at one host.
    pub fn point_name_at(&self, host: u32) {
        let address = json!({"ip": format!("10.87.0.{host}")}).to_string();
        let set = ["-d", &address, "http://127.0.0.1:8055/set-default-ipv4"];
        until(60, "the name server", || (curl(&self.cluster, &set) == "200").then_some(()));
    }

    pub fn set_domain(&self, more: &[&str]) -> Said {
        let set =
            ["domain", "set", "bots.test", "--acme", DIRECTORY, "--ca", &self.file("server.pem")];
        self.cluster.cli(&[&set, more].concat())
    }

    pub fn set_provider(&self, session: &str) {
        let ca = self.file("server.pem");
        let set = [
            "domain",
            "login",
            ISSUER,
            "--client-id=fleet",
            "--scope=groups",
            "--ca",
            &ca,
            "--session",
            session,
        ];
        let odd = self.cluster.cli_with(&[&set[..], &["--scope=teams"]].concat(), SECRET);
        assert!(odd.err.contains("with the scope teams, because"), "{odd:?}");
        let said = self.cluster.cli_with(&set, SECRET);
        assert!(said.code == 0 && !said.out.contains(SECRET), "{said:?}");
    }

    /// Runs curl with a person's cookies, while the name leads to a host. Checks the certificate.
    pub fn visit(&self, person: &str, host: u32, args: &[&str]) -> String {
        let jar = self.file(person);
        let name = format!("bots.test:443:10.87.0.{host}");
        let who = format!("x-person: {person}");
        let own = [
            "-b",
            &jar,
            "-c",
            &jar,
            "-H",
            &who,
            "--resolve",
            &name,
            "--cacert",
            &self.file("roots.pem"),
        ];
        curl(&self.cluster, &[&own, args].concat())
    }

    pub fn await_text(&self, person: &str, host: u32, path: &str, text: &str) {
        let url = format!("{PAGE}{path}");
        until(90, text, || self.visit(person, host, &[&url]).contains(text).then_some(()));
    }

    /// Returns the certificates that a host shows, once they are valid.
    pub fn chain(&self, host: u32) -> String {
        let args = ["-o", "/dev/null", "-w", "%{certs}%{http_code}", PAGE];
        until(90, "HTTPS", || {
            Some(self.visit("nobody", host, &args)).filter(|it| it.ends_with("200"))
        })
    }

    /// Logs in at the provider, and returns the address to which the provider sends the browser.
    fn begin(&self, person: &str, host: u32, query: &str) -> String {
        let mut url = format!("{PAGE}/oidc/start{query}");
        while !url.starts_with(&format!("{PAGE}/oidc/callback")) {
            let next =
                self.visit(person, host, &["-o", "/dev/null", "-w", "%{redirect_url}", &url]);
            assert!(!next.is_empty(), "{url} leads nowhere");
            url = next;
        }
        url
    }

    pub fn log_in(&self, person: &str, host: u32, query: &str) -> String {
        self.visit(person, host, &[&self.begin(person, host, query)])
    }

    fn post(&self, person: &str, host: u32, path: &str, body: &str) {
        let args = ["-H", "origin: https://bots.test", "-d", body, &format!("{PAGE}{path}")];
        let answer = self.visit(person, host, &args);
        assert!(answer.ends_with("200"), "{answer}");
    }
}

fn only_named_people_log_in(world: &World) {
    for person in ["unverified", "stranger"] {
        assert!(world.log_in(person, 1, "").ends_with("403"), "{person}");
    }
    assert!(world.log_in("ben", 1, "?grant=maria").ends_with("403"));
    let back = world.begin("maria", 1, "?grant=crew");
    assert!(
        world.visit("stranger", 1, &[&back]).ends_with("400"),
        "the state is another browser's"
    );
    assert_eq!(world.visit("maria", 2, &[&back]), "303");
    world.await_text("maria", 3, "/data/visitor/", r#""name":"crew""#);
    assert_eq!(world.log_in("maria", 1, ""), "303");
    world.await_text("maria", 3, "/data/visitor/", r#""name":"maria""#);
    assert_eq!(world.log_in("cleo", 1, ""), "303", "the ID token has what the grant needs");
}

fn the_provider_says_what_it_refuses(world: &World) {
    let page = world.log_in("locked", 1, "");
    assert!(page.contains("access_denied (ask &lt;b>IT)") && page.ends_with("400"), "{page}");
    world.begin("locked", 1, "");
    let forged = format!("{PAGE}/oidc/callback?error=forged&state=guessed");
    assert!(!world.visit("locked", 1, &[&forged]).contains("forged"));
}

fn a_token_manages_nothing_without_management(world: &World, host: u32, token: &str) {
    assert_eq!(world.set_domain(&["--no-management"]).code, 0);
    world.await_text("nobody", host, "/", "404");
    let call = |path: &str, method| {
        world.visit("tool", host, &["--oauth2-bearer", token, method, &format!("{PAGE}{path}")])
    };
    for path in ["/fleet.v1.NodeService/ListNodes", "/call/NodeService/ListNodes", "/mcp"] {
        assert!(call(path, "-d{}").ends_with("404"), "{path}");
    }
    world.await_text("nobody", host, "/v1/models", "the request has no token");
}

/// Returns the certificates that a host shows for an agent's host name, once they are valid.
fn chain_of_agent(world: &World, host: u32) -> String {
    let args = ["-o", "/dev/null", "-w", "%{certs}%{http_code}"];
    until(90, "HTTPS at the host name", || {
        Some(visit(world, "app.test", host, "/", &args)).filter(|it| it.ends_with("503"))
    })
}

#[test]
fn a_certificate_and_a_login_outlive_the_node_that_made_them() {
    let mut world = World::start(Cluster::formed(3, CALM), 90 * 24 * 3_600);
    let leader = world.cluster.leader();
    let other = leader % 3 + 1;
    world.point_name_at(254);
    let refused = world.set_domain(&[]);
    assert!(refused.code != 0 && refused.err.contains("10.87.0.254:443"), "{refused:?}");
    world.point_name_at(other);
    until(60, "the listener", || {
        let connects = world.visit("nobody", other, &["-w", "%{exitcode}", PAGE]) != "7";
        connects.then_some(())
    });
    world.cluster.ok(&["domain", "renew"]);
    let first = world.chain(1);
    assert!(first.contains("Pebble") && first == world.chain(2) && first == world.chain(3));
    let token = world.cluster.ok(&["access", "grant", "tool", "--role=viewer", "--token"]);
    let list = format!("{PAGE}/fleet.v1.NodeService/ListNodes");
    assert!(
        world.visit("tool", 2, &["--oauth2-bearer", token.trim(), "-d{}", &list]).ends_with("200")
    );

    // A stopped agent answers 503 at once, wherever its node is.
    world.cluster.ok(&["fleet", "create", "web"]);
    let create = ["agent", "create", "web/app", "--runtime=exec", "--host-name=app.test"];
    world.cluster.ok(&[&create[..], &["--stopped", "--", "true"]].concat());
    let of_agent = chain_of_agent(&world, leader);

    world.set_provider("12h");
    for people in [["maria", "--email=maria@cedar.test"], ["crew", "--group=staff"]] {
        let grant = ["access", "grant", "--role=deployer", "--fleet=cedar"];
        assert_eq!(world.cluster.ok(&[&grant[..], &people].concat()), "", "there is no token");
    }
    (1..=3).for_each(|host| world.await_text("nobody", host, "/login", "true"));
    only_named_people_log_in(&world);
    the_provider_says_what_it_refuses(&world);

    let back = world.begin("ben", leader, "");
    world.cluster.power_off(leader);
    world.cluster.point_at(&[other]);
    assert_eq!(world.visit("ben", other, &[&back]), "303");
    world.await_text("maria", other, "/data/fleets/", "sizes");
    world.post(
        "ben",
        other,
        "/call/FleetService/CreateFleet",
        r#"{"fleetId": "cedar", "fleet": {}}"#,
    );
    let audit = world.cluster.ok(&["audit", "--by", "ben@cedar.test", "-o", "json"]);
    assert!(
        ["crew:ben@cedar.test", "LogIn", "CreateFleet"].iter().all(|it| audit.contains(it)),
        "{audit}"
    );
    assert_eq!(world.chain(other), first, "a new leader orders nothing");
    assert_eq!(chain_of_agent(&world, other), of_agent);
    world.cluster.ok(&["domain", "renew"]);
    until(60, "the new certificate", || (world.chain(other) != first).then_some(()));
    until(60, "the agent's too", || (chain_of_agent(&world, other) != of_agent).then_some(()));

    fs::copy(world.file("ben"), world.file("copy")).unwrap();
    world.post("ben", other, "/logout", "");
    world.await_text("copy", other, "/data/fleets/", "Your login has ended");
    world.await_text("maria", other, "/data/fleets/", "sizes");
    world.cluster.ok(&["domain", "clear", "--login"]);
    world.await_text("maria", other, "/data/fleets/", "Your login has ended");
    a_token_manages_nothing_without_management(&world, other, token.trim());
}
