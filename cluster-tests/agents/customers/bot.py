"""A Telegram bot that stores each message before it acknowledges the message.

The agent `polling` polls, and any other agent takes webhooks. At each start, the bot answers the
stored messages that have no answer yet.
"""

import http.client
import http.server
import json
import os
import signal
import threading
import time
from typing import Any, BinaryIO

AGENT: str = os.environ["FLEET_AGENT"]
TELEGRAM: str = "10.87.0.254:8087"
NODE: str = os.environ["FLEET_URL"].removeprefix("http://")
KEY: dict[str, str] = {"Authorization": f"Bearer {os.environ['FLEET_KEY']}"}
MODEL_PATH: str = "/models/main/chat/completions"
MODEL_TIMEOUT_S: float = 120
POLL_S: int = 3
RETRY_PAUSE_S: float = 0.2
SYNC_PATIENCE_S: float = 30
# A fault in this time hits a message that is acknowledged and has no answer yet.
THINKING_S: float = 0.5


def post(host: str, path: str, body: str, headers: dict[str, str], timeout_s: float | None) -> Any:
    """Returns the JSON of a success, False after a refusal, and None after any other failure."""
    connection: http.client.HTTPConnection = http.client.HTTPConnection(host, timeout=timeout_s)
    try:
        connection.request("POST", path, body.encode(), {"Content-Type": "application/json", **headers})
        response: http.client.HTTPResponse = connection.getresponse()
        if response.status == 200:
            return json.load(response)
        return False if response.status < 500 and response.status != 429 else None
    except (OSError, ValueError, http.client.HTTPException):
        return None
    finally:
        connection.close()


def telegram(method: str, **parameters: object) -> Any:
    """Repeats a call until Telegram accepts the call or refuses a message for good, and returns the result."""
    path: str = f"/bot1000:{AGENT}/{method}"
    while not (answer := post(TELEGRAM, path, json.dumps(parameters), {}, POLL_S + 2)):
        if answer is False and method == "sendMessage":
            return None
        time.sleep(RETRY_PAUSE_S)
    return answer["result"]


def await_copy() -> None:
    """Waits until another node has the HOME, as docs/reference/messages.md asks."""
    for _ in range(round(SYNC_PATIENCE_S / RETRY_PAUSE_S)):
        if post(NODE, "/home/sync", "", KEY, None) is not None:
            return
        time.sleep(RETRY_PAUSE_S)


def ask_model(question: str, customer: str) -> str:
    """Repeats a call until the model answers. The customer reads of the first failure."""
    messages: list[dict[str, str]] = [{"role": "user", "content": f"{question} {customer}"}]
    body: str = json.dumps({"model": "judge", "messages": messages})
    headers: dict[str, str] = {**KEY, "Content-Type": "application/json"}
    has_failed: bool = False
    while not (reply := post(NODE, MODEL_PATH, body, headers, MODEL_TIMEOUT_S)):
        if not has_failed:
            telegram("sendMessage", chat_id=int(customer[1:]), text="The model has failed")
        has_failed = True
        time.sleep(RETRY_PAUSE_S)
    return str(reply["choices"][0]["message"]["content"])


class Journal:
    """A file with a line like `Q17 C3` for each message, `M17` for each turn, and `A17` for each sent answer."""

    def __init__(self, file: BinaryIO) -> None:
        self.lock: threading.Lock = threading.Lock()
        self.answering: threading.Lock = threading.Lock()
        self.file: BinaryIO = file
        file.seek(0)
        content: bytes = file.read()
        # A power loss can leave half a line.
        whole: int = content.rfind(b"\n") + 1
        file.truncate(whole)
        self.lines: set[str] = set(content[:whole].decode().splitlines())
        for line in list(self.lines):
            if line.startswith("Q") and f"A{line.split()[0][1:]}" not in self.lines:
                threading.Timer(THINKING_S, self.answer, [line]).start()

    def add(self, line: str) -> bool:
        """Stores a line durably, and returns whether the line is new."""
        with self.lock:
            is_new: bool = line not in self.lines
            if is_new:
                self.file.write(f"{line}\n".encode())
                self.lines.add(line)
        os.fsync(self.file.fileno())
        return is_new

    def accept(self, update: dict[str, Any]) -> None:
        text: str = update["message"]["text"]
        if self.add(text):
            threading.Timer(THINKING_S, self.answer, [text]).start()

    def answer(self, text: str) -> None:
        question, customer, *wishes = text.split()
        # The mark shows that the model has answered, so that a repeated send needs no second turn.
        mark: str = f"M{question[1:]}"
        words: list[str] = [f"A{question[1:]}" if mark in self.lines else ask_model(question, customer)]
        self.add(mark)
        if "recall" in wishes:
            with self.lock:
                words += [f"R{it[0][1:]}" for it in map(str.split, self.lines) if customer in it]
        with self.answering:
            telegram("sendMessage", chat_id=int(customer[1:]), text=" ".join(words))
            self.add(words[0])

    def stop(self) -> None:
        """Ends the bot between two answers, so that a planned move repeats no answer."""
        with self.answering:
            os._exit(0)


def poll(journal: Journal) -> None:
    offset: int = 0
    while True:
        updates: list[dict[str, Any]] = telegram("getUpdates", offset=offset, timeout=POLL_S)
        for update in updates:
            journal.accept(update)
        if updates:
            await_copy()
            offset = updates[-1]["update_id"] + 1


def listen(journal: Journal) -> None:
    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            journal.accept(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.send_header("content-length", "0")
            self.end_headers()

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size: int = 128

    server: Server = Server(("127.0.0.1", int(os.environ["PORT_BASE"])), Handler)
    # The node gives a webhook with Telegram's secret header more time for its copy.
    secret: str = "" if AGENT == "stored" else "made-up"
    telegram("setWebhook", url=f"https://10.87.0.1:8443/a/shop/{AGENT}/in", secret_token=secret)
    server.serve_forever()


with open(os.path.expanduser("~/journal"), "a+b", buffering=0) as journal_file:
    os.fsync(os.open(os.environ["HOME"], os.O_RDONLY))
    opened: Journal = Journal(journal_file)
    signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=opened.stop).start())
    (poll if AGENT == "polling" else listen)(opened)
