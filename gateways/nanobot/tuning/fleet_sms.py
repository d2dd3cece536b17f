"""The channel `sms`: text messages through Twilio, or a carrier with the same API.

The channel answers a webhook after the copy of HOME. Twilio accepts almost every answer at first,
and reports a failure in a later webhook, whose address names the answer. So the bot can mark a
failed answer even after a failover.
"""

import asyncio
import base64
import hmac
import json
import re
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from fleet_books import books
from fleet_formats import for_channel
from fleet_inbox import inbox
from fleet_kinds import describe
from fleet_listener import is_same, listen, web
from fleet_marks import Mark
from fleet_outbox import answer_name, is_text
from fleet_patch import find
from fleet_reports import OPT_OUTS, reports
from fleet_service import (
    SMS,
    Contact,
    Refused,
    Service,
    contacts,
    is_final_status,
    services,
)
from fleet_sessions import BY_OWNER, STOPPED, Json
from fleet_store import fingerprint, warn

ROOT: str = "https://api.twilio.com"
TIMEOUT_S: float = 20
# All attempts of a webhook share 15 s, so a silent voter must not use them up.
REPEATS: str = "#ct=1000&rt=4000&rc=5&rp=all"
TEXT_CHARACTERS_MAX: int = 1600
# Smart encoding may replace any other character, and would turn 1½ into 11/2.
FRAGILE: re.Pattern[str] = re.compile("[^\0-\x7f\xa0£€‘’“”„«»–—…•À-ÖØ-öø-ſ]")
CHECK_PAUSE_S: float = 60
FAILED_CHECK_PAUSE_S: float = 10
SEND_POLL_S: float = 0.1
PROGRESS_MAX: int = 500
# Twilio keeps its own list, and so still refuses a guest whom the bot has forgotten.
STOPPED_MAX: int = 10_000
STOP_WORDS: set[str] = {
    "STOP", "STOPALL", "UNSUBSCRIBE", "CANCEL", "END", "QUIT", "REVOKE", "OPTOUT",
}  # fmt: skip
START_WORDS: set[str] = {"START", "UNSTOP", "YES"}
OPTED_OUT: str = "21610"
# The errors that hit many guests, and that only the account's owner can end.
FAULTS: dict[str, str] = {
    "21408": "the account's geographic permissions lack a guest's country",
    "21606": "the bot's number cannot send SMS",
    "21608": "a trial account writes only to verified numbers",
    "30002": "Twilio has suspended the account",
    "30032": "the toll-free number is not verified",
    "30034": "the number is not registered for A2P 10DLC",
}

Base: Any = find("nanobot.config.schema:Base")
BaseChannel: Any = find("nanobot.channels.base:BaseChannel")


class SmsConfig(Base):  # type: ignore[misc]
    port: int = 0
    token: str = ""
    account: str = ""
    number: str = ""
    webhook_url: str = ""
    api_root: str = ""
    allow_from: tuple[str, ...] = ()


def explain(code: str) -> str:
    return f"{FAULTS[code]} (Twilio's error {code})" if code in FAULTS else f"Twilio's error {code}"


def fault_of(code: str) -> str:
    return explain(code) if code in FAULTS else ""


class TwilioError(Exception):
    """Lacks Twilio's words, because they can quote a guest's number."""

    def __init__(self, status: int, code: str) -> None:
        super().__init__(f"{explain(code)}, HTTP {status}" if code else f"HTTP {status}")
        self.status: int = status
        self.code: str = code


class Sms(Service):
    has_promise = True
    confirms_later = True

    def name_of(self, error: Exception) -> str:
        return str(error) if isinstance(error, TwilioError | Refused) else super().name_of(error)

    def fault_of(self, error: Exception) -> str:
        return fault_of(error.code) if isinstance(error, TwilioError) else ""


def signatures(token: str, url: str, fields: list[tuple[str, str]]) -> list[str]:
    """Twilio signs the public URL, with or without its port, and the sorted fields of the form."""
    parts = urlsplit(url)
    host, _, port = parts.netloc.partition(":")
    form = "".join(name + value for name, value in sorted(set(fields)))
    urls = [parts._replace(netloc=it).geturl() for it in (host, f"{host}:{port or 443}")]
    digests = [hmac.digest(token.strip().encode(), (it + form).encode(), "sha1") for it in urls]
    return [base64.b64encode(it).decode() for it in digests]


def plain_url(url: str) -> str:
    """Drops the parts in which Twilio's address may differ from the bot's."""
    return re.split("[?#]", url)[0].replace(":443/", "/")


