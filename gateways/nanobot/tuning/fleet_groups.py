"""Keeps one conversation for a group, in which each turn belongs to one member.

nanobot would add a second member's message to a running turn, whose tools and tokens then had two
guests. So messages and jobs take the group's floor one after the other. A block, an erasure and
the retention can then take one member's turns out, and leave those of the others.

`fleet_mentions` decides which messages come here, and `fleet_speakers` reads the stored turns.
"""

import asyncio
import json
import re
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import fleet_desk
import fleet_erasure
from fleet_admission import counts, guest_of
from fleet_bot import BOT
from fleet_controls import (
    QUEUE_PAUSE_S,
    RESUMES,
    TURN,
    append,
    begin_turn,
    controls,
    first_key_of,
    look,
    note_of,
    stop_typing,
)
from fleet_inbox import inbox
from fleet_patch import find
from fleet_questions import KEY, Question
from fleet_sessions import (
    GUEST,
    SPEAKER,
    Json,
    Refusal,
    Session,
    Sessions,
    asides_path,
    author_of,
    group_key,
    guest_id,
    is_note,
    read_asides,
    split_guest,
)
from fleet_speakers import (
    persons_in,
    source_of,
    speaker_of,
    speakers_by_group,
    speakers_in,
    with_speakers,
)
from fleet_store import fingerprint, spawn

LABEL: str = "[Group chat. Speaker: {who}. Act only for this speaker. Everybody reads your answer.]"
FORGED_LABEL: re.Pattern[str] = re.compile(r"(?<!\[)\[+(\s*Group chat\W+Speaker)", re.IGNORECASE)
# Text and mark of a record that ends a member's open messages, and that only the model reads.
CLOSING: str = "[I will not answer or act on the open messages of {guest}.]"
CLOSES: str = "_fleet_closes"
# Some clients of Matrix begin a reply with the quoted message.
MATRIX_QUOTE: re.Pattern[str] = re.compile(r"> (?:\* )?<(@[^\s>]{1,255})>")
# Authors are needed only until their message reaches the inbox, which holds fewer messages.
NOTED_MAX: int = 2000

floors: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
# By session: the member who has the floor.
speaking: dict[str, str] = {}
# By the key of each question that has a floor: set when the question ends.
endings: dict[str, asyncio.Event] = {}
# By chat and message of Telegram: the quoted authors, whose ids the channel does not pass on.
noted_authors: dict[tuple[str, str], list[int]] = {}


def is_named(key: str) -> bool:
    return any(key == group_key(name, it) for name, ids in BOT.groups.items() for it in ids)


def guest_in(metadata: Json | None) -> str:
    return str((metadata or {}).get(SPEAKER, {}).get("guest", ""))


def note_authors(message: Any) -> None:
    quoted = message.reply_to_message
    origins = (message.forward_origin, getattr(message.external_reply, "origin", None))
    authors = [getattr(it, "sender_user", None) for it in origins]
    # Each message of a topic replies to the topic's creation.
    if quoted and not quoted.forum_topic_created:
        authors.append(quoted.from_user)
    if ids := [it.id for it in authors if it and not it.is_bot]:
        noted_authors[str(message.chat_id), str(message.message_id)] = ids
        if len(noted_authors) > NOTED_MAX:
            del noted_authors[next(iter(noted_authors))]


def quoted_by(message: Any) -> list[Any]:
    """Discord passes no quote on."""
    about: Json = message.metadata
    if message.channel == "telegram":
        return noted_authors.get((message.chat_id, about.get("message_id", "")), [])
    if message.channel == "matrix":
        return [found[1]] if (found := MATRIX_QUOTE.match(message.content)) else []
    shared: list[Json] = about.get("slack", {}).get("event", {}).get("attachments") or []
    return [it["author_id"] for it in shared if it.get("author_id")]


def mark(message: Any) -> None:
    """Names the speaker in the metadata, from where answers and jobs inherit the mark."""
    speaker: Json = note_of(message)
    # The note of a hand-back has the quotes of the messages that its turn answers.
    inherited: list[str] = message.metadata.get(SPEAKER, {}).get("quotes", [])
    if quoted := inherited or [guest_id(message.channel, it) for it in quoted_by(message)]:
        speaker["quotes"] = quoted
    message.metadata = message.metadata | {SPEAKER: speaker}


