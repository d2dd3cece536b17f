"""Sends random dates, sums, phone numbers and prices through each real channel of nanobot.

Runs with the Python of the installation, in an empty HOME. FLEET_SEED chooses other texts.
"""

import asyncio
import html
import itertools
import json
import os
import random
import re
from collections.abc import Callable
from pathlib import Path
from pkgutil import resolve_name as find
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

PIECES: Any = json.loads((Path(__file__).parents[1] / "gateways/formats.json").read_text())
SEED: int = int(os.environ.get("FLEET_SEED", "0"))
TEXTS: int = 300
dice: random.Random = random.Random(SEED)
# What a guest reads of each call to a service.
read: list[str] = []


def piece(*kinds: str) -> str:
    chosen: str = dice.choice([it for kind in kinds for it in PIECES[kind]])
    return re.sub("N", lambda _: str(dice.randint(0, dice.choice([9, 31, 9999]))), chosen)


def make_text() -> tuple[str, list[str]]:
    """Returns a model's Markdown, and the pieces that a guest must read in their order."""
    pieces: list[str] = []

    def fill(slot: re.Match[str]) -> str:
        is_plain = slot[0] == "P" or dice.random() < 0.5
        pieces.append(piece("starts" if slot[0] == "S" else "plain" if is_plain else "marked"))
        style: str = dice.choice(PIECES["styles"]) if is_plain and slot[0] == "I" else "X"
        return style.replace("X", pieces[-1])

    return re.sub(r"\b[SIP]\b", fill, "\n\n".join(dice.choices(PIECES["blocks"], k=2))), pieces


def shown(page: str) -> str:
    """A reader of HTML numbers the items of a list itself."""

    def number(found: re.Match[str]) -> str:
        numbers = itertools.count(int(found[1] or 1))
        return re.sub("<li>", lambda _: f"{next(numbers)}. ", found[2])

    page = re.sub(r'(?s)<ol(?: start="(\d+)")?>(.*?)</ol>', number, page)
    return html.unescape(re.sub("<[^>]*>", "", page))


def of_slack(text: str) -> str:
    text = re.sub(r"<[^<>|]*\|([^<>]*)>", r"\1", text)
    return text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")


def of_discord(text: str) -> str:
    """Discord's apps read Markdown, but none inside an address. CommonMark stands in for them."""
    parser = find("markdown_it:MarkdownIt")("commonmark", {"html": False}).enable("strikethrough")
    return shown(parser.render(re.sub(r"https:\S+", lambda it: it[0].replace("_", r"\_"), text)))


def noting(show: Callable[..., str], result: Any = None) -> Callable[..., Any]:
    async def note(*args: Any, **named: Any) -> Any:
        read.append(show(*args, **named))
        return result

    return note


def make(name: str, **config: Any) -> Any:
    kind = find("nanobot.channels.registry:discover_plugins")()[name].load_channel_class()
    channel = kind({"allowFrom": ["*"], **config}, find("nanobot.bus.queue:MessageBus")())
    channel._running = True
    return channel


def telegram() -> Any:
    channel, bot = make("telegram"), find("telegram:Bot")("1:a")
    sent = {"message_id": 1, "date": 1, "chat": {"id": 1, "type": "private"}}
    post = noting(lambda _, request_data, **__: shown(request_data.parameters["text"]), sent)
    find("telegram.request:BaseRequest").post = post
    channel._app = SimpleNamespace(bot=bot)
    channel._wait_for_app = AsyncMock(return_value=channel._app)
    return channel


def slack() -> Any:
    channel = make("slack")
    channel._web_client = find("slack_sdk.web.async_client:AsyncWebClient")("xoxb-1")
    channel._web_client.api_call = noting(lambda _, json: of_slack(json["text"]))
    channel._resolve_target_chat_id = AsyncMock(return_value="D1")
    return channel


def matrix() -> Any:
    def show(_kind: Any, _method: str, _path: str, data: str, *_rest: Any) -> str:
        content = json.loads(data)
        return shown(content["formatted_body"]) if "format" in content else str(content["body"])

    channel = make("matrix", e2eeEnabled=False)
    channel.client = find("nio:AsyncClient")("https://a.test")
    channel.client.access_token = "a"
    channel.client._send = noting(show, SimpleNamespace(event_id="$1"))
    channel._stop_typing_keepalive = AsyncMock()
    return channel


def signal() -> Any:
    channel = make("signal")
    channel._http, channel._stop_typing = object(), AsyncMock()
    channel._send_request = noting(lambda _, params: str(params["message"]), {})
    return channel


def passing_on(name: str, show: Callable[[Any], str]) -> Any:
    """Stands for a channel that hands the text to its service unchanged."""
    return SimpleNamespace(name=name, send=noting(show))


def channels() -> list[Any]:
    text_of: Callable[[Any], str] = find("operator:attrgetter")("content")
    for_cloud, for_sms = find("fleet_whatsapp_cloud:parts_of"), find("fleet_sms:parts_of")
    return [
        *(it() for it in (telegram, slack, matrix, signal)),
        passing_on("discord", lambda it: of_discord(it.content)),
        passing_on("whatsapp", text_of),
        passing_on("email", text_of),
        passing_on("whatsapp_cloud", lambda it: "".join(map(text_of, for_cloud(it)))),
        passing_on("sms", lambda it: "".join(for_sms(find("fleet_formats:for_channel")(it)))),
    ]


async def send(channel: Any, text: str, is_typed: bool = False) -> str:
    about = {find("fleet_controls:BY_PERSON"): is_typed}
    message = find("nanobot.bus.events:OutboundMessage")(channel.name, "1", text, metadata=about)
    read.clear()
    await find("nanobot.channels.manager:ChannelManager")._send_once(None, channel, message)
    return "".join(read)


async def find_faults(channel: Any) -> list[str]:
    faults: list[str] = []
    for _ in range(TEXTS):
        text, pieces = make_text()
        seen = await send(channel, text)
        if not re.search(".*".join(map(re.escape, pieces)), " ".join(seen.split())):
            faults.append(f"the model's {text!r} as {seen!r}")
        text = f"{make_text()[0]} {piece('typed')} {piece('typed')} end"
        seen = await send(channel, text, is_typed=True)
        if seen.split() != text.split():
            faults.append(f"a person's {text!r} as {seen!r}")
    if "* incl. VAT" not in (seen := await send(channel, "Tea costs **4 €***\n\n* incl. VAT")):
        faults.append(f"a footnote as {seen!r}")
    # Markdown must still count as such.
    seen = await send(channel, "### Teas\n1. **Green** costs **2*3 €**, [see](https://shop.test)")
    return faults + [f"marks in {seen!r}"] * bool(re.search(r"\*\*|#|\[", seen))


async def main() -> None:
    os.environ["GATEWAY_BOT"] = json.dumps({"audience": "everyone"})
    for part in ("lean", "guests"):
        find("fleet_tuning:apply")(part)
    faults = {it.name: await find_faults(it) for it in channels()}
    told = [f"{name} shows {min(it, key=len)}, and {len(it) - 1} more" for name, it in faults.items() if it]
    assert not told, "\n".join([f"with FLEET_SEED={SEED}:", *told])


asyncio.run(main())