def parts_of(text: str) -> list[str]:
    # An emoji takes two characters of an SMS.
    wide = min(sum(it > "\uffff" for it in text), TEXT_CHARACTERS_MAX // 2)
    parts = find("nanobot.utils.helpers:split_message")(text, TEXT_CHARACTERS_MAX - wide)
    return [it for it in parts if it.strip()]


def words_of(form: Json) -> str:
    files = [describe({it: ""}) for name, it in form.items() if name.startswith("MediaContentType")]
    return "\n".join([form.get("Body", ""), *files]).strip() or describe({})


class SmsChannel(BaseChannel):  # type: ignore[misc]
    name: str = SMS

    def __init__(self, config: Json, bus: Any, **named: Any) -> None:
        super().__init__(SmsConfig.model_validate(config), bus, **named)
        services[SMS] = Sms()
        self.client: Any = find("httpx:AsyncClient")(
            base_url=f"{self.config.api_root or ROOT}/2010-04-01/Accounts/{self.config.account}",
            auth=(self.config.account, self.config.token.strip()),
            timeout=TIMEOUT_S,
        )
        # By answer: the number of parts that Twilio has, so that a repeat sends only the rest.
        self.progress: dict[str, int] = {}
        self.sending_to: set[str] = set()
        self.has_warned: bool = False
        self._stopped: list[str] | None = None
        self._running: bool = True

    def stopped(self) -> list[str]:
        """Returns the fingerprints of the guests who have opted out.

        The owner's blocks are another list, because neither side may end the other's decision.
        """
        if self._stopped is None:
            self._stopped = []
            inbox().lists.read(STOPPED, self.load_stopped)
        return self._stopped

    def load_stopped(self, text: str) -> None:
        self._stopped = list(json.loads(text))

    def has_stopped(self, person: str) -> bool:
        return fingerprint(SMS, person) in self.stopped()

    def set_stopped(self, person: str, is_stopped: bool) -> None:
        guest = fingerprint(SMS, person)
        others = [it for it in self.stopped() if it != guest]
        self._stopped = [*others, guest][-STOPPED_MAX:] if is_stopped else others
        inbox().store.write(STOPPED, self._stopped)
        reports().add(OPT_OUTS + guest)

    async def call(self, method: str, path: str, **named: Any) -> Json:
        response = await self.client.request(method, path, **named)
        try:
            reply = dict(response.json())
        except (ValueError, TypeError):
            reply = {}
        if not response.is_success:
            raise TwilioError(response.status_code, str(reply.get("code") or ""))
        return reply

    async def check_login(self) -> Contact:
        wanted = {"PhoneNumber": self.config.number}
        try:
            reply = await self.call("GET", "IncomingPhoneNumbers.json", params=wanted)
            # Twilio also lists the numbers that only contain the stated digits.
            numbers = {it["phone_number"]: it for it in reply["incoming_phone_numbers"]}
        except Exception as error:  # noqa: BLE001
            status = error.status if isinstance(error, TwilioError) else 0
            if status == 401 or is_final_status(status):
                return Contact(f"Twilio refuses token or account ({error})", True)
            return Contact(f"Twilio does not answer: {services[SMS].name_of(error)}")
        if self.config.number not in numbers:
            return Contact(f"the account at Twilio lacks the number {self.config.number}", True)
        self.check_address(numbers[self.config.number].get("sms_url"))
        return Contact()

    def check_address(self, entered: object) -> None:
        """Fails no login, because the owner enters the address after the first apply."""
        own: str = self.config.webhook_url
        # The entered address may hold a password, so the words lack it.
        fault: str = f"the number's webhook at Twilio is not {own}"
        # Another carrier may name no address.
        if isinstance(entered, str) and plain_url(entered) != plain_url(own):
            books[SMS].note_fault(fault)
        elif books[SMS].account_fault() == fault:
            books[SMS].fault = ("", 0)

    async def start(self) -> None:
        self._running = True
        await listen(self.config.port, f"/{SMS}", self.serve)
        while self._running:
            contacts[SMS] = await self.check_login()
            await asyncio.sleep(FAILED_CHECK_PAUSE_S if contacts[SMS].error else CHECK_PAUSE_S)

    async def stop(self) -> None:
        self._running = False

    async def send(self, answer: Any) -> None:
        if not is_text(answer):
            return
        # The results of scheduled jobs come from nanobot's own store, also during a hold.
        await inbox().await_end_of_hold()
        if self.has_stopped(answer.chat_id):
            raise Refused("the guest's STOP")
        parts = parts_of(for_channel(answer))
        if answer.media and not parts:
            raise Refused("a file, which no SMS can carry")
        name = answer_name.get()
        # The name is the time of the answer, so each attempt and each part has the same mark.
        at = int(name) / 1e9 if name.isdecimal() else time.time()
        mark = Mark.of(answer.chat_id, answer.content, at)
        about = mark._asdict() | {"key": answer.metadata.get(BY_OWNER, "")}
        callback = f"{self.config.webhook_url}?{urlencode(about)}{REPEATS}"
        form = {"To": answer.chat_id, "From": self.config.number, "StatusCallback": callback}
        # One curly apostrophe would otherwise more than double the number of paid segments.
        form["SmartEncoded"] = "false" if FRAGILE.search(answer.content) else "true"
        self.sending_to.add(answer.chat_id)
        try:
            for number in range(self.progress.get(name, 0) if name else 0, len(parts)):
                sent = await self.call("POST", "Messages.json", data=form | {"Body": parts[number]})
                books[SMS].sent_since_fault.append(str(sent.get("sid")))
                self.progress[name] = number + 1
                if len(self.progress) > PROGRESS_MAX:
                    del self.progress[next(iter(self.progress))]
        except TwilioError as error:
            # The bot lacks a STOP after a lost webhook, or in the HOME of another cluster.
            if error.code == OPTED_OUT:
                self.set_stopped(answer.chat_id, True)
            raise
        finally:
            self.sending_to.discard(answer.chat_id)

    async def take_status(self, form: Json, about: Mapping[str, str]) -> None:
        chat = form["To"]
        if form["MessageStatus"] not in ("delivered", "failed", "undelivered"):
            return
        has_failed = form["MessageStatus"] != "delivered"
        # A status can overtake the reply to its send. A delivery needs that reply to end a fault.
        while chat in self.sending_to and (has_failed or books[SMS].account_fault()):
            await asyncio.sleep(SEND_POLL_S)
        if not has_failed:
            books[SMS].note_receipt(form["MessageSid"])
            return
        mark = Mark(about["digest"], int(about["length"]), float(about["at"]))
        # Each part of an answer has a status, and the answer counts once.
        key = fingerprint(SMS, mark)
        if key in inbox().store.known:
            return
        outbox = inbox().outbox
        code = form.get("ErrorCode", "unknown")
        outbox.set_unsent([*outbox.unsent, *filter(None, [about.get("key")])])
        outbox.mark_refused(mark)
        outbox.give_up(SMS, chat, f"refused: {explain(code)}")
        books[SMS].refusals.add(chat)
        books[SMS].note_fault(fault_of(code))
        inbox().store.remember(key)

    def take_keyword(self, form: Json, key: str) -> bool:
        """Returns whether a message opts out or in. Twilio answers such a message itself."""
        person = form["From"]
        word = form.get("OptOutType") or form.get("Body", "").strip().upper()
        if word not in STOP_WORDS and not (word in START_WORDS and self.has_stopped(person)):
            return False
        self.set_stopped(person, word in STOP_WORDS)
        inbox().store.remember(key)
        return True

    async def take_message(self, form: Json) -> None:
        person = form["From"]
        about = {"message_id": form["MessageSid"]}
        if form["To"] != self.config.number:
            warn(f"{SMS} ignores a message to another number than that of `number`")
            return
        key = fingerprint(SMS, person, form["MessageSid"])
        # A repeated "yes" must not undo a later STOP, nor a repeated STOP a later START.
        if inbox().knows(key):
            fate = "repeat"
        # Short codes and names belong to machines, with which the bot could chat without end.
        elif not re.fullmatch(r"\+\d+", person) or self.take_keyword(form, key):
            fate = "notice"
        elif self.has_stopped(person):
            fate = "blocked"
        else:
            text = words_of(form)
            await self._handle_message(
                sender_id=person, chat_id=person, content=text, metadata=about, is_dm=True
            )
            return
        books[SMS].take(person, about)
        books[SMS].close(person, fate)

    async def serve(self, request: Any) -> Any:
        fields = parse_qsl((await request.read()).decode(errors="replace"), keep_blank_values=True)
        url = self.config.webhook_url + request.raw_path.removeprefix(f"/{SMS}")
        stated = request.headers.get("x-twilio-signature", "")
        if not any(is_same(stated, it) for it in signatures(self.config.token, url, fields)):
            # Strangers send wrong signatures, too, and must not fill the log.
            if stated and not self.has_warned:
                warn(f"a signature does not fit: Twilio must POST to {self.config.webhook_url}")
                self.has_warned = True
            return web.Response(status=403)
        form = dict(fields)
        try:
            if form.get("MessageStatus", "received") == "received":
                await self.take_message(form)
            else:
                await self.take_status(form, request.query)
        except (KeyError, ValueError):
            # After a 500, the cluster would repeat this request, and later ones would wait.
            warn(f"{SMS} cannot read a webhook: Twilio must POST only the number's messages")
            return web.Response(status=400)
        await inbox().store.copied()
        return web.Response(text="<Response/>", content_type="text/xml")
