"""Turns nanobot, which is one person's assistant, into a bot that strangers can write to.

Each way is closed at the one place that all its traffic passes, and by a list of what may pass:

| way | place |
|---|---|
| senders, their limits and their conversations | `fleet_admission` |
| blocked guests, and conversations that a person has taken over | `fleet_controls` |
| the node's tools | `fleet_tools` |
| the commands of `allow: [sandbox]` | `fleet_sandbox` |
| calls of tools that a model writes as text, and small contexts | `fleet_small_models` |
| scheduled jobs | `fleet_jobs` |
| linked chats and their codes | `fleet_links` |
| group chats | `fleet_mentions`, `fleet_groups` |
| the prompt, the tools and the memory | `fleet_persona` |
| commands, and texts on their way to a chat | this file |
| texts that a channel sends by itself | this file, with one function for each channel |

nanobot.toml switches off the jobs that work across conversations: dream and heartbeat.
"""

import json
import re
from dataclasses import replace
from typing import Any

import fleet_admission
import fleet_attachments
import fleet_channels
import fleet_controls
import fleet_formats
import fleet_inbox
import fleet_jobs
import fleet_persona
import fleet_small_models
import fleet_tools
from fleet_bot import BOT
from fleet_bot_inbox import BotInbox
from fleet_formats import for_channel, without_reasoning
from fleet_inbox import MANAGER, OWN_CHANNEL
from fleet_outbox import is_event, is_text
from fleet_patch import Function, find, replaces, with_channel
from fleet_service import ADDED
from fleet_sessions import is_group

# Streams have the model's words. Only a permitted command has a result.
READABLE_EVENTS: tuple[str, ...] = ("StreamDeltaEvent", "StreamEndEvent", "CommandResultEvent")

# The node shows 4 KiB of a tool's text, and searches beyond that for the rest of a secret.
TOOL_TEXT_CHARS_MAX: int = 64 << 10


def may_run(channel: str, sender: object, text: str) -> bool:
    """Returns whether a text may count as a command. Any other text goes to the model."""
    name = re.split(r"[\s@]", text.strip().lower(), maxsplit=1)[0]
    # The node cancels a turn with this command.
    if channel == OWN_CHANNEL and text == "/stop":
        return True
    # The owner sees the bot as guests do, but needs this command to revoke an admission.
    if name == "/pairing":
        return not BOT.is_guest(channel, sender)
    return not BOT.has_guests or BOT.offers_command(name)


def close_commands() -> None:
    find("nanobot.command.router:CommandRouter.command_name")

    @replaces("nanobot.agent.loop", "command_text")
    def command_text(original: Function, message: Any) -> Any:
        is_permitted = may_run(message.channel, message.sender_id, message.content)
        # A command would act for all members of a group, or show them the owner's lists.
        return original(message) if is_permitted and not is_group(message.session_key) else ""


def close_texts() -> None:
    def apologise(*_args: Any) -> str:
        return BOT.apology

    replaces(fleet_admission.CHANNEL, "format_turn_failure_notice")(apologise)
    replaces("nanobot.agent.runner:AgentRunner", "_max_iterations_fallback")(apologise)

    @replaces(MANAGER, "_send_once")
    async def send(original: Function, _manager: Any, channel: Any, message: Any) -> None:
        is_readable = message.event is None or any(is_event(message, it) for it in READABLE_EVENTS)
        is_asked_for = is_event(message, "ContextCompactionEvent") and message.event.notify
        if is_readable or is_asked_for or message.channel == OWN_CHANNEL or not BOT.has_guests:
            # The tuning's channels format by themselves. A piece of a stream is no whole Markdown.
            is_formatted = is_text(message) and message.channel not in ADDED
            text = for_channel(message) if is_formatted else message.content
            await original(channel, replace(message, content=text))


def close_reasoning() -> None:
    """nanobot removes only whole pairs of tags, because its owner may talk about them."""

    @replaces("nanobot.agent.runner", "extract_reasoning")
    def extract(original: Function, reasoning: Any, blocks: Any, text: str | None) -> Any:
        return original(reasoning, blocks, text and without_reasoning(text))

    # The repeat after an empty answer passes only this function.
    @replaces("nanobot.agent.progress_hook", "strip_think")
    def strip(original: Function, text: str) -> Any:
        return original(without_reasoning(text))


