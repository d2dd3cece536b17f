//! The keys under which records are stored.

use fleet_core as core;

/// Encodes the key of a stored record: a letter for the kind, then the name.
pub fn encode_key(key: &core::Key) -> Vec<u8> {
    use core::Key;
    let (kind, name) = match key {
        Key::Cluster => (b'c', String::new()),
        Key::Backups => (b'b', String::new()),
        Key::Node(id) => (b'n', format!("{:020}", id.0)),
        Key::Fleet(name) => (b'f', name.to_string()),
        Key::Agent(id) => (b'a', [id.fleet.as_str(), id.agent.as_str()].join("/")),
        Key::Token(id) => (b't', id.to_string()),
        Key::Request(id) => (b'r', id.to_string()),
        Key::Quarantine(node, base) => (b'q', format!("{:020}/{base:05}", node.0)),
        Key::Event(serial) => (b'e', padded(*serial)),
        Key::Purge(agent) => (b'p', agent.to_string()),
        Key::Bundle(fleet, digest) => (b'u', format!("{fleet}/{digest}")),
        Key::Notifier(name) => (b'o', name.to_string()),
        Key::Site(core::model::SitePart::Host(number)) => (b'v', format!("host/{number:020}")),
        Key::Site(part) => (b'v', part.as_str().into()),
        Key::Task(id) => (b'k', id.to_string()),
        Key::TaskText(core::model::TextKey::Prompt(id)) => (b'x', format!("{id}/prompt")),
        Key::TaskText(core::model::TextKey::Result(id)) => (b'x', format!("{id}/result")),
        Key::Schedule((fleet, name)) => (b'l', format!("{fleet}/{name}")),
        Key::Webhook(agent, serial) => (b'w', format!("{agent}/{serial:020}")),
        Key::WebhookCounts(agent) => (b'i', agent.to_string()),
        Key::Tenancy(fleet) => (b'z', fleet.to_string()),
        Key::Grant(name) => (b'g', name.to_string()),
        Key::Audit(serial) => (b'd', padded(*serial)),
        Key::Usage(day, agent) => (b'm', format!("{:010}/{agent}", day.0)),
        Key::MonthlyUsage(day, agent) => (b'y', format!("{:010}/{agent}", day.0)),
        Key::Home(agent) => (b'h', agent.to_string()),
        Key::Secret(fleet, name) => (b's', format!("{fleet}/{name}")),
    };
    [[kind].as_slice(), name.as_bytes()].concat()
}

/// Returns a number with 20 digits. `format!` is slower, because it pads digit by digit.
fn padded(number: u64) -> String {
    let digits: String = number.to_string();
    [&"00000000000000000000"[digits.len()..], digits.as_str()].concat()
}

/// Returns whether an encoded key belongs to a text of a task or to a stored webhook.
pub fn is_queued_work(key: &[u8]) -> bool {
    matches!(key.first(), Some(b'x' | b'w'))
}
