//! Migrates the settings with which a cluster kept the behaviours of releases up to 0.4.0.
//!
//! Problem: a voter of release 0.7.0 stores these settings, and the digests of all voters must
//! agree. Three of the settings also serve present needs.
//!
//! Choice: the settings stay stored until the first command under rules 14 takes effect. That
//! command turns the three into keys of fleets and routes, and clears all settings.
//!
//! Guarantee: the three behaviours never lapse in between, because readers ask the state.

use alloc::{string::String, vec::Vec};

use fleet_types::Revision;

use crate::{
    model::{Cluster, Compatibility, EventKind, Fleet, ModelRoute, Models, Role},
    rules::{RULES_OF_CLAIMS, RULES_OF_COLD_UPGRADES, RULES_OF_COMPATIBILITY, RULES_OF_REVERSALS},
    state::{Moment, State},
};

impl State {
    /// Returns whether a fleet's chats are repeated after a lost reply; none for the default.
    pub fn repeats_chats(&self, fleet: &Fleet) -> Option<bool> {
        fleet.models.repeats_chats.or(self.compatibility().chats_run_once.then_some(false))
    }

    /// Returns whether failed chats neither hold a change of the fleet up nor put it back.
    pub fn trials_ignore_chats(&self, fleet: &Fleet) -> bool {
        fleet.models.trials_ignore_chats || self.compatibility().trials_ignore_chats
    }

    /// Returns whether a request that the route's provider refuses as invalid goes to no fallback.
    pub fn refusals_skip_fallbacks(&self, route: &ModelRoute) -> bool {
        route.options.refusals_skip_fallbacks
            || !route.is_plain() && self.compatibility().refusals_skip_fallbacks
    }

    /// Returns the settings that await their migration.
    ///
    /// Releases up to 0.4.0 stored no settings, so the report of the oldest voter shows them.
    pub(crate) fn compatibility(&self) -> Compatibility {
        let stored = self.cluster().map(|cluster| cluster.compatibility).unwrap_or_default();
        match self.rules() {
            ..RULES_OF_REVERSALS => Compatibility::THIRD_RELEASE.with_fourth_release(),
            RULES_OF_REVERSALS => stored.with_fourth_release(),
            _ => stored,
        }
    }
}

/// Returns the version from which a command under `rules` may end an upgrade; none if that upgrade
/// stores no settings.
pub(in crate::commands) fn rules_before_upgrade(state: &State, rules: u32) -> Option<u32> {
    match rules {
        ..RULES_OF_COMPATIBILITY => Some(rules.max(state.rules())),
        // Release 0.7.0 wrote this version only if all voters had reported it, so its entries
        // have no effect here.
        RULES_OF_COLD_UPGRADES => Some(state.rules()),
        _ => None,
    }
}

/// Stores the settings if a command has upgraded or removed the last voter with `earlier_rules`,
/// because no later entry could tell where the cluster came from.
pub(in crate::commands) fn store(state: &mut State, earlier_rules: u32, revision: Revision) {
    let leaves_third: bool =
        earlier_rules < RULES_OF_REVERSALS && state.rules() >= RULES_OF_COMPATIBILITY;
    let leaves_fourth: bool =
        earlier_rules < RULES_OF_COMPATIBILITY && state.rules() >= RULES_OF_CLAIMS;
    if (leaves_third || leaves_fourth)
        && state.nodes().values().any(|node| node.role == Role::Voter && node.report.is_some())
        && let Some(cluster) = state.cluster().cloned()
    {
        let kept = if leaves_third { Compatibility::THIRD_RELEASE } else { cluster.compatibility };
        let compatibility = if leaves_fourth { kept.with_fourth_release() } else { kept };
        state.put_cluster(Cluster { compatibility, revision, ..cluster });
    }
}

/// Turns the stored settings into keys, clears them, and separates the fleets.
pub(in crate::commands) fn migrate(state: &mut State, now: Moment) {
    let is_due =
        |it: &&Cluster| it.compatibility != Compatibility::default() || !it.separates_fleets;
    let Some(cluster) = state.cluster().filter(is_due).cloned() else { return };
    let migrated = state.fleets().values().filter_map(|it| with_keys(it, cluster.compatibility));
    for fleet in migrated.collect::<Vec<Fleet>>() {
        state.put_fleet(Fleet { revision: now.revision, ..fleet });
    }
    let settings: Vec<String> = names(&cluster);
    if !settings.is_empty() {
        state.record_event(now, None, None, EventKind::SettingsMigrated { settings });
    }
    state.put_cluster(Cluster {
        compatibility: Compatibility::default(),
        separates_fleets: true,
        revision: now.revision,
        ..cluster
    });
}

/// Returns a fleet with the keys that replace the settings; none if the fleet needs no key.
fn with_keys(fleet: &Fleet, settings: Compatibility) -> Option<Fleet> {
    let set_keys = |models: &mut Models| {
        models.repeats_chats = models.repeats_chats.or(settings.chats_run_once.then_some(false));
        models.trials_ignore_chats |= settings.trials_ignore_chats;
        for route in models.routes.values_mut().filter(|route| !route.is_plain()) {
            route.options.refusals_skip_fallbacks |= settings.refusals_skip_fallbacks;
        }
    };
    let mut migrated: Fleet = fleet.clone();
    set_keys(&mut migrated.models);
    // An undo must not take the keys away.
    migrated.rollouts.iter_mut().for_each(|it| set_keys(&mut it.undo.models));
    migrated.change.iter_mut().for_each(|it| set_keys(&mut it.before.models));
    (migrated != *fleet).then_some(migrated)
}

/// Returns the settings that are on, by their names in the manual of release 0.7.0.
///
/// The list lacks `updates-clear-fields`, because that setting was on by default.
fn names(cluster: &Cluster) -> Vec<String> {
    let on: Compatibility = cluster.compatibility;
    let settings = [
        ("chats-run-once", on.chats_run_once),
        ("results-as-text", on.results_as_text),
        ("swap-beside-limit", on.swap_beside_limit),
        ("cautious-updates", on.cautious_updates),
        ("webhooks-pass-errors", on.webhooks_pass_errors),
        ("retries-run-again", on.retries_run_again),
        ("refusals-skip-fallbacks", on.refusals_skip_fallbacks),
        ("trials-ignore-chats", on.trials_ignore_chats),
        ("separate-fleets --off", !cluster.separates_fleets),
    ];
    settings.into_iter().filter(|(_, is_on)| *is_on).map(|(name, _)| name.into()).collect()
}