def shortened(value: Any) -> Any:
    text: str = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
    return value if len(text) <= TOOL_TEXT_CHARS_MAX else text[:TOOL_TEXT_CHARS_MAX]


def open_events() -> None:
    """nanobot.toml hides thinking and tools from all channels, but the node passes them on."""

    @replaces(MANAGER, "_start_channel")
    async def start(original: Function, manager: Any, name: str, channel: Any) -> None:
        if name == OWN_CHANNEL:
            channel.send_progress = channel.send_tool_hints = channel.show_reasoning = True
        await original(manager, name, channel)

    # A message above the node's limit would fail the turn, even if its caller wants no events.
    @replaces("nanobot.webui.outbound_delivery", "project_tool_events")
    def project(original: Function, calls: Any) -> list[dict[str, Any]]:
        return [{key: shortened(it) for key, it in call.items()} for call in original(calls)]

    # The session has thinking and results already, so HOME needs no second copy of them.
    @replaces("nanobot.webui.transcript:WebUITranscriptRecorder", "append")
    async def append(original: Function, recorder: Any, chat_id: str, event: Any) -> Any:
        is_event_of_turn: bool = "tool_events" in event or event.get("event") == "reasoning_end"
        return is_event_of_turn or await original(recorder, chat_id, event)


def close_telegram() -> None:
    owner = "nanobot.channels.telegram.runtime:TelegramChannel"
    forward: Function = find(f"{owner}._forward_command")

    async def route(_original: Function, channel: Any, update: Any, context: Any) -> None:
        sender = getattr(update.effective_user, "id", "")
        if update.message and may_run("telegram", sender, update.message.text):
            await forward(channel, update, context)
        else:
            await channel._on_message(update, context)

    for handler in ("_on_start", "_on_help", "_forward_command"):
        replaces(owner, handler)(route)
    # The channel would drop an unknown command, and the `/start CODE` of a link.
    find(f"{owner}.TELEGRAM_DEDICATED_COMMAND_RE")
    find(owner).TELEGRAM_DEDICATED_COMMAND_RE = re.compile("^/")
    menu = find(f"{owner}._MENU_COMMANDS")
    find(owner)._MENU_COMMANDS = [it for it in menu if may_run("telegram", "", f"/{it}")]


def close_discord() -> None:
    # Discord's own commands answer strangers, too. A typed command still works.
    @replaces("nanobot.channels.discord.runtime:DiscordBotClient", "_register_app_commands")
    def register(_original: Function, _client: Any) -> None:
        pass


def close_slack() -> None:
    # A guest could ask for `<!channel>`, which notifies every member.
    @replaces("slack_sdk.web.async_client:AsyncWebClient", "chat_postMessage")
    def post(original: Function, client: Any, text: str = "") -> Any:
        return original(client, text=text.replace("<!", "&lt;!"))


def close_mail() -> None:
    @replaces("nanobot.channels.email.runtime:EmailChannel", "_reply_subject")
    def subject(original: Function, channel: Any, asked: str) -> Any:
        return original(channel, "Re:" if asked.strip() in ("", "nanobot reply") else asked)


def note_missing_link() -> None:
    """WhatsApp offers a QR code only to a bot without an account. `/health` reports that."""

    @replaces("nanobot.channels.whatsapp.runtime:WhatsAppChannel", "_register_handlers")
    def register(original: Function, channel: Any, client: Any, **named: Any) -> None:
        async def note(_code: bytes) -> None:
            channel.needs_link = True

        original(channel, client, **{"qr_handler": note} | named)


def apply() -> None:
    close_texts()
    close_commands()
    fleet_admission.apply()
    fleet_controls.apply()
    fleet_persona.apply()
    fleet_attachments.apply()
    fleet_channels.apply()
    fleet_formats.apply()
    fleet_inbox.inbox_class = BotInbox
    if BOT.tools:
        fleet_tools.apply()
    if "sandbox" in BOT.allow:
        find("fleet_sandbox:apply")()
    if BOT.has_guests:
        fleet_jobs.apply()
        fleet_small_models.apply()
        close_reasoning()
        open_events()
        with_channel("slack", close_slack)
    with_channel("telegram", close_telegram)
    with_channel("discord", close_discord)
    with_channel("email", close_mail)
    with_channel("whatsapp", note_missing_link)
    if BOT.groups:
        find("fleet_mentions:apply")()
