//! The forms of the ids and addresses in the channels of bots.

/// A form that a value must have.
pub(super) struct Form {
    pub(super) fits: fn(&str) -> bool,
    /// The words that follow "write" in a refusal.
    pub(super) expected: &'static str,
}

pub(super) const ANY: Form = Form { fits: |_| true, expected: "" };
pub(super) const NO_ID: Form =
    Form { fits: |_| false, expected: "no id, because visitors are anonymous" };
pub(super) const USER_NUMBER: Form =
    Form { fits: is_number, expected: "the numeric user id, like 4711" };
pub(super) const PHONE_NUMBER: Form = Form {
    fits: is_phone_number,
    expected: "a phone number with its country code, like +15550100",
};
pub(super) const SERVER_URL: Form = Form {
    fits: |it| it.starts_with("https://") || it.starts_with("http://"),
    expected: "a URL like https://chat.example.com",
};
pub(super) const WEBHOOK: Form = Form {
    fits: |it| port_of(it).is_some(),
    expected: "the cluster's public address, like https://bots.example.com, without the bot's path",
};
pub(super) const TELEGRAM_GROUP: Form = Form {
    fits: |id| id.strip_prefix('-').is_some_and(|it| is_i64(it) && !it.starts_with('0')),
    expected: "the negative id of the group, like -1001234567890",
};
pub(super) const META_NUMBER_ID: Form =
    Form { fits: is_number, expected: "the id of the phone number from Meta, not the number" };
pub(super) const SLACK_MEMBER: Form =
    Form { fits: is_slack_id, expected: "the member id, like U012AB3CD" };
pub(super) const SLACK_CHANNEL: Form = Form {
    fits: |it| is_slack_id(it) && it.starts_with(['C', 'G']),
    expected: "the channel's id, like C012AB3CD",
};
pub(super) const DISCORD_CHANNEL: Form =
    Form { fits: is_i64, expected: "the numeric id of a text channel" };
pub(super) const MATRIX_USER: Form = Form {
    fits: |it| it.starts_with('@') && it.contains(':'),
    expected: "an id like @ada:example.com",
};
pub(super) const MATRIX_ROOM: Form = Form {
    fits: |it| it.len() > 1 && it.starts_with('!'),
    expected: "the room's id in quotes, like \"!abc:example.com\", and no alias",
};
pub(super) const MAIL_ADDRESS: Form = Form {
    fits: |it| it.find('@').is_some_and(|at| at > 0),
    expected: "an address like ada@example.com",
};
pub(super) const MAIL_HOST: Form = Form {
    fits: |it| !it.contains([':', '/', '@']),
    expected: "a host like mail.example.com, and ports in `config`",
};
pub(super) const NO_TWILIO_KEY: Form = Form {
    fits: |it| !it.starts_with("SK"),
    expected: "the Account SID, which begins with AC, and not the id of an API key",
};
/// A compatible carrier has ids of another form. The id becomes a part of each URL.
pub(super) const TWILIO_ACCOUNT: Form = Form {
    fits: |id| id.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-'),
    expected: "the Account SID, which begins with AC",
};
pub(super) const SIGNAL_SERVER: Form = Form {
    fits: |it| host_and_port(it).is_some(),
    expected: "the address of signal-cli, like http://10.0.0.5:8080",
};
pub(super) const SIGNAL_PERSON: Form = Form {
    fits: |it| is_phone_number(it) || is_uuid(it),
    expected: "a phone number like +15550100, or the UUID of a person who hides the number",
};
pub(super) const ENTRA_ID: Form =
    Form { fits: is_uuid, expected: "the id from Microsoft Entra, a UUID in lower case" };

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit())
}

fn is_i64(text: &str) -> bool {
    is_number(text) && text.parse::<i64>().is_ok()
}

fn is_slack_id(text: &str) -> bool {
    text.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit())
}

fn is_phone_number(text: &str) -> bool {
    text.strip_prefix('+').is_some_and(is_number)
}

/// The services send such ids in lower case, and gateways compare them as texts.
fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f' | b'-'))
}

/// Splits an address like `http://HOST:PORT`; returns none for any other text.
pub(super) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.strip_prefix("http://")?.split_once(':')?;
    let is_plain: bool = host.chars().all(|it| it.is_ascii_alphanumeric() || ".-".contains(it));
    (is_plain && !host.is_empty()).then_some((host, port.parse().ok()?))
}

/// Returns the port of an address like `https://HOST:PORT/PREFIX`; none for any other text.
pub(super) fn port_of(address: &str) -> Option<&str> {
    let is_plain = |text: &str, signs: &str| {
        text.chars().all(|it| it.is_ascii_alphanumeric() || signs.contains(it))
    };
    let rest: &str = address.strip_prefix("https://")?;
    let (server, prefix) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = server.split_once(':').unwrap_or((server, "443"));
    // The cluster adds the agent's path, which begins with `/a/`.
    let fits: bool = is_plain(host, ".-") && is_plain(prefix, "/._-") && !prefix.contains("/a/");
    (fits && !host.is_empty() && port.parse::<u16>().is_ok()).then_some(port)
}
