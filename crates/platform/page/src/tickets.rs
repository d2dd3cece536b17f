//! Issues and checks the codes of links and the sessions of browsers.
//!
//! Both are signed with a key that follows from the context's credential, and are stored nowhere.
//! So `web link` needs no contact with the server of the page, and sessions outlive its restart.

use std::{collections::BTreeMap, sync::Mutex};

use fleet_client::Context;
use fleet_runtime::clock;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// Time for which the code of a link works, in milliseconds.
pub const CODE_MS: u64 = 10 * 60_000;

/// Time for which an unused session works, in milliseconds.
pub(crate) const SESSION_MS: u64 = 30 * 24 * 3_600_000;

/// The rights of a browser, besides looking at the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights {
    /// True if the browser may read the logs of agents.
    pub reads_logs: bool,
}

/// Issues and checks codes and sessions.
pub struct Tickets {
    key: [u8; 32],
    /// Time at which this value was created. Older codes may have been spent unnoticed.
    began_ms: u64,
    /// The spent codes, with the times of their issue.
    spent: Mutex<BTreeMap<String, u64>>,
}

impl Tickets {
    fn with_key(key: [u8; 32]) -> Self {
        Self { key, began_ms: clock::now().0, spent: Mutex::default() }
    }

    /// Returns tickets that end with this process.
    pub fn temporary() -> Self {
        Self::with_key(rand::random())
    }

    /// Returns the tickets for the page at an address, which every holder of the context can issue.
    pub fn of(context: &Context, host: &str) -> Self {
        let credential = format!("page\0{host}\0{}\0{}", context.token.trim(), context.key_pem);
        Self::with_key(Sha256::digest(credential).into())
    }

    fn mac(&self, purpose: &str, content: &str) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("any length is a key");
        mac.chain_update(purpose).chain_update(content)
    }

    fn issue(&self, purpose: &str, rights: Rights) -> String {
        let content = format!("{}-{}", clock::now().0, u8::from(rights.reads_logs));
        format!(
            "{content}-{}",
            const_hex::encode(self.mac(purpose, &content).finalize().into_bytes())
        )
    }

    /// Returns the rights of a ticket and the time of its issue, if it is younger than `life_ms`.
    fn check(&self, purpose: &str, ticket: &str, life_ms: u64) -> Option<(Rights, u64)> {
        let (content, signature) = ticket.rsplit_once('-')?;
        self.mac(purpose, content).verify_slice(&const_hex::decode(signature).ok()?).ok()?;
        let (issued_ms, logs) = content.split_once('-')?;
        let issued_ms: u64 = issued_ms.parse().ok()?;
        (clock::now().0 < issued_ms + life_ms)
            .then_some((Rights { reads_logs: logs == "1" }, issued_ms))
    }

    /// Returns a code that logs in one browser.
    pub fn code(&self, rights: Rights) -> String {
        self.issue("code", rights)
    }

    /// Spends a code, and returns its rights; none if the code is wrong, old or spent.
    pub(crate) fn spend(&self, code: &str) -> Option<Rights> {
        let (rights, issued_ms) =
            self.check("code", code, CODE_MS).filter(|(_, at)| *at >= self.began_ms)?;
        let mut spent = self.spent.lock().expect("no holder panics");
        spent.retain(|_, at| clock::now().0 < *at + CODE_MS);
        // A signature has several spellings, so the content identifies the code.
        spent.insert(code.rsplit_once('-')?.0.into(), issued_ms).is_none().then_some(rights)
    }

    /// Returns a new session.
    pub(crate) fn session(&self, rights: Rights) -> String {
        self.issue("session", rights)
    }

    /// Returns the rights of a session; none if the session is wrong or old.
    pub(crate) fn rights(&self, session: &str) -> Option<Rights> {
        self.check("session", session, SESSION_MS).map(|(rights, _)| rights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOKING: Rights = Rights { reads_logs: false };

    #[test]
    fn a_code_works_once_and_is_no_session() {
        let tickets = Tickets::temporary();
        let code = tickets.code(LOOKING);
        assert_eq!(tickets.rights(&code), None);
        assert_eq!(tickets.spend(&code.replace("-0-", "-1-")), None);
        assert_eq!(tickets.spend(&code), Some(LOOKING));
        assert_eq!(tickets.spend(&code), None);
        assert_eq!(tickets.spend(&code.to_uppercase()), None);
    }

    #[test]
    fn a_restart_keeps_sessions_and_ends_codes() {
        let before = Tickets::with_key([1; 32]);
        let (code, session) = (before.code(LOOKING), before.session(LOOKING));
        let after = Tickets { began_ms: clock::now().0 + 1, ..Tickets::with_key([1; 32]) };
        assert_eq!((after.spend(&code), after.rights(&session)), (None, Some(LOOKING)));
        assert_eq!(Tickets::with_key([2; 32]).rights(&session), None);
        assert_eq!(after.check("session", &session, 0), None);
    }
}
