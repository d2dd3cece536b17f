//! Examples of single rules of the table.

use super::{State::*, *};

pub(super) const MIB: u64 = 1 << 20;
const GATEWAY: Profile = Profile {
    priority: 0,
    floor_bytes: 110 * MIB,
    wake_bytes: 300 * MIB,
    freeze_ms: 4_000,
    stopper: None,
};
/// Use in one tick of an agent that answers from swap.
const ANSWER: Usage = Usage { used_us: 300_000, waited_us: 0, pages_read: 6_000 };

/// A node with two cores and 4 GiB, whose agents have the numbers from 1.
struct Node {
    table: Table,
    usages: BTreeMap<Key, Usage>,
    now_ms: u64,
}

impl Node {
    fn with_dozers(count: u64) -> Self {
        let mut table = Table::new(Rules::new(120_000, 2));
        let usages = (0..count).map(|_| (table.add(0), Usage::default())).collect();
        let mut node = Self { table, usages, now_ms: 0 };
        node.leave(1_024, 9_000, false);
        for agent in 1..=count {
            node.on(agent, &[Event::Up(GATEWAY), charged(120)]);
        }
        node.pass(131_000, &[], ANSWER);
        node
    }

    fn leave(&mut self, memory_mib: u64, swap_mib: u64, is_budget_spent: bool) {
        self.table.set_memory(Memory {
            total_bytes: 4_096 * MIB,
            available_bytes: memory_mib * MIB,
            free_swap_bytes: swap_mib * MIB,
            is_budget_spent,
        });
    }

    fn on(&mut self, agent: u64, events: &[Event]) -> Vec<Action> {
        events.iter().flat_map(|it| self.table.on(Key(agent), *it, self.now_ms)).collect()
    }

    fn pass(&mut self, ms: u64, working: &[u64], each_tick: Usage) -> Vec<Action> {
        let tick = |_| {
            self.now_ms += TICK_MS;
            for agent in working {
                let usage = self.usages.get_mut(&Key(*agent)).unwrap();
                usage.used_us += each_tick.used_us;
                usage.waited_us += each_tick.waited_us;
                usage.pages_read += each_tick.pages_read;
            }
            self.table.tick(&self.usages, self.now_ms)
        };
        (0..ms / TICK_MS).flat_map(tick).collect()
    }

    fn states(&self) -> Vec<State> {
        self.table.rows.values().map(|row| row.state).collect()
    }

    fn trimmed(&self) -> Option<u64> {
        self.table.next_trim(self.now_ms).map(|trim| trim.key.0)
    }
}

fn charged(memory_mib: u64) -> Event {
    Event::Charged { memory_bytes: memory_mib * MIB, swap_bytes: 1_000 * MIB }
}

#[test]
fn a_busy_node_still_tells_idle_agents_from_working_agents() {
    for (used_us, waited_us, state) in [(12_500, 200_000, Dozing), (30_000, 450_000, Awake)] {
        let mut node = Node::with_dozers(1);
        node.pass(20_000, &[1], Usage { used_us, waited_us, pages_read: 0 });
        assert_eq!(node.states(), [state]);
    }
}

#[test]
fn a_call_either_prevents_the_sleep_or_ends_it_even_if_the_caller_gives_up() {
    let mut node = Node::with_dozers(2);
    node.on(1, &[Event::CallBegan, Event::MaySleep]);
    node.on(2, &[Event::MaySleep, Event::CallBegan, Event::CallEnded, Event::Slept]);
    assert_eq!(node.states(), [Working, Waking]);
}

#[test]
fn a_message_is_read_ahead_at_once_and_a_probe_is_not() {
    let mut node = Node::with_dozers(3);
    assert!(node.on(1, &[Event::CallBegan]).contains(&Action::ReadAhead(Key(1))));
    node.on(3, &[Event::Probed]);
    assert!(node.pass(TICK_MS, &[2, 3], ANSWER).contains(&Action::ReadAhead(Key(2))));
    assert_eq!(node.states(), [Working, Working, Dozing]);
}

