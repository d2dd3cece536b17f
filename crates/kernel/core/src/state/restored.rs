//! Keeps a restore of the cluster from undoing a protection.
//!
//! These methods change the state of a backup before any log has that state.

use alloc::{collections::BTreeSet, vec::Vec};

use fleet_types::{AgentId, Timestamp, TokenId, limits::ERASED_GUESTS_MAX};

use crate::{
    model::{ErasedGuest, Grant, Protection, ProtectionKind, Tenancy},
    state::State,
};

fn add_erasures(erased: &mut Vec<ErasedGuest>, later: &[ErasedGuest]) {
    let repeated: BTreeSet<_> = later.iter().map(|it| (&it.bot, it.guest)).collect();
    erased.retain(|it| !repeated.contains(&(&it.bot, it.guest)));
    erased.extend_from_slice(later);
    erased.drain(..erased.len().saturating_sub(ERASED_GUESTS_MAX));
}

impl State {
    fn all_grants(&self) -> Vec<Grant> {
        self.grants().values().map(|it| Grant::clone(it)).collect()
    }

    /// Takes over the erasures, protections and revocations of a `later` backup of this cluster.
    pub fn keep_protections_of(&mut self, later: &State) {
        for known in later.tables.tenancies.values() {
            let mut tenancy: Tenancy = self.tenancy_or_new(&known.fleet);
            let has_guests: bool = !known.erased.is_empty() || !known.protections.is_empty();
            // After a purge, the entries are about the guests of another fleet.
            if has_guests && tenancy.purge == known.purge {
                add_erasures(&mut tenancy.erased, &known.erased);
                known.protections.iter().for_each(|it| tenancy.protect(it.clone()));
                self.put_tenancy(tenancy);
            }
        }
        for grant in self.all_grants() {
            match later.grants().get(&grant.name).filter(|it| it.id == grant.id) {
                // The later record may have lost a fleet, or the secret of its invitation.
                Some(known) => self.put_grant(Grant::clone(known)),
                None => drop(self.remove_grant(&grant.name)),
            }
        }
        if let Some(mut cluster) = self.cluster().cloned() {
            cluster.certificates_ended = cluster.certificates_ended.or(later.certificates_ended());
            self.put_cluster(cluster);
        }
    }

    /// Switches off all grants, logins and join tokens, because any of them may have been revoked
    /// after the latest backup.
    pub fn distrust_credentials(&mut self) {
        for mut grant in self.all_grants() {
            if let Some(login) = &mut grant.login {
                login.sessions.clear();
            }
            self.put_grant(Grant { is_unconfirmed: true, ..grant });
        }
        for token in self.tokens().keys().cloned().collect::<Vec<TokenId>>() {
            self.remove_token(&token);
        }
    }

    /// Makes each bot end its links at its next start, because a guest may have sent UNLINK after
    /// the latest backup. No HOME has the time of the restore, `at`, among its numbers.
    pub fn end_links(&mut self, at: Timestamp) {
        let agents = self.agents().values();
        let linking = agents.filter(|it| it.spec.bot.as_ref().is_some_and(|bot| bot.link_guests));
        for id in linking.map(|it| it.id.clone()).collect::<Vec<AgentId>>() {
            let mut tenancy: Tenancy = self.tenancy_or_new(&id.fleet);
            tenancy.protect(Protection {
                bot: id.agent,
                kind: ProtectionKind::Unlink,
                number: at.0,
                guest: 0,
                sealed: Vec::new(),
            });
            self.put_tenancy(tenancy);
        }
    }
}
