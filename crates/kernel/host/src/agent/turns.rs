//! Lists the open turns of each agent, and books the agent's calls to models on them.
//!
//! A call to a model does not name its turn. A command-line agent works on its oldest turn, so its
//! calls belong to that turn. A gateway also serves other turns and its channels meanwhile, so the
//! gateway's own figures come first.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use fleet_core::model::{Price, TokenCounts};
use fleet_definition::{
    conversation::{ReplyDetails, Usage},
    definition::Definition,
};
use fleet_types::AgentId;
use tokio::{sync::watch, time::timeout};

/// Longest wait for the last call to a model, whose stream may close just after the agent's reply.
const LAST_CALL_WAIT: Duration = Duration::from_millis(250);

/// The calls to models during one turn.
#[derive(Default)]
struct Calls {
    open: usize,
    /// Number of calls that have begun, including those that the node has refused.
    begun: u64,
    sum: TokenCounts,
    /// The price that all calls with tokens share.
    price: Option<Price>,
    /// True if `sum` may lack calls of the turn, or include calls of other turns.
    is_doubtful: bool,
    /// True if the last streamed answer has ended at the limit of output tokens.
    is_last_cut: bool,
}

impl Calls {
    /// Returns whether the last answer of the model is cut, and belongs to this turn.
    fn show_cut(&self, reported: Option<&Usage>, kind: TurnKind) -> bool {
        let tokens: Option<u64> =
            reported.map(|it| it.input_tokens.saturating_add(it.output_tokens));
        let are_own: bool =
            if kind.is_serial { self.open == 0 } else { tokens == Some(self.sum.tokens()) };
        kind.may_hide_cut && self.is_last_cut && are_own
    }

    /// Returns the usage of a turn for which the runtime has reported `reported`.
    fn usage(&self, reported: Option<&Usage>, is_serial: bool) -> Option<TokenCounts> {
        let counted: Option<TokenCounts> =
            (self.sum.calls > 0 && !self.is_doubtful).then_some(self.sum);
        let reported: Option<TokenCounts> = reported.map(|it| TokenCounts {
            input: it.input_tokens.saturating_sub(it.cached_tokens),
            cached_input: it.cached_tokens,
            cache_write: it.cache_write_tokens,
            output: it.output_tokens,
            calls: 1,
            ..TokenCounts::default()
        });
        let Some(reported) = reported.filter(|it| it.tokens() > 0) else { return counted };
        // A runtime does not report the number of its calls.
        let price: Option<Price> = self.price.filter(|it| it.call.is_none());
        counted
            .filter(|it| is_serial || it.tokens() == reported.tokens())
            .or_else(|| Some(reported.priced(price.as_ref())))
    }
}

/// The properties of a turn.
#[derive(Clone, Copy)]
pub(crate) struct TurnKind {
    /// True for a message, and false for an attempt at a task.
    is_chat: bool,
    /// True if the agent does one turn at a time.
    is_serial: bool,
    /// False if the runner notices a cut reply, or if a plain command may cut answers on purpose.
    may_hide_cut: bool,
}

impl TurnKind {
    pub(crate) fn of(definition: &Definition, is_chat: bool) -> Self {
        let may_hide_cut: bool =
            definition.turn.as_ref().is_none_or(|it| it.reply.is_some() && it.cut.is_none());
        Self { is_chat, is_serial: definition.turn.is_some(), may_hide_cut }
    }
}

struct Account {
    request: String,
    kind: TurnKind,
    calls: watch::Sender<Calls>,
}

/// The accounts of each agent, the oldest first. A repeated request lists its account again.
type Accounts = BTreeMap<AgentId, Vec<Arc<Account>>>;

/// The open turns of all agents. Clones share the turns.
#[derive(Clone, Default)]
pub(crate) struct Turns(Arc<Mutex<Accounts>>);

