//! The cluster stores webhooks for an agent that is away, and counts the webhooks that fail.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU16, Ordering},
    },
    time::Duration,
};

use fleet_proto::{
    error::reason,
    v1::{CreateAgentRequest, Role, WebhookStatus},
};
use fleet_testbed::{Testbed, agent_request, http::Server, run, within};
use hyper::{Request, Response};
use tokio::time::{Instant, sleep, timeout};

/// Creates `f/a` with the stored paths `/in/*` and the ordinary path `/plain`. Nothing listens yet.
pub async fn create(bed: &Testbed) {
    let request = agent_request("f/a", |it| {
        it.public_paths = [("/in/*".into(), 0), ("/plain".into(), 0)].into();
        it.stored_paths = vec!["/in/*".into()];
    });
    bed.agents().create_agent(request).await.unwrap();
    bed.wait_ready("f/a").await;
}

/// Lets the agent listen, and answer with the status in the query or else the returned status.
pub async fn listen(bed: &Testbed) -> (Server, Arc<AtomicU16>) {
    let status = Arc::new(AtomicU16::new(200));
    let usual = status.clone();
    let port = Server::start(move |request| {
        let asked = request.uri().query().and_then(|it| it.parse().ok());
        let status: u16 = asked.unwrap_or(usual.load(Ordering::Relaxed));
        Response::builder().status(status).body(String::new()).unwrap()
    })
    .await;
    bed.serve_port("f/a", 0, &port);
    (port, status)
}

/// Sends a request once, as a sender with a timeout of 10 s does.
pub async fn post(bed: &Testbed, node: usize, path: &str, body: &str) -> u16 {
    let head = Request::post(format!("/a/f/a{path}")).header("x-forwarded-for", "192.0.2.1");
    let sending = bed.node(node).public.send(head, body.into());
    timeout(Duration::from_secs(10), Box::pin(sending)).await.expect("an answer in time").status
}

pub async fn counts_when(
    bed: &Testbed,
    seconds: u64,
    is_reached: fn(&WebhookStatus) -> bool,
) -> WebhookStatus {
    within(seconds, "the counts", async || bed.get_agent("f/a").await.webhooks.filter(is_reached))
        .await
}

pub fn bodies(port: &Server) -> Vec<String> {
    port.requests().into_iter().map(Request::into_body).collect()
}

#[test]
fn requests_through_all_nodes_arrive_in_order_across_a_lost_node_and_a_move() {
    run(async |bed| {
        for role in [Role::Voter, Role::Voter, Role::Worker] {
            bed.join(role).await;
        }
        bed.create_fleet("f").await;
        create(bed).await;
        let (port, _) = listen(bed).await;
        bed.bring("f/a", 3).await;
        let send = async |numbers: std::ops::Range<usize>, pause_ms| {
            let mut statuses = Vec::new();
            for number in numbers {
                let began = Instant::now();
                statuses.push(post(bed, [1, 2, 4][number % 3], "/in/x", &number.to_string()).await);
                assert!(began.elapsed() < Duration::from_millis(1_100));
                sleep(Duration::from_millis(pause_ms)).await;
            }
            statuses.dedup();
            statuses
        };
        assert_eq!(send(0..3, 1_000).await, [200]);
        bed.node(3).fall_silent();
        assert_eq!(send(3..40, 300).await, [202, 200]);
        let next = if bed.wait_ready("f/a").await == 4 { 2 } else { 4 };
        tokio::join!(Box::pin(send(40..60, 20)), Box::pin(bed.bring("f/a", next)));
        let counts = counts_when(bed, 5, |it| it.waiting == 0).await;
        assert_eq!(bodies(&port), (0..60).map(|it| it.to_string()).collect::<Vec<_>>());
        assert_eq!((counts.copies, counts.refused, counts.failed, counts.dropped), (2, 0, 0, 0));
    });
}

