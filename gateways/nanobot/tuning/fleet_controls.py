"""Carries out an owner's orders: takeovers, answers, blocks, erasures and the retention.

One lock covers each order and each message's way from the inbox to nanobot. So a message either
meets the new rule, or is in a turn that the order ends.
"""

import asyncio
import functools
import inspect
import json
import math
import time
from contextlib import closing, suppress
from datetime import datetime
from typing import Any

import fleet_desk
import fleet_erasure
import fleet_inbox
from fleet_books import books
from fleet_bot import BOT
from fleet_inbox import AGENT, OWN_CHANNEL, inbox
from fleet_outbox import ANSWERS_MAX
from fleet_patch import Function, find, replaces, with_channel
from fleet_persons import CHANNEL, NAME_CHARACTERS_MAX
from fleet_questions import KEY
from fleet_service import CLOUD, SMS, services
from fleet_sessions import (
    ACCOUNTS,
    BY_OWNER,
    CONTROLS,
    GUEST,
    JOB_SENDER,
    SPEAKER,
    TITLE,
    Json,
    Refusal,
    Session,
    Sessions,
    all_ids,
    author_of,
    group_key,
    guest_id,
    is_group,
    is_note,
    split_guest,
    text_of,
    true_guest,
)
from fleet_store import fingerprint, spawn, warn

# Most blocked guests, and most conversations that are taken over.
ENTRIES_MAX: int = 1000
ORDER_TIMEOUT_S: float = 50
QUEUE_PAUSE_S: float = 0.01
RETENTION_PAUSE_S: float = 3600
# New messages wait while the retention deletes this many sessions.
RETENTION_BATCH: int = 200
# In a session: the time of its last turn, and the key of the message that began the turn.
TURN: str = "_fleet_turn"
# In the message of a hand-back: that key, so that a repeated call of a tool books only once.
RESUMES: str = "_fleet_resumes"
# In an outgoing message: true for an answer in a takeover. `say` may pass on a task's result.
BY_PERSON: str = "_fleet_person"
WHATSAPP_WINDOW_S: float = 24 * 3600
NO_CHANNEL: str = "it has no such channel: copy the guest from `conversation list`"
THREAD_KEYS: tuple[str, ...] = ("message_thread_id", "thread_root_event_id", "subject")
# A channel types until it sends an answer. These methods end that, with their further arguments.
TYPING_ENDS: dict[str, dict[str, bool]] = {
    "_stop_typing": {},
    "_clear_reactions": {},
    "_stop_typing_keepalive": {"clear_typing": True},
}


class Controls:
    """The blocked guests, and the sessions that are taken over, each with its guest."""

    def __init__(self) -> None:
        self.lock: asyncio.Lock = asyncio.Lock()
        self.blocked: set[str] = set()
        self.taken_over: dict[str, str] = {}
        inbox().lists.read(CONTROLS, self.load)

    def load(self, text: str) -> None:
        stored = json.loads(text)
        self.blocked = set(stored["blocked"])
        noted = dict(stored["taken_over"])
        self.taken_over = {key: true_guest(key, it) for key, it in noted.items()}

    async def change(self, blocked: set[str], taken_over: dict[str, str]) -> None:
        """Changes the rules only once the disk has them."""
        if not inbox().lists.may_write(CONTROLS):
            way_out = "repair it, or rename it to controls.damaged"
            raise Refusal("refused", f"it cannot read ~/.nanobot/inbox/controls.json: {way_out}")
        # A restored HOME with its later blocks can be over the limit.
        if len(blocked) > max(ENTRIES_MAX, len(self.blocked)) or len(taken_over) > ENTRIES_MAX:
            raise Refusal("refused", f"it has {ENTRIES_MAX} blocks or takeovers: end one first")
        content = {"blocked": sorted(blocked), "taken_over": taken_over}
        inbox().store.write(CONTROLS, content)
        await inbox().store.written()
        if not CONTROLS.exists() or json.loads(CONTROLS.read_text()) != content:
            raise Refusal("refused", "it cannot write to its HOME: see `agent logs`")
        self.blocked = blocked
        self.taken_over = taken_over

    def block_again(self, guests: set[str]) -> None:
        """Takes effect at once, before an overdue job or an open message has its turn."""
        self.blocked |= guests
        content = {"blocked": sorted(self.blocked), "taken_over": self.taken_over}
        inbox().store.write(CONTROLS, content)

    async def end_takeovers(self, *keys: str) -> None:
        kept = {key: it for key, it in self.taken_over.items() if key not in keys}
        if kept != self.taken_over:
            await self.change(self.blocked, kept)

    def is_blocked(self, guest: str) -> bool:
        """A block, a conversation or a message may have any of a guest's ids."""
        return bool(self.blocked) and not self.blocked.isdisjoint([guest, *all_ids(guest)])

    def silences(self, message: Any) -> bool:
        return message.session_key in self.taken_over or self.is_blocked(sender_of(message))


