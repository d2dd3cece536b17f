//! Counts the outcomes in a [`Record`], and names the broken promises. Pure.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use super::record::{Channel, Conversation, Message, Record};

/// Most messages that the text of a broken promise lists.
const LISTED_MAX: usize = 20;

type Span = Range<Duration>;

/// The outcomes of one channel. The lists hold numbers of messages.
#[derive(Debug, Default)]
pub struct Verdict {
    pub sent: usize,
    /// Acknowledged messages that the agent does not have at the end.
    pub lost: Vec<usize>,
    /// Messages without an answer, apart from those in `refused`.
    pub unanswered: Vec<usize>,
    /// Unanswered messages whose sender never repeats, and has seen its only attempt fail.
    pub refused: usize,
    pub answered_twice: usize,
    /// Messages whose turn ran again because a send had failed.
    pub rerun: Vec<usize>,
    pub error_texts: usize,
    /// Answered messages that the conversation does not recall.
    pub forgotten: Vec<usize>,
    /// Longest time until a first answer.
    pub longest_wait: Duration,
    pub median_acknowledgement: Duration,
    /// Time in which any customer was unserved while `status` named nothing.
    pub unnamed_sum: Duration,
    /// Longest such stretch for one message.
    pub unnamed_longest: Duration,
}

/// Returns the median, or zero for an empty list.
pub fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times.get(times.len() / 2).copied().unwrap_or_default()
}

/// Merges the spans that touch or overlap.
fn merged(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_by_key(|span| span.start);
    let mut merged: Vec<Span> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.start <= last.end => last.end = last.end.max(span.end),
            _ => merged.push(span),
        }
    }
    merged
}

/// Returns the spans in which `status` named nothing for a channel.
fn quiet_spans(record: &Record, channel: Channel, end: Duration) -> Vec<Span> {
    let mut spans: Vec<Span> = Vec::new();
    let mut since: Option<Duration> = Some(Duration::ZERO);
    for sample in &record.samples {
        if sample.named.contains(&channel) {
            spans.extend(since.take().map(|since| since..sample.at));
        } else {
            since.get_or_insert(sample.at);
        }
    }
    spans.extend(since.map(|since| since..end));
    spans
}

/// Returns the wait of each message.
///
/// The wait for an answer that never comes ends with the answer to the customer's next message.
fn waits(messages: &[&Message], end: Duration) -> Vec<Span> {
    let mut next_answers: BTreeMap<Conversation, Duration> = BTreeMap::new();
    let wait = |message: &&Message| {
        let served: &mut Duration = next_answers.entry(message.conversation).or_insert(end);
        *served = message.answers.first().copied().unwrap_or(*served);
        message.sent..*served
    };
    messages.iter().rev().map(wait).collect()
}

fn length(span: &Span) -> Duration {
    span.end.saturating_sub(span.start)
}

impl Verdict {
    /// Judges a channel at the time `end`.
    ///
    /// A customer who waits for longer than `usual_wait` counts as unserved for the whole wait.
    pub fn new(record: &Record, channel: Channel, usual_wait: Duration, end: Duration) -> Self {
        let mut verdict: Self = Self::default();
        let mut messages: Vec<&Message> = Vec::new();
        for (number, message) in record.messages.iter().enumerate() {
            if message.conversation.0 == channel {
                let is_recalled: Option<bool> =
                    record.recalled.get(&message.conversation).map(|all| all.contains(&number));
                verdict.count(number, message, is_recalled);
                messages.push(message);
            }
        }
        verdict.error_texts =
            record.error_texts.iter().filter(|(key, _)| key.0 == channel).map(|it| it.1).sum();
        verdict.median_acknowledgement =
            median(messages.iter().filter_map(|it| it.acknowledged_after).collect());

        let quiet: Vec<Span> = quiet_spans(record, channel, end);
        let mut unnamed: Vec<Span> = Vec::new();
        for wait in waits(&messages, end).iter().filter(|wait| length(wait) > usual_wait) {
            let overlap = |span: &Span| span.start.max(wait.start)..span.end.min(wait.end);
            unnamed.extend(quiet.iter().map(overlap).filter(|span| !span.is_empty()));
        }
        verdict.unnamed_longest = unnamed.iter().map(length).max().unwrap_or_default();
        verdict.unnamed_sum = merged(unnamed).iter().map(length).sum();
        verdict
    }

