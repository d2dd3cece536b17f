"""The channel `whatsapp_cloud`: WhatsApp through Meta's Cloud API.

Meta repeats a webhook until it gets 200, which this channel sends after the copy of HOME. Meta
also accepts almost every answer at first, and reports a failure in a later webhook.
"""

import asyncio
import json
import mimetypes
import re
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from fleet_books import books
from fleet_echoes import take_echo
from fleet_formats import for_channel
from fleet_graph import (
    PASSING_CODES,
    Graph,
    GraphError,
    envelope,
    explain,
    fault_of,
    template_of,
)
from fleet_identities import follow_change, meet
from fleet_inbox import inbox
from fleet_kinds import NOTES, describe, with_notes
from fleet_listener import is_same, listen, signature, web
from fleet_marks import Mark
from fleet_outbox import answer_name, is_text
from fleet_patch import find
from fleet_people import address_of, holders, name_of
from fleet_quotes import quotes
from fleet_service import CLOUD, Contact, Service, contacts, services
from fleet_sessions import BY_OWNER, DATA, Json, guest_id
from fleet_store import fingerprint, warn
from fleet_uploads import note_name

TEXT_CHARACTERS_MAX: int = 4096
FILE_KINDS: tuple[str, ...] = ("image", "audio", "video", "document", "sticker")
NOTICES: tuple[str, ...] = ("reaction", "system", "revoke")
CHECK_PAUSE_S: float = 60
FAILED_CHECK_PAUSE_S: float = 10
DOWNLOAD_PAUSES_S: tuple[float, ...] = (0, 1, 3)
SEND_POLL_S: float = 0.1
REMEMBERED_MAX: int = 500
RESENDS_MAX: int = 3
# In the metadata of a part: the mark of its whole answer, as the session has it.
WHOLE: str = "_fleet_whole"

Base: Any = find("nanobot.config.schema:Base")
BaseChannel: Any = find("nanobot.channels.base:BaseChannel")


class CloudConfig(Base):  # type: ignore[misc]
    port: int = 0
    token: str = ""
    account: str = ""
    app_secret: str = ""
    verify_token: str = ""
    api_root: str = ""
    allow_from: tuple[str, ...] = ()


class Cloud(Service):
    has_promise = True
    confirms_later = True

    def is_final(self, error: Exception) -> bool:
        return isinstance(error, GraphError) and error.is_final

    def name_of(self, error: Exception) -> str:
        return str(error) if isinstance(error, GraphError) else super().name_of(error)

    def fault_of(self, error: Exception) -> str:
        return fault_of(error.code) if isinstance(error, GraphError) else ""

    async def show_typing(self, channel: Any, asked: Any) -> None:
        await channel.graph.show_typing(asked.metadata["message_id"])


def remember(table: Json, key: str, value: object) -> None:
    table[key] = value
    if len(table) > REMEMBERED_MAX:
        del table[next(iter(table))]


def words_of(message: Json) -> str:
    kind = message.get("type", "message")
    if kind == "edit":
        return f"{NOTES['edit']} {words_of(message[kind].get('message', {}))}"
    if form := message.get("interactive", {}).get("nfm_reply"):
        with suppress(ValueError, KeyError):
            values = json.loads(form["response_json"])
            # This key is for the shop's server, and no guest sees it.
            values.pop("flow_token", None)
            return describe({"form": {"value": json.dumps(values, ensure_ascii=False)}})
    is_text = kind == "text" and message.get(kind, {}).get("body", "").strip()
    return str(message[kind]["body"]) if is_text else describe({kind: message.get(kind, "")})


async def pointers_of(message: Json, person: str) -> Json:
    context = message.get("context", {})
    product = context.get("referred_product")
    is_quote = "id" in context and not product
    quote = is_quote and {"text": await quotes().words_of(person, context["id"])}
    return {"quote": quote, "product": product, "advertisement": message.get("referral")}


