//! Tries the tokens of Slack, Discord and Meta, with calls that change nothing there.

use anyhow::{Result, ensure};
use hmac::{Hmac, KeyInit, Mac};
use http::{Method, StatusCode};
use serde_json::Value;
use sha2::Sha256;

use super::http::{Answer, send};

const SLACK: &str = "https://slack.com";
/// The scopes without which a bot cannot read or answer a direct message.
const SLACK_SCOPES: [&str; 2] = ["chat:write", "im:history"];
/// The further scopes without which OpenClaw sends no file or reminder, and knows no names.
const OPENCLAW_SLACK_SCOPES: [&str; 3] = ["im:read", "im:write", "users:read"];
const DISCORD_APPLICATION: &str = "https://discord.com/api/v10/oauth2/applications/@me";
/// The flags of the intent for message content, for verified and for other applications.
const DISCORD_CONTENT_FLAGS: u64 = (1 << 18) | (1 << 19);
/// The permissions to view channels, read their history, and send messages and files.
const DISCORD_PERMISSIONS: u64 = (1 << 10) | (1 << 11) | (1 << 15) | (1 << 16);
pub const META: &str = "https://graph.facebook.com";
pub const GRAPH_VERSION: &str = "v25.0";
/// Meta's code for a parameter that is wrong or missing.
const BAD_PARAMETER: u64 = 100;
/// Most characters of a name from a service that the command shows.
const NAME_CHARS_MAX: usize = 80;

/// Returns an answer unless it tells of an outage, which says nothing about a token.
fn available(service: &str, answer: Answer) -> Result<Answer> {
    let status = answer.status;
    ensure!(
        !status.is_server_error() && status != StatusCode::TOO_MANY_REQUESTS,
        "{service} cannot check this now ({status}): try again later"
    );
    Ok(answer)
}

fn shown(value: &Value) -> String {
    value.as_str().unwrap_or("?").escape_debug().take(NAME_CHARS_MAX).collect()
}

pub fn is_number(text: &str) -> bool {
    (1..=20).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_digit())
}

async fn call_slack(server: Option<&str>, method: &str, token: &str) -> Result<Answer> {
    let url = format!("{}/api/{method}", server.unwrap_or(SLACK));
    let headers = [("authorization", format!("Bearer {token}")), ("content-length", "0".into())];
    available("Slack", send(Method::POST, &url, &headers).await?)
}

fn check_scopes(granted: &str, runtime: &str) -> Result<()> {
    let further = OPENCLAW_SLACK_SCOPES.into_iter().filter(|_| runtime == "openclaw");
    let mut lacking: Vec<&str> = SLACK_SCOPES.into_iter().chain(further).collect();
    lacking.retain(|scope| granted.split(',').all(|it| it.trim() != *scope));
    ensure!(
        lacking.is_empty(),
        "the bot token lacks the scope {}: add it under OAuth & Permissions, and install the app \
         again",
        lacking.join(" and ")
    );
    Ok(())
}

/// Tries a bot token, and checks its scopes.
pub async fn slack_bot(server: Option<&str>, token: &str, runtime: &str) -> Result<()> {
    let way_out = "copy the Bot User OAuth Token under OAuth & Permissions";
    // Slack accepts a user's token, too, with which the bot would write as that user.
    ensure!(token.starts_with("xoxb-"), "a bot token begins with xoxb-: {way_out}");
    let answer = call_slack(server, "auth.test", token).await?;
    ensure!(
        answer.json["ok"] == true,
        "Slack refuses the bot token ({}): {way_out}",
        answer.explanation(token)
    );
    if let Some(granted) = answer.headers.get("x-oauth-scopes").and_then(|it| it.to_str().ok()) {
        check_scopes(granted, runtime)?;
    }
    eprintln!("  the bot is {} in {}", shown(&answer.json["user"]), shown(&answer.json["team"]));
    Ok(())
}

/// Tries an app-level token. The call returns an address, and opens no socket.
pub async fn slack_socket(token: &str) -> Result<()> {
    let way_out = "generate one with the scope connections:write under Basic Information";
    ensure!(token.starts_with("xapp-"), "an app-level token begins with xapp-: {way_out}");
    let answer = call_slack(None, "apps.connections.open", token).await?;
    ensure!(
        answer.json["ok"] == true,
        "Slack refuses the app-level token ({}): {way_out}",
        answer.explanation(token)
    );
    Ok(())
}

