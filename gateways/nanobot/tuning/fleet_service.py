"""What the inbox and `/health` must know about a chat service."""

import os
from collections import defaultdict
from typing import Any, NamedTuple

from fleet_rules import RULES

# The module `fleet_NAME` of each of these channels has the functions `watch` and `guard`.
WATCHED: tuple[str, ...] = ("telegram", "matrix", "email")
WEB: str = "web"
CLOUD: str = "whatsapp_cloud"
SMS: str = "sms"
# The channels that the tuning adds, each with its class in the module `fleet_NAME`.
ADDED: dict[str, str] = {WEB: "WebChannel", CLOUD: "CloudChannel", SMS: "SmsChannel"}
STOPS_WHEN_IDLE: bool = os.environ.get("FLEET_IDLE") == "stop"


class Contact(NamedTuple):
    """The outcome of a call that proves a connection."""

    error: str = ""
    is_login_refused: bool = False


# The last contact of each watched channel.
contacts: dict[str, Contact] = {}


def is_final_status(status: object) -> bool:
    """Returns whether an HTTP status refuses a message for good. A new token can end a 401."""
    passing = RULES["outbox"]["passing_statuses"]
    return isinstance(status, int) and 400 <= status < 500 and status not in passing


class Refused(Exception):
    """A service has refused a message for good."""


class Service:
    """A service whose library acknowledges messages by itself, before the inbox has them."""

    has_promise: bool = False
    # True if the service may still refuse an answer that it has accepted.
    confirms_later: bool = False

    def account_id(self) -> str:
        """Names the bot's account, if the service numbers the messages of each account apart."""
        return ""

    def name_of(self, error: Exception) -> str:
        """The words of an error may contain a token."""
        return type(error).__name__

    def fault_of(self, _error: Exception) -> str:
        """Returns words for an error that only the account's owner can end."""
        return ""

    async def show_typing(self, _channel: Any, _asked: Any) -> None:
        """Shows that the bot writes, where nanobot's channel does not."""

    def is_final(self, error: Exception) -> bool:
        """Returns whether the same send would fail again."""
        response = getattr(error, "response", None)
        # Slack reports most errors with the status 200.
        if isinstance(reply := getattr(response, "data", None), dict):
            return reply.get("error") in RULES["outbox"]["slack_refusals"]
        return is_final_status(getattr(error, "status", getattr(response, "status_code", None)))

    def demanded_pause_s(self, _error: Exception) -> float:
        return 0

    def resume(self, _channel: Any, _message: Any) -> None:
        """Tells a channel what the previous process knew about a stored message."""

    def unreadable(self) -> list[float]:
        """Returns the times of arrival of the messages that the bot cannot decrypt."""
        return []

    def arriving(self) -> list[float]:
        """Returns the times of arrival of the messages that the channel has not passed on."""
        return []


services: defaultdict[str, Service] = defaultdict(Service)
