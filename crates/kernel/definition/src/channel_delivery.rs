//! Reads a gateway's report on the answers that it owes on one channel.

use fleet_proto::{
    convert::api::timestamp,
    v1::{ChannelDelivery, MessageCounts, channel_delivery::Cause},
};
use fleet_types::Timestamp;
use serde_json::Value;

use crate::history::known_time;

/// Longest ordinary time in which a customer's message makes no progress, in milliseconds.
const STALL_MAX_MS: u64 = 60_000;

/// Most reasons for which a gateway may leave messages, and the longest reason in bytes.
const REASONS_MAX: usize = 16;
const REASON_BYTES_MAX: usize = 24;

fn read_counts(counts: &Value) -> MessageCounts {
    let count = |it: &Value| u32::try_from(it.as_u64().unwrap_or(0)).unwrap_or(u32::MAX);
    let is_word = |reason: &str| {
        reason.len() <= REASON_BYTES_MAX
            && reason.bytes().all(|it| it.is_ascii_lowercase() || it == b'_')
    };
    let left = counts["left"].as_object().into_iter().flatten().filter(|it| is_word(it.0));
    MessageCounts {
        received: count(&counts["received"]),
        answered: count(&counts["answered"]),
        left: left.take(REASONS_MAX).map(|(reason, it)| (reason.clone(), count(it))).collect(),
        unexplained_chats: count(&counts["unexplained_chats"]),
        apology_chats: count(&counts["apology_chats"]),
        refused_chats: count(&counts["refused_chats"]),
        turned_away_chats: count(&counts["turned_away_chats"]),
    }
}

/// Reads the object at `channels.delivery`. A key with a wrong type counts as absent, so that it
/// hides no other key. `quote` makes a text of the agent safe to show.
pub(crate) fn read(
    report: &Value,
    now: Timestamp,
    quote: impl Fn(&str) -> String,
) -> ChannelDelivery {
    let number = |key: &str| {
        // Python and JavaScript measure times with fractions.
        let rounded = || format!("{:.0}", report[key].as_f64()?).parse::<u64>().ok();
        report[key].as_u64().or_else(rounded).unwrap_or(0)
    };
    let count = |key: &str| u32::try_from(number(key)).unwrap_or(u32::MAX);
    let text = |key: &str| quote(report[key].as_str().unwrap_or_default());
    let mut delivery = ChannelDelivery {
        promised: report["promised"] == true,
        unanswered: count("unanswered"),
        refused: count("refused"),
        login_refused: report["login_refused"] == true,
        counts: report.get("counts").map(read_counts),
        waiting_guests: count("waiting_guests"),
        wait_time: known_time(number("wait_ms")).map(timestamp),
        damaged_file: text("damaged_file"),
        account_fault: text("account_fault"),
        ..ChannelDelivery::default()
    };
    if delivery.unanswered > 0 {
        let stalled_ms = number("stalled_ms");
        // Whole seconds, because each different report goes to the leader.
        let progress = Timestamp(now.0.saturating_sub(stalled_ms) / 1_000 * 1_000);
        delivery.progress_time = Some(timestamp(progress));
        delivery.overdue = stalled_ms >= STALL_MAX_MS;
        delivery.detail = text("detail");
        delivery.set_cause(match report["cause"].as_str() {
            Some("turn") => Cause::Turn,
            Some("send") => Cause::Send,
            Some("unreadable") => Cause::Unreadable,
            _ => Cause::Unspecified,
        });
    }
    delivery
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_words_of_a_gateway_are_quoted() {
        let report = json!({"damaged_file": "a", "account_fault": "b"});
        let read = read(&report, Timestamp(5), str::to_uppercase);
        assert_eq!([read.damaged_file, read.account_fault], ["A", "B"]);
    }

    #[test]
    fn only_a_waiting_message_without_progress_is_overdue() {
        for (report, is_overdue) in [
            (json!({"unanswered": 1, "stalled_ms": 59_000}), false),
            (json!({"unanswered": 0, "stalled_ms": 90_000}), false),
            (json!({"unanswered": 1, "stalled_ms": -90_000}), false),
            (json!({"unanswered": 1, "stalled_ms": 60_000.4, "cause": 7, "refused": null}), true),
            (json!({"unanswered": u64::MAX, "stalled_ms": u64::MAX}), true),
            (json!("nonsense"), false),
        ] {
            assert_eq!(read(&report, Timestamp(5), str::to_owned).overdue, is_overdue, "{report}");
        }
    }
}
