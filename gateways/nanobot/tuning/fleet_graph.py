"""Calls Meta's Graph API for one phone number of WhatsApp."""

import asyncio
import mimetypes
from pathlib import Path
from typing import Any

from fleet_listener import signature
from fleet_patch import find
from fleet_service import is_final_status
from fleet_sessions import Json

ROOT: str = "https://graph.facebook.com"
VERSION: str = "v25.0"
TIMEOUT_S: float = 20
FILE_BYTES_MAX: int = 20 << 20
# Meta sends most of these codes with the status 400. The same call can succeed later.
LOGIN_CODES: set[int] = {0, 3, 10, 190, *range(200, 300), 131005}
PASSING_CODES: set[int] = {1, 2, 4, 80007, 130429, 131000, 131016, 131056, 131057, 133004}

# The errors that hit all guests, and that only the account's owner can end.
FAULTS: dict[object, str] = {
    190: "the token has expired: store a system user's token",
    368: "Meta has restricted the account for a breach of its rules",
    131030: "a test number writes only to the recipients that the app lists",
    131031: "Meta has locked the account",
    131037: "the number's display name needs Meta's approval",
    131042: "the account has no working payment method",
    131048: "Meta limits the number, because guests have reported it",
    133010: "the number is not registered for the Cloud API",
    141006: "the account has no working payment method",
}
REASONS: dict[object, str] = FAULTS | {
    130429: "the number sends too fast",
    131026: "the guest cannot get messages from this number",
    131047: "the guest has not written for 24 hours",
    132000: "the template needs another number of values",
    132001: "the template does not exist in this language",
}


def explain(code: object, otherwise: str = "") -> str:
    words = REASONS.get(code, otherwise)
    return f"{words} (Meta's error {code})" if words else f"Meta's error {code}"


def fault_of(code: object) -> str:
    return explain(code) if code in FAULTS else ""


class GraphError(Exception):
    """Lacks Meta's words, because they can quote a token or a guest."""

    def __init__(self, status: int, code: object) -> None:
        super().__init__(f"{explain(code)}, HTTP {status}")
        self.code: object = code
        self.is_about_login: bool = status == 401 or code in LOGIN_CODES
        self.is_final: bool = is_final_status(status) and code not in LOGIN_CODES | PASSING_CODES


def envelope(person: str, kind: str, content: Json) -> Json:
    """A guest who hides the number has an id such as `US.1349`."""
    address = {"to" if person.isdecimal() else "recipient": person}
    fixed = {"messaging_product": "whatsapp", "recipient_type": "individual"}
    return {**fixed, **address, "type": kind, kind: content}


def template_of(wish: Json) -> Json:
    values = [{"type": "text", "text": it} for it in wish["values"]]
    body = {"components": [{"type": "body", "parameters": values}]} if values else {}
    return {"name": wish["name"], "language": {"code": wish["language"]}, **body}


class Graph:
    def __init__(self, config: Any) -> None:
        token = config.token.strip()
        self.account: str = config.account
        # With this proof, a wrong secret fails at once, and not only at the first webhook.
        self.proof: Json = {"appsecret_proof": signature(config.app_secret, token.encode())}
        self.client: Any = find("httpx:AsyncClient")(
            base_url=f"{config.api_root.rstrip('/') or ROOT}/{VERSION}",
            headers={"Authorization": f"Bearer {token}"},
            timeout=TIMEOUT_S,
        )

    async def call(self, method: str, path: str, fields: str = "", **named: Any) -> Json:
        params = self.proof | ({"fields": fields} if fields else {})
        response = await self.client.request(method, path, params=params, **named)
        try:
            reply = dict(response.json())
        except ValueError:
            raise GraphError(response.status_code, None) from None
        if not response.is_success:
            raise GraphError(response.status_code, reply.get("error", {}).get("code"))
        return reply

    async def send(self, message: Json) -> str:
        reply = await self.call("POST", f"{self.account}/messages", json=message)
        return str(reply["messages"][0]["id"])

    async def show_typing(self, message_id: str) -> None:
        """Also marks the message as read. The sign ends with the answer, or after 25 s."""
        mark = {"messaging_product": "whatsapp", "status": "read", "message_id": message_id}
        sign = {"typing_indicator": {"type": "text"}}
        await self.call("POST", f"{self.account}/messages", json=mark | sign)

    async def why_blocked(self) -> str:
        """Returns an empty text unless Meta says that the number cannot send."""
        health = (await self.call("GET", self.account, "health_status"))["health_status"]
        blocked = [it for it in health["entities"] if it["can_send_message"] == "BLOCKED"]
        codes = [error["error_code"] for it in blocked for error in it.get("errors", [])]
        # The list also has the errors of calls, which a bot does not take.
        code = next((it for it in codes if it in FAULTS), codes[0] if codes else None)
        return explain(code, "Meta blocks the number's messages") if blocked else ""

    async def upload(self, path: Path) -> tuple[str, Json]:
        """Returns the kind and the content of a message with a file."""
        media_type = mimetypes.guess_type(path)[0] or "text/plain"
        files = {"file": (path.name, await asyncio.to_thread(path.read_bytes), media_type)}
        fields = {"messaging_product": "whatsapp", "type": media_type}
        reply = await self.call("POST", f"{self.account}/media", data=fields, files=files)
        if media_type in ("image/jpeg", "image/png"):
            return "image", {"id": reply["id"]}
        return "document", {"id": reply["id"], "filename": path.name}

    async def download(self, media: str) -> bytes:
        data = bytearray()
        async with self.client.stream("GET", (await self.call("GET", media))["url"]) as response:
            if not response.is_success:
                raise GraphError(response.status_code, None)
            async for part in response.aiter_bytes():
                data += part
                if len(data) > FILE_BYTES_MAX:
                    raise GraphError(413, None)
        return bytes(data)
