//! Checks the token of a Telegram bot, and learns the id of its owner.

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use super::http::{Answer, get};

const SERVER: &str = "https://api.telegram.org";
const POLL_PAUSE: Duration = Duration::from_secs(1);
/// Time in which another program repeats a poll that ours has ended.
const RIVAL_WAIT_S: u32 = 3;
/// Most updates that Telegram returns before the first ones are confirmed.
const UPDATES_MAX: usize = 100;

/// A bot's account whose token works.
pub struct Account {
    /// The owner's Bot API server; none for Telegram's.
    pub server: Option<String>,
    pub token: String,
    /// The address that opens a chat with the bot.
    pub link: String,
}

impl Account {
    /// Checks a token.
    pub async fn open(server: Option<&str>, token: &str) -> Result<Self> {
        let is_plain = |it: u8| it.is_ascii_alphanumeric() || b":_-".contains(&it);
        ensure!(
            token.contains(':') && token.bytes().all(is_plain),
            "a token looks like 123456:ABC-DEF: send /newbot to @BotFather in Telegram to get one"
        );
        let mut account =
            Self { server: server.map(Into::into), token: token.into(), link: String::new() };
        let bot = account.call("getMe").await?;
        account.link = format!("https://t.me/{}", bot["username"].as_str().unwrap_or_default());
        Ok(account)
    }

    async fn request(&self, method: &str) -> Result<Answer> {
        let url =
            format!("{}/bot{}/{method}", self.server.as_deref().unwrap_or(SERVER), self.token);
        get(&url, &[]).await
    }

    async fn call(&self, method: &str) -> Result<Value> {
        let mut answer = self.request(method).await?;
        ensure!(
            answer.json["ok"] == true,
            "Telegram refuses a call with this token ({})",
            answer.explanation(&self.token)
        );
        Ok(answer.json["result"].take())
    }

    /// Refuses an account that another program uses, because the two would break each other.
    pub async fn check_unused(&self) -> Result<()> {
        let webhook = self.call("getWebhookInfo").await?;
        ensure!(
            webhook["url"].as_str().is_none_or(str::is_empty),
            "another program gets the messages of {} by webhook: use a new token, or take the \
             account over with --replace",
            self.link
        );
        // Telegram ends a poll when another one begins. Without an offset, it confirms no update.
        let poll = self.request(&format!("getUpdates?limit=1&timeout={RIVAL_WAIT_S}")).await?;
        ensure!(
            poll.status != http::StatusCode::CONFLICT,
            "another program polls for the messages of {}: stop it, or use a new token",
            self.link
        );
        Ok(())
    }

    /// Returns the id of the person who opens a link with a random code. The first message alone
    /// could be a stranger's. No update is confirmed, so that the bot still gets all of them.
    pub async fn learn_owner(&self, timeout: Duration) -> Result<u64> {
        let code = const_hex::encode(rand::random::<[u8; 6]>());
        eprintln!("  open {}?start={code} and press Start, or send the bot that code", self.link);
        let began = Instant::now();
        while began.elapsed() < timeout {
            let updates: Vec<Value> = serde_json::from_value(self.call("getUpdates").await?)?;
            let has_code = |it: &&Value| it["text"].as_str().is_some_and(|it| it.contains(&code));
            let message = updates.iter().map(|update| &update["message"]).find(has_code);
            if let Some(id) = message.and_then(|it| it["from"]["id"].as_u64()) {
                eprintln!("  your Telegram id is {id}");
                return Ok(id);
            }
            ensure!(updates.len() < UPDATES_MAX, "too many messages wait: state your numeric id");
            tokio::time::sleep(POLL_PAUSE).await;
        }
        bail!("the code has not arrived within {} s: try again", timeout.as_secs())
    }
}