@functools.cache
def controls() -> Controls:
    return Controls()


def sender_of(message: Any) -> str:
    return guest_id(message.channel, message.sender_id)


def first_key_of(message: Any) -> str:
    return str(message.metadata.get(RESUMES) or message.metadata[KEY])


def time_of(record: Json) -> float:
    return datetime.fromisoformat(record["timestamp"]).timestamp() if "timestamp" in record else 0


async def look(method: Function, *arguments: object) -> Any:
    """Calls a method of `Sessions` in another thread."""

    def read() -> Any:
        with closing(Sessions(fleet_erasure.store_of(inbox().agent))) as sessions:
            return method(sessions, *arguments)

    return await asyncio.to_thread(read)


def groups() -> Any:
    """Loads that module only for a bot that has a group, or has had one."""
    return find("fleet_groups")


async def has_groups() -> bool:
    return bool(BOT.groups or await look(Sessions.groups))


def note_guest(session: Any, message: Any) -> None:
    """nanobot stores neither the sender of a message nor a name."""
    note: Json = note_of(message)
    if is_group(message.session_key):
        title = message.metadata.get(TITLE) or session.metadata.get(GUEST, {}).get("name", "")
        note |= {"guest": "", "name": title[:NAME_CHARACTERS_MAX]}
    session.metadata[GUEST] = note


def note_of(message: Any) -> Json:
    about = message.metadata
    route = {name: about[name] for name in THREAD_KEYS if about.get(name)}
    if thread := about.get("slack", {}).get("thread_ts"):
        route["slack"] = {"thread_ts": thread}
    return {
        "guest": sender_of(message),
        "name": str(about.get("first_name") or "")[:NAME_CHARACTERS_MAX],
        "chat": message.chat_id,
        "route": route,
    }


async def append(session: Any, role: str, text: str, fields: Json) -> None:
    session.add_message(role, text, **fields)
    # A provider's own record of the conversation lacks this message.
    session.provider_state = None
    await inbox().agent.sessions.state.finish_turn(session)
    inbox().store.note_change()


def why_silent(message: Any) -> str:
    """A guest counts as blocked during an erasure, too."""
    return "taken_over" if message.session_key in controls().taken_over else "blocked"


async def keep_unanswered(message: Any) -> None:
    """Adds a guest's message to its session, unless a turn or an earlier process has done so."""
    session = await inbox().agent.sessions.state.get(message.session_key)
    marks = {KEY: message.metadata[KEY], "timestamp": message.timestamp.isoformat()}
    if not any(it.get(name) == mark for it in session.messages for name, mark in marks.items()):
        note_guest(session, message)
        is_labelled = SPEAKER in message.metadata
        text, fields = groups().labelled(message) if is_labelled else (message.content, {})
        await append(session, "user", text, marks | fields | {"media": list(message.media)})
    if why_silent(message) == "taken_over" and not controls().is_blocked(sender_of(message)):
        answers = [time_of(it) for it in session.messages if it.get(BY_OWNER)]
        answered_at = max(answers, default=0)
        fleet_desk.begin_wait(message.session_key, sender_of(message), answered_at=answered_at)
    inbox().end([message.metadata[KEY]], why_silent(message))
    spawn(stop_typing(message))


async def stop_typing(message: Any) -> None:
    channel = inbox().manager.get_channel(message.channel)
    for name, named in TYPING_ENDS.items():
        result = getattr(channel, name)(message.chat_id, **named) if hasattr(channel, name) else 0
        if inspect.isawaitable(result):
            await result


async def end_turns(keys: set[str]) -> None:
    """Cancels the turns of sessions, and keeps their open questions in the sessions."""
    agent = inbox().agent
    messages = [it.message for it in inbox().questions.values() if it.session in keys]
    # The inbox may end the question of a cancelled turn before this function does.
    for message in messages:
        inbox().questions[message.metadata[KEY]].fate = why_silent(message)
    while not agent.bus.inbound.empty():
        await asyncio.sleep(QUEUE_PAUSE_S)
    for key in keys:
        await agent._cancel_active_tasks(key)
    for message in messages:
        await keep_unanswered(message)


