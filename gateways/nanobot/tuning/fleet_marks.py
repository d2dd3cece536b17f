"""Recognises a text of a chat without keeping its words, so that an erasure need not find it."""

import hashlib
import json
from pathlib import Path
from typing import NamedTuple, Self

REFUSED: Path = Path.home() / ".nanobot/inbox/refused.json"
# A session gets an answer only at the end of its turn.
NEAR_S: float = 600


class Mark(NamedTuple):
    digest: str
    length: int
    at: float

    @classmethod
    def of(cls, chat: str, text: str, at: float) -> Self:
        digest = hashlib.sha256(json.dumps([chat, text.strip()]).encode()).hexdigest()[:20]
        return cls(digest, len(text.strip()), at)

    def words_in(self, chat: str, text: str) -> str:
        """Returns the marked text if `text` begins with it. A turn appends the words of files."""
        start = text.strip()[: self.length]
        return start if Mark.of(chat, start, self.at) == self else ""


def positions_of(marks: list[Mark], texts: dict[int, Mark]) -> set[int]:
    """Returns the position of the text that each mark means. A bot can say the same twice."""
    by_digest: dict[str, list[int]] = {}
    for position, text in texts.items():
        by_digest.setdefault(text.digest, []).append(position)
    found: set[int] = set()
    for mark in marks:
        gaps = [(abs(texts[it].at - mark.at), it) for it in by_digest.get(mark.digest, [])]
        if gaps and min(gaps)[0] < NEAR_S:
            found.add(min(gaps)[1])
    return found
