"""Uses the node's proxy with bare sockets. The first argument names one of the functions."""

import os
import socket
import statistics
import sys
import threading
import time
from pathlib import Path

PROXY: tuple[str, int] = ("127.0.0.1", 7403)
NAME: str = "www.allowed.test"


def ask(line: str, headers: str = "") -> tuple[socket.socket, str]:
    connection = socket.create_connection(PROXY)
    connection.sendall(f"{line} HTTP/1.1\r\n{headers}\r\n".encode())
    return connection, connection.recv(4096)[9:12].decode()


def statuses(*lines: str) -> None:
    print(*(ask(line)[1] for line in lines))


def echoes() -> None:
    """Closes each kind of tunnel halfway, and prints the answer that still arrives."""
    upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\n"
    for tunnel, status in [ask(f"CONNECT {NAME}:7"), ask(f"GET http://{NAME}:80/", upgrade)]:
        tunnel.sendall(b"x" * 50_000)
        tunnel.shutdown(socket.SHUT_WR)
        print(status, len(tunnel.makefile("rb").read()))


def hold(folder: str) -> None:
    """Sends the name of each new file in a folder, and opens the tunnel again when it ends."""
    while True:
        time.sleep(0.1)
        try:
            tunnel, status = ask(f"CONNECT {NAME}:9")
            tunnel.settimeout(0.05)
            while status == "200":
                try:
                    tunnel.recv(1)
                    break
                except TimeoutError:
                    for file in Path(folder).glob("send-*"):
                        tunnel.sendall(file.name.encode())
                        file.unlink()
        except ConnectionError:
            pass


def measure() -> None:
    """Prints the median microseconds until a first echo, and the MB/s of 1 GB in each direction."""

    def connect() -> socket.socket:
        if "FLEET_PROXY" in os.environ:
            return ask(f"CONNECT {NAME}:7")[0]
        return socket.create_connection((NAME, 7))

    times: list[float] = []
    for _ in range(1000):
        began = time.perf_counter()
        with connect() as connection:
            connection.sendall(b"x")
            assert connection.recv(1) == b"x"
            times.append(time.perf_counter() - began)
    connection = connect()
    block = bytearray(1_000_000)
    began = time.perf_counter()
    threading.Thread(target=lambda: [connection.sendall(block) for _ in range(1000)]).start()
    for _ in range(1000):
        assert connection.recv_into(block, 0, socket.MSG_WAITALL) == len(block)
    print(round(statistics.median(times) * 1e6), round(1000 / (time.perf_counter() - began)))


globals()[sys.argv[1]](*sys.argv[2:])