#[test]
fn a_request_stays_unchanged_until_the_agent_has_answered_and_nothing_overtakes_it() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        create(bed).await;
        let (port, status) = listen(bed).await;
        let signed = async |path: &str| {
            let head = Request::put(format!("/a/f/a{path}?a=b%20c&a=+"))
                .header("x-signature", &b"\xff 2"[..])
                .header("x-signature", "1")
                .header("cookie", "a=b");
            bed.node(2).public.send(head, " {\"ü\":\0}\r\n".into()).await.status
        };
        assert_eq!(signed("/plain").await, 200);
        for failure in [Server::HANG_UP, 503] {
            status.store(failure, Ordering::Relaxed);
            assert_eq!(signed("/in/x").await, 202);
            // A gateway that has just started lacks some routes.
            sleep(Duration::from_millis(500)).await;
            status.store(404, Ordering::Relaxed);
            sleep(Duration::from_secs(2)).await;
            status.store(200, Ordering::Relaxed);
            assert_eq!(post(bed, 2, "/in/x", "next").await, 202);
            assert_eq!(post(bed, 1, "/in/x", &"x".repeat(70_000)).await, 200);
            let requests = port.requests();
            let [plain, .., stored, next, large] = &requests[..] else { panic!() };
            let mut headers = stored.headers().clone();
            assert!(headers.remove("fleet-stored").is_some());
            assert_eq!((stored.method(), &headers), (plain.method(), plain.headers()));
            assert_eq!(stored.uri(), "/in/x?a=b%20c&a=+");
            assert_eq!(stored.body(), plain.body());
            assert_eq!((next.body().as_str(), large.body().len()), ("next", 70_000));
        }
        assert_eq!(counts_when(bed, 1, |it| it.delivered == 4).await.copies, 1);
    });
}

#[test]
fn a_flood_meets_the_limits_and_is_counted() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let body = "x".repeat(65_000);
        for number in 0..13 {
            assert_eq!(post(bed, 1, "/in/x", &body).await, if number < 12 { 202 } else { 503 });
        }
        assert!(counts_when(bed, 3, |it| it.refused == 1).await.last_failure.contains("80 KiB"));
        while post(bed, 1, "/in/x", &body).await == 202 {
            sleep(Duration::from_secs(1)).await;
        }
        let full = counts_when(bed, 3, |it| it.refused == 2).await;
        assert!(full.waiting == 64 && full.last_failure.contains("4 MiB"), "{full:?}");
        assert_eq!(post(bed, 1, "/in/x", &"x".repeat(65_536)).await, 503);
        assert!(counts_when(bed, 3, |it| it.refused == 3).await.last_failure.contains("64 KiB"));
    });
}

#[test]
fn one_address_fills_a_tenth_of_the_queue_on_all_nodes_and_under_a_new_leader() {
    run(async |bed| {
        for role in [Role::Voter, Role::Voter, Role::Worker] {
            bed.join(role).await;
        }
        bed.create_fleet("f").await;
        let request = agent_request("f/a", |it| {
            it.public_paths = [("/in".into(), 0)].into();
            it.stored_paths = vec!["/in".into()];
            it.limit_senders = true;
        });
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        // The listeners of the testbed take their caller for a proxy.
        let send = async |node: usize, from: &str| {
            let head = Request::post("/a/f/a/in").header("x-forwarded-for", from);
            Box::pin(bed.node(node).public.send(head, "x".repeat(65_000))).await.status
        };
        for number in 0..8 {
            let status = send(1 + number % 4, &format!("2001:db8::{number}")).await;
            assert_eq!(status, if number < 6 { 202 } else { 429 }, "{number}");
        }
        assert_eq!(send(4, "2001:db8:0:1::1").await, 202);
        let counts = counts_when(bed, 5, |it| it.refused == 2).await;
        assert!(counts.last_failure.contains("409 KiB of stored webhooks from one address"));

        let raft = bed.node(1).key_replacement().raft;
        raft.transfer_leadership(Duration::from_secs(2)).await;
        within(5, "a new leader", async || raft.leader().filter(|it| *it != bed.node(1).id)).await;
        assert_eq!(send(2, "192.0.2.9, 2001:db8::9").await, 429);
        assert_eq!(send(2, "192.0.2.1").await, 202);
        let (_port, status) = listen(bed).await;
        counts_when(bed, 60, |it| (it.waiting, it.delivered) == (0, 8)).await;
        status.store(503, Ordering::Relaxed);
        assert_eq!(send(2, "2001:db8::1").await, 202);
    });
}

#[test]
fn a_flood_is_a_problem_that_names_its_limit_and_ends_after_a_minute() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let request = agent_request("f/a", |it| {
            it.public_paths = [("/in".into(), 0)].into();
            it.stored_paths = vec!["/in".into()];
            it.limit_senders = true;
        });
        bed.agents().create_agent(request).await.unwrap();
        bed.wait_ready("f/a").await;
        for number in 0..105 {
            assert_eq!(post(bed, 1, "/in", "").await, if number < 102 { 202 } else { 429 });
        }
        let problem =
            within(5, "the problem", async || bed.problem("WEBHOOKS_FAILING").await).await;
        for words in ["`limit_senders`", "102 small requests", "at least 4 KiB"] {
            assert!(problem.message.contains(words), "{}", problem.message);
        }
        assert!(problem.action.contains("f/a --limit-senders false"), "{}", problem.action);
        within(61, "its end", async || {
            bed.problem("WEBHOOKS_FAILING").await.is_none().then_some(())
        })
        .await;
    });
}

