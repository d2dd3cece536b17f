//! Converts the settings of releases up to 0.7.0, which only old records and old log entries have.

use fleet_core::{commands::SetCompatibility, model::Compatibility};

use crate::storage;

/// Returns none for the defaults, so that the records of earlier releases keep their bytes.
pub(super) fn put(settings: Compatibility) -> Option<storage::Compatibility> {
    (settings != Compatibility::default()).then_some(storage::Compatibility {
        chats_run_once: Some(settings.chats_run_once),
        results_as_text: Some(settings.results_as_text),
        swap_beside_limit: Some(settings.swap_beside_limit),
        cautious_updates: Some(settings.cautious_updates),
        updates_clear_fields: settings.updates_clear_fields.then_some(true),
        webhooks_pass_errors: settings.webhooks_pass_errors.then_some(true),
        retries_run_again: settings.retries_run_again.then_some(true),
        refusals_skip_fallbacks: settings.refusals_skip_fallbacks.then_some(true),
        trials_ignore_chats: settings.trials_ignore_chats.then_some(true),
    })
}

pub(super) fn get(stored: storage::Compatibility) -> Compatibility {
    Compatibility {
        chats_run_once: stored.chats_run_once(),
        results_as_text: stored.results_as_text(),
        swap_beside_limit: stored.swap_beside_limit(),
        cautious_updates: stored.cautious_updates(),
        updates_clear_fields: stored.updates_clear_fields(),
        webhooks_pass_errors: stored.webhooks_pass_errors(),
        retries_run_again: stored.retries_run_again(),
        refusals_skip_fallbacks: stored.refusals_skip_fallbacks(),
        trials_ignore_chats: stored.trials_ignore_chats(),
    }
}

pub(super) fn put_command(command: &SetCompatibility) -> storage::Compatibility {
    storage::Compatibility {
        chats_run_once: command.chats_run_once,
        results_as_text: command.results_as_text,
        swap_beside_limit: command.swap_beside_limit,
        cautious_updates: command.cautious_updates,
        updates_clear_fields: command.updates_clear_fields,
        webhooks_pass_errors: command.webhooks_pass_errors,
        retries_run_again: command.retries_run_again,
        refusals_skip_fallbacks: command.refusals_skip_fallbacks,
        trials_ignore_chats: command.trials_ignore_chats,
    }
}

pub(super) fn get_command(stored: storage::Compatibility) -> SetCompatibility {
    SetCompatibility {
        chats_run_once: stored.chats_run_once,
        results_as_text: stored.results_as_text,
        swap_beside_limit: stored.swap_beside_limit,
        cautious_updates: stored.cautious_updates,
        updates_clear_fields: stored.updates_clear_fields,
        webhooks_pass_errors: stored.webhooks_pass_errors,
        retries_run_again: stored.retries_run_again,
        refusals_skip_fallbacks: stored.refusals_skip_fallbacks,
        trials_ignore_chats: stored.trials_ignore_chats,
    }
}
