//! Requests from outside reach only the public paths of an agent, through any node.

use fleet_proto::v1::Role;
use fleet_testbed::{agent_request, http::Server, run};
use hyper::Response;
use serde_json::json;

#[test]
fn a_webhook_reaches_only_public_paths_and_waits_for_a_start() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        let port = Server::start(|request| Response::new(request.body().clone())).await;
        bed.serve_port("f/a", 0, &port);
        let request = agent_request("f/a", |it| it.public_paths = [("/hooks/*".into(), 0)].into());
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        let update = json!({"text": "hello"});
        for number in [1, 2] {
            let sender = &bed.node(number).public;
            assert_eq!(sender.post("/a/f/a/hooks/in?x=1", &update).await.json(200), update);
            for path in ["/a/f/a/tools", "/a/f/a/hooks/../tools", "/a/f/b/hooks/in", "/"] {
                let answer = sender.post(path, &update).await;
                assert_eq!((answer.status, &*answer.body), (404, "not found\n"), "{path}");
            }
        }
        let paths: Vec<_> = port.requests().iter().map(|it| it.uri().to_string()).collect();
        assert_eq!(paths, ["/hooks/in?x=1"; 2]);

        bed.stop_agent("f/a").await;
        bed.start_agent("f/a").await;
        assert_eq!(bed.node(2).public.post("/a/f/a/hooks/in", &update).await.json(200), update);
        assert_eq!(port.requests().len(), 3);
    });
}
