//! The testbed keeps the guarantees on which the other tests rely.

use std::time::Duration;

use fleet_proto::{
    error::reason,
    host::{
        Addressee, AssignRequest, RunAttemptRequest,
        agent_host_service_client::AgentHostServiceClient,
        attempt_service_client::AttemptServiceClient, run_attempt_response::End,
    },
    v1::Role,
};
use fleet_runtime::clock;
use fleet_testbed::{http::Server, run};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    task::spawn_blocking,
    time::sleep,
};

#[test]
fn only_timers_take_time() {
    run(async |bed| {
        bed.join(Role::Voter).await;
        // Let the leader finish its own entries about the new node.
        sleep(Duration::from_secs(2)).await;
        let clocks = || [clock::now().0, clock::raw_ms(), clock::boot_ms()];
        let before = clocks();
        for number in 0..20 {
            // Openraft sets a timer for a second entry within one millisecond.
            sleep(Duration::from_millis(5)).await;
            bed.create_fleet(&format!("f{number}")).await;
        }
        spawn_blocking(|| std::thread::sleep(Duration::from_millis(20))).await.unwrap();
        let server = Server::start(|_| hyper::Response::new("x".repeat(16 << 20))).await;
        let mut stream = TcpStream::connect(server.address).await.unwrap();
        for byte in b"GET / HTTP/1.0\r\n\r\n" {
            stream.write_u8(*byte).await.unwrap();
        }
        // A reader that stalls must not stop the clock.
        sleep(Duration::from_secs(1)).await;
        assert!(stream.read_to_end(&mut Vec::new()).await.unwrap() > 16 << 20);
        assert_eq!(clocks(), before.map(|ms| ms + 20 * 5 + 1_000));
    });
}

#[test]
#[should_panic = "a task has panicked"]
fn a_panic_in_any_task_fails_the_test() {
    run(async |_| drop(tokio::spawn(async { panic!("on purpose") }).await));
}

#[test]
fn the_scripted_host_refuses_outdated_orders() {
    run(async |bed| {
        bed.create_fleet("f").await;
        bed.create_agent("f/a").await;
        let mut host = AgentHostServiceClient::new(bed.node(1).as_node(|address| &address.peer));
        for (term, node_id, epoch, expected) in [
            (1, 2, 1, "WRONG_NODE"),
            (1, 1, 9, "STALE_EPOCH"),
            (1, 1, 0, "STALE_EPOCH"),
            (0, 1, 1, "STALE_TERM"),
            (1, 1, 1, "LATE"),
        ] {
            let order = AssignRequest { term, node_id, epoch, number: 1, ..Default::default() };
            assert_eq!(reason(&host.assign(order).await.unwrap_err()).as_deref(), Some(expected));
        }
        let mut host = AttemptServiceClient::new(bed.node(1).as_node(|address| &address.api));
        for (revision, epoch, generation, pid, expected) in [
            (1, 2, 1, 1, None),
            (2, 1, 2, 1, Some(End::Undelivered)),
            (3, 1, 1, 2, Some(End::Undelivered)),
            (5, 1, 1, 1, Some(End::Replied)),
            (5, 1, 1, 1, Some(End::Replied)),
            (4, 1, 1, 1, None),
        ] {
            let attempt = RunAttemptRequest {
                addressee: Some(Addressee { term: 1, node_id: 1, epoch }),
                agent: "f/a".into(),
                generation,
                pid,
                revision,
                is_first_call: true,
                ..Default::default()
            };
            assert_eq!(host.run_attempt(attempt).await.ok().map(|it| it.get_ref().end()), expected);
        }
        assert_eq!(bed.received("f/a").len(), 1);
    });
}
