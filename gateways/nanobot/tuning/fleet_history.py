"""The command of the table `history`: reads a request as JSON, and writes the reply.

Reads use the files, so that they wake no gateway. Changes go to `fleet_controls` in the gateway.
"""

import base64
import functools
import importlib
import json
import mimetypes
import os
import re
import sqlite3
import sys
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import fleet_people
from fleet_bot import BOT, VARIABLE
from fleet_marks import REFUSED, Mark, positions_of
from fleet_rules import RULES
from fleet_sessions import (
    ACCOUNTS,
    ANSWERS,
    BY_OWNER,
    CONTROLS,
    DATA,
    LINKS,
    STOPPED,
    UNSENT,
    Json,
    Refusal,
    Session,
    Sessions,
    all_ids,
    author_of,
    is_group,
    milliseconds,
    read_asides,
    read_contact,
    read_waits,
    stores,
    text_of,
)

TEXT_CHARACTERS_MAX: int = 64_000
TOOL_CHARACTERS_MAX: int = 4_000
PREVIEW_CHARACTERS_MAX: int = 200
PAGE_BYTES: int = 1_000_000
LIST_BYTES: int = 2_500_000
LAST_POSITION: int = 2**62
# nanobot stores this text in place of the apology that the guest has read.
NO_ANSWER: str = "[Assistant reply unavailable"
MEDIA: Path = DATA / "media"
# Channels name a file in the text, like `[voice: PATH]`.
NAMED_FILE: re.Pattern[str] = re.compile(r"\[\w+: (/[^\]\n]{1,400})\]")
FILES_MAX: int = 20
SPEAKERS_MAX: int = 200
# Added to the time of a waiting guest's conversation, which then sorts first.
WAITING_RANK: int = 10**14


def cut(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - 1] + "…"


def size(value: Json) -> int:
    return len(json.dumps(value))


def parse_cursor(cursor: str, first: int) -> tuple[int, str]:
    """Reads `NUMBER KEY`. The first page has the number `first`."""
    number, _, key = (cursor or str(first)).partition(" ")
    if not number.isdecimal() or int(number) > LAST_POSITION:
        raise Refusal("bad_cursor")
    return int(number), key


@functools.cache
def undelivered() -> dict[object, str]:
    """Reads the outbox first, so that an answer that leaves meanwhile does not look failed."""
    waiting: set[str] = set()
    for path in ANSWERS.glob("*.json"):
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            waiting.update(json.loads(path.read_text())["questions"])
    with suppress(FileNotFoundError, ValueError, TypeError):
        unsent = json.loads(UNSENT.read_text())
        return {key: "waiting" if key in waiting else "failed" for key in unsent}
    return {}


@functools.cache
def refused() -> list[Mark]:
    with suppress(FileNotFoundError, ValueError, TypeError):
        return [Mark(*it) for it in json.loads(REFUSED.read_text())]
    return []


@functools.cache
def stopped() -> set[str]:
    with suppress(FileNotFoundError, ValueError, TypeError):
        return set(json.loads(STOPPED.read_text()))
    return set()


def has_opted_out(session: Session) -> bool:
    if not stopped():
        return False
    # This module loads slowly, and most bots have no opt-outs.
    fingerprint = importlib.import_module("fleet_store").fingerprint
    return fingerprint(session.channel, session.chat) in stopped()


def linked_with(guest: str) -> list[str]:
    is_possible = BOT.link_guests and guest
    return list(importlib.import_module("fleet_linked").others_of(guest)) if is_possible else []


def speakers_in(sessions: Sessions, key: str) -> dict[str, Json]:
    return dict(importlib.import_module("fleet_speakers").speakers_in(sessions, key))


def named(speaker: Json) -> Json:
    return {"guest": speaker["guest"], "guest_name": speaker["name"]}


def files_of(record: Json) -> list[Json]:
    paths = map(Path, [*(record.get("media") or []), *NAMED_FILE.findall(text_of(record))])
    ids = {f"{it.parent.name}/{it.name}": 0 for it in paths if it.parent.parent.name == MEDIA.name}
    # A node may lack the system's table of types.
    more = {".oga": "audio/ogg", ".ogg": "audio/ogg", ".m4a": "audio/mp4", ".webp": "image/webp"}
    types = mimetypes.types_map | more
    return [{"id": it, "media_type": types.get(Path(it).suffix.lower(), "")} for it in ids]