async def sessions_of(guest: str) -> set[str]:
    """Returns no group, because its conversation is not the guest's own."""
    ids = all_ids(guest)
    asking = {it.session for it in inbox().questions.values() if sender_of(it.message) in ids}
    asking = {it for it in asking if not is_group(it)}
    return asking | {it.key for it in await look(Sessions.of_guest, guest)}


async def is_unwanted(message: Any) -> bool:
    """A turn that a job or another session begins belongs to the guest of its session."""
    if message.sender_id != JOB_SENDER and message.channel != "system":
        return controls().silences(message)
    key = message.session_key
    guest = await guest_of_job(key, message.metadata)
    return key in controls().taken_over or controls().is_blocked(guest)


async def guest_of_job(key: str, metadata: Json | None) -> str:
    """In a group, a job belongs to the member who has asked for it."""
    return groups().guest_in(metadata) if is_group(key) else str(await look(Sessions.guest_of, key))


async def take_over(request: Json) -> None:
    found: Session = await look(Sessions.get, request["conversation"])
    if found.channel == OWN_CHANNEL:
        raise Refusal("unsupported", "this conversation has no chat service for your answers")
    await controls().change(controls().blocked, controls().taken_over | {found.key: found.guest})
    await end_turns({found.key})


async def answer_open_messages(found: Session) -> None:
    session = await inbox().agent.sessions.state.get(found.key)
    records = [it for it in session.messages if author_of(it) and not it.get("tool_calls")]
    is_open = bool(records) and author_of(records[-1]) == "guest" and not is_busy(found.key)
    key = fingerprint(found.key, time.time())
    began, first_key = session.metadata.get(TURN, (0, key))
    is_same_turn = all(time_of(it) < began for it in records if author_of(it) != "guest")
    marks = {RESUMES: first_key} if is_same_turn else {}
    if is_group(found.key):
        await groups().answer_each(found, marks)
    elif is_open and not controls().is_blocked(found.guest):
        begin_turn(found, fleet_desk.DESK["hand_back"], key, marks)


def begin_turn(found: Session, note: str, key: str, marks: Json) -> None:
    """The inbox keeps the note like a guest's message, until the outbox has the answer."""
    make = find("nanobot.bus.events:InboundMessage")
    message = make(*split_guest(found.guest), found.chat, note)
    message.metadata = found.route | {"first_name": found.name} | marks
    message.session_key_override = found.key
    if is_group(found.key):
        groups().mark(message)
    books[found.channel].take(found.chat, message.metadata)
    inbox().ask(message, key)


def is_busy(key: str) -> bool:
    has_question = any(it.session == key for it in inbox().questions.values())
    return has_question or bool(inbox().agent._active_tasks.get(key))


async def repeat_open_note(found: Session) -> None:
    """A takeover may have ended the turn in which the guest was to hear an outcome."""
    session = await inbox().agent.sessions.state.get(found.key)
    records = await groups().open_records(found.key) if is_group(found.key) else session.messages
    notes: list[Json] = []
    for record in [] if is_busy(found.key) else records:
        if author_of(record) == "bot" and not record.get("tool_calls"):
            notes.clear()
        elif is_note(record):
            notes.append(record)
    # In a group, the notes for several members can wait. A repeated note is there twice.
    for record in {text_of(it): it for it in notes}.values() if is_group(found.key) else notes[-1:]:
        chat = groups().chat_of_record(found, record) if is_group(found.key) else found
        if not controls().is_blocked(chat.guest):
            # The node asks for the answer under the note's first key.
            key = record.get(KEY) or session.metadata.get(TURN, (0, ""))[1]
            if key not in inbox().outbox.unsent:
                key = fingerprint(found.key, time.time())
            inbox().store.known.pop(key, None)
            inbox().store.write_known()
            begin_turn(chat, text_of(record), key, {})


async def hand_back(request: Json) -> None:
    if request["conversation"] not in controls().taken_over:
        await look(Sessions.get, request["conversation"])
    else:
        with suppress(Refusal):
            found: Session = await look(Sessions.get, request["conversation"])
            await repeat_open_note(found)
            await answer_open_messages(found)
    await controls().end_takeovers(request["conversation"])
    fleet_desk.end_waits(request["conversation"])


