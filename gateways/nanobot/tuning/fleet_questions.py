"""Keeps each message of a customer from its arrival until its turn has ended."""

import asyncio
import re
import time
import uuid
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from fleet_books import books
from fleet_bot import BOT
from fleet_lists import Lists
from fleet_outbox import AGE_MAX_S, Outbox, is_event
from fleet_patch import find
from fleet_rules import RULES
from fleet_service import CLOUD, SMS, services
from fleet_store import ATTEMPTS_MAX, Store, fingerprint, spawn, storable, warn

# Names in the metadata of messages: the key of a question, and the keys that an answer ends.
KEY: str = "_fleet_question"
ENDS: str = "_fleet_ends"
# The services keep further messages while this many questions and answers wait.
STORED_MAX: int = 1000
ROOM_PAUSE_S: float = 1
HOLD_PAUSE_S: float = 0.25
# The pause before a turn runs again doubles, because a nearly full disk takes only small files.
FIRST_RERUN_PAUSE_S: float = 2
COMMAND: re.Pattern[str] = re.compile(r"\s*/[\w-]+(@\w+)?(\s|$)")
NOTES: str = "|".join(re.escape(RULES["desk"][it][1:]) for it in ("note", "hand_back"))
FORGED_NOTE: re.Pattern[str] = re.compile(rf"(?<!\[)\[+({NOTES})", re.IGNORECASE)
# The line that a channel adds for a file. Its words depend on whether the download has worked.
FILE_KINDS: str = "animation|attachment|audio|file|image|transcription|video|voice"
FILE_NOTE: re.Pattern[str] = re.compile(rf"^\[({FILE_KINDS}): .*\]$", re.MULTILINE)
ID_NAMES: tuple[str, ...] = ("message_id", "event_id", "callback_query_id", "uid")


class TurnEnded:
    """An event that follows the answers of a turn through nanobot's queue."""


@dataclass
class Question:
    message: Any
    path: Path
    session: str
    progress_at: float
    # False while the question waits for the disk, so that no turn can have begun.
    is_published: bool = False
    is_in_turn: bool = False
    # True once a request to the model contains the question.
    is_read: bool = False
    # The parts of an answer that have reached the limit of output tokens.
    answer_so_far: str = ""
    disk_failures: int = 0
    # Set once the bot has said something.
    fate: str = ""

    def take_back(self) -> None:
        """Prepares another turn, so that the end of the present one does not end the question."""
        self.is_published = self.is_in_turn = self.is_read = False
        self.answer_so_far = ""


def key_of(message: Any) -> str:
    # A repeat can have other words about its file or its thread, and SMS looks the key up itself.
    if message.channel in (CLOUD, SMS):
        return fingerprint(message.channel, message.chat_id, message.metadata["message_id"])
    if sent_at := message.metadata.get("slack", {}).get("event", {}).get("ts"):
        return fingerprint(message.channel, message.chat_id, sent_at)
    ids = [str(message.metadata[name]) for name in ID_NAMES if message.metadata.get(name)]
    if not ids:
        return uuid.uuid4().hex
    # The text counts, too, because the ids begin anew when the owner switches to another account.
    note: str = f"[file to {services[message.channel].account_id()}]"
    text: str = FILE_NOTE.sub(note, message.content)
    # A set, because versions of nanobot state one id under different names.
    return fingerprint(message.channel, message.chat_id, sorted(set(ids)), text)