def as_seen(record: Json) -> Json:
    """Returns the text of a record as its guest knows it."""
    text = cut(text_of(record), TEXT_CHARACTERS_MAX)
    if author_of(record) == "guest":
        return {"text": text, "files": files_of(record)[:FILES_MAX]}
    if author_of(record) == "bot" and VARIABLE in os.environ:
        if text.startswith(NO_ANSWER) or text == BOT.apology:
            return {"text": BOT.apology, "kind": "apology"}
        if record.get("tool_calls") and BOT.has_guests:
            return {"text": text, "kind": "step"}
    return {"text": text}


class Reader:
    def __init__(self, sessions: Sessions) -> None:
        self.sessions: Sessions = sessions
        self.waits: dict[str, Json] = read_waits() if VARIABLE in os.environ else {}
        self.blocked: set[str] = set()
        self.taken_over: set[str] = set()
        # The gateway reports a damaged file, and the owner must read chats to make up for it.
        with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
            controls = json.loads(CONTROLS.read_text()) if VARIABLE in os.environ else {}
            self.blocked = set(controls["blocked"])
            self.taken_over = set(controls["taken_over"])

    def describe(self, session: Session) -> Json:
        latest = self.sessions.records(session.key, LAST_POSITION, backwards=True)
        texts = ((author_of(it), as_seen(it)["text"]) for _, it in latest if author_of(it))
        author, preview = next((it for it in texts if it[1]), ("", ""))
        wait = self.waits.get(session.key, {})
        contact = read_contact(session.key)
        mark = "[opted out] " if has_opted_out(session) else ""
        return {
            "id": session.key,
            "guest": session.guest,
            "guest_name": contact.get("name") or session.name,
            "guest_address": contact.get("address", ""),
            "channel": session.guest.partition(":")[0] or session.channel,
            "is_group": is_group(session.key),
            "updated_ms": session.updated_ms,
            "message_count": self.sessions.message_count(session.key),
            "preview": cut(mark + preview, PREVIEW_CHARACTERS_MAX),
            "preview_author": author,
            "is_taken_over": session.key in self.taken_over,
            "is_blocked": not self.blocked.isdisjoint([session.guest, *all_ids(session.guest)]),
            "waits_since_ms": wait.get("since_ms", 0),
            "wait_reason": wait.get("reason", ""),
            "linked": linked_with(session.guest),
        }

    def of_guest(self, guest: str) -> list[Session]:
        """Adds the groups in which the guest has addressed the bot."""
        groups: list[Session] = self.sessions.groups() if guest else []
        joined = [it for it in groups if guest in speakers_in(self.sessions, it.key)]
        return self.sessions.of_guest(guest) + joined

    def speakers(self, key: str) -> list[Json]:
        found = speakers_in(self.sessions, key).values() if is_group(key) else []
        return [
            named(it) | {"is_blocked": it["guest"] in self.blocked}
            for it in sorted(found, key=lambda it: -it["at_ms"])[:SPEAKERS_MAX]
        ]

    def members(self, key: str) -> dict[int, Json]:
        """Returns the member of each record of a group, by the record's position."""
        if not is_group(key):
            return {}
        with_speakers = importlib.import_module("fleet_speakers").with_speakers
        return {at: named(it) for at, _, it in with_speakers(self.sessions.records(key, 0)) if it}

    def tool_calls(self, key: str, position: int, calls: list[Json]) -> Iterator[Json]:
        results: dict[object, str] = {}
        for _, record in self.sessions.records(key, position + 1):
            if record.get("role") != "tool":
                break
            results[record.get("tool_call_id")] = text_of(record)
        for call in calls:
            function = call.get("function", {})
            yield {
                "name": str(function.get("name", "")),
                "arguments": cut(str(function.get("arguments", "")), TOOL_CHARACTERS_MAX),
                "result": cut(results.get(call.get("id"), ""), TOOL_CHARACTERS_MAX),
            }

    def asides(self, key: str) -> dict[int, list[Json]]:
        """Returns the asides by the position of the record that they follow."""
        pending = read_asides(key)
        placed: dict[int, list[Json]] = {}
        previous = 0
        for position, record in self.sessions.records(key, 0):
            while pending and pending[0]["at_ms"] < milliseconds(record.get("timestamp")):
                placed.setdefault(previous, []).append(pending.pop(0))
            if not pending:
                break
            previous = position
        placed.setdefault(previous, []).extend(pending)
        return placed

    def refused_positions(self, key: str) -> set[int]:
        if not refused():
            return set()
        chat = self.sessions.get(key).chat
        texts = {
            position: Mark.of(chat, as_seen(it)["text"], milliseconds(it.get("timestamp")) / 1000)
            for position, it in self.sessions.records(key, 0)
            if author_of(it) == "bot"
        }
        return positions_of(refused(), texts)

    def messages(
        self, key: str, start: int, backwards: bool = False
    ) -> Iterator[tuple[int, list[Json]]]:
        """Yields each message with its asides, because no cursor can point between them."""
        asides = self.asides(key)
        failed = self.refused_positions(key)
        members = self.members(key)
        repeats = self.sessions.repeats(key)
        for position, record in self.sessions.records(key, start, backwards):
            group = asides.get(position, [])
            if position not in repeats and (author := author_of(record)):
                calls = record.get("tool_calls")
                message = as_seen(record) | members.get(position, {}) | {
                    "author": author,
                    "at_ms": milliseconds(record.get("timestamp")),
                    "tool_calls": list(self.tool_calls(key, position, calls)) if calls else [],
                }
                if author == "owner":
                    message["undelivered"] = undelivered().get(record[BY_OWNER], "")
                elif position in failed:
                    message["undelivered"] = "failed"
                group.insert(0, message)
            if group:
                yield position, group

    def file(self, request: Json) -> Json:
        with suppress(OSError):
            path = (MEDIA / request["file"]).resolve()
            if path.is_relative_to(MEDIA.resolve()) and path.is_file():
                with path.open("rb") as file:
                    file.seek(request["offset"])
                    part = file.read(RULES["desk"]["file_part_bytes"])
                return {"data": base64.b64encode(part).decode(), "size": path.stat().st_size}
        raise Refusal("refused", "it no longer has this file")

    def rank(self, session: Session) -> tuple[int, str]:
        return session.updated_ms + WAITING_RANK * (session.key in self.waits), session.key

    def latest(self, request: Json) -> Json:
        start = parse_cursor(request["cursor"], LAST_POSITION)
        found = self.of_guest(request["guest"])
        found.sort(key=self.rank, reverse=True)
        page: list[Json] = []
        reply = {"conversations": page, "total": len(found), "blocked": sorted(self.blocked)}
        reply["linked"] = linked_with(request["guest"])
        room = LIST_BYTES
        for session in (it for it in found if self.rank(it) <= start):
            if len(page) == request["limit"] or room < 0:
                return reply | {"next": f"{self.rank(session)[0]} {session.key}"}
            page.append(self.describe(session))
            room -= size(page[-1])
        return reply

    def read(self, request: Json) -> Json:
        start, _ = parse_cursor(request["cursor"], LAST_POSITION)
        session = self.sessions.get(request["conversation"])
        page: list[Json] = []
        reply: Json = {"conversation": self.describe(session), "messages": page}
        reply["conversation"]["speakers"] = self.speakers(session.key)
        room = PAGE_BYTES
        for position, group in self.messages(session.key, start, backwards=True):
            if page and (len(page) + len(group) > request["limit"] or room < 0):
                return reply | {"next": str(position)}
            page[:0] = group
            room -= sum(map(size, group))
        return reply

    def export(self, request: Json) -> Json:
        start, first = parse_cursor(request["cursor"], 0)
        transcripts: list[Json] = []
        room = PAGE_BYTES
        guests = [request["guest"], *linked_with(request["guest"])]
        found = {it.key: it for guest in guests for it in self.of_guest(guest)}
        for _, session in sorted(found.items()):
            if session.key < first:
                continue
            # Each row of CSV repeats these names.
            names = len(json.dumps([session.key, session.guest, session.name]))
            page: list[Json] = []
            for position, group in self.messages(session.key, start * (session.key == first)):
                # A guest's export has no words of other members.
                if request["guest"] and is_group(session.key):
                    group = [it for it in group if it.get("guest") in guests]
                if not group:
                    continue
                if room < 0:
                    return {"transcripts": transcripts, "next": f"{position} {session.key}"}
                if not page:
                    transcripts.append({"conversation": self.describe(session), "messages": page})
                    room -= size(transcripts[-1])
                page += group
                room -= sum(size(it) + names * (1 + len(it["tool_calls"])) for it in group)
        return {"transcripts": transcripts}

    def count(self, request: Json) -> Json:
        since = min(it["from_ms"] for it in request["periods"])
        asked: list[tuple[int, str]] = []
        answered: list[tuple[int, int]] = []
        for session in self.sessions.select():
            if session.updated_ms < since or session.guest.startswith("api:"):
                continue
            waits_since = 0
            repeats = self.sessions.repeats(session.key)
            members = self.members(session.key)
            for position, record in self.sessions.records(session.key, 0):
                author = "" if position in repeats else author_of(record)
                at = milliseconds(record.get("timestamp"))
                if author == "guest":
                    asked.append((at, members.get(position, {}).get("guest", session.guest)))
                    waits_since = waits_since or at
                elif author and waits_since and not record.get("tool_calls"):
                    if not text_of(record).startswith(NO_ANSWER):
                        answered.append((at, max(0, at - waits_since)))
                    waits_since = 0
        periods = [range(it["from_ms"], it["to_ms"]) for it in request["periods"]]
        reply: Json = {"periods": [summary(it, asked, answered) for it in periods]}
        with suppress(FileNotFoundError, ValueError):
            noted = json.loads(ACCOUNTS.read_text())
            reply["accounts"] = {channel: noted[channel] for channel in BOT.me if channel in noted}
        return reply