#[test]
fn a_quiet_agent_passes_its_permit_to_a_called_agent_and_keeps_its_memory() {
    let mut node = Node::with_dozers(5);
    node.pass(TICK_MS, &[1, 2, 3, 4], ANSWER);
    node.on(5, &[Event::MaySleep, Event::Slept, Event::CallBegan]);
    assert_eq!(node.states(), [Working, Working, Working, Held, Called]);
    node.pass(2_000, &[2, 3], ANSWER);
    assert_eq!(node.states(), [Dozing, Working, Working, Held, Waking]);
    node.on(1, &[charged(400)]);
    node.leave(0, 9_000, false);
    assert_eq!(node.trimmed(), None);
    node.pass(18_000, &[], ANSWER);
    assert_eq!(node.trimmed(), Some(1));
}

#[test]
fn a_dozer_that_reads_haltingly_on_a_busy_node_is_not_trimmed_and_gets_a_permit() {
    let mut node = Node::with_dozers(1);
    node.on(1, &[charged(400)]);
    node.leave(0, 9_000, false);
    for _ in 0..10 {
        node.pass(1_000, &[], ANSWER);
        node.pass(TICK_MS, &[1], Usage { pages_read: 500, ..Usage::default() });
        assert_eq!(node.trimmed(), None);
    }
    assert_eq!(node.states(), [Working]);
}

#[test]
fn a_sleeper_without_room_waits_and_blocks_nobody() {
    let mut node = Node::with_dozers(3);
    node.leave(100, 10, false);
    node.on(1, &[Event::MaySleep, Event::Slept, Event::CallBegan]);
    node.pass(TICK_MS, &[2, 3], ANSWER);
    assert_eq!(node.states(), [Called, Working, Held]);
    node.leave(700, 10, false);
    node.pass(TICK_MS, &[2], ANSWER);
    assert_eq!(node.states(), [Waking, Working, Held]);
}

#[test]
fn the_breaks_of_a_burst_do_not_coincide() {
    let mut node = Node::with_dozers(17);
    for _ in 0..100 {
        node.pass(TICK_MS, &Vec::from_iter(1..=17), ANSWER);
        let frozen = (1..=17).filter(|it| node.table.view(Key(*it), node.now_ms).is_frozen);
        assert!(frozen.count() >= 12);
    }
}

#[test]
fn memory_is_wanted_only_when_little_is_left_and_swap_can_take_it() {
    let mut node = Node::with_dozers(1);
    node.on(1, &[charged(900)]);
    for (memory, swap, is_spent, trimmed) in [
        (1_024, 999, false, None),
        (1_023, 999, false, Some(1)),
        (1_023, 999, true, None),
        (511, 999, true, Some(1)),
        (0, 10, false, None),
    ] {
        node.leave(memory, swap, is_spent);
        assert_eq!(node.trimmed(), trimmed, "{memory} {swap} {is_spent}");
    }
}

#[test]
fn sleepers_give_first_then_large_dozers_and_awake_agents_only_in_need() {
    let mut node = Node::with_dozers(6);
    node.on(1, &[Event::MaySleep, Event::Slept]);
    node.on(2, &[charged(900)]);
    node.on(3, &[charged(200)]);
    node.on(4, &[charged(999), Event::CallBegan, Event::CallEnded]);
    node.on(5, &[charged(999), Event::Down]);
    node.pass(20_000, &[], ANSWER);
    for (available_mib, order) in [(1_000, &[1, 2, 3][..]), (500, &[4])] {
        node.leave(available_mib, 9_000, false);
        for agent in order {
            assert_eq!(node.trimmed(), Some(*agent));
            node.on(*agent, &[Event::Exhausted]);
        }
        assert_eq!(node.trimmed(), None);
    }
}