def parts_of(answer: Any) -> list[Any]:
    if WHOLE in answer.metadata:
        return [answer]
    mark = Mark.of(answer.chat_id, answer.content, time.time())
    answer = replace(answer, content=for_channel(answer))
    answer.metadata = answer.metadata | {WHOLE: mark}
    if answer.metadata.get("template"):
        return [answer]
    # Meta's documents leave open whether an emoji counts twice.
    wide = min(sum(it > "\uffff" for it in answer.content), TEXT_CHARACTERS_MAX // 2)
    texts = find("nanobot.utils.helpers:split_message")(answer.content, TEXT_CHARACTERS_MAX - wide)
    files = [replace(answer, content="", media=[it]) for it in answer.media]
    return [replace(answer, content=it, media=[]) for it in texts if it.strip()] + files


class CloudChannel(BaseChannel):  # type: ignore[misc]
    name: str = CLOUD

    def __init__(self, config: Json, bus: Any, **named: Any) -> None:
        super().__init__(CloudConfig.model_validate(config), bus, **named)
        services[CLOUD] = Cloud()
        self.graph: Graph = Graph(self.config)
        # By answer: the number of parts that Meta has, so that a repeat sends only the rest.
        self.progress: dict[str, int] = {}
        # By Meta's id: the parts whose status is open.
        self.unconfirmed: Json = {}
        self.sending_to: set[str] = set()
        # Meta's last verdict on the number, if an answer has arrived in spite of it.
        self.disproved: str = ""
        self.verdict: str = ""
        self._running: bool = True

    async def check_login(self) -> Contact:
        try:
            await self.graph.call("GET", self.config.account)
        except Exception as error:  # noqa: BLE001
            if isinstance(error, GraphError) and (error.is_about_login or error.is_final):
                return Contact(f"Meta refuses token, app_secret or account ({error})", True)
            return Contact(f"Meta does not answer: {services[CLOUD].name_of(error)}")
        return Contact()

    async def check_health(self) -> None:
        # A token may lack the right to this field.
        with suppress(Exception):
            self.verdict = await self.graph.why_blocked()
            if self.verdict != self.disproved:
                books[CLOUD].note_fault(self.verdict)

    async def start(self) -> None:
        self._running = True
        await listen(self.config.port, f"/{CLOUD}", self.serve)
        while self._running:
            contacts[CLOUD] = await self.check_login()
            await self.check_health()
            await asyncio.sleep(FAILED_CHECK_PAUSE_S if contacts[CLOUD].error else CHECK_PAUSE_S)

    async def stop(self) -> None:
        self._running = False

    async def send_part(self, part: Any) -> None:
        address = address_of(part.chat_id)
        if wish := part.metadata.get("template"):
            message = envelope(address, "template", template_of(wish))
        elif part.media:
            message = envelope(address, *await self.graph.upload(Path(part.media[0])))
        else:
            message = envelope(address, "text", {"body": part.content})
        # A status repeats this field, even after a failover.
        if key := part.metadata.get(BY_OWNER):
            message["biz_opaque_callback_data"] = key
        name = await self.graph.send(message)
        books[CLOUD].sent_since_fault.append(name)
        remember(self.unconfirmed, name, part)
        quotes().note(name, Mark(*part.metadata[WHOLE]))

    async def send(self, answer: Any) -> None:
        name = answer_name.get()
        parts = parts_of(answer) if is_text(answer) else []
        self.sending_to.add(answer.chat_id)
        try:
            for number in range(self.progress.get(name, 0) if name else 0, len(parts)):
                await self.send_part(parts[number])
                remember(self.progress, name, number + 1)
        finally:
            self.sending_to.discard(answer.chat_id)

    async def take_status(self, status: Json) -> None:
        ids = [str(status.get(it) or "") for it in ("recipient_id", "recipient_user_id")]
        chat = next(iter(holders(CLOUD, *ids)), name_of(CLOUD, ids[0] or ids[1]))
        key = fingerprint(CLOUD, status["id"])
        if status["status"] not in ("delivered", "read", "failed"):
            return
        has_failed = status["status"] == "failed"
        # A status can overtake the reply to its send. A delivery needs that reply to end a fault.
        while chat in self.sending_to and (has_failed or books[CLOUD].account_fault()):
            await asyncio.sleep(SEND_POLL_S)
        if not has_failed:
            self.unconfirmed.pop(status["id"], None)
            if books[CLOUD].note_receipt(status["id"]):
                self.disproved = self.verdict
            return
        if key in inbox().store.known:
            return
        outbox = inbox().outbox
        code = (status.get("errors") or [{}])[0].get("code")
        keys = list(filter(None, [status.get("biz_opaque_callback_data")]))
        outbox.set_unsent([*outbox.unsent, *keys])
        part = self.unconfirmed.pop(status["id"], None)
        resends = part.metadata.get("resends", 0) if part else RESENDS_MAX
        if code in PASSING_CODES and resends < RESENDS_MAX:
            outbox.add_answer(replace(part, metadata=part.metadata | {"resends": resends + 1}), keys)
        else:
            books[CLOUD].refusals.add(chat)
            books[CLOUD].note_fault(fault_of(code))
            if mark := quotes().mark_of(status["id"]):
                outbox.mark_refused(mark)
            outbox.give_up(CLOUD, chat, f"refused: {explain(code)}")
        inbox().store.remember(key)

    async def fetch(self, file: Json, key: str) -> list[str]:
        """Returns nothing after a failure, because the guest must still get an answer."""
        media_type = file.get("mime_type", "").partition(";")[0]
        # A node may lack a table of types.
        ending = mimetypes.guess_extension(media_type) or f".{media_type.partition('/')[2]}"
        name = re.sub(r"[^\w.-]", "_", file.get("filename") or f"file{ending}")[-50:]
        path = DATA / "media" / CLOUD / f"{key}-{name}"
        for pause_s in DOWNLOAD_PAUSES_S:
            await asyncio.sleep(pause_s)
            try:
                path.parent.mkdir(parents=True, exist_ok=True)
                await asyncio.to_thread(path.write_bytes, await self.graph.download(file["id"]))
                return [str(path)]
            except Exception as error:  # noqa: BLE001
                warn(f"a file from WhatsApp is missing: {services[CLOUD].name_of(error)}")
                if services[CLOUD].is_final(error):
                    break
        return []

    async def take_message(self, message: Json, senders: list[Json]) -> None:
        change = message.get("system", {})
        stated = message.get("from") or change.get("previous_user_id") or message["from_user_id"]
        sender = next((it for it in senders if stated in (it.get("wa_id"), it.get("user_id"))), {})
        user_id = change.get("previous_user_id") or message.get("from_user_id")
        # After a change, the earlier number may belong to another guest.
        is_changed = fingerprint(CLOUD, message["id"]) in inbox().store.known
        person = stated
        if "group_id" not in message and not is_changed:
            own_id = user_id or sender.get("user_id", "")
            person = await meet(CLOUD, message.get("from", ""), own_id)
        about = {"message_id": message["id"], "first_name": sender.get("profile", {}).get("name")}
        key = fingerprint(CLOUD, person, message["id"])
        kind = message.get("type", "")
        if kind in NOTICES or "group_id" in message:
            if (change.get("wa_id") or change.get("user_id")) and not is_changed:
                await follow_change(person, change.get("wa_id", ""), change.get("user_id", ""))
                inbox().store.remember(fingerprint(CLOUD, message["id"]))
            books[CLOUD].take(person, about)
            books[CLOUD].close(person, "notice" if kind in NOTICES else "group")
            return
        text = words_of(message)
        files: list[str] = []
        if kind in FILE_KINDS and not inbox().knows(key) and self.is_allowed(person):
            files = await self.fetch(message[kind], key)
            note_name(message[kind].get("filename"), CLOUD, message["id"])
            caption = message[kind].get("caption") or f"[{kind}]"
            text = caption if files else f"{text} [its file{NOTES['unseen']}]"
        if self.is_allowed(person):
            quoted = Mark.of(person, text, time.time())
            text = with_notes(text, await pointers_of(message, person))
            quotes().note(message["id"], quoted)
        await self._handle_message(
            sender_id=person, chat_id=person, content=text, media=files, metadata=about, is_dm=True
        )

    async def take_echo(self, echo: Json) -> None:
        if echo.get("type") in NOTICES or "group_id" in echo:
            return
        number = str(echo.get("to") or "").removeprefix("+")
        user_id = echo.get("to_user_id", "") if number else echo["to_user_id"]
        person = await meet(CLOUD, number, user_id)
        new = {f"{CLOUD}:{person}": guest_id(CLOUD, person)} if self.is_allowed(person) else {}
        await take_echo(CLOUD, {person}, echo["id"], words_of(echo), new)
        quotes().note(echo["id"], Mark.of(person, words_of(echo), time.time()))

    async def take_change(self, value: Json) -> None:
        # An app gets the events of all its numbers.
        if value.get("metadata", {}).get("phone_number_id") != self.config.account:
            if "messages" in value:
                warn(f"{CLOUD} ignores a message to another number than that of `account`")
            return
        for message in value.get("messages", []):
            try:
                await self.take_message(message, value.get("contacts", []))
            except (KeyError, TypeError, AttributeError):
                # Meta would repeat the whole webhook for a week.
                books[CLOUD].take("", {})
                books[CLOUD].close("", "unexplained")
        for status in value.get("statuses", []):
            await self.take_status(status)
        for echo in value.get("message_echoes", []):
            try:
                await self.take_echo(echo)
            except (KeyError, TypeError, AttributeError):
                warn(f"{CLOUD} cannot read an answer that the owner has sent from the app")
        for error in value.get("errors", []):
            words = explain(error.get("code"), "Meta reports a fault of the app or the account")
            warn(f"{CLOUD}: {words}")
            books[CLOUD].note_fault(words)

    async def serve(self, request: Any) -> Any:
        if request.method == "GET":
            if is_same(request.query.get("hub.verify_token", ""), self.config.verify_token.strip()):
                return web.Response(text=request.query.get("hub.challenge", ""))
            return web.Response(status=403, text="This is not the bot's verify_token.")
        body = await request.read()
        expected = f"sha256={signature(self.config.app_secret, body)}"
        if not is_same(request.headers.get("x-hub-signature-256", ""), expected):
            return web.Response(status=401)
        for entry in json.loads(body).get("entry", []):
            for change in entry.get("changes", []):
                await self.take_change(change.get("value", {}))
        await inbox().store.copied()
        return web.Response()
