//! Keeps the settings of the cluster's domain.

use alloc::{collections::BTreeMap, string::String};

use fleet_types::{AgentId, Timestamp};

use crate::{
    model::{LoginSession, SitePart, SiteValue},
    state::State,
};

impl State {
    /// Returns a part of the domain's settings.
    pub fn site(&self, part: SitePart) -> Option<&SiteValue> {
        self.tables.site.get(&part)
    }

    /// Returns all parts of the domain's settings.
    pub fn site_parts(&self) -> impl Iterator<Item = &SiteValue> {
        self.tables.site.values()
    }

    /// Returns the host names that agents have now, each with its agent.
    pub fn host_names(&self) -> &BTreeMap<String, AgentId> {
        &self.index.host_names
    }

    /// Returns whether a session still counts at the time `now`.
    pub fn is_session_open(&self, session: &LoginSession, now: Timestamp) -> bool {
        let provider = self.site(SitePart::Provider);
        now < session.expires && provider.is_some_and(|it| it.revision == session.provider)
    }

    /// Stores a part, or removes it if its value is empty.
    pub(crate) fn put_site(&mut self, value: SiteValue) {
        if value.sealed.is_empty() {
            self.tables.site.remove(&value.part);
        } else {
            self.tables.site.insert(value.part, value);
        }
    }
}
