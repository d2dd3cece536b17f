"""Listens as an agent, or finds out which listeners of another agent answer.

serve                            listens on three own ports and on a port that the kernel chooses
reach ADDRESS PORTS EXPECTED...  prints the names of the ports that answer; `serve` writes PORTS
broadcast PORTS                  prints the names of the ports that answer a broadcast
bind PORT                        prints the results of binding the port by TCP and by UDP
"""

import errno
import itertools
import json
import os
import select
import socket
import sys
from pathlib import Path

KINDS = (socket.SOCK_STREAM, socket.SOCK_DGRAM)


def serve() -> None:
    base = int(os.environ["PORT_BASE"])
    ports: dict[str, list[int]] = {}
    listeners = []
    for name, port in {"first": base, "second": base + 1, "browser": base + 2, "chosen": 0}.items():
        for kind in KINDS:
            listener = socket.socket(socket.AF_INET6, kind)
            listener.bind(("::", port))
            if kind == socket.SOCK_STREAM:
                listener.listen()
            listeners.append(listener)
            ports.setdefault(name, []).append(listener.getsockname()[1])
    Path("/tmp/ports").write_text(json.dumps(ports))
    while True:
        for listener in select.select(listeners, [], [])[0]:
            if listener.type == socket.SOCK_STREAM:
                with listener.accept()[0] as connection:
                    connection.send(b"x")
            else:
                listener.sendto(b"x", listener.recvfrom(1)[1])


def reach(node: str, ports: str, *expected: str) -> None:
    addresses = ("127.0.0.1", "::1", "::ffff:127.0.0.1", node)
    waiting = {}
    for (name, numbers), address in itertools.product(json.loads(ports).items(), addresses):
        for kind, port in zip(KINDS, numbers, strict=True):
            client = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind)
            # The filter's tag shares a field with this option.
            client.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, 6)
            client.setblocking(False)
            client.connect_ex((address, port))
            if kind == socket.SOCK_DGRAM:
                client.send(b"x")
            waiting[client] = name
    answers = dict.fromkeys(waiting.values(), 0)
    # A dropped packet causes no event, so only the expected answers get much time.
    while ready := select.select(waiting, [], [], 3 if set(expected) & {*waiting.values()} else 0.2)[0]:
        for client in ready:
            answers[waiting.pop(client)] += len(client.recv(1))
    ways = len(addresses) * len(KINDS)
    print(*(name if count == ways else f"{name}:{count}" for name, count in answers.items() if count))


def broadcast(ports: str) -> None:
    names = {numbers[1]: name for name, numbers in json.loads(ports).items()}
    client = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
    # The answers need an open port, because the socket is not connected.
    client.bind(("", int(os.environ["PORT_BASE"])))
    for port in names:
        client.sendto(b"x", ("10.87.0.255", port))
    select.select([client], [], [], 30)
    while select.select([client], [], [], 0.2)[0]:
        print(names[client.recvfrom(1)[1][1]])


def bind(port: str) -> None:
    for kind, family in itertools.product(KINDS, (socket.AF_INET, socket.AF_INET6)):
        with socket.socket(family, kind) as it:
            try:
                it.bind(("", int(port)))
                print("bound", end=" ")
            except OSError as error:
                print(errno.errorcode[error.errno], end=" ")


{"serve": serve, "reach": reach, "broadcast": broadcast, "bind": bind}[sys.argv[1]](*sys.argv[2:])