def check_writable(found: Session, order: str) -> None:
    channel = inbox().manager.get_channel(found.channel)
    if found.channel == SMS and channel and channel.has_stopped(found.chat):
        raise Refusal("unsupported", "this guest has opted out, and gets no SMS before a START")
    if is_group(found.key) and not groups().is_named(found.key):
        raise Refusal("unsupported", "its `groups` no longer name this group")
    if order == "answer":
        if found.key not in controls().taken_over:
            raise Refusal("not_taken_over")
    elif found.channel == OWN_CHANNEL or controls().is_blocked(found.guest):
        raise Refusal("unsupported", "this guest is blocked, or has no chat service")
    # The end of a turn would overwrite the session.
    elif is_busy(found.key) and not (order == "resume" and is_group(found.key)):
        raise Refusal("not_now", "it is answering this guest")


def check_template(channel: str, records: list[Json], template: Json | None) -> None:
    """Meta would accept a late text, and drop it afterwards."""
    if template and channel != CLOUD:
        raise Refusal("unsupported", f"only the channel {CLOUD} has templates")
    if channel == CLOUD and not template:
        asked = [time_of(it) for it in records if author_of(it) == "guest"]
        if asked and time.time() - asked[-1] > WHATSAPP_WINDOW_S:
            late = "this guest has not written for 24 hours: use `conversation say --template`"
            raise Refusal("unsupported", late)


async def answer(request: Json) -> None:
    found: Session = await look(Sessions.get, request["conversation"])
    key = fingerprint(found.key, request["request_id"])
    session = await inbox().agent.sessions.state.get(found.key)
    if any(it.get(BY_OWNER) == key for it in session.messages):
        return
    check_writable(found, request["op"])
    check_template(found.channel, session.messages, request.get("template"))
    channel = inbox().manager.get_channel(found.channel)
    if not channel or len(inbox().outbox.answers) >= ANSWERS_MAX:
        raise Refusal("refused", f"its channel {found.channel} is off or takes no answers")
    if key not in inbox().store.known:
        make = find("nanobot.bus.events:OutboundMessage")
        route = found.route | {"force_send": True, BY_OWNER: key, "template": request.get("template")}
        route[BY_PERSON] = request["op"] == "answer"
        message = make(found.channel, found.chat, request["text"], metadata=route)
        services[found.channel].resume(channel, message)
        inbox().outbox.set_unsent([*inbox().outbox.unsent, key])
        inbox().outbox.add_answer(message, [key])
        inbox().store.remember(key)
        await inbox().store.written()
    if request["op"] == "answer":
        fleet_desk.end_waits(found.key)
    await append(session, "assistant", request["text"], {BY_OWNER: key})


def state_of_answer(found: Session, key: str) -> str:
    """Says how far the answer to a note has come. A hand-back repeats an interrupted note."""
    if key not in inbox().outbox.unsent:
        return "sent"
    is_stored = any(key in it.questions for it in inbox().outbox.answers.values())
    is_owed = key in inbox().questions or found.key in controls().taken_over
    return "waiting" if is_stored or is_owed else "failed"


async def resume(request: Json) -> Json:
    """Lets the model tell the guest how a call has ended that needed an approval."""
    found: Session = await look(Sessions.get, request["conversation"])
    key = fingerprint(found.key, request["request_id"])
    if inbox().knows(key):
        return {"answer": state_of_answer(found, key)}
    if is_group(found.key):
        found = await groups().chat_of_asker(found, request.get("asker", ""))
    check_writable(found, request["op"])
    if found.key in controls().taken_over:
        raise Refusal("not_now", "a person answers this guest")
    if not inbox().manager.get_channel(found.channel):
        raise Refusal("refused", f"its channel {found.channel} is off")
    session = await inbox().agent.sessions.state.get(found.key)
    check_template(found.channel, session.messages, None)
    inbox().outbox.set_unsent([*inbox().outbox.unsent, key])
    begin_turn(found, request["text"], key, {})
    return {"answer": "waiting"}


async def tell_owner(request: Json) -> None:
    key = fingerprint("owner", request["request_id"])
    if not inbox().knows(key):
        fleet_desk.send_to_owner(request["text"])
        inbox().store.remember(key)


