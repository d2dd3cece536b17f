//! Converts the settings of releases up to 0.7.0, which only old records and old log entries have.

use fleet_core::{
    commands::{SeparateFleets, SetCompatibility},
    model::Compatibility,
};

use super::{Result, pair::Stored};
use crate::storage as wire;

impl Stored<wire::Compatibility> for Compatibility {
    fn put(&self) -> wire::Compatibility {
        wire::Compatibility {
            chats_run_once: Some(self.chats_run_once),
            results_as_text: Some(self.results_as_text),
            swap_beside_limit: Some(self.swap_beside_limit),
            cautious_updates: Some(self.cautious_updates),
            updates_clear_fields: self.updates_clear_fields.then_some(true),
            webhooks_pass_errors: self.webhooks_pass_errors.then_some(true),
            retries_run_again: self.retries_run_again.then_some(true),
            refusals_skip_fallbacks: self.refusals_skip_fallbacks.then_some(true),
            trials_ignore_chats: self.trials_ignore_chats.then_some(true),
        }
    }

    fn get(stored: wire::Compatibility) -> Result<Self> {
        Ok(Self {
            chats_run_once: stored.chats_run_once(),
            results_as_text: stored.results_as_text(),
            swap_beside_limit: stored.swap_beside_limit(),
            cautious_updates: stored.cautious_updates(),
            updates_clear_fields: stored.updates_clear_fields(),
            webhooks_pass_errors: stored.webhooks_pass_errors(),
            retries_run_again: stored.retries_run_again(),
            refusals_skip_fallbacks: stored.refusals_skip_fallbacks(),
            trials_ignore_chats: stored.trials_ignore_chats(),
        })
    }
}

omitted_if_default!(Compatibility => wire::Compatibility);

pair!(SetCompatibility => wire::Compatibility {
    chats_run_once,
    results_as_text,
    swap_beside_limit,
    cautious_updates,
    updates_clear_fields,
    webhooks_pass_errors,
    retries_run_again,
    refusals_skip_fallbacks,
    trials_ignore_chats,
});
transparent!(SeparateFleets { is_on } => bool);