def summary(period: range, asked: list[tuple[int, str]], answered: list[tuple[int, int]]) -> Json:
    guests = [guest for at, guest in asked if at in period]
    waits = sorted(wait for at, wait in answered if at in period)
    return {
        "guests": len(set(guests)),
        "messages": len(guests),
        "answers": len(waits),
        "median_answer_ms": waits[len(waits) // 2] if waits else 0,
    }


def ask_gateway(request: Json) -> Json:
    if VARIABLE not in os.environ:
        raise Refusal("unsupported", "only an agent with the key `bot` has guests")
    connect = importlib.import_module("websockets.sync.client").connect
    broken = importlib.import_module("websockets.exceptions").WebSocketException
    with suppress(OSError, broken), connect(os.environ["GATEWAY_URL"], proxy=None) as gateway:
        gateway.send(json.dumps({"type": "history", "request": request}))
        for event in map(json.loads, gateway):
            if event["event"] == "history":
                return dict(event["reply"])
            if event["event"] == "error":
                raise Refusal("unsupported", "it runs without the tuning `guests`: restart it")
    raise Refusal("not_now", "the gateway does not listen")


def answer(request: Json) -> Json:
    if "guests" not in Path(__file__).with_name("fitting").read_text().split():
        raise Refusal("unsupported", "this version of nanobot has another store: use 0.5.0")
    reads = {
        "list": Reader.latest,
        "read": Reader.read,
        "export": Reader.export,
        "count": Reader.count,
        "file": Reader.file,
    }
    if request["op"] not in reads:
        return ask_gateway(request)
    for channel, path in fleet_people.FILES.items():
        with suppress(FileNotFoundError, ValueError, TypeError, AttributeError):
            fleet_people.load(channel, path.read_text())
    lacks_links = BOT.link_guests and not importlib.import_module("fleet_linked").load_file(LINKS)
    # An erasure or an export must not seem complete while it skips linked ids.
    if lacks_links and request.get("guest"):
        raise Refusal("refused", "its file of linked guests is damaged: restart it, and link again")
    try:
        with closing(Sessions(next(iter(stores()), None))) as sessions:
            return reads[request["op"]](Reader(sessions), request)
    except sqlite3.Error as error:
        kind = "not_now" if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY else "refused"
        raise Refusal(kind, f"cannot read the sessions: {error.sqlite_errorname}") from error


def main() -> None:
    try:
        reply = answer(json.load(sys.stdin.buffer))
    except Refusal as refusal:
        reply = refusal.reply
    # A chat service can deliver half of a surrogate pair, which the node would refuse.
    sys.stdout.buffer.write(json.dumps(reply, ensure_ascii=False).encode(errors="replace"))


if __name__ == "__main__":
    main()