async def block(request: Json) -> None:
    guest = request["guest"]
    channel, person = split_guest(guest)
    if is_group(guest):
        raise Refusal("refused", "this is a group: block a member, or remove it from `groups`")
    # The node blocks each linked id, whose channel may be off by now.
    is_linked = BOT.link_guests and find("fleet_linked:others_of")(guest)
    if not inbox().manager.get_channel(channel) and not is_linked:
        raise Refusal("refused", NO_CHANNEL)
    if channel == "telegram" and not person.isdecimal():
        raise Refusal("refused", "a guest of Telegram has a number, like telegram:4711")
    await controls().change(controls().blocked | {guest}, controls().taken_over)
    keys = await sessions_of(guest)
    await end_turns(keys)
    if BOT.groups:
        await groups().silence(set(all_ids(guest)))
    fleet_desk.end_waits(*keys)
    for each in all_ids(guest):
        fleet_erasure.end_wait(each)


async def unblock(request: Json) -> None:
    blocked = controls().blocked.difference(all_ids(request["guest"]))
    await controls().change(blocked, controls().taken_over)


def is_channel(name: str) -> bool:
    """A channel that is off counts, too, because a repeated erasure must succeed."""
    return name in find("nanobot.channels.registry:discover_plugins")()


async def erase(request: Json) -> Json:
    guest = request["guest"]
    agent = inbox().agent
    # An older HOME may know the guest under only one of these.
    ids = all_ids(guest)
    keys = await sessions_of(guest)
    # The id of a group's conversation stands for all its members' turns.
    if is_group(guest) and await look(Sessions.has, guest):
        keys = {guest}
    if not keys and not is_channel(split_guest(guest)[0]):
        raise Refusal("refused", NO_CHANNEL)
    group_count: int = await groups().erase(set(ids)) if await has_groups() else 0
    count = len(keys) + group_count
    everybody: list[Session] = await look(Sessions.of_guest, "")
    expired = await fleet_erasure.sessions_with_jobs(agent) - {it.key for it in everybody}
    keys |= {key for key in expired if true_guest(key) in all_ids(guest)}
    await end_turns(keys)
    # The end of a turn can store a new session.
    everybody = await look(Sessions.of_guest, "")
    own = {(it.channel, it.chat) for it in everybody if it.key in keys}
    shared = own & {(it.channel, it.chat) for it in everybody if it.key not in keys}
    inbox().outbox.drop(own - shared)
    fleet_erasure.remove_jobs(agent, keys)
    for each in all_ids(guest):
        fleet_erasure.end_wait(each)
        find("nanobot.pairing.store:revoke")(*split_guest(each))
    await controls().end_takeovers(*keys)
    await fleet_erasure.delete(agent, keys)
    if BOT.link_guests:
        await find("fleet_links:erase")(guest, request.get("keeps_links", False))
    await fleet_erasure.forget_ids({guest})
    await fleet_erasure.scrub(agent)
    remains: list[str] = fleet_erasure.remains(bool(shared or group_count))
    return {"erased": count, "guests": ids, "remains": remains}


async def forget_batch() -> bool:
    """Deletes some expired sessions, and returns whether there were any."""
    agent = inbox().agent
    async with controls().lock:
        now = time.time()
        found: list[Session] = await look(Sessions.of_guest, "")
        expired = {it.key for it in found if now - it.updated_ms / 1000 > BOT.kept_s(it.channel)}
        busy = {it.session for it in inbox().questions.values()} | set(agent._active_tasks)
        if keys := sorted(expired - busy)[:RETENTION_BATCH]:
            if BOT.link_guests:
                await find("fleet_links:forget_expired")(set(keys))
            await controls().end_takeovers(*keys)
            await fleet_erasure.delete(agent, set(keys))
        else:
            if await has_groups():
                await groups().forget_quiet(busy)
            await fleet_erasure.scrub(agent)
        return bool(keys)


async def next_erasure_ms() -> int | None:
    """Allows the same delay as a running bot has, so that one start erases a whole hour."""
    found: list[Session] = await look(Sessions.of_guest, "")
    times = [(it.updated_ms, it.channel) for it in found]
    if BOT.forget_after_s and await has_groups():
        times += await groups().last_turns()
    due_s = min((ms / 1000 + BOT.kept_s(channel) for ms, channel in times), default=math.inf)
    return int((due_s + RETENTION_PAUSE_S) * 1000) if math.isfinite(due_s) else None


