"""Stores each answer, and sends the answer until its service accepts or finally refuses it.

nanobot gives up within seconds, and a few hanging sends block all chats. Here each chat has its
own queue. Previews, such as the pieces of a stream, get one attempt and are not stored.
"""

import asyncio
import json
import random
import time
from collections import Counter, deque
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from fleet_books import books
from fleet_bot import BOT
from fleet_marks import REFUSED, Mark
from fleet_patch import find
from fleet_rules import RULES
from fleet_service import Refused, services
from fleet_sessions import BY_OWNER, UNSENT
from fleet_store import Store, read_patiently, spawn, storable, warn

LIMITS: dict[str, int] = RULES["outbox"]
AGE_MAX_S: float = 24 * 3600
# The first attempts after a long stop fail only because the channel is still connecting.
ATTEMPTS_MIN: int = 6
PAUSE_MAX_S: float = LIMITS["usual_pause_max_s"]
SEND_TIMEOUT_S: float = 60
UPLOAD_TIMEOUT_S: float = 600
# A slow copy must not delay an answer for long, because the question has its copy already.
COPY_WAIT_S: float = 2
ANSWERS_MAX: int = LIMITS["answers_max"]
UNSENT_MAX: int = 2000

# The name of the answer that a task sends. Matrix and mail programs recognise repeats by it.
answer_name: ContextVar[str] = ContextVar("answer_name", default="")


def is_event(message: Any, name: str) -> bool:
    """Returns whether a message carries an event of a class, which a version may lack."""
    return isinstance(message.event, getattr(find("nanobot.bus.outbound_events"), name, ()))


def is_text(message: Any) -> bool:
    return message.event is None or is_event(message, "CommandResultEvent")


@dataclass
class Stream:
    """An answer that the customer sees grow."""

    text: str = ""
    is_broken: bool = False


@dataclass
class Preview:
    message: Any
    stream: Stream


@dataclass
class Answer:
    message: Any
    path: Path
    stored_at: float
    questions: list[str]
    # Completes the stream, so that the customer does not get the text a second time.
    stream_end: Preview | None = None
    error: str = ""
    failures: int = 0
    sending: asyncio.Timeout | None = None

    def pause_s(self) -> float:
        """Doubles the pause up to the usual limit, and later up to a twentieth of the age."""
        doubled_s = LIMITS["first_pause_s"] << (self.failures - 1)
        longest_s = max(PAUSE_MAX_S, (time.time() - self.stored_at) / 20)
        return min(doubled_s, longest_s, LIMITS["pause_max_s"]) * random.uniform(0.75, 1)


@dataclass
class Chat:
    queue: deque[Preview | Answer] = field(default_factory=deque)
    is_failing: bool = False
    has_news: asyncio.Event = field(default_factory=asyncio.Event)


