"""Decides what the people who write to a bot may do. The node states the bot in `GATEWAY_BOT`."""

import json
import math
import os
import re
from dataclasses import dataclass, field, fields
from typing import Any

VARIABLE: str = "GATEWAY_BOT"
# The tools and commands that each name of `allow` opens. Those of a later version stay closed.
TOOLS: dict[str, set[str]] = {
    "shell": {"exec", "exec_session", "list_exec_sessions", "run_cli_app", "rg"},
    "sandbox": {"run_command", "send_file"},
    "files": {"read_file", "write_file", "apply_patch", "list_dir", "find_files", "grep"},
    "web": {"web_search", "web_fetch"},
    "sessions": {"search_sessions", "read_session", "send_session_message", "message"},
    "schedules": {"cron"},
}
COMMANDS: dict[str, set[str]] = {
    "commands": {"/new", "/stop", "/compact", "/status", "/help"},
    "models": {"/model"},
}


def person_of(channel: str, sender: object) -> str:
    """Returns the same id for each spelling of a sender."""
    match channel:
        case "telegram":
            # A user name follows the number, and its holder can change the name.
            return str(sender).partition("|")[0]
        case "whatsapp" | "whatsapp_cloud":
            return str(sender).removeprefix("+")
        case "sms" | "signal":
            # Signal lists all ids of a sender, the number first unless the sender hides it.
            first = str(sender).partition("|")[0]
            return f"+{first}" if first.isdecimal() else first
        case "email":
            return str(sender).lower()
        case _:
            return str(sender)


def comparable(channel: str, sender: object) -> str:
    """WhatsApp lacks the ninth digit of older numbers in Brazil, and adds a 1 in Mexico."""
    person = person_of(channel, sender)
    if not channel.startswith("whatsapp"):
        return person
    return re.sub(r"^(55\d\d)9(?=[6-9]\d{7}$)|^(52)1(?=\d{10}$)", r"\1\2", person)


@dataclass(frozen=True)
class Bot:
    # The build tries the tuning with these defaults, which need every patch.
    audience: str = "everyone"
    apology: str = ""
    allow: list[str] = field(default_factory=list)
    guest_messages_per_day: int = 0
    forget_after_s: int = 0
    transcription: str = ""
    notice: str = ""
    link_guests: bool = False
    # The tools that the node carries out.
    tools: list[str] = field(default_factory=list)
    me: dict[str, list[str]] = field(default_factory=dict)
    # The ids of the group chats, for each channel that names some.
    groups: dict[str, list[str]] = field(default_factory=dict)
    # The look of the web chat, and its `forget_after_s`.
    web: dict[str, Any] = field(default_factory=dict)

    @property
    def has_guests(self) -> bool:
        return self.audience != "me"

    def kept_s(self, channel: str) -> float:
        """Returns the time after which a quiet conversation is erased. It may be infinite."""
        of_web = self.web.get("forget_after_s") if channel == "web" else 0
        return float(min(self.forget_after_s or math.inf, of_web or math.inf))

    def opens(self, ability: str) -> bool:
        return not self.has_guests or ability in self.allow

    def is_guest(self, channel: str, sender: object) -> bool:
        stated = self.me.get("mail" if channel == "email" else channel, [])
        owners = {comparable(channel, it) for it in stated}
        return self.has_guests and comparable(channel, sender) not in owners

    def offers_tool(self, name: str) -> bool:
        if name.startswith("mcp_"):
            return self.opens("mcp")
        return any(name in TOOLS.get(it, ()) for it in self.allow)

    def offers_command(self, name: str) -> bool:
        return any(name in COMMANDS.get(it, ()) for it in self.allow)


def read_bot() -> Bot:
    """Ignores unknown keys, because a node can be newer than this installation."""
    stated = json.loads(os.environ.get(VARIABLE, "{}"))
    return Bot(**{it.name: stated[it.name] for it in fields(Bot) if it.name in stated})


BOT: Bot = read_bot()