async def keep_forgetting() -> None:
    await inbox().await_end_of_hold()
    while True:
        try:
            while await forget_batch():
                pass
        except Exception as error:  # noqa: BLE001
            warn(f"expired conversations stay until the next attempt: {type(error).__name__}")
        await asyncio.sleep(min(RETENTION_PAUSE_S, BOT.kept_s("web")))


ORDERS: dict[str, Function] = {
    it.__name__: it
    for it in (take_over, hand_back, answer, resume, tell_owner, block, unblock, erase)
} | {"say": answer}
# With these orders, the owner makes up for a damaged list while all messages wait.
ORDERS_IN_A_HOLD: tuple[str, ...] = ("block", "take_over")


async def carry_out(request: Json) -> Json:
    if not fleet_inbox.opened or request["op"] not in ORDERS:
        return Refusal("unsupported", "its tuning lacks the part `inbox`, or is too old").reply
    if inbox().is_holding() and request["op"] not in ORDERS_IN_A_HOLD:
        obstacle = inbox().lists.obstacle()
        why = f"it waits until ~/{obstacle} is repaired or deleted" if obstacle else "it is resuming"
        return Refusal("not_now", why).reply
    if "guest" in request:
        request["guest"] = all_ids(request["guest"])[0]
    try:
        async with asyncio.timeout(ORDER_TIMEOUT_S), controls().lock:
            reply: Json = await ORDERS[request["op"]](request) or {}
            await inbox().store.written()
            return reply
    except Refusal as refusal:
        return refusal.reply
    except Exception as error:  # noqa: BLE001
        # The words of an error could quote a guest.
        return Refusal("refused", f"{request['op']} failed with {type(error).__name__}").reply


def follow_messages() -> None:
    # Scheduled jobs do not pass the inbox.
    @replaces(AGENT, "_process_message")
    async def process(original: Function, agent: Any, message: Any, *args: Any) -> Any:
        if fleet_inbox.opened:
            await inbox().await_end_of_hold()
            if await is_unwanted(message):
                return None
        return await original(agent, message, *args)

    @replaces(AGENT, "_remember_session_route")
    def note_route(original: Function, agent: Any, session: Any, message: Any) -> None:
        original(agent, session, message)
        # A job has the metadata of the question that made the job, but another sender.
        if fleet_inbox.opened and (question := inbox().questions.get(message.metadata.get(KEY))):
            note_guest(session, question.message)
            session.metadata[TURN] = [time.time(), first_key_of(question.message)]


def quieten_telegram() -> None:
    """The channel types and reacts before it passes a message on."""
    owner = "nanobot.channels.telegram.runtime:TelegramChannel"

    def is_taken_over(chat: str) -> bool:
        keys = {f"telegram:{chat}", group_key("telegram", chat)}
        return bool(fleet_inbox.opened) and not keys.isdisjoint(controls().taken_over)

    @replaces(owner, "_start_typing")
    def start_typing(original: Function, channel: Any, chat: str) -> None:
        if not is_taken_over(chat):
            original(channel, chat)

    @replaces(owner, "_add_reaction")
    async def react(original: Function, channel: Any, chat: str, *args: Any) -> None:
        if not is_taken_over(chat):
            await original(channel, chat, *args)


def note_telegram_name() -> None:
    """The owner's page shows the name under which guests find the bot."""

    @replaces("telegram.ext:Application", "start")
    async def start(original: Function, application: Any) -> None:
        await original(application)
        if fleet_inbox.opened:
            inbox().store.write(ACCOUNTS, {"telegram": f"@{application.bot.username}"})


def hide_texts() -> None:
    """No erasure reaches the log, and more people may read the log than the conversations."""

    @replaces("nanobot.session.manager:SessionPolicy", "__init__")
    def make_policy(original: Function, policy: Any, **named: Any) -> None:
        original(policy, **named | {"log_content": False})


def apply() -> None:
    find(f"{AGENT}._cancel_active_tasks")
    find("nanobot.session.state:SessionState._execute")
    find("nanobot.agent.memory:MemoryStore._write_entries")
    follow_messages()
    if BOT.has_guests:
        hide_texts()
    with_channel("telegram", quieten_telegram)
    with_channel("telegram", note_telegram_name)

    @replaces(CHANNEL, "_dispatch_envelope")
    async def serve(original: Function, channel: Any, caller: Any, client: str, sent: Any) -> None:
        if sent["type"] == "history":
            await channel._send_event(caller, "history", reply=await carry_out(sent["request"]))
        else:
            await original(channel, caller, client, sent)