class Outbox:
    def __init__(self, store: Store, manager: Any) -> None:
        self.store: Store = store
        self.manager: Any = manager
        self.chats: dict[tuple[str, str], Chat] = {}
        self.streams: dict[tuple[str, str, str], Stream] = {}
        self.answers: dict[Path, Answer] = {}
        # By channel: the messages that this process has given up.
        self.refused: Counter[str] = Counter()
        # Only a success removes a key, so every way to lose an owner's answer, or the answer to a
        # note of the node, leaves a mark.
        self.unsent: list[str] = []
        with store.dropping_if_damaged(UNSENT):
            self.unsent = list(json.loads(read_patiently(UNSENT)))
        self.marks: list[Mark] = []
        with store.dropping_if_damaged(REFUSED):
            self.marks = [Mark(*it) for it in json.loads(read_patiently(REFUSED))]
        # The keys of the questions that an earlier process has answered.
        self.resumed_keys: set[str] = set()

    def set_unsent(self, keys: list[str]) -> None:
        if keys != self.unsent:
            self.unsent = keys[-UNSENT_MAX:]
            self.store.write(UNSENT, self.unsent)

    def resume(self, path: Path, entry: dict[str, Any]) -> None:
        message = find("nanobot.bus.events:OutboundMessage")(**entry["message"])
        answer = Answer(message, path, float(entry["at"]), entry["questions"])
        self.resumed_keys.update(entry["questions"])
        if channel := self.manager.get_channel(message.channel):
            services[message.channel].resume(channel, message)
        self.enqueue(answer)

    def mark_refused(self, mark: Mark) -> None:
        self.marks = [*self.marks, mark][-UNSENT_MAX:]
        self.store.write(REFUSED, self.marks)

    def abandon(self, message: Any, stored_at: float, reason: str) -> None:
        self.mark_refused(Mark.of(message.chat_id, message.content, stored_at))
        self.give_up(message.channel, message.chat_id, reason)

    def give_up(self, channel: str, chat: str, reason: str) -> None:
        self.refused[channel] += 1
        warn(f"{channel} chat {chat} gets no answer: {reason}")

    def drop(self, chats: set[tuple[str, str]]) -> None:
        """Deletes the waiting answers for some chats, each named by its channel and its id."""
        self.drop_if(lambda message: (message.channel, message.chat_id) in chats)

    def drop_if(self, is_unwanted: Callable[[Any], bool]) -> None:
        for path, answer in list(self.answers.items()):
            if is_unwanted(answer.message):
                del self.answers[path]
                self.store.remove(path)
                # A channel repeats a send by itself for some seconds.
                if answer.sending:
                    answer.sending.reschedule(0)

    def add(self, message: Any, questions: list[str]) -> None:
        """Takes a message of nanobot, which ends the turn of `questions`."""
        if is_event(message, "StreamDeltaEvent") or is_event(message, "StreamEndEvent"):
            self.add_to_stream(message)
        elif message.event is None and (message.content.strip() or message.media):
            self.add_answer(message, questions)
        else:
            self.enqueue(Preview(message, Stream()))

    def add_to_stream(self, message: Any) -> None:
        key = (message.channel, message.chat_id, message.event.stream_id)
        stream = self.streams.setdefault(key, Stream())
        stream.text += message.content
        if is_event(message, "StreamEndEvent") and not message.event.merge_next:
            del self.streams[key]
            if stream.text.strip():
                whole = replace(message, content=stream.text, event=None)
                self.add_answer(whole, [], Preview(message, stream))
                return
        self.enqueue(Preview(message, stream))

    def add_answer(self, message: Any, questions: list[str], end: Preview | None = None) -> None:
        if len(self.answers) >= ANSWERS_MAX:
            self.abandon(message, time.time(), f"{ANSWERS_MAX} answers wait already")
            return
        answer = Answer(message, self.store.new_path("answers"), time.time(), questions, end)
        fields = storable(message, "reply_to", "buttons")
        entry = {"at": answer.stored_at, "questions": questions, "message": fields}
        self.store.write(answer.path, entry)
        self.enqueue(answer)

    def enqueue(self, item: Preview | Answer) -> None:
        key = (item.message.channel, item.message.chat_id)
        if key not in self.chats:
            self.chats[key] = Chat()
            spawn(self.serve(key))
        if isinstance(item, Answer):
            self.answers[item.path] = item
        elif self.chats[key].is_failing:
            item.stream.is_broken = True
            return
        self.chats[key].queue.append(item)
        self.chats[key].has_news.set()

    async def serve(self, key: tuple[str, str]) -> None:
        chat = self.chats[key]
        while chat.queue:
            chat.has_news.clear()
            pause_s = await self.run_round(chat)
            chat.is_failing = pause_s > 0
            with suppress(TimeoutError):
                await asyncio.wait_for(chat.has_news.wait(), pause_s)
        del self.chats[key]

    async def run_round(self, chat: Chat) -> float:
        """Tries what waits in a chat, in order, and returns the pause before the next round."""
        pauses_s: list[float] = []
        for item in list(chat.queue):
            if isinstance(item, Preview):
                await self.show(item)
            elif pause_s := await self.attempt(item):
                pauses_s.append(pause_s)
                # After more failures, the fault may lie in the answer, so later ones pass it.
                if item.failures <= LIMITS["failures_in_order_max"]:
                    break
                continue
            else:
                self.answers.pop(item.path, None)
                self.store.remove(item.path)
                # Until the next copy, a failover would send the answer again.
                spawn(self.store.copied())
            chat.queue.remove(item)
        return min(pauses_s, default=0)

    async def show(self, preview: Preview) -> bool:
        """Tries a preview once, and returns whether the customer has all of its stream so far."""
        if not preview.stream.is_broken:
            try:
                await self.send(preview.message)
            except Exception as error:  # noqa: BLE001
                warn(f"{preview.message.channel} did not take a preview: {type(error).__name__}")
                preview.stream.is_broken = True
        return not preview.stream.is_broken

    async def attempt(self, answer: Answer) -> float:
        """Sends an answer once, and returns the pause before the next attempt; 0 for none."""
        if not answer.failures:
            if answer.stream_end and await self.show(answer.stream_end):
                return 0
            await asyncio.wait([spawn(self.store.copied())], timeout=COPY_WAIT_S)
        if answer.path not in self.answers:
            return 0
        answer_name.set(answer.path.stem)
        try:
            async with asyncio.timeout(None) as answer.sending:
                await self.send(answer.message)
        except Exception as error:  # noqa: BLE001
            return self.note_failure(answer, error)
        finally:
            answer.sending = None
            answer_name.set("")
        # An apology tells the guest no outcome.
        if answer.message.content != BOT.apology or BY_OWNER in answer.message.metadata:
            self.set_unsent([it for it in self.unsent if it not in answer.questions])
        if not services[answer.message.channel].confirms_later:
            books[answer.message.channel].note_delivery()
        return 0

    def note_failure(self, answer: Answer, error: Exception) -> float:
        channel = answer.message.channel
        chat = answer.message.chat_id
        answer.error = services[channel].name_of(error)
        answer.failures += 1
        books[channel].note_fault(services[channel].fault_of(error))
        if is_hopeless(error) or services[channel].is_final(error):
            books[channel].refusals.add(chat)
            self.abandon(answer.message, answer.stored_at, f"refused with {answer.error}")
            return 0
        if answer.failures >= ATTEMPTS_MIN and time.time() - answer.stored_at > AGE_MAX_S:
            self.abandon(answer.message, answer.stored_at, f"still {answer.error} after 24 hours")
            return 0
        if answer.failures == 1:
            warn(f"{channel} chat {chat} waits for its answer: {answer.error}")
        return max(answer.pause_s(), services[channel].demanded_pause_s(error))

    async def send(self, message: Any) -> None:
        channel = self.manager.get_channel(message.channel)
        # Some channels that do not run drop a message, and report a success.
        if not channel or not channel.is_running:
            raise ConnectionError("the channel does not run")
        async with asyncio.timeout(UPLOAD_TIMEOUT_S if message.media else SEND_TIMEOUT_S):
            await self.manager._send_once(channel, message)


def is_hopeless(error: Exception) -> bool:
    """Returns whether an error is final in every channel."""
    rejected = getattr(find("nanobot.channels.manager"), "DeliveryRejectedError", Refused)
    return isinstance(error, (Refused, FileNotFoundError, rejected))
