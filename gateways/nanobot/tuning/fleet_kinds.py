"""Puts each kind of message that nanobot would drop into words.

`rules.json` lists only the kinds that need no words, so a new kind still reaches the model.
"""

import re
from collections.abc import Iterator
from typing import Any

from fleet_rules import RULES

Json = dict[str, Any]

NOTES: Json = RULES["notes"]
TELEGRAM: Json = RULES["telegram"]
WHATSAPP: Json = RULES["whatsapp"]
# The key under which an update that needs no answer has the reason.
LEFT: str = "fleet_left"
TEXTS_MAX: int = 10_000

# The hash of each recent text, because Telegram also reports a reaction as an edit.
known_texts: dict[tuple[int, int], int] = {}


def visible_values(key: str, value: object) -> Iterator[str]:
    if isinstance(value, list):
        for item in value:
            yield from visible_values(key, item)
    elif isinstance(value, dict):
        for inner in value.items() if key != "contextInfo" else ():
            yield from visible_values(*inner)
    elif value != "" and re.search(NOTES["visible_keys"], key, re.IGNORECASE):
        yield f"{key}={value}"


def describe(kinds: Json) -> str:
    def one(kind: str, value: object) -> str:
        values = ", ".join(visible_values(kind, value))[: NOTES["characters_max"]]
        return f"[{kind}: {values}]" if values else f"[{kind}{NOTES['unseen']}]"

    return "\n".join(one(*it) for it in kinds.items()) or one("message", "")


def is_new_text(message: Json) -> bool:
    key = (message["chat"]["id"], message["message_id"])
    text = message.get("text") or message.get("caption")
    previous = known_texts.pop(key, None)
    known_texts[key] = hash(text)
    if len(known_texts) > TEXTS_MAX:
        del known_texts[next(iter(known_texts))]
    return bool(text) and previous != hash(text)


def of_telegram(update: Json) -> Json:
    """Returns an update that nanobot reads, or one with the key `LEFT`."""
    number = {"update_id": update["update_id"]}
    if "business_message" in update:
        return number | {LEFT: "business"}
    if not (message := update.get("message") or update.get("edited_message")):
        return update
    envelope = {key: it for key, it in message.items() if re.match(TELEGRAM["envelope"], key)}
    kinds = {key: it for key, it in message.items() if key not in envelope and it is not False}
    caption = envelope.pop("caption", "")
    envelope.pop("media_group_id", None)
    if is_new_text(message) and "edited_message" in update:
        # With the id of the original, the edit would count as a repeat.
        first_id = TELEGRAM["first_id_of_edits"]
        envelope["message_id"] = first_id + update["update_id"] % first_id
        text = f"{NOTES['edit']} {kinds.get('text', caption)}"
    elif "message" in update and kinds.keys() & TELEGRAM["read_by_gateway"]:
        return update
    elif "edited_message" in update or any(re.search(TELEGRAM["notices"], it) for it in kinds):
        return number | {LEFT: "notice"}
    else:
        text = f"{describe(kinds)}\n{caption}".strip()
    return number | {"message": envelope | {"text": text}}


def of_whatsapp(content: Json) -> Json | None:
    """Returns a message that nanobot reads, or None for a notice."""
    if edited := content.get("protocolMessage", {}).get("editedMessage"):
        return {"conversation": f"{NOTES['edit']} {describe(edited)}"}
    kinds = {key: it for key, it in content.items() if not re.search(WHATSAPP["notices"], key)}
    for kind, it in kinds.items():
        has_content = it if isinstance(it, str) else it.get("text") or it.get("mediaKey")
        if kind in WHATSAPP["read_by_gateway"] and has_content:
            return content
        if isinstance(it, dict) and isinstance(it.get("message"), dict):
            return of_whatsapp(it["message"])
    return {"conversation": describe(kinds)} if kinds or not content else None
