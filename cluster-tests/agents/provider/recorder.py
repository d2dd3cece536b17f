"""Stands in for the providers under their real names, and records each request: recorder.py FOLDER ADDRESS PORT.

The program is an HTTP proxy that connects to nobody. It answers each tunnel itself, with a certificate of the CA in
FOLDER/ca.pem. FOLDER/requests gets a line of JSON for each request. On port 443, the program speaks TLS at once.
"""

import json
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

from wire import Handler, Reply, Server

Json = dict[str, Any]

FOLDER: Path = Path(sys.argv[1])
HOSTS: list[str] = ["api.openai.com", "api.anthropic.com", "generativelanguage.googleapis.com"]
TEXT: str = "recorded"
PHOTO: str = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
CHATS: tuple[str, ...] = ("/v1/messages", "/v1/responses", "/v1/chat/completions", "enerateContent")
WRITING: threading.Lock = threading.Lock()


def make_tls() -> ssl.SSLContext:
    request: str = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    names: str = ",".join(f"DNS:{host}" for host in HOSTS)
    extensions: str = f"-addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    for options in [
        "-subj /CN=recorder -keyout ca.key -out ca.pem",
        f"-subj /CN=provider -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key {extensions}",
    ]:
        subprocess.run(f"{request} {options}".split(), cwd=FOLDER, check=True, capture_output=True)
    context: ssl.SSLContext = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(FOLDER / "server.pem", FOLDER / "server.key")
    return context


def refusal(path: str, request: Json) -> Json | None:
    """Returns the error with which OpenAI would refuse a request."""
    model: str = request.get("model", "")
    if model.startswith(("gpt-5", "gpt-6")) and "max_tokens" in request:
        why: str = "Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens' instead."
        return {"type": "invalid_request_error", "code": "unsupported_parameter", "message": why}
    reasons: bool = model.startswith(("gpt-5.6", "gpt-6")) and request.get("reasoning_effort") != "none"
    if reasons and request.get("tools") and path.endswith("/chat/completions"):
        why = f"Function tools with reasoning_effort are not supported for {model}. Use /v1/responses."
        return {"type": "invalid_request_error", "code": None, "message": why}
    return None


def reply_to(path: str, request: Json) -> Reply:
    # Kilo and Gemini CLI send a photo only after the model has asked for the file.
    said: str = json.dumps(request)
    has_asked: bool = any(it in said for it in [PHOTO[:11], "data:image/jpeg", '"call_1"', '"functionResponse"'])
    if "@photo.png" not in said or "tools" not in request or has_asked or path.endswith("/messages"):
        return Reply([TEXT], id="1")
    if path.endswith("enerateContent"):
        return Reply(tool="read_file", arguments={"file_path": "photo.png"})
    return Reply(tool="read", arguments={"filePath": "photo.png"}, id="1")


def other_answer(path: str, request: Json) -> tuple[Any, ...]:
    count: int = len(request["input"]) if isinstance(request.get("input"), list) else 1
    by_end: dict[str, tuple[Any, ...]] = {
        "/v1/audio/transcriptions": (200, {"text": TEXT}),
        "/v1/audio/speech": (200, TEXT.encode(), {"content-type": "audio/mpeg"}),
        "/v1/images/generations": (200, {"data": [{"b64_json": PHOTO}]}),
        "/v1/embeddings": (200, {"data": [{"index": index, "embedding": [0.6, 0.8]} for index in range(count)]}),
        ":countTokens": (200, {"totalTokens": 9}),
        ":embedContent": (200, {"embedding": {"values": [0.6, 0.8]}}),
    }
    return next((it for end, it in by_end.items() if path.endswith(end)), (404, {"error": {"message": "no such path"}}))


class Recorder(Handler):
    def do_CONNECT(self) -> None:
        self.close_connection = True
        if self.path.removesuffix(":443") not in HOSTS:
            self.send_error(403)
            return
        self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
        try:
            with TLS.wrap_socket(self.connection, server_side=True) as tunnel:
                Recorder(tunnel, self.client_address, self.server)
        except OSError:
            # A program that ends does not close its tunnels in order.
            pass

    def do_POST(self) -> None:
        text: str = self.read_body().decode(errors="replace")
        body: Json = json.loads(text) if text.startswith("{") else {"text": text}
        headers: dict[str, str] = {name.lower(): value for name, value in self.headers.items()}
        with WRITING, (FOLDER / "requests").open("a") as file:
            print(json.dumps({"call": f"{self.command} {self.path}", "headers": headers, "body": body}), file=file)
        path: str = self.path.partition("?")[0]
        if error := refusal(path, body):
            self.whole(400, {"error": error})
        elif path.endswith(CHATS):
            self.answer(body, reply_to(path, body))
        else:
            self.whole(*other_answer(path, body))

    def do_GET(self) -> None:
        self.do_POST()


TLS: ssl.SSLContext = make_tls()
SERVER: Server = Server((sys.argv[2], int(sys.argv[3])), Recorder)
if SERVER.server_port == 443:
    SERVER.socket = TLS.wrap_socket(SERVER.socket, server_side=True, do_handshake_on_connect=False)
(FOLDER / "requests").touch()
SERVER.serve_forever()
