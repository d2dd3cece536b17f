//! Asks questions on a terminal.

use std::io::{IsTerminal, stdin};

use anyhow::{Context, Result, ensure};
use rustix::termios::{LocalModes, OptionalActions, QueueSelector, tcflush, tcgetattr, tcsetattr};

use crate::{
    commands::secret_value,
    exit::{self, Refused},
};

/// Length at which the kernel cuts a typed line, in bytes.
const LINE_BYTES_MAX: usize = 4_096;

/// A question, and the option that answers it.
pub struct Question<'a> {
    pub text: &'a str,
    pub option: &'a str,
    /// True if the terminal must not show the answer.
    pub is_secret: bool,
}

/// Returns whether somebody can answer questions.
pub fn is_present() -> bool {
    stdin().is_terminal()
}

/// Returns the error for options that a run without a terminal lacks.
pub fn lacking(options: &str) -> anyhow::Error {
    let text = format!("there is no terminal for questions: add {options}");
    Refused { text, exit: exit::USAGE }.into()
}

/// Drops the rest of a pasted text, and returns whether there was any.
fn drop_rest() -> Result<bool> {
    let usual = tcgetattr(stdin())?;
    let mut raw = usual.clone();
    // The kernel's line editor hides an unfinished line.
    raw.local_modes.remove(LocalModes::ICANON);
    tcsetattr(stdin(), OptionalActions::Now, &raw)?;
    let waiting = rustix::io::ioctl_fionread(stdin());
    tcsetattr(stdin(), OptionalActions::Flush, &usual)?;
    Ok(waiting? > 0)
}

fn read_line(prompt: &str) -> Result<Vec<u8>> {
    loop {
        // A key that was pressed during a wait must not answer the next question.
        tcflush(stdin(), QueueSelector::IFlush)?;
        eprint!("{prompt}");
        let mut line = [0_u8; LINE_BYTES_MAX];
        let count = rustix::io::read(stdin(), &mut line)?;
        if !drop_rest()? && count < LINE_BYTES_MAX {
            return Ok(line[..count].to_vec());
        }
        eprintln!("\n  an answer is one line of at most 4,000 bytes");
    }
}

impl Question<'_> {
    /// Returns one typed answer.
    pub fn read(&self) -> Result<String> {
        ensure!(is_present(), lacking(self.option));
        let prompt = format!("{}: ", self.text);
        let typed = if self.is_secret {
            let typed = secret_value::read_hidden(|| {
                eprint!("{prompt}");
                Ok(())
            });
            eprintln!();
            typed?
        } else {
            read_line(&prompt)?
        };
        ensure!(!typed.is_empty(), Refused { text: "interrupted".into(), exit: exit::INTERRUPTED });
        Ok(String::from_utf8_lossy(&typed).trim().to_owned())
    }

    /// Checks the option's value, or asks until an answer passes the check.
    pub async fn ask<T>(
        &self,
        stated: Option<&str>,
        mut check: impl AsyncFnMut(&str) -> Result<T>,
    ) -> Result<T> {
        if let Some(value) = stated {
            return check(value).await.context(self.option.to_owned());
        }
        loop {
            match check(&self.read()?).await {
                Ok(checked) => return Ok(checked),
                Err(error) => eprintln!("  {}", exit::describe(&error)),
            }
        }
    }
}
