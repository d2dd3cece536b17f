"""Receives the requests that a node passes on. All channels of a bot share one port."""

import hmac
import json
from typing import Any

import fleet_inbox
from fleet_patch import Function, find

BODY_BYTES_MAX: int = 4 << 20

web: Any = find("aiohttp.web")
handlers: dict[str, Function] = {}


def signature(secret: str, signed: bytes) -> str:
    return hmac.new(secret.strip().encode(), signed, "sha256").hexdigest()


def is_same(stated: str, expected: str) -> bool:
    return hmac.compare_digest(stated.encode(errors="replace"), expected.encode())


async def route(request: Any) -> Any:
    # A channel may start later than its neighbour, and its sender must try again.
    if request.path not in handlers:
        return web.Response(status=503)
    # The cluster or the sender keeps the request while a list is lacking.
    if fleet_inbox.opened and fleet_inbox.opened.is_holding():
        return web.Response(status=503)
    try:
        return await handlers[request.path](request)
    except json.JSONDecodeError:
        # After a 500, the cluster would repeat this request, and later ones would wait.
        return web.Response(status=400)


async def listen(port: int, path: str, handler: Function) -> None:
    is_first = not handlers
    handlers[path] = handler
    if is_first:
        application = web.Application(client_max_size=BODY_BYTES_MAX)
        application.router.add_route("*", "/{name}", route)
        runner = web.AppRunner(application, access_log=None)
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
        except OSError:
            handlers.clear()
            raise
