"""Counts what becomes of each message: it is answered, it waits, or it is left for a reason.

A message counts from the moment at which the service's library hands it over. So a message that
nanobot drops shows as unexplained, whatever the cause. The node decides what is a problem.
"""

import time
from collections import Counter, defaultdict, deque
from typing import Any

from fleet_rules import RULES
from fleet_store import warn

LIMITS: dict[str, int] = RULES["counts"]
WARNING_PAUSE_S: float = 60
SENT_MAX: int = 500


class Streaks(dict[str, tuple[int, float]]):
    """By chat: how often something has happened in a row, and when it happened last."""

    def add(self, chat: str) -> None:
        self[chat] = (self.pop(chat, (0, 0))[0] + 1, time.time())
        if len(self) > LIMITS["chats_max"]:
            del self[next(iter(self))]

    def recent(self, length_min: int = 1) -> int:
        since = time.time() - LIMITS["remembered_s"]
        return sum(length >= length_min and at > since for length, at in self.values())


class Book:
    """The messages of one channel."""

    def __init__(self) -> None:
        self.received: int = 0
        self.fates: Counter[str] = Counter()
        # The chat and the id of each message that the channel has not passed on yet.
        self.arriving: set[tuple[str, str]] = set()
        self.unexplained: Streaks = Streaks()
        self.apologies: Streaks = Streaks()
        self.apologies_since_answer: Streaks = Streaks()
        self.refusals: Streaks = Streaks()
        self.turned_away: Streaks = Streaks()
        self.next_warning_at: float = 0
        # The words of the account's last fault, and its time.
        self.fault: tuple[str, float] = ("", 0)
        # The service's ids of the last answers that it has accepted since then.
        self.sent_since_fault: deque[str] = deque(maxlen=SENT_MAX)

    def note_fault(self, words: str) -> None:
        if words:
            self.fault = (words, time.time())
            self.sent_since_fault.clear()

    def account_fault(self) -> str:
        return self.fault[0] if self.fault[1] > time.time() - LIMITS["remembered_s"] else ""

    def note_delivery(self) -> None:
        self.refusals.clear()
        self.fault = ("", 0)

    def note_receipt(self, name: str) -> bool:
        """Notes a service's later report of a delivery, and returns whether it ends the fault.

        A guest can get or read an answer long after it was sent, and services repeat reports. So
        an answer from before the fault says nothing about the account.
        """
        self.refusals.clear()
        is_proof = name in self.sent_since_fault
        if is_proof:
            self.note_delivery()
        return is_proof

    def arrive(self, chat: str, name: object) -> None:
        self.received += (chat, str(name)) not in self.arriving
        self.arriving.add((chat, str(name)))

    def take(self, chat: str, metadata: dict[str, Any]) -> None:
        """Notes that the channel has passed a message on. `close` must follow."""
        sent_at = metadata.get("slack", {}).get("event", {}).get("ts")
        name = sent_at or metadata.get("event_id") or metadata.get("message_id")
        self.arrive(chat, name)
        self.arriving.remove((chat, str(name)))

    def close_unless_taken(self, chat: str, name: object, fate: str) -> None:
        if (chat, str(name)) in self.arriving:
            self.arriving.remove((chat, str(name)))
            self.close(chat, fate)

    def close(self, chat: str, fate: str) -> None:
        self.fates[fate] += 1
        if fate == "unexplained":
            warn(f"chat {chat} has a message that nanobot has dropped")
            self.unexplained.add(chat)
        elif fate == "apology":
            self.apologies.add(chat)
            self.apologies_since_answer.add(chat)
        elif fate in ("answered", "blocked", "taken_over"):
            self.unexplained.pop(chat, None)
            self.apologies.pop(chat, None)
            self.turned_away.pop(chat, None)
        if fate == "answered":
            self.apologies_since_answer.clear()

    def turn_away(self, chat: str, why: str) -> None:
        """Logs once a minute, because anybody can cause this."""
        if time.monotonic() >= self.next_warning_at:
            self.next_warning_at = time.monotonic() + WARNING_PAUSE_S
            warn(f"the web chat turns visitors away, because {why}")
        self.turned_away.add(chat)

    def count_apology_chats(self) -> int:
        chats = self.apologies_since_answer.recent()
        limit = LIMITS["apologies_in_a_row"]
        return chats if chats >= limit else self.apologies.recent(limit)

    def report(self) -> dict[str, object]:
        return {
            "received": self.received,
            "answered": self.fates["answered"],
            "left": {fate: count for fate, count in self.fates.items() if fate != "answered"},
            "unexplained_chats": self.unexplained.recent(),
            "apology_chats": self.count_apology_chats(),
            "refused_chats": self.refusals.recent(),
            "turned_away_chats": self.turned_away.recent(),
        }


books: defaultdict[str, Book] = defaultdict(Book)