    /// Counts one message. `is_recalled` is `None` until its conversation has been recalled.
    fn count(&mut self, number: usize, message: &Message, is_recalled: Option<bool>) {
        self.sent += 1;
        self.rerun.extend(message.is_rerun.then_some(number));
        self.answered_twice += usize::from(message.answers.len() > 1);
        let is_kept: bool = is_recalled.unwrap_or(!message.answers.is_empty());
        if message.acknowledged_after.is_some() && !is_kept {
            self.lost.push(number);
        }
        // The cluster promises nothing for a request that it has not acknowledged and never sees
        // again.
        let is_refused: bool = message.conversation.0 == Channel::Stored && message.is_given_up;
        match message.answers.first() {
            None if is_refused => self.refused += 1,
            None => self.unanswered.push(number),
            Some(answered) => {
                self.longest_wait = self.longest_wait.max(answered.saturating_sub(message.sent));
                self.forgotten.extend((!is_kept && !is_refused).then_some(number));
            }
        }
    }

    /// Returns a sentence for each broken promise.
    ///
    /// The promise is at least one answer, so a second answer or an error text before the answer
    /// breaks none.
    pub fn broken_promises(&self, unnamed_max: Duration) -> Vec<String> {
        let lists: [(&str, &[usize]); 4] = [
            ("acknowledged and lost", &self.lost),
            ("without an answer", &self.unanswered),
            ("forgotten by the conversation", &self.forgotten),
            ("with a second turn for a failed send", &self.rerun),
        ];
        let mut broken: Vec<String> = Vec::new();
        for (outcome, numbers) in lists.into_iter().filter(|(_, numbers)| !numbers.is_empty()) {
            let listed: &[usize] = &numbers[..numbers.len().min(LISTED_MAX)];
            broken.push(format!("{} {outcome}: {listed:?}", numbers.len()));
        }
        if self.unnamed_longest > unnamed_max {
            let seconds: u64 = self.unnamed_longest.as_secs();
            broken.push(format!("unserved for {seconds} s while status named nothing"));
        }
        broken
    }

