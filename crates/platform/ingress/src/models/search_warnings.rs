//! Remembers why bots with `embeddings` search by words, and which bots need files again, so
//! that `status` can say so.
//!
//! Searches and uploads note what they meet. Besides, the node looks once at the files of each bot
//! that is new to it or has another model, so that the warning waits for no guest.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_proto::{convert::host::parse_agent, host::SetRoutesRequest};
use fleet_types::AgentId;
use tokio::time::Instant;

use crate::backend::Backend;

const CHECK_PAUSE: Duration = Duration::from_secs(5);

struct Warning {
    /// The bot's key `embeddings`.
    stated: String,
    /// Empty if all is well.
    why: String,
}

#[derive(Default)]
struct State {
    by_bot: BTreeMap<AgentId, Warning>,
    /// Numbers of the files that an earlier release may have misread.
    outdated: BTreeMap<AgentId, u32>,
    checked_at: Option<Instant>,
    is_checking: bool,
}

/// The warnings about the bots of this node.
#[derive(Clone, Default)]
pub struct SearchWarnings(Arc<Mutex<State>>);

impl SearchWarnings {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no holder panics")
    }

    /// Notes why the model `stated` does not serve a bot's search. An empty text ends the warning.
    pub fn note(&self, bot: &AgentId, stated: &str, why: &str) {
        self.state().by_bot.insert(bot.clone(), Warning { stated: stated.into(), why: why.into() });
    }

    /// Notes the number of a bot's files that are out of the search until they are added again.
    pub fn note_outdated(&self, bot: &AgentId, files: u32) {
        self.state().outdated.insert(bot.clone(), files);
    }

    /// Forgets the bots that have left or changed, and looks at the files of unknown ones.
    pub(super) fn check_new_bots(&self, backend: &Arc<dyn Backend>, routes: &SetRoutesRequest) {
        let mut state = self.state();
        if state.is_checking || state.checked_at.is_some_and(|it| it.elapsed() < CHECK_PAUSE) {
            return;
        }
        state.checked_at = Some(Instant::now());
        let bots = routes.fleets.iter().flat_map(|(fleet, routes)| {
            routes.bots.keys().filter_map(move |bot| parse_agent(fleet, bot).ok())
        });
        let searching = |id: &AgentId| backend.bot_of(id).filter(|bot| bot.knowledge);
        state.outdated.retain(|id, _| searching(id).is_some());
        let stated = bots.filter_map(|id| searching(&id).map(|bot| (id, bot.embeddings)));
        let mut unknown = BTreeMap::from_iter(stated);
        state.by_bot.retain(|id, it| unknown.get(id) == Some(&it.stated));
        unknown.retain(|id, _| !state.by_bot.contains_key(id));
        if unknown.is_empty() {
            return;
        }
        state.is_checking = true;
        let shared = self.clone();
        let backend = backend.clone();
        fleet_runtime::spawn(async move {
            for (id, stated) in unknown {
                // A bot that is still starting has its turn in the next round.
                let Ok(why) = backend.lacking_vectors(&id).await else { continue };
                shared.state().by_bot.entry(id).or_insert(Warning { stated, why });
            }
            shared.state().is_checking = false;
        });
    }

    /// Returns the warnings by `fleet/agent embeddings=route/model`, and the numbers of outdated
    /// files by `fleet/agent outdated`.
    pub(super) fn reports(&self) -> Vec<(String, String)> {
        let state = self.state();
        let open = state.by_bot.iter().filter(|(_, it)| !it.why.is_empty());
        let open = open.map(|(id, it)| (format!("{id} embeddings={}", it.stated), it.why.clone()));
        let outdated = state.outdated.iter().filter(|(_, files)| **files > 0);
        open.chain(outdated.map(|(id, files)| (format!("{id} outdated"), files.to_string())))
            .collect()
    }
}
