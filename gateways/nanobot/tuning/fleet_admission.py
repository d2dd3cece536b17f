"""Decides whom a bot answers, counts each guest's messages, and keeps conversations apart."""

import functools
import json
import re
import time
from collections import Counter
from contextvars import ContextVar
from typing import Any, NamedTuple

import fleet_desk
import fleet_inbox
import fleet_persons
import fleet_share
import fleet_uploads
from fleet_books import books
from fleet_bot import BOT, comparable, person_of
from fleet_controls import controls, look, sender_of, sessions_of
from fleet_inbox import OWN_CHANNEL, inbox
from fleet_patch import Function, find, replaces, with_channel
from fleet_questions import Inbox
from fleet_rules import RULES
from fleet_service import WEB
from fleet_sessions import TITLE, Sessions, group_key, guest_id, is_group
from fleet_store import Store, fingerprint, read_patiently, spawn

CHANNEL: str = "nanobot.channels.base:BaseChannel"
# With more guests on one day, the bot forgets the count of the guest who has been quiet longest.
COUNTED_MAX: int = 10_000
# nanobot drops a stranger's words on these channels, so an owner admits guests only by their ids.
WITHOUT_WAITING: tuple[str, ...] = ("signal", "msteams")


class Place(NamedTuple):
    """Where in a group a message has arrived. On Discord, `chat` can be a thread of the group."""

    group: str
    chat: str
    title: str = ""
    # The sender's name, unless the channel passes it on.
    name: str = ""


# Set while a channel handles a message from a group that the owner has named.
place: ContextVar[Place | None] = ContextVar("place", default=None)


def today() -> str:
    return time.strftime("%Y-%m-%d", time.gmtime())


class Counts:
    """The accepted messages and the tokens of each guest on one day of UTC."""

    def __init__(self, store: Store) -> None:
        self.store: Store = store
        self.day: str = ""
        self.messages: dict[str, int] = {}
        # The guests who have read the apology, with the limit at that time.
        self.told: dict[str, int] = {}
        self.tokens: dict[str, Counter[str]] = {}
        self.guests_of_sessions: dict[str, str] = {}
        # All ids of each guest who has linked chats. They share the limits.
        self.linked: dict[str, list[str]] = {}
        path = store.folder / "guests.json"
        with store.dropping_if_damaged(path):
            stored = json.loads(read_patiently(path))
            self.messages = {guest: int(it) for guest, it in stored["messages"].items()}
            self.told = dict(stored["told"])
            self.day = stored["day"]
            self.tokens = {guest: Counter(it) for guest, it in stored.get("tokens", {}).items()}

    def has_room(self, guest: str) -> bool:
        ids = self.linked.get(guest, [guest])
        has_messages = sum(self.messages.get(it, 0) for it in ids) < BOT.guest_messages_per_day
        tokens = sum((self.tokens.get(it, Counter()) for it in ids), Counter[str]())
        return has_messages and not fleet_share.is_spent(tokens)

    def is_silenced(self, guest: str) -> bool:
        is_told = self.day == today() and self.told.get(guest) == BOT.guest_messages_per_day
        return is_told and not self.has_room(guest)

    def add_usage(self, session: str, usage: Any) -> None:
        guest = self.guests_of_sessions.get(session, "")
        if usage and guest in self.messages:
            cached = usage.cache_read_tokens or 0
            for payer in (guest, WEB) if session.startswith(f"{WEB}:") else (guest,):
                self.tokens.setdefault(payer, Counter()).update(
                    input=usage.input_tokens - cached, cached=cached, output=usage.output_tokens
                )
            self.save()

    def take(self, guest: str) -> bool:
        """Counts a message, or silences a guest who has none left."""
        if self.day != today():
            self.messages.clear()
            self.told.clear()
            self.tokens.clear()
            self.guests_of_sessions.clear()
            self.day = today()
        has_room = self.has_room(guest)
        self.messages[guest] = self.messages.pop(guest, 0) + has_room
        self.told.pop(guest, None)
        if not has_room:
            self.told[guest] = BOT.guest_messages_per_day
        if len(self.messages) > COUNTED_MAX:
            quietest = next(iter(self.messages))
            del self.messages[quietest]
            self.told.pop(quietest, None)
            self.tokens.pop(quietest, None)
        return has_room

    def save(self) -> None:
        content: dict[str, Any] = {"day": self.day, "messages": self.messages, "told": self.told}
        self.store.write(self.store.folder / "guests.json", content | {"tokens": self.tokens})


@functools.cache
def counts() -> Counts:
    return Counts(inbox().store)


def guest_of(channel: str, sender: object) -> str:
    return fingerprint(channel, person_of(channel, sender))


def lets_wait(channel: Any) -> bool:
    return BOT.audience == "invited" and channel.name not in WITHOUT_WAITING


def is_admitted(channel: Any, sender: object) -> bool:
    person = person_of(channel.name, sender)
    allowed = {comparable(channel.name, it) for it in channel.config.allow_from}
    if {"*", comparable(channel.name, sender)} & allowed:
        return True
    is_approved: Function = find("nanobot.pairing:is_approved")
    return lets_wait(channel) and bool(is_approved(channel.name, person))


def is_blocked(channel: Any, sender: object) -> bool:
    return bool(fleet_inbox.opened) and controls().is_blocked(guest_id(channel.name, sender))


