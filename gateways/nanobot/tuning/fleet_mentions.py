"""Decides which messages of a group reach nanobot: those that address the bot in a named group.

Each gate stands before the channel's own code, so any other message causes no download, no
reaction and no typing. Only a bot with `groups` loads this file.
"""

import functools
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from fleet_admission import Place, place, why_refused
from fleet_books import books
from fleet_bot import BOT
from fleet_inbox import inbox
from fleet_patch import Function, find, replaces, with_channel
from fleet_sessions import Json
from fleet_store import warn

LOGGED_MAX: int = 100


@functools.lru_cache(LOGGED_MAX)
def log_unnamed(channel: str, group: str) -> None:
    """The apps of some services do not show a group's id, and Telegram changes it in an upgrade."""
    warn(f"the bot is addressed in the group {group}, which `channels.{channel}.groups` lacks")


@contextmanager
def gate(
    channel: Any, at: Place, sender: object, name: object, is_addressed: bool
) -> Iterator[bool]:
    """Yields whether the message with the id `name` goes on, and admits its sender meanwhile."""
    is_named: bool = at.group in BOT.groups[channel.name]
    if is_addressed and not is_named:
        log_unnamed(channel.name, at.group)
    token = place.set(at if is_named else None)
    try:
        reason: str = why_refused(channel, sender) if is_named and is_addressed else "group"
        if reason:
            books[channel.name].arrive(at.chat, name)
            books[channel.name].close_unless_taken(at.chat, name, reason)
        yield not reason
    finally:
        place.reset(token)


def is_for_telegram_bot(message: Any, bot: Any) -> bool:
    # All anonymous admins have one id, and so have all channels. Neither is a person.
    if message.sender_chat or not message.from_user or message.from_user.is_bot:
        return False
    quoted = message.reply_to_message
    if quoted and quoted.from_user and quoted.from_user.id == bot.id:
        return True
    entities = (*message.entities, *message.caption_entities)
    if any(it.user and it.user.id == bot.id for it in entities):
        return True
    text: str = message.text or message.caption or ""
    # Telegram marks no mention in an address or in code. The note on an edit shifts the offsets,
    # so a mark must have the name's length, and the text the name.
    lengths: set[int] = {it.length for it in entities if it.type in ("mention", "bot_command")}
    found = re.finditer(rf"(?<![\w/@])(/\w+)?@{bot.username}\b", text, re.IGNORECASE | re.ASCII)
    return any(len(it[0]) in lengths for it in found)


def gate_telegram() -> None:
    # The channel has one worker for each chat, which inherits the place from this call.
    @replaces("telegram.ext:Application", "process_update")
    async def process(original: Function, application: Any, update: Any) -> None:
        chat, message = update.effective_chat, update.message
        if not chat or chat.type == "private":
            await original(application, update)
        elif message:
            at = Place(str(chat.id), str(chat.id), chat.title or "")
            sender = getattr(message.from_user, "id", "")
            is_addressed: bool = is_for_telegram_bot(message, application.bot)
            channel = inbox().manager.get_channel("telegram")
            with gate(channel, at, sender, message.message_id, is_addressed) as passes:
                if passes:
                    find("fleet_groups:note_authors")(message)
                    await original(application, update)


@contextmanager
def gate_slack(channel: Any, event: Json) -> Iterator[None]:
    """Takes the type from a refused event, because the channel must still acknowledge it."""
    chat = str(event.get("channel"))
    # Slack sends a mention as `app_mention`, and again as `message` if the app reads the channel.
    if event.get("type") != "app_mention":
        event["type"] = None
        yield
        return
    profile: Json = event.get("user_profile") or {}
    at = Place(chat, chat, name=profile.get("display_name") or profile.get("real_name") or "")
    is_person: bool = bool(event.get("user")) and "bot_id" not in event
    with gate(channel, at, event.get("user"), event.get("ts"), is_person) as passes:
        if not passes:
            event["type"] = None
        yield


def gate_discord() -> None:
    discord = find("discord")

    @replaces("nanobot.channels.discord.runtime:DiscordBotClient", "on_message")
    async def receive(original: Function, client: Any, message: Any) -> None:
        chat, author = message.channel, message.author
        # The library knows no guild for a message that comes before the list of guilds.
        is_direct: bool = message.guild is None and not getattr(chat, "guild_id", None)
        if is_direct or author == client.user:
            await original(client, message)
            return
        # A guest could ask for `@everyone`, which notifies every member.
        client.allowed_mentions = discord.AllowedMentions(everyone=False, roles=False)
        # Only some members read a private thread, so it is no part of its channel.
        is_public_thread: bool = isinstance(chat, discord.Thread) and not chat.is_private()
        is_part: bool = is_public_thread and str(chat.id) not in BOT.groups["discord"]
        group, title = (chat.parent_id, chat.parent) if is_part else (chat.id, chat)
        at = Place(str(group), str(chat.id), getattr(title, "name", ""), author.display_name)
        quoted = getattr(message.reference and message.reference.resolved, "author", None)
        is_addressed: bool = client.user in (*message.mentions, quoted) and not author.bot
        with gate(client._channel, at, author.id, message.id, is_addressed) as passes:
            if passes:
                await original(client, message)


def gate_matrix() -> None:
    @replaces("nio:AsyncClient", "_on_event")
    async def handle(original: Function, client: Any, event: Any, room: Any) -> None:
        is_group: bool = room.room_id in BOT.groups["matrix"] or room.member_count > 2
        if not is_group or event.source.get("type") != "m.room.message":
            await original(client, event, room)
            return
        channel = inbox().manager.get_channel("matrix")
        sender: str = event.source.get("sender")
        # A room without a name of its own is called after its members.
        at = Place(room.room_id, room.room_id, room.name or "", room.user_name(sender) or "")
        is_addressed: bool = channel._is_bot_mentioned(event)
        with gate(channel, at, sender, event.source.get("event_id"), is_addressed) as passes:
            if passes:
                await original(client, event, room)


def apply() -> None:
    """Must run last, so that the other parts count and store a message before its gate."""
    gates = {"telegram": gate_telegram, "discord": gate_discord, "matrix": gate_matrix}
    for name in gates.keys() & BOT.groups.keys():
        with_channel(name, gates[name])