#[test]
fn failures_of_an_ordinary_path_are_a_problem_until_a_request_succeeds() {
    run(async |bed| {
        bed.join(Role::Worker).await;
        bed.create_fleet("f").await;
        create(bed).await;
        assert_eq!(post(bed, 2, "/plain", "").await, 503);
        listen(bed).await;
        assert_eq!(post(bed, 2, "/plain?444", "").await, 502);
        assert_eq!(post(bed, 2, "/plain?401", "").await, 404);
        counts_when(bed, 3, |it| (it.refused, it.failed) == (1, 1)).await;
        assert_eq!(bed.problem("WEBHOOKS_FAILING").await, None);
        assert_eq!(post(bed, 2, "/plain?500", "").await, 500);
        let problem =
            within(3, "the problem", async || bed.problem("WEBHOOKS_FAILING").await).await;
        assert_eq!(problem.title, "the webhooks of f/a keep failing");
        assert_eq!(post(bed, 1, "/plain", "").await, 200);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(bed.problem("WEBHOOKS_FAILING").await, None);

        // Attempts that hang must not delay the 503, and a sender that gives up counts, too.
        bed.node(1).fall_silent();
        bed.node(2).fall_silent();
        assert_eq!(post(bed, 2, "/plain", "").await, 503);
        timeout(Duration::from_secs(3), post(bed, 2, "/plain", "")).await.unwrap_err();
        counts_when(bed, 3, |it| (it.refused, it.failed) == (2, 3)).await;
        assert_eq!(post(bed, 2, "/in/x", "").await, 202);
    });
}

#[test]
fn only_a_public_path_is_stored_even_for_an_agent_without_a_node() {
    run(async |bed| {
        bed.create_fleet("f").await;
        let create = async |path: &str| {
            let request = agent_request("f/a", |it| {
                it.public_paths = [("/in/*".into(), 0), ("/plain".into(), 0)].into();
                it.stored_paths = vec![path.into()];
                it.node_labels = [("rack".into(), "none".into())].into();
            });
            bed.agents()
                .create_agent(CreateAgentRequest { allow_overcommit: true, ..request })
                .await
        };
        for path in ["", "in/x", "/in", "/*", "/plain/*", "/in/x?y", "/input"] {
            assert_eq!(
                reason(&Box::pin(create(path)).await.unwrap_err()).unwrap(),
                "PATH_INVALID",
                "{path}"
            );
        }
        Box::pin(create("/in/orders/*")).await.unwrap();
        assert!(bed.get_agent("f/a").await.placement.is_none());
        assert_eq!(post(bed, 1, "/in/orders/1", "").await, 202);
        assert_eq!(post(bed, 1, "/in/orders/../x", "").await, 503);
    });
}

#[test]
fn only_a_request_from_the_queue_tells_the_node_that_it_has_no_deadline() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        // The agent's node answers so if the copy is too late for the sender.
        let port = Server::start(|request| {
            let status = if request.headers().contains_key("fleet-stored") { 200 } else { 503 };
            Response::builder().status(status).body(String::new()).unwrap()
        })
        .await;
        bed.serve_port("f/a", 0, &port);
        assert_eq!(post(bed, 1, "/in/x", "order").await, 202);
        counts_when(bed, 30, |it| (it.waiting, it.delivered) == (0, 1)).await;
        assert_eq!(bodies(&port), ["order", "order"]);
    });
}

#[test]
fn a_present_agent_gets_a_request_again_after_each_status_that_the_queue_repeats() {
    run(async |bed| {
        bed.create_fleet("f").await;
        create(bed).await;
        let (_port, status) = listen(bed).await;
        for failure in [408, 429, 500, 502] {
            status.store(failure, Ordering::Relaxed);
            assert_eq!(post(bed, 1, "/in/x", "order").await, 202);
            status.store(200, Ordering::Relaxed);
            counts_when(bed, 10, |it| it.waiting == 0).await;
        }
        assert_eq!(post(bed, 1, "/in/x?400", "forged").await, 400);
        counts_when(bed, 1, |it| (it.delivered, it.dropped, it.waiting) == (4, 0, 0)).await;
    });
}
