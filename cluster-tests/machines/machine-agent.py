"""Runs as an agent on the guests of cluster-tests/machines/run: machine-agent.py listen|reach|hoard|post URL."""

import os
import select
import socket
import sys
import time
from pathlib import Path

KINDS: dict[str, socket.SocketKind] = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
TIMEOUT_SECONDS: float = 1.5
# The hoard has 60 MiB.
MARKERS: int = 10 << 20


def listen() -> None:
    """Listens on the agent's first two ports and on a port that the kernel chooses, and prints the ports."""
    first: int = int(os.environ["PORT_BASE"])
    listeners: list[socket.socket] = [socket.create_server(("", port)) for port in (first, first + 1, 0)]
    echo: socket.socket = socket.socket(type=socket.SOCK_DGRAM)
    echo.bind(("", first))
    print("ports", *(listener.getsockname()[1] for listener in listeners), flush=True)
    while True:
        for ready in select.select([echo, *listeners], [], [])[0]:
            if ready is echo:
                echo.sendto(*echo.recvfrom(1))
            else:
                ready.accept()[0].close()


def is_allowed(action: str, kind: str, host: str, port: str) -> bool:
    """Connects or binds. A refusal by the other end counts as allowed, because the packet has arrived."""
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, KINDS[kind]) as own:
        own.settimeout(TIMEOUT_SECONDS)
        try:
            getattr(own, action)((host, int(os.environ.get(port, port))))
            if (action, kind) == ("connect", "udp"):
                own.send(b"x")
                own.recv(1)
        except (PermissionError, TimeoutError):
            return False
        except ConnectionRefusedError:
            pass
    return True


def reach() -> None:
    """Reads lines like `NAME connect tcp HOST PORT`, and prints the names of the allowed attempts."""
    print("allowed:", *(name for name, *attempt in map(str.split, sys.stdin) if is_allowed(*attempt)))


def post() -> None:
    """Calls a URL through the proxy that the environment names, and prints the answer."""
    # The import takes seconds on an emulated machine, so the other commands do without.
    from urllib.request import urlopen

    with urlopen(sys.argv[2], data=b"{}") as answer:
        print(answer.read().decode())


def await_file(name: str) -> None:
    while not Path(name).exists():
        print("tick", time.monotonic(), flush=True)
        time.sleep(1)


def hoard() -> None:
    """Holds memory, reads the memory once HOME has the file `read`, and leaks once HOME has `leak`."""
    kept: list[bytes] = [b"marker" * MARKERS]
    await_file("read")
    print("intact" if kept[0] == b"marker" * MARKERS else "damaged", flush=True)
    await_file("leak")
    # The sum exceeds a limit of 150 MiB, and stays far below the kernel's limit for swap.
    kept += [b"marker" * MARKERS for _ in range(2)]
    await_file("never")


{"listen": listen, "reach": reach, "hoard": hoard, "post": post}[sys.argv[1]]()
