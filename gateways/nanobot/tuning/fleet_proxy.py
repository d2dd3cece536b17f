"""Leads the channels and tools of an agent with `allowed_hosts` through the proxy of its node.

Such an agent can neither resolve a name nor connect by itself.
"""

import os
import socket
from typing import Any
from urllib.parse import urlsplit

from fleet_patch import Function, replaces, with_channel

PROXY: str = os.environ.get("FLEET_PROXY", "")
ANSWER_BYTES_MAX: int = 4096


def open_tunnel(connect: Function, address: tuple[str, int], *args: Any) -> Any:
    """Works like `socket.create_connection`, for libraries that know no proxy."""
    host, port = address
    if host in os.environ["NO_PROXY"].split(","):
        return connect(address, *args)
    proxy = urlsplit(PROXY)
    tunnel: socket.socket = connect((proxy.hostname, proxy.port), *args)
    tunnel.sendall(f"CONNECT {host}:{port} HTTP/1.1\r\n\r\n".encode())
    answer: bytes = b""
    # Read single bytes, because a mail server speaks first.
    for _ in range(ANSWER_BYTES_MAX):
        answer += tunnel.recv(1)
        if answer.endswith(b"\r\n\r\n"):
            break
    if not answer.startswith(b"HTTP/1.1 200"):
        tunnel.close()
        status: str = answer.partition(b"\r")[0].decode()
        raise ConnectionError(f"the node's proxy opens no tunnel to {host}:{port}: {status}")
    return tunnel


def apply() -> None:
    with_channel("email", lambda: replaces("socket", "create_connection")(open_tunnel))

    @replaces("nanobot.agent.tools.shell:ExecTool", "_build_env")
    def pass_variables(original: Function, tool: Any) -> Any:
        ours = {key: it for key, it in os.environ.items() if key.upper().endswith("_PROXY")}
        return original(tool) | ours

    # The shell would refuse each command with a URL whose name does not resolve.
    @replaces("nanobot.security.network", "resolve_url_target")
    def leave_names_to_proxy(original: Function, url: str, **named: Any) -> Any:
        return original(url, **{**named, "trust_remote_dns": True})

    @replaces("nanobot.config.network:NetworkConfig", "resolve_proxy")
    def always_use_proxy(_original: Function, *_args: Any) -> str:
        return PROXY
