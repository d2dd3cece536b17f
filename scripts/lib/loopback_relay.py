"""Lets the quickstart's nodes call a server on this machine's loopback, such as Ollama.

Usage: loopback_relay.py PORTS_FILE OPERATOR_NAMESPACE PATTERN_OF_NODE_NAMESPACES

The operator's command line finds each server of the machine at its usual address, 127.0.0.1:PORT. The nodes get a port
only after the command line has called it, as `setup` does to check an answer. So agents reach no other server there.
PORTS_FILE keeps these ports. The relay ends with the operator's namespace.
"""

import asyncio
import contextlib
import ctypes
import glob
import os
import socket
import sys
from functools import partial
from pathlib import Path

CLONE_NEWNET = 0x40000000
PAUSE_SECONDS = 0.5
LISTENING = "0A"
# 127.0.0.1, 0.0.0.0, ::1 and ::, as /proc writes them.
LOCAL_ADDRESSES = {"0100007F", "0" * 8, "0" * 24 + "01000000", "0" * 32}


def enter(namespace: int) -> None:
    # Python has `os.setns` only from 3.12 on.
    if ctypes.CDLL(None, use_errno=True).setns(namespace, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def listen_in(namespace: str, port: int) -> socket.socket:
    with open("/proc/self/ns/net") as here, open(namespace) as there:
        enter(there.fileno())
        try:
            return socket.create_server(("127.0.0.1", port))
        finally:
            enter(here.fileno())


def ports_of_machine() -> set[int]:
    rows = [line.split() for table in Path("/proc/self/net").glob("tcp*") for line in table.read_text().splitlines()]
    listeners = [row[1].split(":") for row in rows if row[3] == LISTENING]
    return {int(port, 16) for address, port in listeners if address in LOCAL_ADDRESSES}


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
    writer.write_eof()


class Relay:
    def __init__(self, ports_file: str, operator: str, nodes: str) -> None:
        self.ports_file = Path(ports_file)
        self.ports_file.touch()
        self.opened = {int(port) for port in self.ports_file.read_text().split()}
        self.operator = operator
        self.nodes = nodes
        self.servers: dict[tuple[str, int], asyncio.Server | None] = {}

    async def carry(self, port: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if port not in self.opened:
            self.opened.add(port)
            with self.ports_file.open("a") as file:
                print(port, file=file)
            await self.update_listeners()
        with contextlib.closing(writer), contextlib.suppress(OSError):
            answers, questions = await asyncio.open_connection("localhost", port)
            with contextlib.closing(questions):
                await asyncio.gather(copy(reader, questions), copy(answers, writer))

    async def update_listeners(self) -> None:
        wanted = {(self.operator, port) for port in ports_of_machine()}
        wanted |= {(node, port) for node in glob.glob(self.nodes) for port in self.opened}
        for place in self.servers.keys() - wanted:
            if server := self.servers.pop(place):
                server.close()
        for place in wanted - self.servers.keys():
            self.servers[place] = None
            try:
                self.servers[place] = await asyncio.start_server(partial(self.carry, place[1]), sock=listen_in(*place))
            except OSError as error:
                print(f"port {place[1]} stays closed in {place[0]}: {error}", file=sys.stderr)

    async def run(self) -> None:
        while os.path.exists(self.operator):
            await self.update_listeners()
            await asyncio.sleep(PAUSE_SECONDS)


asyncio.run(Relay(*sys.argv[1:]).run())
