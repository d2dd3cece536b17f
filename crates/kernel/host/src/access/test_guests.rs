//! Remembers as which guests operators speak, so that the servers of a bot's tools can be tried.
//!
//! The id of such a guest begins with `test:`, so no operator can act as a guest of a chat service.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use fleet_definition::template::Variables;
use fleet_types::SessionName;

use crate::agent::bot_tests::is_test;

/// The guest of all tests and trials.
const OF_TESTS: &str = "test:tests";

/// A guest with an open message.
pub(crate) struct TestGuest {
    id: String,
    /// The endings of the conversation's key in a gateway, which has the session's name or UUID.
    endings: [String; 2],
}

fn open() -> MutexGuard<'static, Vec<Weak<TestGuest>>> {
    static OPEN: Mutex<Vec<Weak<TestGuest>>> = Mutex::new(Vec::new());
    OPEN.lock().expect("no holder panics")
}

/// Lets the guest of a session be found while the result exists; none for other sessions.
pub(crate) fn admit(session: &SessionName) -> Option<Arc<TestGuest>> {
    // OpenClaw ignores the case of a session's name.
    let id: String = format!("test:{}", session.test_guest()?).to_lowercase();
    let names: Variables = Variables::default().with_session(session.as_str());
    let endings = [":{session}", ":{session_uuid}"]
        .map(|it| names.fill(it).expect("both variables are set").to_lowercase());
    let guest = Arc::new(TestGuest { id, endings });
    let mut all = open();
    all.retain(|it| it.strong_count() > 0);
    all.push(Arc::downgrade(&guest));
    Some(guest)
}

/// Returns the id of the guest as whom an operator or a test speaks in a gateway's conversation.
pub fn find(conversation: &str) -> Option<String> {
    if is_test(conversation) {
        return Some(OF_TESTS.into());
    }
    // The session of a caller has a prefix, and may have a colon in the name behind it.
    let key: &str = conversation.strip_prefix("agent:").unwrap_or(conversation);
    let ending: &str = &key[key.find(':')?..];
    let speaks = |it: &Arc<TestGuest>| it.endings.iter().any(|it| it.eq_ignore_ascii_case(ending));
    open().iter().filter_map(Weak::upgrade).find(speaks).map(|it| it.id.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_gateways_have_the_guest_only_during_its_message() {
        let session = SessionName::of_test_guest("Anna");
        let names = Variables::default().with_session(session.as_str());
        let keys = ["websocket:{session_uuid}", "agent:main:{session}"];
        let found = || keys.map(|it| find(&names.fill(it).unwrap().to_lowercase()));
        let guest = admit(&session);
        assert_eq!(found(), [Some("test:anna".to_owned()), Some("test:anna".to_owned())]);
        assert_eq!(find("agent:main:grant.shop:7.x:test-guest.anna"), None);
        assert_eq!(find("agent:main:fleet-cluster-test-1").as_deref(), Some(OF_TESTS));
        drop(guest);
        assert_eq!(found(), [None, None]);
        assert!(admit(&session.within_grant("shop:7")).is_none());
    }
}
