//! Tests of the start queue.

use fleet_supervision::starts::ProcessorUsage;

use super::{state::SHORT, *};

impl Ticket {
    /// Waits for the turn of an agent that never computes.
    async fn turn(self) -> Permit {
        self.measured_turn(ProcessorUsage::default).await
    }
}

fn queue(slots: usize) -> (Arc<StartQueue>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (Arc::new(StartQueue::new(slots, dir.path().join("start"))), dir)
}

/// Records that starts of a runtime take this long.
fn took(queue: &StartQueue, runtime: &str, start: Duration) {
    queue.state().starts.insert(runtime.into(), start);
}

fn agent(priority: i32, uid: u32, runtime: &str) -> Starter<'_> {
    Starter { need: Need { priority, ..Need::default() }, uid, runtime, ..Starter::default() }
}

fn is_admitted(ticket: &Ticket) -> bool {
    !ticket.queue.state().waiting.contains_key(&ticket.id())
}

#[tokio::test]
async fn agents_wait_for_memory() {
    let queue = Arc::new(StartQueue::new(4, PathBuf::new()));
    queue.set_room(Room { bytes: 99, is_firm: true });
    let join = |uid| queue.join(Starter { memory_bytes: 100, ..agent(0, uid, "openclaw") });
    let tickets = [1, 2, 3].map(join);
    let admitted = || tickets.iter().filter(|it| is_admitted(it)).count();
    assert_eq!(admitted(), 0);
    assert!(queue.describe(tickets[0].id()).contains("little memory"));
    queue.set_room(Room { bytes: 99, is_firm: false });
    assert_eq!(admitted(), 1);
    queue.set_room(Room { bytes: 299, is_firm: true });
    assert_eq!(admitted(), 2);
}

#[tokio::test]
async fn start_times_survive_a_restart_of_the_daemon() {
    let (before, dir) = queue(1);
    assert_eq!(before.paces(), []);
    took(&before, "openclaw", Duration::from_secs(8));
    for runtime in ["openclaw", "exec"] {
        before.join(agent(0, 0, runtime)).turn().await.started();
    }
    let now = StartQueue::new(1, dir.path().join("start"));
    let ms = |queue: &StartQueue| {
        let paces = queue.paces().into_iter();
        paces.map(|(of, start, at_once)| (of, start.as_millis(), at_once)).collect::<Vec<_>>()
    };
    assert_eq!(ms(&now), ms(&before));
    assert_eq!(ms(&now)[0].2, 2, "short starts overlap");
    assert_eq!((ms(&now)[1].1, ms(&now)[1].2), (6_000, 1));
}

#[tokio::test(start_paused = true)]
async fn no_time_is_promised_behind_a_start_that_is_overdue_or_the_first_of_its_runtime() {
    let (queue, _dir) = queue(1);
    took(&queue, "exec", Duration::from_secs(1));
    let _slow = queue.join(agent(0, 1, "openclaw")).turn().await;
    let small = queue.join(agent(0, 2, "exec"));
    assert!(queue.describe(small.id()).ends_with(": 0 before it"));
    took(&queue, "openclaw", Duration::from_secs(10));
    sleep(Duration::from_secs(4)).await;
    assert!(queue.describe(small.id()).ends_with(": 0 before it, about 7 s"));
    sleep(Duration::from_secs(7)).await;
    assert!(queue.describe(small.id()).ends_with(": 0 before it"));
}

#[tokio::test(start_paused = true)]
async fn the_queue_moves_and_describes_the_wait() {
    let (queue, _dir) = queue(2);
    let mut permits = Vec::new();
    for uid in 0..2 {
        permits.push(queue.join(agent(0, uid, "openclaw")).turn().await);
    }
    let tickets: Vec<Ticket> = (2..7).map(|uid| queue.join(agent(0, uid, "openclaw"))).collect();
    let last = tickets[4].id();
    assert_eq!(queue.describe(last), "waits for its turn to start: 4 before it");
    took(&queue, "openclaw", Duration::from_secs(10));
    assert!(queue.describe(last).ends_with("4 before it, about 40 s"));
    let other = queue.join(agent(0, 9, "exec"));
    assert!(queue.describe(other.id()).ends_with(": 5 before it"));
    took(&queue, "exec", Duration::from_secs(1));
    assert!(queue.describe(other.id()).ends_with("5 before it, about 36 s"));
    let mut tickets = tickets.into_iter();
    // The first agent gives up, and the next one is admitted.
    drop(tickets.next());
    permits.pop().unwrap().started();
    let _permit = tickets.next().unwrap().turn().await;
    assert!(queue.describe(last).starts_with("waits for its turn to start: 2 before it"));
    let start = queue.state().starts["openclaw"];
    assert!(start < Duration::from_secs(10), "the newest start counts: {start:?}");
}