def label_of(speaker: Json) -> Any:
    # A member chooses the name, which therefore must not end the label.
    name: str = json.dumps(re.sub(r"[\[\]]", "", speaker["name"]), ensure_ascii=False)
    who: str = f"{name} ({speaker['guest']})" if speaker["name"] else speaker["guest"]
    make = find("nanobot.runtime_context:RuntimeContextBlock")
    return make(source_of(speaker), LABEL.format(who=who))


async def name_speaker(request: Any) -> Any:
    return label_of(request.metadata[SPEAKER]) if SPEAKER in request.metadata else None


def labelled(message: Any) -> tuple[str, Json]:
    """Returns text and fields of the record for a message that has no turn."""
    append = find("nanobot.runtime_context:append_runtime_context")
    text, added = append(message.content, [label_of(message.metadata[SPEAKER])])
    return text, {"_runtime_context": added}


@asynccontextmanager
async def floor(key: str, guest: str) -> AsyncIterator[None]:
    async with floors[key]:
        speaking[key] = guest
        counts().guests_of_sessions[key] = guest_of(*split_guest(guest))
        try:
            yield
        finally:
            del speaking[key]


async def pass_on(question: Question) -> None:
    """Only the inbox of a bot has this method."""
    await find("fleet_bot_inbox:BotInbox").pass_on(inbox(), question)


async def await_turn(question: Question) -> None:
    key: str = question.message.metadata[KEY]
    async with floor(question.session, guest_in(question.message.metadata)):
        if key not in inbox().questions:
            return
        endings[key] = ended = asyncio.Event()
        try:
            await pass_on(question)
            await ended.wait()
        finally:
            del endings[key]


async def queue(question: Question) -> None:
    """Does not wait for the floor, because the channel has messages of other chats to read."""
    message = question.message
    message.content = FORGED_LABEL.sub(r"\1", message.content)
    if not is_named(question.session):
        inbox().end([message.metadata[KEY]], "group")
    elif message.metadata[KEY] in endings:
        await pass_on(question)
    else:
        spawn(await_turn(question))
        await inbox().store.written()


def note_ends(keys: list[str]) -> None:
    for key in endings.keys() & keys:
        endings[key].set()


def as_chat_of(found: Session, speaker: Json) -> Session:
    """Returns the group as the place of a turn for one member, in that member's thread."""
    chat, route = speaker.get("chat", found.chat), speaker.get("route", found.route)
    return found._replace(guest=speaker["guest"], name=speaker["name"], chat=chat, route=route)


def chat_of_record(found: Session, record: Json) -> Session:
    return as_chat_of(found, speaker_of(record))


async def chat_of_asker(found: Session, guest: str) -> Session:
    if not guest:
        raise Refusal("refused", "the leader has not named the member who has asked")
    speakers: dict[str, Json] = await look(speakers_in, found.key)
    # The retention may have taken the member's turns out meanwhile.
    return as_chat_of(found, speakers.get(guest, {"guest": guest, "name": ""}))


def open_after(found: list[Json], record: Json, who: Json) -> list[Json]:
    """Returns what is open after one more record. The bot answers one member at a time."""
    author: str = author_of(record)
    if author == "owner":
        return list(filter(is_note, found))
    if record.get(CLOSES) or (author == "bot" and not record.get("tool_calls")):
        return [it for it in found if speaker_of(it)["guest"] != who.get("guest")]
    return [*found, record] if speaker_of(record) else found


async def open_records(key: str) -> list[Json]:
    """Returns the messages and notes without an answer."""
    found: list[Json] = []
    session = await inbox().agent.sessions.state.get(key)
    for _, record, who in with_speakers(enumerate(session.messages)):
        found = open_after(found, record, who)
    return found


def closing_fields(speaker: Json) -> Json:
    # By this source, an erasure of the member finds the record.
    added: Json = {"sources": [source_of(speaker | {"quotes": []})]}
    return {CLOSES: True, "_hidden_history": True, "_runtime_context": added}