impl Turns {
    fn accounts(&self) -> MutexGuard<'_, Accounts> {
        self.0.lock().expect("no holder panics")
    }

    /// Opens a turn, or joins the open turn of the same request.
    pub(crate) fn open(&self, id: &AgentId, request: &str, kind: TurnKind) -> Turn {
        let mut all: MutexGuard<'_, Accounts> = self.accounts();
        let open: &mut Vec<Arc<Account>> = all.entry(id.clone()).or_default();
        let known: Option<Arc<Account>> = open.iter().find(|it| it.request == request).cloned();
        let account: Arc<Account> = known.unwrap_or_else(|| {
            Arc::new(Account { request: request.into(), kind, calls: watch::Sender::default() })
        });
        open.push(account.clone());
        Turn { turns: self.clone(), id: id.clone(), account }
    }

    /// Returns whether a new turn of an agent would wait behind a message.
    pub(crate) fn is_in_chat(&self, id: &AgentId) -> bool {
        self.accounts().get(id).into_iter().flatten().any(|it| it.kind.is_chat && it.kind.is_serial)
    }

    /// Finds the turns for which an agent may be calling a model now.
    pub(crate) fn begin_call(&self, id: &AgentId) -> ModelCall {
        let mut accounts: Vec<Arc<Account>> = self.accounts().get(id).cloned().unwrap_or_default();
        if accounts.first().is_some_and(|it| it.kind.is_serial) {
            accounts.truncate(1);
        }
        accounts.sort_by_key(Arc::as_ptr);
        accounts.dedup_by(|one, other| Arc::ptr_eq(one, other));
        for account in &accounts {
            account.calls.send_modify(|calls| {
                calls.open += 1;
                calls.begun += 1;
            });
        }
        ModelCall(accounts)
    }
}

/// A turn, which is open until this value is dropped.
pub(crate) struct Turn {
    turns: Turns,
    id: AgentId,
    account: Arc<Account>,
}

impl Turn {
    /// Notes that an earlier daemon may have counted the first calls of the turn.
    pub(crate) fn note_late_start(&self) {
        self.account.calls.send_modify(|calls| calls.is_doubtful = true);
    }

    /// Returns whether a call to a model has not succeeded during the turn.
    pub(crate) fn has_failed_call(&self) -> bool {
        let calls = self.account.calls.borrow();
        calls.begun > calls.sum.calls.saturating_sub(calls.sum.failed_calls)
    }

    /// Closes the turn, and returns its usage; none if the usage is unknown.
    ///
    /// Notes a cut reply in `details`, because several runtimes report success after a cut.
    pub(crate) async fn close(self, details: &mut ReplyDetails) -> Option<TokenCounts> {
        let reported: Option<&Usage> = details.usage.as_ref();
        let account: Arc<Account> = self.account.clone();
        drop(self);
        let mut calls: watch::Receiver<Calls> = account.calls.subscribe();
        // The open calls of a gateway that reports its figures probably serve somebody else.
        if account.kind.is_serial || reported.is_none() || calls.borrow().sum.calls == 0 {
            let _ = timeout(LAST_CALL_WAIT, calls.wait_for(|it| it.open == 0)).await;
        }
        details.is_cut |= calls.borrow().show_cut(reported, account.kind);
        calls.borrow().usage(reported, account.kind.is_serial)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut all: MutexGuard<'_, Accounts> = self.turns.accounts();
        let Some(open) = all.get_mut(&self.id) else { return };
        if let Some(place) = open.iter().rposition(|it| Arc::ptr_eq(it, &self.account)) {
            open.remove(place);
        }
        if open.is_empty() {
            all.remove(&self.id);
        }
    }
}

/// An open call of an agent to the model proxy.
pub struct ModelCall(Vec<Arc<Account>>);