#[tokio::test]
async fn the_highest_priority_then_the_oldest_agent_starts_first() {
    let (queue, _dir) = queue(1);
    let permit = queue.join(agent(0, 9, "exec")).turn().await;
    let late = queue.join(agent(0, 8, "exec"));
    let old = queue.join(agent(0, 7, "exec"));
    let low = queue.join(agent(-1, 1, "exec"));
    let high = queue.join(agent(5, 20, "exec"));
    drop(permit);
    let permit = high.turn().await;
    drop(permit);
    let permit = old.turn().await;
    drop(permit);
    // The ticket is dropped after its agent was admitted. The next agent is admitted all the
    // same.
    drop(late);
    low.turn().await.started();
    assert_eq!(queue.state().taken(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_overdue_start_frees_its_slot() {
    let (queue, _dir) = queue(1);
    let never_ready = queue.join(agent(9, 0, "openclaw")).turn().await;
    // The clock is paused, so that time advances only while every task waits.
    let next = queue.join(agent(0, 1, "openclaw")).turn().await;
    assert_eq!(queue.state().taken(), 2);
    drop(never_ready);
    assert_eq!(queue.state().taken(), 2);
    drop(next);
    assert_eq!(queue.state().taken(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_start_that_gets_little_of_a_core_keeps_its_slot() {
    for (percent_of_a_core, seconds) in [(0, 30), (2, 30), (20, 150), (100, 30)] {
        let (queue, _dir) = queue(1);
        let began = tokio::time::Instant::now();
        let cpu_time = move || ProcessorUsage {
            used_ms: 7_000 + began.elapsed().as_secs() * 10 * percent_of_a_core,
            waited_ms: 0,
        };
        let _slow = queue.join(agent(9, 0, "openclaw")).measured_turn(cpu_time).await;
        queue.join(agent(0, 1, "openclaw")).turn().await;
        assert_eq!(began.elapsed().as_secs(), seconds, "{percent_of_a_core} % of a core");
    }
}

#[tokio::test]
async fn short_starts_overlap_and_long_starts_do_not() {
    let (queue, _dir) = queue(1);
    took(&queue, "exec", Duration::from_millis(9));
    took(&queue, "openclaw", SHORT);
    let short = queue.join(agent(0, 1, "exec")).turn().await;
    let long = queue.join(agent(0, 2, "openclaw"));
    let last = queue.join(agent(0, 3, "exec"));
    assert!(queue.describe(long.id()).contains("0 before it"), "half a place is too little");
    assert!(queue.describe(last.id()).contains("1 before it"), "nobody overtakes");
    drop(long);
    let _both = (short, last.turn().await);
    assert_eq!(queue.state().taken(), 2);
}

fn in_use(uid: u32) -> Starter<'static> {
    let need = Need { used_at_ms: Some(clock::now().0), ..Need::default() };
    Starter { need, ..agent(0, uid, "nanobot") }
}

#[tokio::test(start_paused = true)]
async fn the_first_slots_after_a_loss_go_by_need_and_wait_for_requests() {
    let (queue, _dir) = queue(2);
    let batch = queue.batch();
    let moved = |uid| queue.join(Starter { has_moved: true, ..agent(0, uid, "nanobot") });
    let [oldest, _idle, requested] = [1, 2, 3].map(moved);
    let used = queue.join(in_use(4));
    drop(batch);
    assert!(is_admitted(&used));
    drop(used);
    queue.note_work(3, 0);
    assert!(is_admitted(&requested));
    drop(requested);
    let began = Instant::now();
    oldest.turn().await;
    assert_eq!(began.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_slow_starts_wait_for_requests_after_a_loss() {
    for (start_ms, begins_at_once) in [(150, true), (800, false)] {
        let (queue, _dir) = queue(2);
        took(&queue, "exec", Duration::from_millis(start_ms));
        let batch = queue.batch();
        let moved = |uid| queue.join(Starter { has_moved: true, ..agent(0, uid, "exec") });
        let tickets = [1, 2, 3].map(moved);
        drop(batch);
        assert_eq!(is_admitted(&tickets[0]), begins_at_once, "starts of {start_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_agents_wait_for_a_first_answer_but_not_for_ever() {
    // The agent in use is ready after 10 s. It hangs, answers for 4 s, or spins.
    for (computes_s, next_start_s) in [(0, 1), (14, 15), (1_000, 30)] {
        let (queue, _dir) = queue(2);
        let began = Instant::now();
        let meter = move || ProcessorUsage {
            used_ms: began.elapsed().as_secs().min(computes_s) * 1_000,
            waited_ms: 0,
        };
        let permit = queue.join(in_use(9)).measured_turn(meter).await;
        fleet_runtime::spawn(async move {
            sleep(Duration::from_secs(10)).await;
            permit.started();
        });
        queue.join(agent(0, 1, "nanobot")).turn().await;
        assert_eq!(began.elapsed().as_secs(), next_start_s);
    }
}

#[tokio::test(start_paused = true)]
async fn the_agents_of_a_long_queue_share_one_pass_a_second() {
    let (queue, _dir) = queue(1);
    let mut tickets: Vec<Ticket> = (0..100).map(|uid| queue.join(agent(0, uid, "exec"))).collect();
    let last = tickets[99].id();
    assert!(queue.describe(last).ends_with(" 98 before it"));
    tickets.remove(50);
    assert!(queue.describe(last).ends_with(" 98 before it"));
    sleep(Duration::from_secs(1)).await;
    assert!(queue.describe(last).ends_with(" 97 before it"));
}

#[tokio::test]
async fn a_quiet_start_gives_way_only_while_a_guest_waits() {
    let (queue, _dir) = queue(1);
    let (share, is_low) = tokio::sync::watch::channel(false);
    let turn = queue.join(agent(0, 1, "nanobot")).turn().await;
    let quiet = turn.giving_way(move |it| share.send(it).unwrap());
    let [first, _second] = [2, 3].map(|uid| queue.join(agent(0, uid, "nanobot")));
    let _crashed = queue.join(Starter { has_crashed: true, ..agent(0, 4, "nanobot") });
    queue.note_work(2, 0);
    assert_eq!(queue.without_work(), [1, 3].into());
    assert!(is_admitted(&first) && *is_low.borrow());
    drop(first);
    assert!(!*is_low.borrow());
    queue.note_work(3, 0);
    assert!(*is_low.borrow());
    quiet.started();
    assert!(!*is_low.borrow() && queue.paces().is_empty());
}