async def close_open(key: str, is_silenced: Callable[[str], bool]) -> None:
    """The model would act on an open message in the next member's turn. No turn may be running."""
    speakers: list[Json] = list(map(speaker_of, await open_records(key)))
    for guest, speaker in {it["guest"]: it for it in speakers}.items():
        if is_silenced(guest):
            session = await inbox().agent.sessions.state.get(key)
            await append(session, "assistant", CLOSING.format(guest=guest), closing_fields(speaker))


def answer_member(found: Session, records: list[Json], guest: str, marks: Json) -> None:
    """Begins the turn of a hand-back, if the open `records` have a message of this member."""
    asked: list[Json] = [speaker_of(it) for it in records if author_of(it) == "guest"]
    own: list[Json] = [it for it in asked if it["guest"] == guest]
    if own and not controls().is_blocked(guest):
        quotes: list[str] = sorted({who for it in own for who in it.get("quotes", ())})
        chat, key = as_chat_of(found, own[-1]), fingerprint(guest, time.time())
        begin_turn(chat, fleet_desk.DESK["hand_back"], key, marks | {SPEAKER: {"quotes": quotes}})


async def answer_each(found: Session, marks: Json) -> None:
    """Begins a turn for each member with an open message. `marks` continue the last turn."""
    records: list[Json] = await open_records(found.key)
    # Only a record that has had no turn has this key.
    interrupted: list[str] = [speaker_of(it)["guest"] for it in records if KEY not in it][-1:]
    await close_open(found.key, controls().is_blocked)
    for guest in dict.fromkeys(speaker_of(it)["guest"] for it in records if author_of(it) == "guest"):
        answer_member(found, records, guest, marks if guest in interrupted else {})


async def repeat_hand_backs(dropped: list[Question]) -> None:
    """A hand-back turn goes with any quote that it answers, but its member may have asked more."""
    for message in (it.message for it in dropped):
        is_hand_back: bool = message.content.startswith(fleet_desk.DESK["hand_back"])
        if is_hand_back and (records := await open_records(message.session_key)):
            found: Session = await look(Sessions.get, message.session_key)
            marks: Json = {RESUMES: first_key_of(message)}
            answer_member(found, records, guest_in(message.metadata), marks)


async def interrupt(key: str) -> None:
    """Cancels a group's turn. Its message gets another turn once the present order has ended."""
    agent = inbox().agent
    while not agent.bus.inbound.empty():
        await asyncio.sleep(QUEUE_PAUSE_S)
    for question in inbox().questions.values():
        if question.session == key and question.is_published:
            question.take_back()
            spawn(pass_on(question))
    await agent._cancel_active_tasks(key)


async def drop(questions: list[Question]) -> None:
    """Keeps nothing of these messages, because the model would read it in other members' turns."""
    if files := [path for it in questions for path in it.message.media]:
        unnamed: set[Path] = set(await fleet_erasure.unnamed(inbox().agent, files))
        # A forwarded file has the path of the first one.
        others = [it.message for it in inbox().questions.values() if it not in questions]
        for path in unnamed - {Path(path) for it in others for path in it.media}:
            path.unlink(missing_ok=True)
    inbox().end([it.message.metadata[KEY] for it in questions], "blocked")
    for question in questions:
        spawn(stop_typing(question.message))


async def silence(guests: set[str]) -> None:
    """Ends the running and the waiting turns of a guest in all groups."""
    for key in list(speaking):
        if speaking.get(key) in guests:
            await interrupt(key)
            await close_open(key, guests.__contains__)
    asked = inbox().questions.values()
    await drop([it for it in asked if guest_in(it.message.metadata) in guests])


def without_turns_of(records: list[Json], guests: set[str]) -> Iterator[Json]:
    """An answer to a quote also ends its member's earlier messages, which must not open again."""
    found: list[Json] = []
    for _, record, who in with_speakers(enumerate(records)):
        after: list[Json] = open_after(found, record, who)
        if not guests & persons_in(who):
            found = after
            yield record
        elif len(after) < len(found):
            found = after
            # The time stays, because the retention counts from a member's last record.
            place: Json = {name: record[name] for name in ("role", "timestamp") if name in record}
            yield place | {"content": CLOSING.format(guest=who["guest"])} | closing_fields(who)


