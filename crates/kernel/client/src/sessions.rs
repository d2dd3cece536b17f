//! Chooses the member of a group that has a conversation, in the same way for tasks and for chats.

use fleet_types::AgentName;
use sha2::{Digest, Sha256};

/// Returns the claim of a member of a group to a conversation. The highest claim wins.
///
/// With this rendezvous hashing, a further member takes over only its share of the conversations.
/// A change of the hash would take the memory from all conversations.
pub fn claim_to_session(member: &str, session: &str) -> [u8; 32] {
    Sha256::digest(format!("{member} {session}")).into()
}

/// Leaves only the member of a group that has the conversation `session`, if a task names one.
pub fn keep_session(session: &str, members: &mut Vec<AgentName>) {
    if !session.is_empty() {
        let claim = |name: &AgentName| claim_to_session(name.as_str(), session);
        *members = members.drain(..).max_by_key(claim).into_iter().collect();
    }
}
