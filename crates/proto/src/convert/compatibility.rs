//! Converts the settings for compatibility.

use fleet_core::{commands::SetCompatibility, model::Compatibility};

use crate::{storage, v1};

/// Returns the settings as an API message.
pub fn show(settings: Compatibility) -> v1::Compatibility {
    v1::Compatibility {
        chats_run_once: Some(settings.chats_run_once),
        results_as_text: Some(settings.results_as_text),
        swap_beside_limit: Some(settings.swap_beside_limit),
        cautious_updates: Some(settings.cautious_updates),
    }
}

/// Returns the command that changes the stated settings.
pub fn parse(stated: v1::Compatibility) -> SetCompatibility {
    SetCompatibility {
        chats_run_once: stated.chats_run_once,
        results_as_text: stated.results_as_text,
        swap_beside_limit: stated.swap_beside_limit,
        cautious_updates: stated.cautious_updates,
    }
}

/// Returns none for the defaults, so that the records of earlier releases keep their bytes.
pub(super) fn put(settings: Compatibility) -> Option<storage::Compatibility> {
    (settings != Compatibility::default()).then_some(storage::Compatibility {
        chats_run_once: Some(settings.chats_run_once),
        results_as_text: Some(settings.results_as_text),
        swap_beside_limit: Some(settings.swap_beside_limit),
        cautious_updates: Some(settings.cautious_updates),
    })
}

pub(super) fn get(stored: storage::Compatibility) -> Compatibility {
    Compatibility {
        chats_run_once: stored.chats_run_once(),
        results_as_text: stored.results_as_text(),
        swap_beside_limit: stored.swap_beside_limit(),
        cautious_updates: stored.cautious_updates(),
    }
}

pub(super) fn put_command(command: &SetCompatibility) -> storage::Compatibility {
    storage::Compatibility {
        chats_run_once: command.chats_run_once,
        results_as_text: command.results_as_text,
        swap_beside_limit: command.swap_beside_limit,
        cautious_updates: command.cautious_updates,
    }
}

pub(super) fn get_command(stored: storage::Compatibility) -> SetCompatibility {
    SetCompatibility {
        chats_run_once: stored.chats_run_once,
        results_as_text: stored.results_as_text,
        swap_beside_limit: stored.swap_beside_limit,
        cautious_updates: stored.cautious_updates,
    }
}
