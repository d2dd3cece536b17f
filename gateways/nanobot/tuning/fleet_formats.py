"""Turns a model's text into what a guest should read.

Only marks that are surely Markdown change, so that a plain text arrives as it was written. Single
stars and underscores stay, because WhatsApp shows them as emphasis, too.

nanobot has its own formatters for Telegram, Slack, Matrix and Signal. They get a text with hidden
signs, and the library of each service reveals the signs.
"""

import html
import re
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from fleet_controls import BY_PERSON
from fleet_patch import Function, replaces, with_channel
from fleet_signs import GAP, STAND_INS, hide, hide_all, reveal, with_backslashes

CODE: re.Pattern[str] = re.compile(r"(^```[^`\n]*\n.*?^```|`[^`\n]+`)", re.DOTALL | re.MULTILINE)
LINK: re.Pattern[str] = re.compile(r"!?\[([^\[\]\n]*)\]\(((?:[^()\s]|\([^()\s]*\))+)\)")
TABLE: re.Pattern[str] = re.compile(r"(?m)^(?=.*\|)(.*)\n(?=.*\|)[ |:]*-[ |:-]*$((?:\n.*\|.*)*)")
THOUGHT: str = "(?:think|thinking|thought)"

# True while a task sends the text of a person who has taken the chat over.
is_typed: ContextVar[bool] = ContextVar("is_typed", default=False)


def without_reasoning(text: str) -> str:
    """Some servers put the opening tag into the prompt, and a model can omit the closing one."""
    text = re.sub(rf"<({THOUGHT})>(?:(?!<\1>).)*?</\1>", "", text, flags=re.DOTALL)
    return re.split(rf"<{THOUGHT}>", re.split(rf"</{THOUGHT}>", text)[-1])[0]


def cells_of(row: str) -> list[str]:
    return [it.strip() for it in row.strip().removeprefix("|").removesuffix("|").split("|")]


def as_list(table: re.Match[str]) -> str:
    """A phone has no room for columns, so each value gets its heading."""
    headings = cells_of(table[1])

    def line_of(row: str) -> str:
        pairs = zip(headings + [""] * row.count("|"), cells_of(row), strict=False)
        return "- " + ", ".join(f"{name}: {it}" if name else it for name, it in pairs if it)

    return "\n".join(map(line_of, table[2].splitlines()[1:])) or ", ".join(headings)


def as_address(link: re.Match[str]) -> str:
    address = link[2].removeprefix("mailto:").removeprefix("tel:")
    return address if link[1] in ("", address) else f"{link[1]} ({address})"


def convert(text: str, bold: str, struck: str) -> str:
    pieces = CODE.split(hide(text))
    text = TABLE.sub(as_list, LINK.sub(as_address, GAP.join(pieces[::2])))
    text = re.sub(r"(?m)^#{1,6} +(.+)", lambda it: f"**{it[1].replace('**', '').strip()}**", text)
    text = re.sub(r"(?<![a-zA-Z0-9*])\*{2,3}([^*\s](?:[^*\n]|\*(?!\*)){0,500}?)\*{2,3}", bold, text)
    text = re.sub(r"~~([^~\n]+)~~", struck, text)
    code = (re.sub(r"^```.*", "```", it, count=1) for it in pieces[1::2])
    return reveal(re.sub(GAP, lambda _: next(code), text))


def for_whatsapp(text: str) -> str:
    return convert(text, r"*\1*", r"~\1~")


def for_mail(text: str) -> str:
    """A struck price must not look valid, so its marks stay."""
    return convert(text, r"\1", r"~~\1~~")


def for_channel(message: Any) -> str:
    """Returns the text that the channel of an answer should get."""
    name: str = message.channel
    text: str = message.content
    is_typed.set(bool(message.metadata.get(BY_PERSON)))
    if name in CONVERTERS:
        return text if is_typed.get() else CONVERTERS[name](text)
    if name not in ("discord", *REVEALERS):
        return text
    text = hide_all(text) if is_typed.get() else hide(text)
    return with_backslashes(text) if name == "discord" else text


def as_html(sign: str) -> str:
    return html.escape(sign, quote=False)


def revealed(value: Any, change: Callable[[str], str]) -> Any:
    """Changes each text inside the parameters of a call."""
    if isinstance(value, dict):
        return {key: revealed(it, change) for key, it in value.items()}
    if isinstance(value, list):
        return [revealed(it, change) for it in value]
    return change(value) if isinstance(value, str) else value


def reveal_on_telegram() -> None:
    @replaces("telegram:Bot", "_do_post")
    def post(original: Function, bot: Any, endpoint: str, data: dict[str, Any]) -> Any:
        if isinstance(data.get("text"), str):
            data = data | {"text": reveal(data["text"], as_html if data.get("parse_mode") else str)}
        if "rich_message" in data:
            data = data | {"rich_message": revealed(data["rich_message"], with_backslashes)}
        return original(bot, endpoint, data)


def reveal_on_slack() -> None:
    @replaces("slack_sdk.web.async_client:AsyncWebClient", "chat_postMessage")
    def post(original: Function, client: Any, **named: Any) -> Any:
        style = {"mrkdwn": False} if is_typed.get() else {}
        return original(client, **revealed(named, lambda it: reveal(it, as_html)) | style)


def reveal_on_matrix() -> None:
    @replaces("nio:AsyncClient", "room_send")
    def send(original: Function, client: Any, content: dict[str, Any], **named: Any) -> Any:
        page = content.get("formatted_body", "")
        # HTML would join the lines of a list that is no longer one.
        page = re.sub(rf"(?<!<br>)\n(?=[0-9]*[{STAND_INS}])", "<br>\n", page)
        content = revealed(content, reveal)
        if is_typed.get():
            content = {key: it for key, it in content.items() if not key.startswith("format")}
        elif page:
            content["formatted_body"] = reveal(page, as_html)
        return original(client, content=content, **named)


def reveal_on_signal() -> None:
    # Styles name places in the text, which the signs do not shift.
    @replaces("nanobot.channels.signal.runtime", "split_message")
    def split(original: Function, text: str, *limit: int) -> list[str]:
        return [reveal(it) for it in original(text, *limit)]


CONVERTERS: dict[str, Callable[[str], str]] = {
    "whatsapp": for_whatsapp,
    "whatsapp_cloud": for_whatsapp,
    "email": for_mail,
    "sms": for_mail,
}
REVEALERS: dict[str, Function] = {
    "telegram": reveal_on_telegram,
    "slack": reveal_on_slack,
    "matrix": reveal_on_matrix,
    "signal": reveal_on_signal,
}


def apply() -> None:
    for name, patch in REVEALERS.items():
        with_channel(name, patch)