    /// Returns the figures, each with its title.
    pub fn figures(&self) -> Vec<(&'static str, String)> {
        let seconds = |time: Duration| format!("{:.1} s", time.as_secs_f64());
        vec![
            ("messages", self.sent.to_string()),
            ("acknowledged and lost", self.lost.len().to_string()),
            ("no answer", self.unanswered.len().to_string()),
            ("refused, and never repeated", self.refused.to_string()),
            ("two answers", self.answered_twice.to_string()),
            ("second turn for a failed send", self.rerun.len().to_string()),
            ("error texts", self.error_texts.to_string()),
            ("forgotten by the conversation", self.forgotten.len().to_string()),
            ("longest wait", seconds(self.longest_wait)),
            ("acknowledgement, median", format!("{} ms", self.median_acknowledgement.as_millis())),
            ("unserved while status named nothing, sum", seconds(self.unnamed_sum)),
            ("the same, longest stretch", seconds(self.unnamed_longest)),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::{super::record::StatusSample, *};

    const ADA: Conversation = (Channel::Webhook, 1);
    const BOB: Conversation = (Channel::Webhook, 2);

    fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn acknowledged(messages: &[(Conversation, u64)]) -> Record {
        let mut record = Record::default();
        for (conversation, sent) in messages {
            let number = record.send(*conversation, s(*sent));
            record.messages[number].acknowledged_after = Some(s(number as u64));
        }
        record
    }

    fn judge(record: &Record) -> Verdict {
        Verdict::new(record, Channel::Webhook, s(2), s(500))
    }

    #[test]
    fn second_answers_and_error_texts_are_counted_and_break_no_promise() {
        let mut record = acknowledged(&[(ADA, 0), (ADA, 1), (ADA, 9), ((Channel::Chat, 1), 9)]);
        for (text, at) in [("An error", 1), ("A0 A1", 2), ("A0", 8), ("A2 R0 R1 R2", 10)] {
            record.receive(ADA, text, s(at));
        }
        let verdict = judge(&record);
        assert_eq!((verdict.sent, verdict.answered_twice, verdict.error_texts), (3, 1, 1));
        assert_eq!((verdict.longest_wait, verdict.median_acknowledgement), (s(2), s(1)));
        assert_eq!((verdict.unnamed_sum, verdict.broken_promises(s(60))), (s(0), vec![]));
    }

    #[test]
    fn lost_unanswered_and_forgotten_messages_are_told_apart() {
        let mut record = acknowledged(&[(ADA, 0), (ADA, 1), (ADA, 2), (ADA, 3)]);
        record.receive(ADA, "A0", s(1));
        record.receive(ADA, "A3 R2 R3", s(4));
        let broken = [
            "2 acknowledged and lost: [0, 1]",
            "2 without an answer: [1, 2]",
            "1 forgotten by the conversation: [0]",
        ];
        assert_eq!(judge(&record).broken_promises(s(60)), broken);
        assert_eq!(judge(&record).unnamed_longest, s(3));
    }

    #[test]
    fn an_answer_to_another_customer_is_no_answer() {
        let mut record = acknowledged(&[(ADA, 100)]);
        record.receive(BOB, "A0 A99", s(101));
        let verdict = judge(&record);
        assert_eq!((verdict.error_texts, verdict.unnamed_longest), (1, s(400)));
        assert_eq!((verdict.lost, verdict.unanswered), (vec![0], vec![0]));
    }

    #[test]
    fn an_answer_that_only_the_next_message_brings_is_no_answer() {
        let mut record = acknowledged(&[(ADA, 0), (ADA, 9)]);
        record.open(1).for_each(|it| it.is_overdue = true);
        record.receive(ADA, "A0 A1 R0 R1", s(10));
        assert_eq!(judge(&record).broken_promises(s(60)), ["1 without an answer: [0]"]);
    }

    #[test]
    fn a_customer_who_awaits_an_answer_writes_last() {
        let mut record = acknowledged(&[(ADA, 0), (BOB, 1)]);
        record.receive(BOB, "A1", s(2));
        assert_eq!(record.next_writer(Channel::Webhook, 2), BOB);
        record.receive(ADA, "A0", s(3));
        assert_eq!(record.next_writer(Channel::Webhook, 2), ADA);
    }

    #[test]
    fn only_a_sender_that_never_repeats_may_give_up() {
        for (channel, counts) in [(Channel::Stored, (1, 0)), (Channel::Webhook, (0, 1))] {
            let mut record = Record::default();
            record.send((channel, 1), s(0));
            record.messages[0].is_given_up = true;
            let verdict = Verdict::new(&record, channel, s(2), s(9));
            assert_eq!((verdict.refused, verdict.broken_promises(s(60)).len()), counts);
        }
    }

    #[test]
    fn a_long_wait_breaks_the_promise_unless_status_names_its_channel() {
        let mut record = acknowledged(&[(ADA, 10), (BOB, 20)]);
        record.receive(ADA, "A0", s(100));
        record.receive(BOB, "A1", s(105));
        record.samples.push(StatusSample { at: s(15), named: vec![Channel::Chat] });
        let verdict = judge(&record);
        assert_eq!(verdict.unnamed_sum, s(95));
        assert_eq!(
            verdict.broken_promises(s(60)),
            ["unserved for 90 s while status named nothing"]
        );

        record.samples.push(StatusSample { at: s(70), named: vec![Channel::Webhook] });
        record.samples.push(StatusSample { at: s(90), named: vec![] });
        let verdict = judge(&record);
        assert_eq!((verdict.unnamed_sum, verdict.unnamed_longest), (s(75), s(60)));
        assert!(verdict.broken_promises(s(60)).is_empty());
    }
}
