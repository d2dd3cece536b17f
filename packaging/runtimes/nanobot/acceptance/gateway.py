"""Runs the gateway of the installation whose Python runs this file, against `services.mjs`."""

import importlib
import json
import os
import socket
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

HOST: str = "127.0.0.1"
TIMEOUT_S: float = 120
LOOK_PAUSE_S: float = 0.1
LOG_END_CHARACTERS: int = 4000
MAKE_IDENTITY: str = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - "
    "-subj /CN=stand-in -addext subjectAltName=DNS:api.telegram.org"
)


class Failure(Exception):
    """The gateway has not done what a scene expects."""


def expect(is_true: object, what: str) -> None:
    if not is_true:
        raise Failure(f"expected {what}")


def free_port() -> int:
    with socket.create_server((HOST, 0)) as listener:
        return int(listener.getsockname()[1])


def call(port: int, method: str, path: str, body: str | None = None) -> Any:
    with closing(HTTPConnection(HOST, port, timeout=TIMEOUT_S)) as connection:
        connection.request(method, path, body, {"Content-Type": "application/json"})
        return json.load(connection.getresponse())


class Gateway:
    def __init__(self, folder: Path, services_port: int) -> None:
        self.folder: Path = folder
        self.home: Path = folder / "home"
        self.python: str = sys.executable
        self.services_port: int = services_port
        self.url: str = f"http://{HOST}:{services_port}"
        self.chat_port: int = free_port()
        self.health_port: int = free_port()
        self.token: str = uuid.uuid4().hex
        self.process: subprocess.Popen[bytes] | None = None
        self.settings: dict[str, Any] = {"model": "m", "provider": "custom", "maxToolIterations": 3}
        self.variables: dict[str, str] = {}
        (self.home / ".nanobot").mkdir(parents=True)

    def telegram(self, streams: bool = False) -> dict[str, Any]:
        account = {"token": "1000:made-up", "proxy": self.url}
        return account | {"streaming": streams, "inlineKeyboards": True}

    def start(self, **channels: dict[str, Any]) -> None:
        """Kills the previous process, starts one with these channels, and waits for its probe."""
        self.kill()
        channels["websocket"] = {"host": HOST, "port": self.chat_port, "token": self.token}
        common = {"enabled": True, "allowFrom": ["*"]}
        config = {
            "agents": {"defaults": self.settings},
            "providers": {"custom": {"apiBase": f"{self.url}/v1", "apiKey": "made-up"}},
            "gateway": {"host": HOST, "port": self.health_port},
            "channels": {name: common | it for name, it in channels.items()},
        }
        (self.home / ".nanobot/config.json").write_text(json.dumps(config))
        environment = self.variables | {
            "PATH": os.defpath,
            "HOME": str(self.home),
            "TMPDIR": str(self.folder),
            "SSL_CERT_FILE": str(self.folder / "identity.pem"),
            "FLEET_URL": self.url,
            "FLEET_KEY": "made-up",
            "NANOBOT_SKIP_WEBUI_BUILD": "1",
            "NANOBOT_TUI_NO_DOWNLOAD": "1",
        }
        command = ["setpriv", "--pdeathsig=KILL", self.python, "-IBu", "-m", "nanobot", "gateway"]
        with (self.folder / "log").open("a") as log:
            self.process = subprocess.Popen(
                command, cwd=self.home, env=environment, stdout=log, stderr=log
            )
        self.until("a ready gateway", lambda: self.health()["ready"])

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def until(self, what: str, is_true: Callable[[], object]) -> None:
        end = time.monotonic() + TIMEOUT_S
        while time.monotonic() < end:
            expect(self.process and self.process.poll() is None, f"{what}, but the gateway ended")
            with suppress(OSError, HTTPException, KeyError):
                if is_true():
                    return
            time.sleep(LOOK_PAUSE_S)
        raise Failure(f"expected {what} within {TIMEOUT_S:.0f} s")

    def services(self, **order: object) -> Any:
        return call(self.services_port, "POST", "/control", json.dumps(order))

    def health(self) -> Any:
        return call(self.health_port, "GET", "/health")

    def await_delivery(self, channel: str, **wanted: object) -> None:
        def has_all() -> bool:
            return bool(wanted.items() <= self.health()["channels"][channel]["delivery"].items())

        self.until(f"{wanted} for {channel} in /health", has_all)

    def await_texts(self, *texts: str) -> None:
        self.until(f"the answers {texts}", lambda: set(texts) <= set(self.services()["texts"]))

    @contextmanager
    def connection(self) -> Iterator[Any]:
        connect = importlib.import_module("websockets.sync.client").connect
        with connect(f"ws://{HOST}:{self.chat_port}/?token={self.token}", proxy=None) as chat:
            expect(json.loads(chat.recv(TIMEOUT_S))["event"] == "ready", "the event `ready`")
            yield chat

    def request(self, reply: str, **request: str) -> Any:
        """Returns the first event of the kind `reply`, or an error."""
        with self.connection() as chat:
            chat.send(json.dumps(request))
            while (event := json.loads(chat.recv(TIMEOUT_S)))["event"] not in (reply, "error"):
                pass
            return event

    def chat(self, text: str, *images: str) -> tuple[str, dict[str, Any]]:
        """Sends a message as the node does, and returns the reply and the event of its end."""
        with self.connection() as chat:
            message = {"type": "message", "chat_id": str(uuid.uuid4()), "content": text}
            chat.send(json.dumps(message | {"media": [{"data_url": it} for it in images]}))
            reply = ""
            while (event := json.loads(chat.recv(TIMEOUT_S)))["event"] not in ("turn_end", "error"):
                reply += event["text"] if event["event"] == "delta" else ""
            return reply, event


@contextmanager
def new_gateway() -> Iterator[Gateway]:
    """Provides a gateway with a new HOME and new services, and shows its log after a failure."""
    with tempfile.TemporaryDirectory() as name:
        identity = Path(name) / "identity.pem"
        made = subprocess.run(MAKE_IDENTITY.split(), capture_output=True, check=True)
        identity.write_bytes(made.stdout)
        command = ["node", str(Path(__file__).with_name("services.mjs")), str(identity)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as services:
            assert services.stdout
            gateway = Gateway(Path(name), int(services.stdout.readline()))
            try:
                yield gateway
            except Exception:
                with suppress(FileNotFoundError):
                    print(Path(name, "log").read_text()[-LOG_END_CHARACTERS:], file=sys.stderr)
                raise
            finally:
                gateway.kill()