async def keep_only_others(key: str, guests: set[str]) -> None:
    """Replaces a session in one transaction. Its summary and all other state may quote anybody."""
    state = inbox().agent.sessions.state
    is_boundary = find("nanobot.session.summary:is_summary_checkpoint")

    def write() -> Any:
        old = state._load(key)
        kept = [it for it in without_turns_of(old.messages, guests) if not is_boundary(it)]
        metadata = {name: old.metadata[name] for name in (GUEST, TURN) if name in old.metadata}
        new = type(old)(key, kept, old.created_at, old.updated_at, metadata)
        state._store.delete(key)
        state._commit(new)
        return new

    await state._execute(key, lambda: state._publish(state._store.run_write(write)))
    inbox().store.note_change()


def turns_of(sessions: Sessions, key: str, guests: set[str]) -> set[tuple[str, int]]:
    turns = with_speakers(sessions.records(key, 0))
    return {(key, position) for position, _, who in turns if guests & persons_in(who)}


async def take_out(key: str, guests: set[str]) -> None:
    """Removes members from a group that has no running turn. `fleet_erasure.scrub` must follow.

    A turn that quotes one of them goes as a whole, because the answer is about the quote.
    """
    agent = inbox().agent
    fleet_erasure.note_scrub()
    fleet_desk.forget_caller(key, guests)
    turns: set[tuple[str, int]] = await look(turns_of, key, guests)
    await asyncio.to_thread(fleet_erasure.remove_files, agent, {key}, turns)
    await keep_only_others(key, guests)
    # The asides go last, so that a repeat after a crash still finds a member who has only those.
    asides: list[Json] = [it for it in read_asides(key) if not guests & persons_in(it)]
    inbox().store.write(asides_path(key), asides)
    await inbox().store.written()


async def erase(guests: set[str]) -> int:
    """Takes a guest out of all groups, and returns the number of those that had something."""
    agent = inbox().agent
    asked = inbox().questions.values()
    await silence(guests)
    quoting = [it for it in asked if guests & persons_in(it.message.metadata.get(SPEAKER, {}))]
    for key in {it.session for it in quoting if it.is_published}:
        await interrupt(key)
    await drop(quoting)
    groups: dict[str, dict[str, Json]] = await look(speakers_by_group)
    keys: list[str] = [key for key, speakers in groups.items() if guests & speakers.keys()]
    try:
        for key in keys:
            has_message: bool = any(it.session == key and it.is_published for it in asked)
            # Another member's job would not run again.
            if agent._active_tasks.get(key) and not has_message:
                raise Refusal("not_now", "it is ending a turn or a reminder in a group of this guest")
            await interrupt(key)
            await take_out(key, guests)
    finally:
        # A repeat of a refused erasure would no longer know these turns.
        await repeat_hand_backs(quoting)
    inbox().outbox.drop_if(lambda it: bool(guests & persons_in(it.metadata.get(SPEAKER, {}))))
    for job in agent.cron_service.list_jobs(include_disabled=True):
        if guest_in(job.payload.origin_metadata) in guests:
            agent.cron_service.remove_job(job.id)
    fleet_erasure.remove_results(f"$.metadata.{SPEAKER}.guest", guests)
    return len(keys)


async def forget_quiet(busy: set[str]) -> None:
    """A busy group never expires, so each member who has been quiet for long is taken out."""
    for key, speakers in (await look(speakers_by_group)).items():
        since_ms: float = (time.time() - BOT.kept_s(key.partition(":")[0])) * 1000
        quiet: set[str] = {guest for guest, it in speakers.items() if it["at_ms"] < since_ms}
        if quiet and key not in busy:
            await take_out(key, quiet)


async def last_turns() -> list[tuple[int, str]]:
    """Returns the time in milliseconds and the channel for each member of each group."""
    groups: dict[str, dict[str, Json]] = await look(speakers_by_group)
    speakers = (it for each in groups.values() for it in each.values())
    return [(it["at_ms"], it["guest"].partition(":")[0]) for it in speakers]


async def known_guests() -> set[str]:
    """Returns all that an erasure can name: the members, and the groups themselves."""
    groups: dict[str, dict[str, Json]] = await look(speakers_by_group)
    jobs = inbox().agent.cron_service.list_jobs(include_disabled=True)
    planners: set[str] = {guest_in(it.payload.origin_metadata) for it in jobs}
    return planners.union(groups, *groups.values()) - {""}
