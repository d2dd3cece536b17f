//! Agents inherit `allowed_hosts`, and no list leaves the bounds of its fleet.

use fleet_proto::{
    error::{metadata, reason},
    v1::{Bot, BotChannel, Fleet, FleetBounds, HostList, agent_spec::Network, bot::Audience},
};
use fleet_testbed::{Testbed, agent_request, run};

fn list(hosts: &str) -> HostList {
    HostList { hosts: hosts.split_whitespace().map(Into::into).collect() }
}

fn bounded(network: Network, hosts: Option<&str>) -> Fleet {
    let bounds = FleetBounds {
        network: network.into(),
        allowed_hosts: hosts.map(list),
        ..Default::default()
    };
    Fleet { bounds: Some(bounds), ..Fleet::default() }
}

/// Creates an agent. Returns its hosts, or else the bound or the reason of the refusal.
async fn create(bed: &Testbed, name: &str, network: Network, hosts: Option<&str>) -> String {
    let request = agent_request(name, |spec| {
        spec.set_network(network);
        spec.allowed_hosts = hosts.map(list);
    });
    if let Err(refusal) = bed.agents().create_agent(request).await {
        return metadata(&refusal, "bound").or(reason(&refusal)).unwrap();
    }
    let spec = bed.get_agent(name).await.spec.unwrap();
    assert_eq!(spec.network(), Network::Local, "an older node knows only this limit");
    spec.allowed_hosts.map_or("no list".into(), |it| it.line())
}

#[test]
fn lists_follow_the_defaults_and_the_bounds() {
    use Network::{All, Internet, Local, Unspecified};
    run(async |bed| {
        let free = Fleet { allowed_hosts: Some(list("a.test")), ..Fleet::default() };
        bed.create_fleet_with("free", free).await;
        bed.create_fleet_with("listed", bounded(Unspecified, Some("*.a.test"))).await;
        bed.create_fleet_with("public", bounded(Internet, None)).await;
        bed.create_fleet_with("local", bounded(Local, None)).await;
        let many = "a.test ".repeat(129);
        let cases = [
            ("free", Unspecified, None, "a.test"),
            ("free", Unspecified, Some(""), "none"),
            ("free", Local, None, "no list"),
            ("free", Local, Some("http://c.test/ B.test:443 b.test."), "b.test c.test:80"),
            ("free", All, Some("a.test"), "NETWORK_INVALID"),
            ("free", Local, Some(many.as_str()), "LIMIT_REACHED"),
            ("listed", Unspecified, None, "*.a.test"),
            ("listed", Local, Some("b.a.test"), "b.a.test"),
            ("listed", Local, Some("b.a.test:22"), "allowed_hosts"),
            ("listed", Local, Some("*"), "allowed_hosts"),
            ("listed", Internet, None, "network"),
            ("public", Local, Some("*"), "*"),
            ("public", Local, Some("10.0.0.5"), "network"),
            ("local", Local, Some(""), "network"),
        ];
        for (number, (fleet, network, hosts, expected)) in cases.into_iter().enumerate() {
            let name = format!("{fleet}/a{number}");
            assert_eq!(create(bed, &name, network, hosts).await, expected, "{name}");
        }
        for host in
            "a.test/x a.*.test *a.test a.test:0 10.0.0.0/8 localhost [::1] ä.test".split(' ')
        {
            assert_eq!(create(bed, "free/b", Local, Some(host)).await, "NETWORK_INVALID", "{host}");
        }
    });
}

#[test]
fn the_server_of_a_channel_stays_within_the_bounds() {
    run(async |bed| {
        bed.create_fleet_with("f", bounded(Network::Local, Some("a.test"))).await;
        let mut request = agent_request("f/a", |spec| {
            let server = "https://b.test".into();
            let channel = BotChannel { token: "token".into(), server, ..Default::default() };
            let channels = [("telegram".into(), channel)].into();
            spec.runtime = "nanobot".into();
            spec.command.clear();
            spec.config_json = r#"{"agents": {"defaults": {"model": "m"}}}"#.into();
            spec.bot =
                Some(Bot { audience: Audience::Everyone.into(), channels, ..Bot::default() });
        });
        request.allow_overcommit = true;
        let refusal = bed.agents().create_agent(request).await.unwrap_err();
        assert_eq!(metadata(&refusal, "bound").as_deref(), Some("allowed_hosts"), "{refusal}");
    });
}
