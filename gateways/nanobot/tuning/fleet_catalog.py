"""Lets the node list and call a gateway's tools through the WebSocket, for `agent tools`."""

from typing import Any

import fleet_inbox
from fleet_inbox import OWN_CHANNEL, inbox
from fleet_patch import Function, find, replaces
from fleet_persons import CHANNEL

CONTEXT: str = "nanobot.agent.tools.context"


async def invoke(request: Any) -> Any:
    chat = request.get("chat_id") or "tools"
    session = f"{OWN_CHANNEL}:{chat}"
    make = find(f"{CONTEXT}:RequestContext")
    with find(f"{CONTEXT}:request_context")(
        make(OWN_CHANNEL, chat, session_key=session, turn_id=request.get("id"))
    ):
        return await inbox().agent.tools.execute(request["name"], request.get("arguments", {}))


async def serve(original: Function, channel: Any, caller: Any, client: str, request: Any) -> None:
    if not fleet_inbox.opened or request["type"] not in ("list_tools", "invoke_tool"):
        await original(channel, caller, client, request)
    elif request["type"] == "list_tools":
        tools = [it["function"] for it in inbox().agent.tools.get_definitions()]
        await channel._send_event(caller, "tools", tools=tools)
    elif getattr(result := await invoke(request), "is_error", False):
        await channel._send_event(caller, "error", detail=result.partition("\n\n[")[0])
    else:
        await channel._send_event(caller, "tool_result", result=result)


def apply() -> None:
    replaces(CHANNEL, "_dispatch_envelope")(serve)