/// Checks only the form of a signing secret, because Slack has no call for it.
pub fn slack_secret(secret: &str) -> Result<()> {
    ensure!(
        secret.bytes().all(|it| it.is_ascii_alphanumeric()),
        "a signing secret has only letters and digits: copy it under Basic Information"
    );
    Ok(())
}

/// Tries a bot token, and returns the id of the application's owner.
pub async fn discord(token: &str) -> Result<Option<String>> {
    // Discord demands this form of a bot's user agent.
    let agent = format!("DiscordBot (fleet-cluster, {})", env!("CARGO_PKG_VERSION"));
    let headers = [("authorization", format!("Bot {token}")), ("user-agent", agent)];
    let answer = available("Discord", send(Method::GET, DISCORD_APPLICATION, &headers).await?)?;
    ensure!(
        answer.status.is_success(),
        "Discord refuses the bot token ({}): press Reset Token under Bot, and copy the new one",
        answer.explanation(token)
    );
    let application = &answer.json;
    ensure!(
        application["flags"].as_u64().is_none_or(|it| it & DISCORD_CONTENT_FLAGS != 0),
        "the application of this bot token may not read messages: switch Message Content Intent \
         on under Bot, and save"
    );
    eprintln!(
        "  add {} to a server, because only its members can write to the bot:\n  \
         https://discord.com/oauth2/authorize?client_id={}&scope=bot\
         &permissions={DISCORD_PERMISSIONS}",
        shown(&application["name"]),
        shown(&application["id"])
    );
    // The `owner` of a team's application is no person.
    let of_team = application["team"]["owner_user_id"].as_str();
    Ok(of_team.or(application["owner"]["id"].as_str()).filter(|it| is_number(it)).map(Into::into))
}

async fn call_meta(server: Option<&str>, token: &str, target: &str) -> Result<Answer> {
    let url = format!("{}/{GRAPH_VERSION}/{target}", server.unwrap_or(META));
    let headers = [("authorization", format!("Bearer {token}"))];
    available("Meta", send(Method::GET, &url, &headers).await?)
}

/// Tries an access token.
pub async fn meta_token(server: Option<&str>, token: &str) -> Result<()> {
    let answer = call_meta(server, token, "me").await?;
    // An app may demand the proof of its secret, which the next question brings.
    ensure!(
        answer.status.is_success() || answer.json["error"]["code"] == BAD_PARAMETER,
        "Meta refuses the access token ({}): create a system user's token in the business settings",
        answer.explanation(token)
    );
    Ok(())
}

/// Tries an app secret, and returns the query that proves it.
pub async fn meta_secret(server: Option<&str>, token: &str, secret: &str) -> Result<String> {
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).expect("any length is a key");
    let digest = mac.chain_update(token).finalize().into_bytes();
    let proof = format!("appsecret_proof={}", const_hex::encode(digest));
    let answer = call_meta(server, token, &format!("me?{proof}")).await?;
    ensure!(
        answer.status.is_success(),
        "Meta refuses the app secret ({}): copy it from App settings > Basic of the token's app",
        answer.explanation(token)
    );
    Ok(proof)
}

/// Tries the id of a phone number, and returns the id.
pub async fn meta_number(
    server: Option<&str>,
    token: &str,
    proof: &str,
    id: &str,
) -> Result<String> {
    let way_out = "copy it from WhatsApp > API Setup";
    ensure!(is_number(id), "a phone number ID has only digits, and is not the number: {way_out}");
    // Meta refuses this field for the id of a business account, which is easily taken instead.
    let target = format!("{id}?fields=display_phone_number&{proof}");
    let answer = call_meta(server, token, &target).await?;
    ensure!(
        answer.status.is_success(),
        "Meta refuses the phone number ID {id} ({}): {way_out}, and assign the WhatsApp account \
         to the token's system user",
        answer.explanation(token)
    );
    eprintln!("  the bot's number is {}", shown(&answer.json["display_phone_number"]));
    Ok(id.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_openclaw_needs_the_scopes_for_direct_chats_and_names() {
        let granted = "chat:write, im:history, im:read";
        assert!(check_scopes(granted, "nanobot").is_ok());
        let refusal = check_scopes(granted, "openclaw").unwrap_err().to_string();
        assert!(refusal.contains("scope im:write and users:read:"), "{refusal}");
    }
}
