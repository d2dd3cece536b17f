//! Finds and replaces the encrypted values in the state, for a replacement of their key.

use alloc::vec::Vec;

use fleet_types::{AgentId, FleetName, NotifierName, SecretName};

use crate::{
    model::{BackupTarget, ScheduleKey, Secret, SecretValue, SitePart, TextKey},
    state::{State, tables::Tables},
};

/// Identifies an encrypted value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealedPlace {
    /// The value of a secret with this number.
    Secret(FleetName, SecretName, u64),
    /// The password and the credentials of the target for backups.
    BackupTarget,
    /// The target of a notifier.
    Notifier(NotifierName),
    /// The text of a schedule.
    Schedule(ScheduleKey),
    /// A prompt or a result.
    Text(TextKey),
    /// The stored webhook of an agent with this serial number.
    Webhook(AgentId, u64),
    /// A part of the domain's settings.
    Site(SitePart),
}

/// An encrypted value in the state.
pub struct SealedValue<'a> {
    /// The salt; empty if the salt is the beginning of `bytes`.
    pub salt: &'a [u8],
    /// The encrypted bytes.
    pub bytes: &'a [u8],
    /// The fleet of a text, or the location of credentials. Empty for other values.
    pub owner: &'a str,
}

fn places_of(secret: &Secret) -> impl Iterator<Item = SealedPlace> {
    let mut versions: Vec<u64> =
        secret.earlier.iter().map(|it| it.version).chain([secret.version]).collect();
    versions.sort_unstable();
    versions.dedup();
    versions
        .into_iter()
        .map(|it| SealedPlace::Secret(secret.fleet.clone(), secret.name.clone(), it))
}

impl State {
    /// Returns the places of all encrypted values.
    ///
    /// Schedules precede texts, because a schedule copies its encrypted text into its tasks.
    pub fn sealed_places(&self) -> Vec<SealedPlace> {
        let Tables { secrets, notifiers, schedules, texts, webhooks, .. } = &self.tables;
        core::iter::once(SealedPlace::BackupTarget)
            .chain(secrets.values().flat_map(places_of))
            .chain(notifiers.keys().cloned().map(SealedPlace::Notifier))
            .chain(self.tables.site.keys().copied().map(SealedPlace::Site))
            .chain(schedules.keys().cloned().map(SealedPlace::Schedule))
            .chain(texts.keys().copied().map(SealedPlace::Text))
            .chain(webhooks.keys().map(|(id, serial)| SealedPlace::Webhook(id.clone(), *serial)))
            .collect()
    }

    /// Returns the encrypted value at a place; none if the place is empty.
    pub fn sealed_at(&self, place: &SealedPlace) -> Option<SealedValue<'_>> {
        let value = |salt, bytes, owner| SealedValue { salt, bytes, owner };
        let found: Option<SealedValue<'_>> = match place {
            SealedPlace::Secret(fleet, name, version) => {
                let secret: &Secret = self.secret(fleet, name)?;
                if secret.version == *version {
                    Some(value(&secret.salt[..], &secret.sealed[..], ""))
                } else {
                    let earlier: &SecretValue =
                        secret.earlier.iter().find(|it| it.version == *version)?;
                    Some(value(&earlier.salt, &earlier.sealed, ""))
                }
            }
            SealedPlace::Site(part) => self.site(*part).map(|it| value(&[], &it.sealed, "")),
            SealedPlace::BackupTarget => {
                let target: &BackupTarget = &self.backups()?.target;
                Some(value(&target.salt, &target.sealed, &target.location))
            }
            SealedPlace::Notifier(name) => {
                self.notifiers().get(name).map(|it| value(&it.salt, &it.sealed, ""))
            }
            SealedPlace::Schedule(key) => {
                let ((fleet, _), schedule) = self.schedules().get_key_value(key)?;
                Some(value(&[], &schedule.terms.sealed, fleet.as_str()))
            }
            SealedPlace::Text(key) => {
                self.task_text(*key).map(|it| value(&[], &it.sealed, it.fleet.as_str()))
            }
            SealedPlace::Webhook(id, serial) => self
                .tables
                .webhooks
                .get(&(id.clone(), *serial))
                .map(|it| value(&[], &it.sealed, "")),
        };
        found.filter(|it| !it.bytes.is_empty())
    }

    /// Replaces an encrypted value by bytes of the same length, so that no index changes.
    pub(crate) fn replace_sealed(&mut self, place: &SealedPlace, bytes: &[u8]) -> Option<()> {
        let tables: &mut Tables = &mut self.tables;
        match place {
            SealedPlace::Secret(fleet, name, version) => {
                let secret: &mut Secret = tables.secrets.get_mut(&(fleet.clone(), name.clone()))?;
                // A value that an operator has brought back stands in the record twice.
                for earlier in secret.earlier.iter_mut().filter(|it| it.version == *version) {
                    earlier.sealed = bytes.into();
                }
                if secret.version == *version {
                    secret.sealed = bytes.into();
                }
            }
            SealedPlace::Site(part) => tables.site.get_mut(part)?.sealed = bytes.into(),
            SealedPlace::BackupTarget => tables.backups.get_mut(&())?.target.sealed = bytes.into(),
            SealedPlace::Notifier(name) => tables.notifiers.get_mut(name)?.sealed = bytes.into(),
            SealedPlace::Schedule(key) => {
                tables.schedules.get_mut(key)?.terms.sealed = bytes.into()
            }
            SealedPlace::Text(key) => tables.texts.get_mut(key)?.sealed = bytes.into(),
            SealedPlace::Webhook(id, serial) => {
                tables.webhooks.get_mut(&(id.clone(), *serial))?.sealed = bytes.into();
            }
        }
        Some(())
    }
}
