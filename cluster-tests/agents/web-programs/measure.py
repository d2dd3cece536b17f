"""Measures updates, a failover and a drain of two web programs that have a `build`.

Usage: measure.py FLEET_CLUSTER CONTEXT PACKAGES FOLDER, at the switch of a cluster with four nodes.
A printed line `off N` or `on N` asks the caller to switch a host, and to answer with an empty line.
"""

import functools
import http.client
import http.server
import json
import shutil
import ssl
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

PROGRAM, CONTEXT = sys.argv[1:3]
PACKAGES, FOLDER = Path(sys.argv[3]), Path(sys.argv[4])
SWITCH, ENTRY = "10.87.0.254", "10.87.0.1"
REGISTRY = f"http://{SWITCH}:4873"
TLS = ssl.create_default_context(cafile=FOLDER / "entry.pem")
REQUESTS_PER_SECOND = 10
# Largest ratio of two waits that count as equal, and the noise of a single wait in seconds.
RATIO_MAX, NOISE = 1.2, 1.0


class Registry(http.server.SimpleHTTPRequestHandler):
    requests = 0

    def log_message(self, *_: object) -> None:
        Registry.requests += 1


def cli(*args: str, text: str = "") -> str:
    command = [PROGRAM, "--context", CONTEXT, *args]
    done = subprocess.run(command, input=text, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done
    return done.stdout


def host_of(agent: str) -> int:
    return int(json.loads(cli("agent", "get", agent, "-o", "json"))["agent"]["placement"]["nodeDisplayName"][1:])


def switch(order: str, host: int) -> None:
    print(order, host, flush=True)
    sys.stdin.readline()


def definitions(kind: str) -> tuple[list[str], dict[str, Any], dict[str, Any]]:
    """Returns the inputs of a program's build, its agent, and its twin that was installed by hand."""
    if kind == "py":
        inputs, start = ["requirements.txt"], ["python3", "app/server.py"]
        command = 'python3 -m venv "$FLEET_BUILD_DIR"\npip install --quiet --requirement app/requirements.txt'
        stated = {"PATH": "/usr/bin", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": f"{REGISTRY}/wheels/", "PIP_TRUSTED_HOST": SWITCH}
        twin = {"command": start, "environment": {"PATH": "/usr/bin", "PYTHONPATH": f"{PACKAGES}/by-hand/python"}}
    else:
        inputs, link = ["package.json", "package-lock.json"], 'ln -sfn "{}/node_modules" app/ && exec node app/server.js'
        command = 'cp app/package*.json "$FLEET_BUILD_DIR"\ncd "$FLEET_BUILD_DIR"\nnpm ci --no-audit --no-fund'
        path = {"PATH": str(Path(shutil.which("node") or "").parent)}
        stated = path | {"npm_config_registry": REGISTRY, "npm_config_replace_registry_host": "always"}
        start = ["sh", "-c", link.format("$FLEET_BUILD_DIR")]
        twin = {"command": ["sh", "-c", link.format(PACKAGES / "by-hand")], "environment": path}
    build = {"inputs": [f"app/{it}" for it in inputs], "variables": list(stated), "command": command}
    return inputs, {"command": start, "environment": stated, "build": build}, twin


def apply(kind: str, version: str, locks: str, names: tuple[str, ...] = ("built",)) -> None:
    inputs, built, twin = definitions(kind)
    source = (Path(__file__).parent / f"server.{kind}").read_text().replace('"first"', f'"{version}"')
    files = {f"app/server.{kind}": source} | {f"app/{it}": (PACKAGES / locks / it).read_text() for it in inputs}
    common = {"runtime": "exec", "files": files, "public_paths": {"/turn": 0}, "config": {"probe": {"kind": "tcp"}}}
    agents = {name: common | (built if name == "built" else twin) for name in names}
    manifest = FOLDER / "manifest.json"
    manifest.write_text(json.dumps({"fleets": {kind: {"agents": agents}}}))
    cli("apply", str(manifest))


def ask(agent: str, seconds: float = 120) -> tuple[float, dict[str, Any] | None]:
    """Returns the wait for an answer, and the answer; none after a failure."""
    began = time.monotonic()
    connection = http.client.HTTPSConnection(ENTRY, 8443, timeout=seconds, context=TLS)
    try:
        connection.request("GET", f"/a/{agent}/turn")
        response = connection.getresponse()
        answer = json.load(response) if response.status == 200 else None
    except (OSError, http.client.HTTPException):
        answer = None
    connection.close()
    return time.monotonic() - began, answer


def under_load(agent: str, title: str, action: Callable[[], object], version: str) -> float:
    """Returns the longest wait of a request during `action`, in which no request may fail."""
    with ThreadPoolExecutor(256) as pool:
        began, acting, asked = time.monotonic(), pool.submit(action), []
        while not acting.done():
            asked.append(pool.submit(ask, agent))
            time.sleep(1 / REQUESTS_PER_SECOND)
        acting.result()
    failed, longest = sum(it.result()[1] is None for it in asked), max(it.result()[0] for it in asked)
    print(f"{agent}, {title}: {time.monotonic() - began:.1f} s, {failed} of {len(asked)} failed, longest wait {longest:.2f} s")
    assert failed == 0 and (ask(agent)[1] or {}).get("version") == version
    return longest


def updates(kind: str) -> list[tuple[str, float, float]]:
    """Returns the median waits of three changed lines and the wait of a new dependency, beside that of restarts."""
    agent, restarts, lines = f"{kind}/built", [], []
    apply(kind, "0", "before", ("built", "twin"))
    downloads = Registry.requests
    for turn in range(3):
        restarts.append(under_load(agent, "restart", lambda: cli("agent", "restart", "--now", agent), str(turn)))
        change = functools.partial(apply, kind, str(turn + 1), "before")
        lines.append(under_load(agent, "one changed line", change, str(turn + 1)))
    assert 0 < downloads == Registry.requests
    dependency = under_load(agent, "new dependency", lambda: apply(kind, "4", "after"), "4")
    assert downloads < Registry.requests
    restart = statistics.median(restarts)
    return [(f"{kind}, one changed line", statistics.median(lines), restart), (f"{kind}, new dependency", dependency, restart)]


def failover(kind: str) -> tuple[str, float, float]:
    """Cuts the power of the node with both agents, and returns the times until their answers."""
    agents = [f"{kind}/built", f"{kind}/twin"]
    host = host_of(agents[0])
    if host_of(agents[1]) != host:
        cli("agent", "move", "--now", agents[1], f"n{host}")
    counts = [(ask(agent)[1] or {})["count"] for agent in agents]
    switch("off", host)
    began = time.monotonic()

    def recovery(agent: str, count: int) -> float:
        while not (answer := ask(agent, 1)[1]):
            assert time.monotonic() - began < 180, agent
            time.sleep(0.05)
        assert answer["count"] > count
        return time.monotonic() - began

    with ThreadPoolExecutor() as pool:
        built, twin = pool.map(recovery, agents, counts)
    switch("on", host)
    return f"{kind}, failover", built, twin


def main() -> None:
    handler = functools.partial(Registry, directory=str(PACKAGES / "registry"))
    registry = http.server.ThreadingHTTPServer((SWITCH, 4873), handler)
    threading.Thread(target=registry.serve_forever, daemon=True).start()
    # The first node leads and takes the requests, so that no election enters the times.
    cli("node", "cordon", "n1")
    figures = updates("py") + updates("js")
    registry.shutdown()
    registry.server_close()
    for kind in ("py", "js"):
        figures.append(failover(kind))
        node = f"n{host_of(f'{kind}/built')}"
        under_load(f"{kind}/built", "drain without the registry", functools.partial(cli, "node", "drain", node), "4")
        cli("node", "uncordon", node)
    for title, wait, plain in figures:
        print(f"{title}: {wait:.2f} s against {plain:.2f} s, ratio {wait / plain:.2f}")
    assert all(wait <= RATIO_MAX * plain + NOISE for _, wait, plain in figures)


main()
