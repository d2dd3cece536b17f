"""Fills the Redis of examples/stack, with the guide's settings for a Redis that must lose nothing.

Run this file in the checkout, with the Python of `install-databases`.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

import redis

VALUE: bytes = b"x" * 100_000
WRITES: int = 100
# The guide's limit would only make the test write more.
MEMORY: str = "maxmemory 5mb"


def settings(socket: str) -> str:
    """Returns the example's settings, followed by those of the guide. Redis takes the last of each."""
    example = Path("examples/stack/stack.yaml").read_text()
    stated = example.partition("redis-server - <<END\n")[2].partition("END\n")[0].splitlines()
    guide = Path("docs/guides/databases.md").read_text()
    advice = guide.partition("For a Redis that must lose nothing")[2].partition(", and remove")[0]
    added = re.findall(r"`(.+?)`", advice)
    assert stated and added, "the example or the guide no longer has the settings"
    without_variables = [it for it in stated if "$" not in it]
    return "\n".join([*without_variables, *added, MEMORY, "port 0", f"unixsocket {socket}", ""])


def start(folder: str) -> subprocess.Popen[str]:
    program = Path(sys.executable).with_name("redis-server")
    Path(folder, "redis.conf").write_text(settings(f"{folder}/socket"))
    server = subprocess.Popen([program, "redis.conf"], cwd=folder, stdout=subprocess.PIPE, text=True)
    assert server.stdout and any("Ready to accept" in it for it in server.stdout), "Redis has ended"
    return server


def is_acknowledged(client: redis.Redis, key: int) -> bool:
    try:
        return bool(client.set(str(key), VALUE))
    except redis.OutOfMemoryError:
        return False


def main() -> None:
    with tempfile.TemporaryDirectory() as folder:
        server = start(folder)
        try:
            client = redis.Redis(unix_socket_path=f"{folder}/socket")
            acknowledged = [str(it) for it in range(WRITES) if is_acknowledged(client, it)]
            server.kill()
            server.wait()
            server = start(folder)
            kept = client.exists(*acknowledged)
        finally:
            server.kill()
            server.wait()
    assert kept == len(acknowledged), f"Redis acknowledged {len(acknowledged)} values, and kept {kept}"
    assert len(acknowledged) < WRITES, "the writes have not reached the limit of memory"


main()