def why_refused(channel: Any, sender: object) -> str:
    """Returns an empty text for a sender whose messages the bot takes."""
    if is_blocked(channel, sender):
        return "blocked"
    at: Place | None = place.get()
    # A named group admits its members, but only to that group.
    if not at and not is_admitted(channel, sender):
        return "stranger"
    # A lacking takeover may lift the limit, so `handle` decides after the hold.
    if fleet_inbox.opened and fleet_inbox.opened.is_holding():
        return ""
    if BOT.is_guest(channel.name, sender) and counts().is_silenced(guest_of(channel.name, sender)):
        if at:
            return "" if group_key(channel.name, at.group) in controls().taken_over else "limit"
        return "" if guest_id(channel.name, sender) in controls().taken_over.values() else "limit"
    return ""


def is_allowed(original: Function, channel: Any, sender: object) -> bool:
    """Channels ask this first, so a silenced guest causes no download and sees no typing."""
    if channel.name == OWN_CHANNEL:
        return bool(original(channel, sender))
    return not why_refused(channel, sender)


def note_stranger(channel: Any, sender: object, name: object) -> None:
    is_known = is_admitted(channel, sender) or is_blocked(channel, sender)
    if lets_wait(channel) and not is_known:
        fleet_persons.add_waiting(channel.name, person_of(channel.name, sender), str(name or ""))


async def handle(original: Function, channel: Any, **named: Any) -> Any:
    if channel.name == OWN_CHANNEL:
        return await original(channel, **named)
    if fleet_inbox.opened:
        await fleet_inbox.opened.await_end_of_hold()
    sender = named["sender_id"]
    chat = str(named["chat_id"])
    # A task of the channel can outlive the message from which it has inherited the place.
    if (at := place.get()) and at.chat != chat:
        place.set(at := None)
    # nanobot would send a pairing code.
    if reason := why_refused(channel, sender):
        books[channel.name].take(chat, named.get("metadata") or {})
        books[channel.name].close(chat, reason)
        if named.get("is_dm"):
            note_stranger(channel, sender, named.get("metadata", {}).get("first_name"))
        await fleet_uploads.discard(named.get("media") or [])
        return False
    person = person_of(channel.name, sender)
    if at:
        named["session_key"] = group_key(channel.name, at.group)
        named["metadata"] = {"first_name": at.name, **named["metadata"], TITLE: at.title}
    # Several people can write in a chat, unless the chat is named after its person.
    elif BOT.has_guests and person not in (chat, chat.partition("@")[0]):
        shared = named.get("session_key") or f"{channel.name}:{chat}"
        named["session_key"] = f"{shared}:{person}"
    return await original(channel, **named)


async def note_limit(message: Any) -> None:
    async with controls().lock:
        # No erasure would find an aside without a session.
        if is_group(key := message.session_key):
            is_stored = await look(Sessions.has, key)
        else:
            is_stored = key in await sessions_of(sender_of(message))
        if is_stored:
            member, text = fleet_desk.member_of(message), message.content
            await fleet_desk.add_asides(
                key,
                {"author": "guest", "text": text[: RULES["notes"]["characters_max"]]} | member,
                {"author": "bot", "kind": "limit", "text": BOT.apology} | member,
            )


def accepts(opened: Inbox, message: Any, key: str) -> bool:
    """Runs after the inbox has dropped repeats, so that a message counts once."""
    if not BOT.is_guest(message.channel, message.sender_id) or controls().silences(message):
        return True
    guest = guest_of(message.channel, message.sender_id)
    if counts().is_silenced(guest):
        return False
    has_room = counts().take(guest)
    # In a group, another member's turn may still run.
    if not is_group(message.session_key):
        counts().guests_of_sessions[message.session_key] = guest
    if not has_room:
        make = find("nanobot.bus.events:OutboundMessage")
        # The other members of a group must not take the apology for their own. A name is no markup.
        name: str = re.sub(r"[\W_]+", " ", fleet_desk.member_of(message).get("guest_name", ""))
        text: str = f"{name.strip()}: {BOT.apology}" if name.strip() else BOT.apology
        apology = make(message.channel, message.chat_id, text, metadata=message.metadata)
        opened.outbox.add_answer(apology, [key])
        opened.store.remember(key)
        spawn(note_limit(message))
    counts().save()
    return has_room


async def count_turn(original: Function, runner: Any, spec: Any) -> Any:
    result = await original(runner, spec)
    if fleet_inbox.opened:
        counts().add_usage(spec.session_key, result.usage)
    return result


def check_telegram() -> None:
    replaces("nanobot.channels.telegram.runtime:TelegramChannel", "is_allowed")(is_allowed)


def check_slack() -> None:
    """Slack's channel ignores `allowFrom`, and checks no sender outside direct chats."""
    owner = "nanobot.channels.slack.runtime:SlackChannel"
    replaces(owner, "is_allowed")(is_allowed)

    @replaces(owner, "_is_allowed")
    def check(original: Function, channel: Any, sender: str, *place: Any) -> Any:
        return channel.is_allowed(sender) and original(channel, sender, *place)


def check_discord() -> None:
    """Discord's channel downloads a stranger's files, and then types for ever."""

    @replaces("nanobot.channels.discord.runtime:DiscordChannel", "_should_accept_inbound")
    def check(original: Function, channel: Any, message: Any, sender: str, text: str) -> Any:
        if message.guild is None:
            note_stranger(channel, sender, message.author.name)
        return channel.is_allowed(sender) and original(channel, message, sender, text)


def apply() -> None:
    replaces(CHANNEL, "is_allowed")(is_allowed)
    replaces(CHANNEL, "_handle_message")(handle)
    replaces("nanobot.agent.runner:AgentRunner", "run")(count_turn)
    with_channel("telegram", check_telegram)
    with_channel("slack", check_slack)
    with_channel("discord", check_discord)
