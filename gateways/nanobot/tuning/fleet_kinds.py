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


def with_notes(text: str, pointers: Json) -> str:
    """Adds what a message points at. A command stays as it is, and a replay adds nothing twice."""
    notes = [describe({name: it}) for name, it in pointers.items() if it]
    added = [it for it in notes if it not in text and not text.startswith("/")]
    return "\n".join([text, *added]).lstrip("\n") if added else text


def pointers_of_telegram(message: Json) -> Json:
    """nanobot itself passes on the text and the file of a quoted message."""
    entities = [*message.get("entities", []), *message.get("caption_entities", [])]
    quoted = message.get("reply_to_message", {})
    kinds = {key: it for key, it in quoted.items() if not re.match(TELEGRAM["envelope"], key)}
    is_notice = any(re.search(TELEGRAM["notices"], key) for key, it in kinds.items() if it)
    is_read = is_notice or kinds.keys() & TELEGRAM["read_by_gateway"]
    quotes = [message.get("quote"), message.get("external_reply"), None if is_read else kinds]
    links = [{"address": it["url"]} for it in entities if it["type"] == "text_link"]
    return {"quote": list(filter(None, quotes)), "link": links}


def pointers_of_whatsapp(value: object) -> Json:
    about = value if isinstance(value, dict) else {}
    context = about.get("contextInfo", {})
    preview = {it: about[it] for it in ("title", "description") if about.get(it)}
    return {
        "quote": context.get("quotedMessage"),
        "advertisement": context.get("externalAdReply"),
        "link": "matchedText" in about and preview,
    }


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
        field = "text" if "text" in message else "caption"
        text = with_notes(message.get(field, ""), pointers_of_telegram(message))
        return update | {"message": message | {field: text}} if text else update
    elif "edited_message" in update or any(re.search(TELEGRAM["notices"], it) for it in kinds):
        return number | {LEFT: "notice"}
    else:
        text = f"{describe(kinds)}\n{caption}".strip()
    text = with_notes(text, pointers_of_telegram(message))
    # In a group, these marks show whether the message addresses the bot.
    marks: list[Json] = [*message.get("entities", []), *message.get("caption_entities", [])]
    if mentions := [it for it in marks if it["type"] in ("mention", "text_mention")]:
        envelope["entities"] = mentions
    return number | {"message": envelope | {"text": text}}


def of_whatsapp(content: Json) -> Json | None:
    """Returns a message that nanobot reads, or None for a notice."""
    if edited := content.get("protocolMessage", {}).get("editedMessage"):
        return {"conversation": f"{NOTES['edit']} {describe(edited)}"}
    kinds = {key: it for key, it in content.items() if not re.search(WHATSAPP["notices"], key)}
    for kind, it in kinds.items():
        has_content = it if isinstance(it, str) else it.get("text") or it.get("mediaKey")
        if kind in WHATSAPP["read_by_gateway"] and has_content:
            if field := WHATSAPP["words_at"].get(kind):
                it[field] = with_notes(it.get(field, ""), pointers_of_whatsapp(it))
            return content
        if isinstance(it, dict) and isinstance(it.get("message"), dict):
            return of_whatsapp(it["message"])
    text = with_notes(describe(kinds), pointers_of_whatsapp(next(iter(kinds.values()), None)))
    return {"conversation": text} if kinds or not content else None
