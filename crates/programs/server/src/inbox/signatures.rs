//! Checks the signatures of webhooks for the channels of bots, before the cluster stores one.
//!
//! The bot checks them, too. But while the bot is away, strangers could fill its queue.

use std::collections::BTreeSet;

use base64::{Engine, prelude::BASE64_STANDARD};
use fleet_control::auth::{keyring::Keyring, sealing::open};
use fleet_core::{Agent, State, model::BotChannel};
use fleet_definition::bots::{ChannelKind, Signature, secret_token};
use fleet_proto::storage::HttpRequest;
use fleet_types::{AgentId, SecretName};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// A path of an agent whose requests need a signature.
pub(super) struct SignedPath<'a> {
    pub(super) path: &'static str,
    scheme: Signature,
    channel: &'a BotChannel,
    secret: &'a SecretName,
}

/// Returns none if the requests at a path need no signature.
pub(super) fn signed_path<'a>(agent: &'a Agent, path: &str) -> Option<SignedPath<'a>> {
    agent.spec.bot.as_ref()?.channels.iter().find_map(|(name, channel)| {
        let (path, scheme) = ChannelKind::of(name).signed_path.filter(|it| it.0 == path)?;
        let secret = if channel.webhook.is_empty() { &channel.app_secret } else { &channel.token };
        Some(SignedPath { path, scheme, channel, secret: secret.as_ref()? })
    })
}

fn verify(key: &str, scheme: Signature, request: &HttpRequest) -> Option<()> {
    let header =
        |name: &str| request.headers.iter().find(|it| it.name == name).map(|it| &it.value[..]);
    let mut mac = Hmac::<Sha256>::new_from_slice(key.trim().as_bytes()).ok()?;
    if scheme == Signature::Telegram {
        // Digests are compared in constant time.
        let stated = mac.clone().chain_update(header("x-telegram-bot-api-secret-token")?);
        return mac.chain_update(secret_token(key)).verify(&stated.finalize().into_bytes()).ok();
    }
    let signature = if scheme == Signature::Slack {
        mac.update(&[b"v0:", header("x-slack-request-timestamp")?, b":"].concat());
        header("x-slack-signature")?.strip_prefix(b"v0=")?
    } else {
        header("x-hub-signature-256")?.strip_prefix(b"sha256=")?
    };
    mac.chain_update(&request.body).verify_slice(&const_hex::decode(signature).ok()?).ok()
}

/// Twilio signs the public URL, with or without its port, and the sorted fields of the form.
fn verify_sms(key: &str, webhook: &str, id: &AgentId, request: &HttpRequest) -> Option<()> {
    let header = request.headers.iter().find(|it| it.name == "x-twilio-signature")?;
    let stated: Vec<u8> = BASE64_STANDARD.decode(&header.value).ok()?;
    let fields: BTreeSet<_> = form_urlencoded::parse(&request.body).collect();
    let form: String = fields.iter().flat_map(|(name, value)| [&**name, &**value]).collect();
    let rest: &str = webhook.strip_prefix("https://")?;
    let (server, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = server.split_once(':').unwrap_or((server, "443"));
    let key =
        ring::hmac::Key::new(ring::hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, key.trim().as_bytes());
    [host.to_owned(), format!("{host}:{port}")].iter().find_map(|server| {
        let signed: String = format!("https://{server}{prefix}/a/{id}{}{form}", request.target);
        ring::hmac::verify(&key, signed.as_bytes(), &stated).ok()
    })
}

/// Returns whether a request has the signature that its path needs, or needs none.
pub(super) fn admits(state: &State, keys: &Keyring, agent: &Agent, request: &HttpRequest) -> bool {
    let Some(SignedPath { scheme, channel, secret: name, .. }) =
        signed_path(agent, super::service::path_of(request))
    else {
        return true;
    };
    let key = || {
        let fleet = state.fleets().get(&agent.id.fleet)?;
        let version = *state.settings(fleet, fleet.config_revision).secret_values.get(name)?;
        open(keys, &state.secret(&fleet.name, name)?.with_version(version)?)
    };
    let Some(key) = key() else { return false };
    match scheme {
        Signature::Twilio => verify_sms(&key, &channel.webhook, &agent.id, request).is_some(),
        Signature::Telegram | Signature::Meta | Signature::Slack => {
            verify(&key, scheme, request).is_some()
        }
    }
}

#[cfg(test)]
mod tests {
    use fleet_proto::storage::HttpHeader;

    use super::*;

    #[test]
    fn a_webhook_of_twilio_needs_the_signature_of_its_public_url() {
        // `RequestValidator` of twilio 9.14.1 has made these, without and with the port.
        const SIGNED: [&str; 2] = ["FVcNEK5mArHTO8H3FYsl+hDtiqE=", "20xPzZ6VTQXbzW9cQWGiYYFm3uw="];
        const FORM: &str =
            "To=%2B15550100&Body=Zo%C3%AB+%26+1%2B1+%F0%9F%98%80&From=%2B15550101&ToCity=";
        let is_admitted = |key: &str, agent: &str, form: &str, stated: &str| {
            let request = HttpRequest {
                target: "/sms?x=1".into(),
                headers: vec![HttpHeader {
                    name: "x-twilio-signature".into(),
                    value: stated.into(),
                }],
                body: form.into(),
                ..Default::default()
            };
            verify_sms(key, "https://a.test/b", &agent.parse().unwrap(), &request).is_some()
        };
        assert!(SIGNED.iter().all(|it| is_admitted("token\n", "cafe/host", FORM, it)));
        assert!(!is_admitted("other", "cafe/host", FORM, SIGNED[0]));
        assert!(!is_admitted("token", "cafe/cook", FORM, SIGNED[0]));
        assert!(!is_admitted("token", "cafe/host", &format!("{FORM}&Body=x"), SIGNED[0]));
        assert!(!is_admitted("token", "cafe/host", FORM, ""));
    }

    #[test]
    fn an_update_of_telegram_needs_the_secret_token_of_its_bot() {
        let is_admitted = |stated: &str| {
            let name: String = "x-telegram-bot-api-secret-token".into();
            let headers: Vec<HttpHeader> = vec![HttpHeader { name, value: stated.into() }];
            verify("1:a", Signature::Telegram, &HttpRequest { headers, ..Default::default() })
                .is_some()
        };
        assert!(is_admitted(&secret_token("1:a")));
        assert!(!is_admitted(&secret_token("1:b")) && !is_admitted("1:a") && !is_admitted(""));
        assert_eq!(verify("1:a", Signature::Telegram, &HttpRequest::default()), None);
    }
}