impl ModelCall {
    /// Books the counts of the call, or of one of its fallbacks, with the price of its model.
    pub fn book(&self, counts: TokenCounts, price: Option<Price>, is_cut: Option<bool>) {
        for account in &self.0 {
            account.calls.send_modify(|calls| {
                if counts.tokens() > 0 {
                    calls.price = price.filter(|_| calls.sum.tokens() == 0 || calls.price == price);
                }
                calls.sum = calls.sum.plus(counts);
                calls.is_last_cut = is_cut.unwrap_or(calls.is_last_cut);
                calls.is_doubtful |= self.0.len() > 1;
            });
        }
    }
}

impl Drop for ModelCall {
    fn drop(&mut self) {
        for account in &self.0 {
            account.calls.send_modify(|calls| calls.open -= 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_types::Money;

    use super::*;

    fn book(call: &ModelCall, output: u64) {
        let price = Price { output: Some(Money(2_000_000)), ..Price::default() };
        let counts = TokenCounts { output, calls: 1, ..TokenCounts::default() };
        call.book(counts.priced(Some(&price)), Some(price), None);
    }

    async fn tokens_and_cost(turn: Turn, output_tokens: u64) -> Option<(u64, u64)> {
        turn.close(&mut reported(output_tokens)).await.map(|it| (it.tokens(), it.cost))
    }

    fn reported(output_tokens: u64) -> ReplyDetails {
        let usage = Some(Usage { output_tokens, ..Usage::default() });
        ReplyDetails { usage, ..ReplyDetails::default() }
    }

    const GATEWAY: TurnKind = TurnKind { is_chat: true, is_serial: false, may_hide_cut: true };
    const PROGRAM: TurnKind = TurnKind { is_serial: true, ..GATEWAY };

    #[tokio::test(start_paused = true)]
    async fn only_the_last_answer_of_the_same_turn_cuts_a_reply() {
        let (turns, id) = (Turns::default(), "f/a".parse().unwrap());
        for (kind, next_call, own_tokens, is_cut) in [
            (PROGRAM, None, 0, true),
            (PROGRAM, Some(false), 2, false),
            (TurnKind { may_hide_cut: false, ..PROGRAM }, None, 2, false),
            (GATEWAY, Some(true), 2, true),
            (GATEWAY, Some(true), 1, false),
        ] {
            let (turn, mut details) = (turns.open(&id, "a", kind), reported(own_tokens));
            let counts = TokenCounts { output: 1, calls: 1, ..TokenCounts::default() };
            turns.begin_call(&id).book(counts, None, Some(true));
            turns.begin_call(&id).book(counts, None, next_call);
            turn.close(&mut details).await;
            assert_eq!(details.is_cut, is_cut, "{next_call:?} {own_tokens}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_of_a_command_line_agent_belong_to_its_oldest_turn() {
        let (turns, id) = (Turns::default(), "f/a".parse().unwrap());
        let open = |name, is_chat| turns.open(&id, name, TurnKind { is_chat, ..PROGRAM });
        let (chat, task, repeat) = (open("a", true), open("b", false), open("a", true));
        drop(chat);
        assert!(turns.is_in_chat(&id));
        let call = turns.begin_call(&id);
        fleet_runtime::spawn(async move { book(&call, 5) });
        assert_eq!(tokens_and_cost(repeat, 1).await, Some((5, 10)));
        assert!(!turns.is_in_chat(&id));
        assert_eq!(tokens_and_cost(task, 0).await, None);
        assert!(turns.accounts().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_of_a_gateway_pays_for_no_other_turn() {
        let (turns, id) = (Turns::default(), "f/a".parse().unwrap());
        let open = |name| turns.open(&id, name, GATEWAY);
        let (reporting, silent) = (open("a"), open("b"));
        assert!(!turns.is_in_chat(&id));
        book(&turns.begin_call(&id), 5);
        book(&turns.begin_call(&id), 7);
        assert_eq!(tokens_and_cost(reporting, 5).await, Some((5, 10)));
        assert_eq!(tokens_and_cost(silent, 0).await, None);
    }
}
