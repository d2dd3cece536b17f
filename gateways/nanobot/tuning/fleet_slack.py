"""Lets Slack's channel read each direct message, and take webhooks.

Webhooks wait while the bot is away. A socket's events do not.
"""

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from fleet_books import books
from fleet_bot import BOT
from fleet_inbox import inbox
from fleet_kinds import NOTES, describe
from fleet_listener import is_same, listen, signature, web
from fleet_patch import Function, find, replaces, require_attributes
from fleet_service import Contact, Service, contacts, services
from fleet_sessions import DATA, Json
from fleet_store import fingerprint, warn

CHANNEL: str = "nanobot.channels.slack.runtime:SlackChannel"
SOCKET: str = "slack_sdk.socket_mode.async_client:AsyncBaseSocketModeClient"
ROOT: str = "https://slack.com"
CHECK_PAUSE_S: float = 60
FAILED_CHECK_PAUSE_S: float = 5
LOGIN_ERRORS: set[str] = {"invalid_auth", "account_inactive", "token_revoked", "token_expired"}
WRONG_SECRET: str = "a webhook has a wrong signature: compare app_secret with the signing secret"
FAULTS: dict[str, str] = {
    "missing_scope": "the app lacks a scope such as chat:write: add it, and install the app again",
    "messages_tab_disabled": "the app's Messages tab is off: switch it on under App Home",
    "not_allowed_token_type": "the token is no bot token, which begins with xoxb-",
}
# The subtypes of a message that a person has written.
WRITTEN: tuple[str | None, ...] = (None, "file_share", "thread_broadcast", "me_message")


class Slack(Service):
    def name_of(self, error: Exception) -> str:
        reply = getattr(getattr(error, "response", None), "data", None)
        return str(reply.get("error")) if isinstance(reply, dict) else super().name_of(error)

    def fault_of(self, error: Exception) -> str:
        name = self.name_of(error)
        return f"{FAULTS[name]} (Slack's error {name})" if name in FAULTS else ""


def make_readable(event: Json, bot: str) -> bool:
    """Gives an event a form that nanobot reads. Returns False for a notice."""
    if event.get("subtype") == "message_changed":
        # Slack also reports the preview of a link as a change.
        text = event["message"].get("text")
        if text == event.get("previous_message", {}).get("text", text):
            return False
        event |= {"text": f"{NOTES['edit']} {text}", "thread_ts": event["message"].get("thread_ts")}
    elif event.get("subtype") not in WRITTEN:
        return False
    event.pop("subtype", None)
    text = event.get("text") or ""
    # nanobot would wait for `app_mention`, which Slack never sends in a direct chat.
    text = text.replace(f"<@{bot}>", "").strip()
    if shown := event.get("attachments"):
        text = f"{text}\n{describe({'attachment': shown})}".strip()
    event["text"] = text or ("" if event.get("files") else "[a mention without words]")
    return True


@contextmanager
def counting(channel: Any, event: Json) -> Iterator[None]:
    """Counts a message for the bot before nanobot can drop it."""
    chat = str(event.get("channel"))
    # Not every event states its kind of chat.
    if chat.startswith("D"):
        event.setdefault("channel_type", "im")
    is_direct = event.get("type") == "message" and event.get("channel_type") == "im"
    written = event.get("message", event)
    sender = written.get("user")
    is_own = sender == channel._bot_user_id
    if is_own or not (is_direct or event.get("type") == "app_mention"):
        yield
        return
    event["user"] = sender
    fate = "unexplained" if is_direct else "group"
    if not make_readable(event, channel._bot_user_id) or not sender:
        fate = "notice"
    # The channel passes a stranger's direct message on without its id.
    if fate != "unexplained" or channel.is_allowed(sender):
        books["slack"].arrive(chat, event.get("ts"))
    try:
        yield
    finally:
        books["slack"].close_unless_taken(chat, event.get("ts"), fate)


