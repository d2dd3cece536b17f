"""Calls the tools that the node carries out for a bot."""

import functools
import os
from contextlib import suppress
from typing import Any

from fleet_patch import find
from fleet_rules import RULES
from fleet_sessions import Json


@functools.cache
def client() -> Any:
    return find("httpx:AsyncClient")(
        headers={"Authorization": f"Bearer {os.environ['FLEET_KEY']}", "Connection": "close"},
        timeout=RULES["tools"]["timeout_s"],
        trust_env=False,
    )


async def ask_node(method: str, **params: object) -> Json | None:
    """Returns the result of a request of MCP, or None after a failure."""
    request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    with suppress(find("httpx:HTTPError"), KeyError, ValueError):
        response = await client().post(f"{os.environ['FLEET_URL']}/bot/mcp", json=request)
        return dict(response.json()["result"])
    return None
