//! The values that a manifest does not state: they stay and are named, or `--reset` removes them.

use fleet_proto::v1::{Fleet, ManifestStep, manifest_step::Kind};

use crate::format::{FleetEntry, Stated};

/// Returns the fleet that `--reset` makes of `present`.
///
/// A manifest without the bounds of its fleet is a deployer's, so the admin's keys stay.
pub(super) fn reset(entry: &FleetEntry, present: &Fleet) -> Fleet {
    let stated = entry.stated_keys();
    let present = present.clone();
    let mut kept = Fleet { etag: present.etag, bounds: present.bounds, ..Fleet::default() };
    if stated.contains(&"config") {
        kept.config_json = present.config_json;
    }
    if kept.bounds.is_some() && !stated.contains(&"bounds") {
        kept = Fleet {
            models: present.models,
            prices: present.prices,
            tokens_per_day: present.tokens_per_day,
            tokens_per_month: present.tokens_per_month,
            cost_per_day: present.cost_per_day,
            cost_per_month: present.cost_per_month,
            calls_per_minute: present.calls_per_minute,
            currency: present.currency,
            contact: present.contact,
            ..kept
        };
    }
    entry.fleet(&kept)
}

/// Returns the steps for the keys that `fleet` has although the manifest does not state them.
pub(super) fn of_fleet(Stated { name, entry, .. }: &Stated, fleet: &Fleet) -> Vec<ManifestStep> {
    let stated = entry.stated_keys();
    let lasting = FleetEntry::from(reset(entry, fleet)).stated_keys();
    let all = FleetEntry::from(fleet.clone()).stated_keys();
    // The cluster derives the network from a list of hosts.
    let is_derived = |key: &str| key == "network" && fleet.allowed_hosts.is_some();
    let (removable, of_admin): (Vec<_>, Vec<_>) = all
        .into_iter()
        .filter(|key| !stated.contains(key) && !is_derived(key))
        .partition(|key| !lasting.contains(key));
    let lists =
        [(removable, "--reset removes such values"), (of_admin, "only an admin changes these")];
    lists
        .iter()
        .filter(|it| !it.0.is_empty())
        .map(|(keys, way_out)| step(name.clone(), keys, way_out))
        .collect()
}

/// Returns the step that names the values of a fleet, an agent or a schedule.
pub(super) fn step(subject: String, keys: &[&str], way_out: &str) -> ManifestStep {
    ManifestStep {
        kind: Kind::NotStated.into(),
        detail: format!("not stated: {subject} keeps its `{}`; {way_out}", keys.join("`, `")),
        subject,
        keys: keys.iter().map(ToString::to_string).collect(),
        ..ManifestStep::default()
    }
}
