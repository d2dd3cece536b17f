"""Finds the words that a guest of the Cloud API quotes, because Meta sends only their id."""

import functools
import json

from fleet_controls import look
from fleet_inbox import inbox
from fleet_marks import Mark
from fleet_service import CLOUD
from fleet_sessions import DATA, Sessions, author_of, read_asides, text_of
from fleet_store import fingerprint, read_patiently

QUOTABLE = DATA / "inbox/quotable.json"
QUOTABLE_MAX: int = 2000


def texts_in(sessions: Sessions, key: str) -> list[str]:
    records = sessions.records(key, 0) if sessions.has(key) else []
    asides = [it["text"] for it in read_asides(key)]
    return [*(text_of(it) for _, it in records if author_of(it)), *asides]


class Quotes:
    def __init__(self) -> None:
        # By the fingerprint of Meta's id, which contains the guest's number.
        self.marks: dict[str, Mark] = {}
        with inbox().store.dropping_if_damaged(QUOTABLE):
            stored = json.loads(read_patiently(QUOTABLE))
            self.marks = {key: Mark(*it) for key, it in stored.items()}

    def note(self, name: str, mark: Mark) -> None:
        self.marks[fingerprint(name)] = mark
        if len(self.marks) > QUOTABLE_MAX:
            del self.marks[next(iter(self.marks))]
        inbox().store.write(QUOTABLE, self.marks)

    def mark_of(self, name: str) -> Mark | None:
        return self.marks.get(fingerprint(name))

    async def words_of(self, chat: str, name: str) -> str:
        """Returns an empty text for a message that the bot no longer knows."""
        if not (mark := self.mark_of(name)):
            return ""
        waiting = [it.message.content for it in inbox().questions.values()]
        texts = [*waiting, *await look(texts_in, f"{CLOUD}:{chat}")]
        return next(filter(None, (mark.words_in(chat, it) for it in texts)), "")


@functools.cache
def quotes() -> Quotes:
    return Quotes()
