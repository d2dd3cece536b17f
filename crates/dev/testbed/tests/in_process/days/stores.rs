//! Measures the stores, and knows the bound of each.

use std::{collections::BTreeMap, fs, path::Path};

use fleet_core::Record;
use fleet_testbed::Testbed;
use fleet_types::limits;

use self::Bound::{Level, Limit, Reached};
use super::{DAYS, GUESTS};

#[derive(Clone, Copy, Debug)]
enum Bound {
    /// The store is at most a fifth larger in the second half of the days than in the first half.
    Level,
    /// The store grows to this limit within the test.
    Reached(usize),
    /// The store may grow to this limit, which the test does not reach.
    Limit(usize),
}

/// Returns the store of a record. A new kind needs an arm here, and work in `life.rs`.
fn store_of(record: &Record) -> (&'static str, Bound) {
    match record {
        Record::Cluster(_) => ("cluster", Level),
        Record::Node(_) => ("nodes", Level),
        Record::Fleet(_) => ("fleets", Level),
        Record::Agent(_) => ("agents", Level),
        Record::Token(_) => ("join tokens", Level),
        Record::Grant(_) => ("grants", Level),
        Record::Bundle(_) => ("bundles", Level),
        Record::Usage(_) => ("usage by day", Level),
        Record::Site(_) => ("settings of the domain", Level),
        Record::Notifier(_) => ("notifiers", Level),
        Record::Task(_) => ("tasks", Level),
        Record::TaskText(_) => ("texts of tasks", Level),
        Record::Schedule(_) => ("schedules", Level),
        Record::Webhook(_) => ("webhooks", Level),
        Record::WebhookCounts(..) => ("counts of webhooks", Level),
        Record::Request(_) => ("request ids", Reached(limits::REQUESTS_REMEMBERED_MIN)),
        // The hosts end these records within seconds.
        Record::Purge(_) => ("purges", Limit(2)),
        Record::Quarantine(_) => ("quarantined ports", Limit(2)),
        // A month has `f/a`, and up to nine guests.
        Record::MonthlyUsage(_) => ("usage by month", Limit(limits::USAGE_MONTHS * 10)),
        Record::Event(_) => ("events", Limit(limits::EVENTS_MAX)),
        Record::Audit(_) => ("audit", Limit(limits::AUDIT_ENTRIES_MAX)),
        // These records outlive their fleets on purpose. A third of the fleets goes in each way.
        Record::Home(_) => ("HOMEs of deleted agents", Limit(GUESTS / 3 + 3)),
        Record::Secret(_) => ("secrets", Limit(2 * GUESTS / 3 + 4)),
        // The name of each removed fleet stays, so that an earlier apply cannot revive the fleet.
        Record::Tenancy(_) => ("names of removed fleets", Reached(GUESTS)),
        Record::Backups(_) => panic!("scripted hosts make no backups"),
    }
}

/// Returns the size of each file and folder below `path`, except the parts with these names.
fn sizes(path: &Path, except: &[&str]) -> Vec<usize> {
    let mut all = Vec::new();
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if !except.iter().any(|name| entry.file_name() == *name) {
            all.push(entry.metadata().map_or(0, |it| it.len().try_into().unwrap()));
            all.extend(sizes(&entry.path(), &[]));
        }
    }
    all
}

/// The bound of each store, and its largest size in each half of the days.
#[derive(Default)]
pub struct Stores(BTreeMap<String, (Bound, [usize; 2])>);

impl Stores {
    pub fn measure(&mut self, bed: &Testbed, day: u32) {
        let mut note = |name: &str, bound, size: usize| {
            let (_, peaks) = self.0.entry(name.into()).or_insert((bound, [0; 2]));
            let peak = &mut peaks[usize::from(day > DAYS / 2)];
            *peak = size.max(*peak);
        };
        let raft = bed.node(1).key_replacement().raft;
        let mut tables = BTreeMap::new();
        for record in raft.read(|state| state.records().collect::<Vec<_>>()) {
            let (name, bound) = store_of(&record);
            let (_, count, longest) = tables.entry(name).or_insert((bound, 0, 0));
            *count += 1;
            // A list inside a lasting record could grow, too.
            if matches!(bound, Level) {
                *longest = format!("{record:?}").len().max(*longest);
            }
        }
        for (name, (bound, count, longest)) in tables {
            note(name, bound, count);
            if longest > 0 {
                note(&format!("{name}: longest record"), Level, longest);
            }
        }
        let storage = bed.node(1).data.raft();
        note("raft: entries", Limit(25_100), raft.log_length().try_into().unwrap());
        note("raft: snapshots", Reached(1), sizes(&storage.join("snapshots"), &[]).len());
        note("raft: bytes", Limit(128 << 20), sizes(&storage, &[]).iter().sum());
        for number in [1, 2] {
            // The HOMEs belong to the scripted host.
            let files = sizes(bed.node(number).data.path(), &["raft", "homes"]);
            note(&format!("n{number}: files"), Level, files.len());
            note(&format!("n{number}: bytes"), Level, files.iter().sum());
        }
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        note("process: tasks", Level, tasks);
        note("process: descriptors", Level, fs::read_dir("/proc/self/fd").unwrap().count());
    }

    pub fn assert_bounded(&self, bed: &Testbed) {
        let mut grown = Vec::new();
        for (name, &(bound, [first, second])) in &self.0 {
            let is_kept = match bound {
                Level => second <= first + (first / 5).max(2),
                Reached(limit) => first.max(second) == limit,
                Limit(limit) => first.max(second) <= limit,
            };
            grown.extend((!is_kept).then_some((name, first, second, bound)));
        }
        assert!(grown.is_empty(), "{grown:?}");
        let raft = bed.node(1).key_replacement().raft;
        assert!(raft.log_length() < *raft.applied_index().borrow(), "the log was never cut");
    }
}