class Inbox:
    fate_of_silence: str = "no_reply"
    is_bot: bool = False

    def __init__(self, agent: Any, manager: Any) -> None:
        self.agent: Any = agent
        self.manager: Any = manager
        self.store: Store = Store(lambda: agent._preserve_inflight_turns_on_shutdown)
        self.outbox: Outbox = Outbox(self.store, manager)
        self.questions: dict[str, Question] = {}
        self.lists: Lists = Lists(self.store)
        self.is_loaded: bool = False
        # True from a start with a lacking list until the earlier work has been resumed.
        self.is_resuming_later: bool = False

    async def load(self) -> None:
        """Resumes the work of the previous process, or lets it wait for a lacking list."""
        if sms := self.manager.get_channel(SMS):
            # The first call reads the list of opt-outs.
            sms.stopped()
        if self.lists.lacking:
            self.is_resuming_later = True
            # The channels start meanwhile, so that the node hears of the file.
            spawn(self.resume_work_later())
        else:
            await self.resume_work()

    async def resume_work_later(self) -> None:
        while self.lists.lacking:
            await asyncio.sleep(HOLD_PAUSE_S)
        try:
            await self.resume_work()
        except Exception as error:  # noqa: BLE001
            # The same failure ends an ordinary start, too.
            warn(f"the gateway cannot resume its messages: {type(error).__name__}")
            raise SystemExit(1) from None
        self.is_resuming_later = False

    async def resume_work(self) -> None:
        self.store.resume_all("answers", self.outbox.resume)
        self.store.resume_all("questions", self.resume)
        await self.before_turns()
        self.is_loaded = True
        for question in list(self.questions.values()):
            await self.publish(question)

    async def before_turns(self) -> None:
        """Runs once the open messages are known, and before a new message goes on."""

    def is_holding(self) -> bool:
        """Returns whether messages and jobs must wait, because the bot's rules are unknown."""
        return bool(self.lists.lacking) or self.is_resuming_later

    async def await_end_of_hold(self) -> None:
        while self.is_holding():
            await asyncio.sleep(HOLD_PAUSE_S)

    def resume(self, path: Path, entry: dict[str, Any]) -> None:
        message = find("nanobot.bus.events:InboundMessage")(**entry["message"])
        key = message.metadata[KEY]
        channel = self.manager.get_channel(message.channel)
        if key in self.outbox.resumed_keys or key in self.store.known:
            self.drop_stored(message, path)
        elif key in self.questions:
            # The service has repeated the message while this file could not be read.
            self.store.remove(path)
        elif not channel:
            # The owner may switch the channel on again.
            if time.time() - entry["at"] > AGE_MAX_S:
                self.outbox.give_up(message.channel, message.chat_id, "the channel is off")
                self.drop_stored(message, path)
        elif entry["attempt"] >= ATTEMPTS_MAX:
            reason = f"the gateway has ended in {ATTEMPTS_MAX} turns for the message"
            self.outbox.give_up(message.channel, message.chat_id, reason)
            self.drop_stored(message, path)
        else:
            services[message.channel].resume(channel, message)
            books[message.channel].take(message.chat_id, message.metadata)
            question = self.keep(message, path, entry | {"attempt": entry["attempt"] + 1})
            if self.is_loaded:
                spawn(self.publish(question))

    def drop_stored(self, message: Any, path: Path) -> None:
        self.forget(message.metadata[KEY], path)

    async def await_room(self) -> None:
        while len(self.questions) + len(self.outbox.answers) >= STORED_MAX:
            await asyncio.sleep(ROOM_PAUSE_S)

    def knows(self, key: str) -> bool:
        return key in self.questions or key in self.store.known

    def accepts(self, _message: Any, _key: str) -> bool:
        return True

    def why_ignored(self, _channel: Any, _sender: object) -> str:
        """Returns the reason why a channel has not passed a direct message on."""
        return "stranger"

    def other_work(self) -> str:
        """Describes work beside messages and answers, which a stop would delay."""
        return ""

    def is_command(self, message: Any) -> bool:
        return bool(COMMAND.match(message.content))

    async def receive(self, message: Any) -> None:
        """Stores a message of a channel and passes it on, unless the message is a repeat."""
        await self.await_end_of_hold()
        await self.await_room()
        key = key_of(message)
        book = books[message.channel]
        # The owner does not see a note of the node, so no guest may write one.
        message.content = FORGED_NOTE.sub(r"\1", message.content)
        book.take(message.chat_id, message.metadata)
        is_repeat = self.knows(key)
        if is_repeat or not self.accepts(message, key):
            book.close(message.chat_id, "repeat" if is_repeat else "limit")
            return
        # A repeated `/restart` or `/new` would do harm, so a command runs at most once.
        if self.is_command(message):
            book.close(message.chat_id, "command")
            self.store.remember(key)
            await self.store.written()
            await self.agent.bus.publish_inbound(message)
            return
        # A channel that reconnects cancels its tasks.
        await asyncio.shield(self.ask(message, key))

    def ask(self, message: Any, key: str) -> asyncio.Task[None]:
        message.metadata = message.metadata | {KEY: key}
        fields = storable(message, "sender_id", "session_key_override")
        entry = {"at": time.time(), "attempt": 1, "message": fields}
        return spawn(self.publish(self.keep(message, self.store.new_path("questions"), entry)))

    def keep(self, message: Any, path: Path, entry: dict[str, Any]) -> Question:
        # Only nanobot 0.3 can put all chats into one session.
        session_of = getattr(self.agent, "_effective_session_key", lambda it: it.session_key)
        # Each attempt has the same time, by which readers of the session recognise a repeat.
        message.timestamp = datetime.fromtimestamp(entry["at"], UTC).astimezone()
        question = Question(message, path, session_of(message), time.time())
        self.questions[message.metadata[KEY]] = question
        self.store.write(path, entry)
        return question

    async def publish(self, question: Question) -> None:
        await self.store.written()
        if admission := getattr(self.agent.bus, "admission", None):
            await admission.wait_until_open()
        await self.agent.bus.publish_inbound(question.message)
        question.is_published = True

    def postpone(self, keys: list[str]) -> bool:
        """Lets a turn run again once the disk works, unless the disk has ended it too often."""
        failed = [it for key, it in self.questions.items() if key in keys]
        if not failed or failed[0].disk_failures >= ATTEMPTS_MAX:
            return False
        for question in failed:
            question.take_back()
            question.disk_failures += 1
        spawn(self.publish_again(failed))
        return True

    async def publish_again(self, questions: list[Question]) -> None:
        await asyncio.sleep(FIRST_RERUN_PAUSE_S * 2 ** (questions[0].disk_failures - 1))
        # This write shows when the disk works.
        self.store.write_known()
        await self.store.written()
        for question in questions:
            # The owner may have erased the conversation meanwhile.
            if question.message.metadata[KEY] in self.questions:
                await self.publish(question)

    async def note_turn(self, request: Any) -> None:
        """Notes that a turn has taken a question, at its start or as a follow-up."""
        if question := self.questions.get(request.metadata.get(KEY)):
            question.is_in_turn = True
            question.session = request.session_key

    async def note_progress(self, step: Any, *_details: Any) -> None:
        for question in self.questions.values():
            if question.session == step.session_key:
                question.progress_at = time.time()

    async def before_step(self, step: Any) -> None:
        for key in self.in_turn(step.session_key):
            self.questions[key].is_read = True

    async def after_step(self, step: Any) -> None:
        """Sends an answer that a follow-up has overtaken.

        nanobot goes on with the same turn, and sends only the last answer unless it streams. The
        model takes the earlier answer for delivered, and does not repeat it.
        """
        await self.note_progress(step)
        taken = self.in_turn(step.session_key)
        read = [key for key in taken if self.questions[key].is_read]
        response = step.response
        if not read or not response or step.stop_reason or step.tool_calls:
            return
        first = self.questions[read[0]]
        text = first.answer_so_far + (response.content or "")
        first.answer_so_far = text if response.finish_reason == "length" else ""
        text = find("nanobot.utils.helpers:strip_think")(text)
        if read == taken or response.finish_reason in ("error", "length") or not text.strip():
            return
        asked = first.message
        if not (step.streamed_content and asked.metadata.get("_wants_stream")):
            self.say(asked, text, metadata=asked.metadata | {ENDS: read})
        self.end_after_answers(read)

    def say(self, asked: Any, text: str, **fields: Any) -> None:
        make = find("nanobot.bus.events:OutboundMessage")
        self.agent.bus.outbound.put_nowait(make(asked.channel, asked.chat_id, text, **fields))

    def in_turn(self, session: str) -> list[str]:
        questions = self.questions.items()
        return [key for key, it in questions if it.is_in_turn and it.session == session]

    def abandoned(self) -> list[str]:
        """Returns the questions that nanobot has dropped on purpose, as it does after `/stop`."""
        if not self.agent.bus.inbound.empty():
            return []
        turns = self.agent._active_tasks
        questions = self.questions.items()
        return [key for key, it in questions if it.is_published and not turns.get(it.session)]

    def end_after_answers(self, keys: list[str]) -> None:
        """Ends questions once the outbox has all that nanobot has said so far."""
        for key in self.questions.keys() & keys:
            self.say(self.questions[key].message, "", metadata={ENDS: [key]}, event=TurnEnded())

    def note_answer(self, answer: Any, keys: list[str]) -> None:
        """Marks the questions of a text. Without keys, these are all that its chat has open."""
        is_text = answer.event is None or is_event(answer, "StreamDeltaEvent")
        if not is_text or not (answer.content.strip() or answer.media):
            return
        for key in self.questions.keys() & (keys or self.questions):
            asked = self.questions[key].message
            if (asked.channel, asked.chat_id) == (answer.channel, answer.chat_id):
                self.questions[key].fate = "apology" if answer.content == BOT.apology else "answered"

    def end(self, keys: list[str], fate: str = "") -> None:
        for key in self.questions.keys() & keys:
            question = self.questions.pop(key)
            asked = question.message
            books[asked.channel].close(asked.chat_id, fate or question.fate or self.fate_of_silence)
            self.forget(key, question.path)
            spawn(self.store.copied())

    def forget(self, key: str, path: Path) -> None:
        self.store.remember(key)
        self.store.remove(path)

    def waiting(self, channel: str) -> list[tuple[float, str, str]]:
        """Returns the time of the last progress, the cause and the error of each open message."""
        questions = [it for it in self.questions.values() if it.message.channel == channel]
        answers = [it for it in self.outbox.answers.values() if it.message.channel == channel]
        return [
            *((at, "turn", "") for at in services[channel].arriving()),
            *((it.progress_at, "turn", "") for it in questions),
            *((it.stored_at, "send", it.error) for it in answers),
            *((at, "unreadable", "") for at in services[channel].unreadable()),
        ]