def gated(channel: Any, event: Json) -> Any:
    has_gate: bool = "slack" in BOT.groups and event.get("channel_type") != "im"
    return find("fleet_mentions:gate_slack")(channel, event) if has_gate else nullcontext()


class Webhooks:
    """Stands in for the socket of nanobot's channel."""

    def __init__(self, channel: Any, config: dict[str, Any]) -> None:
        self.channel: Any = channel
        self.config: dict[str, Any] = config
        # Exists once this secret has matched a signature. No call to Slack can try the secret.
        self.proof: Path = DATA / "inbox/slack" / fingerprint(config["signingSecret"])
        self.has_mismatch: bool = False

    def judge_secret(self) -> Contact:
        """Strangers send wrong signatures, too, and must not take a working channel down."""
        is_wrong = self.has_mismatch and not self.proof.exists()
        return Contact(WRONG_SECRET, True) if is_wrong else Contact()

    async def send_socket_mode_response(self, _response: object) -> None:
        """The channel acknowledges too early. The status of the webhook does so in its place."""

    async def serve(self, request: Any) -> Any:
        body = await request.read()
        # A webhook may have waited in the cluster, so the inbox drops repeats of any age.
        signed = f"v0:{request.headers.get('x-slack-request-timestamp')}:".encode(errors="replace")
        expected = f"v0={signature(self.config['signingSecret'], signed + body)}"
        if not is_same(request.headers.get("x-slack-signature", ""), expected):
            if "x-slack-signature" in request.headers and not self.has_mismatch:
                warn(f"slack: {WRONG_SECRET}")
                self.has_mismatch = True
                contacts["slack"] = await self.check_login()
            return web.Response(status=401)
        if not self.proof.exists():
            inbox().store.write(self.proof, None)
        # Without its own id, the bot would answer itself.
        if not self.channel._bot_user_id:
            return web.Response(status=503)
        payload = json.loads(body)
        event = payload.get("event", {})
        if not inbox().knows(fingerprint("slack", event.get("channel"), event.get("ts"))):
            passed = SimpleNamespace(type="events_api", envelope_id="", payload=payload)
            with counting(self.channel, event), gated(self.channel, event):
                await self.channel._on_socket_request(self, passed)
        await inbox().store.copied()
        return web.Response(text=payload.get("challenge", ""))

    async def check_login(self) -> Contact:
        try:
            self.channel._bot_user_id = (await self.channel._web_client.auth_test())["user_id"]
        except Exception as error:  # noqa: BLE001
            name = services["slack"].name_of(error)
            return Contact(f"auth.test failed: {name}", name in LOGIN_ERRORS)
        return self.judge_secret()

    async def run(self) -> None:
        channel = self.channel
        url = f"{self.config.get('apiRoot', '').rstrip('/') or ROOT}/api/"
        make = find("slack_sdk.web.async_client:AsyncWebClient")
        channel._web_client = make(channel.config.bot_token, url, proxy=channel._proxy)
        channel._running = services["slack"].has_promise = True
        while channel.is_running:
            contact = await self.check_login()
            await listen(self.config["port"], "/slack", self.serve)
            contacts["slack"] = contact
            await asyncio.sleep(FAILED_CHECK_PAUSE_S if contact.error else CHECK_PAUSE_S)


def take_webhooks() -> None:
    require_attributes(CHANNEL, "_web_client", "_bot_user_id", "_proxy")
    find(f"{CHANNEL}._on_socket_request")
    services["slack"] = Slack()

    @replaces(SOCKET, "run_message_listeners")
    async def listen_to_socket(original: Function, client: Any, sent: Json, raw: str) -> None:
        event = sent.get("payload", {}).get("event", {})
        channel = inbox().manager.get_channel("slack")
        with counting(channel, event), gated(channel, event):
            await original(client, sent, raw)

    @replaces(CHANNEL, "__init__")
    def make(original: Function, channel: Any, config: Any, bus: Any) -> None:
        original(channel, config, bus)
        if isinstance(config, dict) and config.get("signingSecret"):
            channel.start = Webhooks(channel, config).run
