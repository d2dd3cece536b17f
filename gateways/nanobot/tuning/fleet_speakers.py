"""Reads from the session of a group which member each record belongs to.

nanobot stores the source of each note that it adds to a message. The source of the note on the
speaker names the member, so no guest can forge it, and it is stored together with the message.
"""

import json
from collections.abc import Iterable, Iterator

from fleet_sessions import BY_OWNER, Json, Sessions, milliseconds, read_asides

SOURCE: str = "speaker "


def source_of(speaker: Json) -> str:
    return SOURCE + json.dumps(speaker)


def speaker_of(record: Json) -> Json:
    """Returns guest, name, chat and route of a message; nothing for any other record."""
    for source in (record.get("_runtime_context") or {}).get("sources", []):
        if source.startswith(SOURCE):
            return dict(json.loads(source.removeprefix(SOURCE)))
    return {}


def persons_in(speaker: Json) -> set[str]:
    """Returns everybody whose words a turn or an aside has: its member, and those quoted."""
    return {speaker.get("guest", ""), *speaker.get("quotes", ())}


def with_speakers(records: Iterable[tuple[int, Json]]) -> Iterator[tuple[int, Json, Json]]:
    """Adds the member in whose turn each record stands. An owner's text belongs to nobody."""
    speaker: Json = {}
    for position, record in records:
        speaker = speaker_of(record) or speaker
        yield position, record, {} if record.get(BY_OWNER) else speaker


def speakers_in(sessions: Sessions, key: str) -> dict[str, Json]:
    """Returns each member of whom the bot has stored something, with the time of the last turn."""
    found: dict[str, Json] = {
        it["guest"]: {"guest": it["guest"], "name": it["guest_name"], "at_ms": it["at_ms"]}
        for it in read_asides(key)
    }
    for _, record in sessions.records(key, 0):
        if speaker := speaker_of(record):
            known_ms: int = found.get(speaker["guest"], {}).get("at_ms", 0)
            at_ms: int = max(known_ms, milliseconds(record.get("timestamp")))
            found[speaker["guest"]] = speaker | {"at_ms": at_ms}
    return found


def quoted_in(sessions: Sessions, key: str) -> dict[str, Json]:
    records = (it for _, it in sessions.records(key, 0))
    turns = (speaker_of(it) | {"at_ms": milliseconds(it.get("timestamp"))} for it in records)
    return {
        guest: {"guest": guest, "at_ms": it["at_ms"]}
        for it in (*read_asides(key), *turns)
        for guest in it.get("quotes", ())
    }


def speakers_by_group(sessions: Sessions) -> dict[str, dict[str, Json]]:
    """Includes the quoted persons who have never addressed the bot."""
    keys: list[str] = [it.key for it in sessions.groups()]
    return {it: quoted_in(sessions, it) | speakers_in(sessions, it) for it in keys}
