"""The channel `web`, which keeps each visitor's chat in HOME. `crates/platform/page/src/chat` calls it."""

import asyncio
import json
import uuid
from collections import deque
from contextlib import suppress
from typing import Any

import fleet_share
import fleet_visitors
from fleet_admission import counts, today, why_refused
from fleet_books import books
from fleet_bot import BOT
from fleet_controls import BY_PERSON, controls
from fleet_inbox import OWN_CHANNEL, inbox
from fleet_listener import listen, web
from fleet_outbox import answer_name, is_text
from fleet_patch import find
from fleet_service import WEB, Contact, Refused, contacts, services
from fleet_sessions import Json, web_chat_path
from fleet_store import fingerprint, read_patiently

MESSAGES_MAX: int = 200
CHAT_BYTES_MAX: int = 500_000
TEXT_CHARACTERS_MAX: int = 40_000
CHANGES_MAX: int = 200
NEWS_WAIT_S: float = 3
# A guest may use a fifth of a budget, so all visitors together get half.
SHARES_OF_GUESTS: float = 2.5
# The node would take a copy of HOME before it passes a 2xx on. It reads only the body.
STATUS_WITHOUT_COPY: int = 409

Base: Any = find("nanobot.config.schema:Base")
BaseChannel: Any = find("nanobot.channels.base:BaseChannel")


class WebConfig(Base):  # type: ignore[misc]
    port: int = 0
    origins: tuple[str, ...] = ()
    allow_from: tuple[str, ...] = ()


def read_chat(visitor: str) -> list[Json]:
    path = web_chat_path(f"{WEB}:{visitor}")
    with inbox().store.dropping_if_damaged(path):
        return list(json.loads(read_patiently(path)))
    return []


def is_share_spent() -> bool:
    """Anonymous visitors must not silence the bot on its other channels."""
    if counts().day != today() or inbox().manager.channels.keys() <= {WEB, OWN_CHANNEL}:
        return False
    used: dict[str, int] = counts().tokens.get(WEB, {})
    return fleet_share.is_spent({kind: int(it / SHARES_OF_GUESTS) for kind, it in used.items()})


class WebChannel(BaseChannel):  # type: ignore[misc]
    name: str = WEB

    def __init__(self, config: Json, bus: Any, **named: Any) -> None:
        super().__init__(WebConfig.model_validate(config), bus, **named)
        services[WEB].has_promise = True
        self.run: str = uuid.uuid4().hex
        self.count: int = 0
        self.visitors: deque[str] = deque(maxlen=CHANGES_MAX)
        self.changed: asyncio.Event = asyncio.Event()
        self.active: set[tuple[str, str]] = set()
        self._running: bool = True

    async def start(self) -> None:
        await listen(self.config.port, "/chat", self.serve)
        contacts[WEB] = Contact()

    async def stop(self) -> None:
        """Keeps running, because an answer needs only HOME."""

    def position(self) -> str:
        return f"{self.run} {self.count}"

    async def append(self, visitor: str, message: Json) -> None:
        # With this lock, no write brings an erased chat back.
        async with controls().lock:
            await inbox().store.written()
            chat = read_chat(visitor)
            if not chat and not message["own"]:
                raise Refused
            if all(it["id"] != message["id"] for it in chat):
                chat.append(message)
            while len(chat) > MESSAGES_MAX or len(json.dumps(chat)) > CHAT_BYTES_MAX:
                del chat[0]
            inbox().store.write(web_chat_path(f"{WEB}:{visitor}"), chat)
        await inbox().store.written()
        self.note_change(visitor)

    def note_change(self, visitor: str) -> None:
        self.count += 1
        self.visitors.append(visitor)
        self.changed.set()
        self.changed.clear()

    def note_activities(self) -> None:
        """Runs at each read and each request for news, so that no change needs a hook."""
        active = fleet_visitors.activities()
        for visitor in {it[0] for it in active ^ self.active}:
            self.note_change(visitor)
        self.active = active

    async def send(self, message: Any) -> None:
        if is_text(message) and (text := message.content[:TEXT_CHARACTERS_MAX]):
            name = answer_name.get() or uuid.uuid4().hex
            entry = {"id": name, "text": text, "own": False}
            if message.metadata.get(BY_PERSON):
                entry["is_by_person"] = True
            # The page shows the notice in its own place, and does not count it as an answer.
            elif text == BOT.notice:
                entry["is_notice"] = True
            await self.append(message.chat_id, entry)

    def why_closed(self, visitor: str, is_admitted: bool) -> str:
        """Also notes a visitor who meets a limit that others have used up."""
        if reason := why_refused(self, visitor):
            return reason
        if not is_admitted:
            why = "too many new ones have come within an hour, perhaps from a proxy's address"
        elif f"{WEB}:{visitor}" not in controls().taken_over and is_share_spent():
            why = "they have spent their share of the budget: raise the budget"
        else:
            return ""
        books[WEB].turn_away(visitor, why)
        return "limit"

    async def write(self, request: Json) -> Json:
        visitor = request["visitor"]
        chat = read_chat(visitor)
        if not chat and "is_admitted" not in request:
            return {"is_unknown": True}
        about = {"message_id": request["id"]}
        message = next((it for it in chat if it["id"] == request["id"]), None)
        if not message:
            if reason := self.why_closed(visitor, bool(chat) or request["is_admitted"]):
                books[WEB].take(visitor, about)
                books[WEB].close(visitor, reason)
                return {"is_stored": False, "is_final": reason == "blocked"}
            message = {"id": request["id"], "text": request["text"], "own": True}
            await self.append(visitor, message)
        # A repeat goes to the inbox, too, because a crash may have come between the two writes.
        await self._handle_message(
            sender_id=visitor, chat_id=visitor, content=message["text"], metadata=about
        )
        await inbox().store.copied()
        return {"is_stored": True}

    async def read(self, request: Json) -> Json:
        chat = read_chat(request["visitor"])
        self.note_activities()
        state = fleet_visitors.state_of(request["visitor"], chat, self.active)
        version = fingerprint([it["id"] for it in chat], state)
        if chat and version == request["version"]:
            return {"unchanged_at": self.position()}
        return {"version": version, "messages": chat, "state": state}

    async def contact(self, request: Json) -> Json:
        if is_stored := await fleet_visitors.keep_contact(request["visitor"], request["contact"]):
            self.note_change(request["visitor"])
        return {"is_stored": is_stored, "is_final": not is_stored}

    async def news(self, request: Json) -> Json:
        self.note_activities()
        if request["position"] == self.position():
            with suppress(TimeoutError):
                async with asyncio.timeout(NEWS_WAIT_S):
                    await self.changed.wait()
        return {"run": self.run, "count": self.count, "visitors": list(self.visitors)}

    async def about(self, _request: Json) -> Json:
        look = {key: BOT.web.get(key, "") for key in ("title", "color", "greeting")}
        return {"origins": self.config.origins, "look": look | {"notice": BOT.notice}}

    async def serve(self, request: Any) -> Any:
        # Nodes remove this header from webhooks, whose senders could name any visitor.
        if "x-forwarded-by" not in request.headers:
            return web.Response(status=404)
        body = await request.json()
        methods = (self.write, self.read, self.contact, self.news, self.about)
        operations = {it.__name__: it for it in methods}
        return web.json_response(await operations[body["op"]](body), status=STATUS_WITHOUT_COPY)
