"""Exchanges the lines of `world.mjs` with the judge, and runs a server."""

import asyncio
import json
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

PASSWORD: str = "made-up"


def report(kind: str, **details: object) -> None:
    print(json.dumps({"kind": kind, **details}), flush=True)


async def orders() -> AsyncIterator[dict[str, Any]]:
    while line := await asyncio.to_thread(sys.stdin.readline):
        yield json.loads(line)


async def start_server(command: list[str], folder: Path, host: str, port: int) -> asyncio.subprocess.Process:
    """Starts a server that ends with this program, and waits until the server listens."""
    log: Path = folder / "server.log"
    with log.open("a") as output:
        server = await asyncio.create_subprocess_exec(
            "setpriv", "--pdeathsig=TERM", *command, cwd=folder, stdin=asyncio.subprocess.DEVNULL, stdout=output, stderr=output
        )
    while server.returncode is None:
        try:
            _, connection = await asyncio.open_connection(host, port)
        except OSError:
            await asyncio.sleep(0.2)
        else:
            connection.close()
            return server
    sys.exit(f"{command} has ended:\n{log.read_text()}")
