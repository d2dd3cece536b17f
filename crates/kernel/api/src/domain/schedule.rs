//! Decides when the leader orders a certificate. Pure.
//!
//! # Problem
//! A late renewal takes page and webhooks down, and authorities lock out a client that orders
//! too often.
//!
//! # Choice
//! The renewal begins after two thirds of the lifetime. After a failure the pause doubles from 2
//! minutes to a day. Let's Encrypt allows 5 failures an hour, and blocks a name that keeps failing.
//!
//! # Guarantees
//! The decision rests on stored facts, so a new leader orders no sooner than the last one.

use fleet_proto::storage::{SiteCertificate, SiteDomain};

const PAUSE_MAX_MS: u64 = 24 * 3_600_000;

/// The domain, or the host name of an agent, with its certificate.
#[derive(Clone)]
pub(super) struct Certification {
    pub(super) domain: SiteDomain,
    /// Revision of `domain`.
    pub(super) revision: u64,
    pub(super) certificate: SiteCertificate,
}

impl Certification {
    /// Returns the DNS name, without a port.
    pub(super) fn name(&self) -> &str {
        self.domain.host.split(':').next().unwrap_or_default()
    }

    pub(super) fn uses_acme(&self) -> bool {
        !self.domain.acme_directory.is_empty()
    }

    /// Returns the certificate if it is for the present name.
    pub(super) fn issued(&self) -> Option<&SiteCertificate> {
        (self.uses_acme() && self.certificate.name == self.name()).then_some(&self.certificate)
    }

    /// Returns the number of failed orders in a row with the present settings.
    pub(super) fn failures(&self) -> u32 {
        if self.certificate.ordered_for == self.revision { self.certificate.failures } else { 0 }
    }

    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.next_order_ms(now_ms).is_some_and(|it| it <= now_ms)
    }

    /// Returns the time of the next order; none if the nodes have their own certificates.
    pub(super) fn next_order_ms(&self, now_ms: u64) -> Option<u64> {
        let SiteCertificate { ordered_ms, ordered_for, .. } = self.certificate;
        // A clock that was far ahead must not stop the renewals.
        let ordered_ms: u64 = if ordered_ms > now_ms + PAUSE_MAX_MS { 0 } else { ordered_ms };
        let issued = self.issued().filter(|it| it.acme_directory == self.domain.acme_directory);
        let life_ms = issued.map(|it| it.ends_ms.saturating_sub(it.begins_ms));
        // Even a short-lived certificate gets ten attempts, and a wrong clock causes no flood.
        let step_ms = life_ms.map_or(u64::MAX, |it| (it / 30).max(1_000));
        let is_asked_for = self.domain.renew && ordered_for != self.revision;
        self.uses_acme().then(|| match (self.failures(), life_ms) {
            (failures @ 1.., _) => {
                ordered_ms + step_ms.min(60_000 << failures.min(20)).min(PAUSE_MAX_MS)
            }
            (0, Some(life_ms)) if !is_asked_for => {
                let has_succeeded = self.certificate.failures == 0;
                let earliest = if has_succeeded { ordered_ms + step_ms } else { 0 };
                (self.certificate.ends_ms - life_ms / 3).max(earliest)
            }
            (0, _) => 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 24 * 3_600_000;

    fn next(change: impl FnOnce(&mut Certification)) -> Option<u64> {
        let acme_directory = String::from("https://ca.test");
        let certificate = SiteCertificate {
            name: "a.test".into(),
            acme_directory: acme_directory.clone(),
            ends_ms: 90 * DAY,
            ordered_for: 1,
            ..Default::default()
        };
        let domain =
            SiteDomain { host: "a.test:8443".into(), acme_directory, ..Default::default() };
        let mut known = Certification { domain, revision: 2, certificate };
        change(&mut known);
        known.next_order_ms(100 * DAY)
    }

    #[test]
    fn only_age_or_other_settings_cause_an_order() {
        assert_eq!(next(|_| ()), Some(60 * DAY));
        assert_eq!(next(|it| it.domain.renew = true), Some(0));
        assert_eq!(next(|it| it.domain.host = "b.test".into()), Some(0));
        assert_eq!(next(|it| it.domain.acme_directory.push('/')), Some(0));
        assert_eq!(next(|it| it.domain.acme_directory.clear()), None);
        assert_eq!(next(|it| it.certificate.ordered_ms = 100 * DAY), Some(103 * DAY));
        assert_eq!(next(|it| it.certificate.ordered_ms = 500 * DAY), Some(60 * DAY));
    }

    #[test]
    fn failures_lengthen_the_pause() {
        for (failures, minutes) in [(1, 2), (2, 4), (6, 64), (u32::MAX, 24 * 60)] {
            let fail = |it: &mut Certification| {
                it.revision = 1;
                it.certificate.failures = failures;
            };
            assert_eq!(next(fail), Some(minutes * 60_000));
        }
    }
}
