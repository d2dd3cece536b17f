//! The options that name the place for the result of a task.

use clap::Args;
use fleet_proto::v1::{Task, Tell, task::Told};

#[derive(Args, Clone)]
pub struct TellOptions {
    /// Say the result in this conversation, from `conversation list`
    #[arg(long, value_name = "CONVERSATION")]
    tell: Option<String>,
    /// Bot of the same fleet that has the conversation [default: the task's agent]
    #[arg(long, value_name = "AGENT", requires = "tell")]
    tell_bot: Option<String>,
    /// Send the result to this notifier
    #[arg(long, value_name = "NAME", conflicts_with = "tell")]
    tell_notifier: Option<String>,
}

impl TellOptions {
    pub fn place(&self) -> Option<Tell> {
        self.tell.as_ref().or(self.tell_notifier.as_ref())?;
        let [conversation, bot, notifier] = [&self.tell, &self.tell_bot, &self.tell_notifier]
            .map(|it| it.clone().unwrap_or_default());
        Some(Tell { conversation, bot, notifier })
    }
}

/// Returns a place in words; nothing for no place.
pub fn words(place: Option<&Tell>) -> String {
    match place {
        None => String::new(),
        Some(it) if it.conversation.is_empty() => format!("notifier {}", it.notifier),
        Some(it) if it.bot.is_empty() => format!("conversation {}", it.conversation),
        Some(it) => format!("conversation {} of {}", it.conversation, it.bot),
    }
}

/// Says how far the result of a task has come.
pub fn progress(task: &Task) -> String {
    match task.told() {
        Told::Unspecified => String::new(),
        Told::Waiting => "not yet".into(),
        Told::Sent if task.tell.as_ref().is_some_and(|it| it.notifier.is_empty()) => {
            "the bot has it; `conversation read` shows whether it has arrived".into()
        }
        Told::Sent => "yes".into(),
        Told::Nothing => "there was nothing to say".into(),
        Told::Failed if !task.tool.is_empty() => {
            format!("NO, so tell the guest yourself: {}", task.tell_failure)
        }
        Told::Failed => format!("FAILED: {}", task.tell_failure),
    }
}
