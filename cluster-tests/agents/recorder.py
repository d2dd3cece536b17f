"""Stands in for the providers under their real names, and records each request: recorder.py FOLDER ADDRESS PORT.

The program is an HTTP proxy that connects to nobody. It answers each tunnel itself, with a certificate of the CA in
FOLDER/ca.pem. FOLDER/requests gets a line of JSON for each request. On port 443, the program speaks TLS at once.
"""

import json
import ssl
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

Json = dict[str, Any]

FOLDER: Path = Path(sys.argv[1])
HOSTS: list[str] = ["api.openai.com", "api.anthropic.com", "generativelanguage.googleapis.com"]
TEXT: str = "recorded"
PHOTO: str = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
READ: Json = {"name": "read", "arguments": json.dumps({"filePath": "photo.png"})}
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


def messages(model: str) -> list[Json]:
    head: Json = {"id": "msg_1", "type": "message", "role": "assistant", "model": model, "content": []}
    return [
        {"type": "message_start", "message": {**head, "usage": {"input_tokens": 9, "output_tokens": 1}}},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": TEXT}},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 1}},
        {"type": "message_stop"},
    ]


def responses(model: str, reads: bool) -> list[Json]:
    head: Json = {"id": "resp_1", "object": "response", "created_at": 1, "model": model}
    part: Json = {"type": "output_text", "text": TEXT, "annotations": []}
    item: Json = {"id": "msg_1", "type": "message", "role": "assistant", "status": "completed", "content": [part]}
    place: Json = {"item_id": "msg_1", "output_index": 0, "content_index": 0}
    usage: Json = {"input_tokens": 9, "output_tokens": 1, "total_tokens": 10}
    text: list[Json] = [
        {"type": "response.content_part.added", **place, "part": {**part, "text": ""}},
        {"type": "response.output_text.delta", **place, "delta": TEXT},
    ]
    if reads:
        item = {"id": "fc_1", "type": "function_call", "call_id": "call_1", "status": "completed", **READ}
    return [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": []}},
        {"type": "response.output_item.added", "output_index": 0, "item": {**item, "content": []}},
        *([] if reads else text),
        {"type": "response.output_item.done", "output_index": 0, "item": item},
        {"type": "response.completed", "response": {**head, "status": "completed", "output": [item], "usage": usage}},
    ]


def completions(model: str, reads: bool) -> list[Json]:
    call: Json = {"index": 0, "id": "call_1", "type": "function", "function": READ}
    delta: Json = {"tool_calls": [call]} if reads else {"content": TEXT}
    head: Json = {"id": "1", "created": 1, "model": model, "object": "chat.completion.chunk"}
    return [
        {**head, "choices": [{"index": 0, "delta": {"role": "assistant", **delta}}]},
        {**head, "choices": [{"index": 0, "delta": {}, "finish_reason": "tool_calls" if reads else "stop"}]},
        {**head, "choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 1, "total_tokens": 10}},
    ]


def stream(pieces: list[Json], end: str = "") -> tuple[int, str, str]:
    events: list[str] = [
        (f"event: {piece['type']}\n" if "type" in piece else "") + f"data: {json.dumps(piece)}\n\n" for piece in pieces
    ]
    return 200, "text/event-stream", "".join(events) + end


def whole(body: Json, status: int = 200) -> tuple[int, str, str]:
    return status, "application/json", json.dumps(body)


def answer(path: str, request: Json) -> tuple[int, str, str]:
    """Returns the status, the content type and the body."""
    model: str = request.get("model", "")
    if model.startswith("gpt-5") and "max_tokens" in request:
        why: str = "Unsupported parameter: 'max_tokens'. Use 'max_completion_tokens' instead."
        return whole({"error": {"type": "invalid_request_error", "code": "unsupported_parameter", "message": why}}, 400)
    # Kilo and Gemini CLI send a photo only after the model has asked for the file.
    said: str = json.dumps(request)
    has_asked: bool = any(it in said for it in [PHOTO[:11], "data:image/jpeg", '"call_1"', '"functionResponse"'])
    reads: bool = "@photo.png" in said and "tools" in request and not has_asked
    call: Json = {"functionCall": {"name": "read_file", "args": {"file_path": "photo.png"}}}
    part: Json = call if reads else {"text": TEXT}
    content: Json = {
        "candidates": [{"content": {"role": "model", "parts": [part]}, "finishReason": "STOP"}],
        "usageMetadata": {"promptTokenCount": 9, "candidatesTokenCount": 1},
    }
    count: int = len(request["input"]) if isinstance(request.get("input"), list) else 1
    by_end: dict[str, tuple[int, str, str]] = {
        "/v1/messages": stream(messages(model)),
        "/v1/responses": stream(responses(model, reads)),
        "/v1/chat/completions": stream(completions(model, reads), "data: [DONE]\n\n"),
        "/v1/audio/transcriptions": whole({"text": TEXT}),
        "/v1/audio/speech": (200, "audio/mpeg", TEXT),
        "/v1/images/generations": whole({"data": [{"b64_json": PHOTO}]}),
        "/v1/embeddings": whole({"data": [{"index": index, "embedding": [0.6, 0.8]} for index in range(count)]}),
        ":streamGenerateContent": stream([content]),
        ":generateContent": whole(content),
        ":countTokens": whole({"totalTokens": 9}),
        ":embedContent": whole({"embedding": {"values": [0.6, 0.8]}}),
    }
    unknown: tuple[int, str, str] = whole({"error": {"message": "no such path"}}, 404)
    return next((it for end, it in by_end.items() if path.partition("?")[0].endswith(end)), unknown)


class Recorder(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, format: str, *args: Any) -> None:
        pass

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

    def read_body(self) -> bytes:
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body: bytes = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def do_POST(self) -> None:
        text: str = self.read_body().decode(errors="replace")
        body: Json = json.loads(text) if text.startswith("{") else {"text": text}
        headers: dict[str, str] = {name.lower(): value for name, value in self.headers.items()}
        with WRITING, (FOLDER / "requests").open("a") as file:
            print(json.dumps({"call": f"{self.command} {self.path}", "headers": headers, "body": body}), file=file)
        status, kind, text = answer(self.path, body)
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self) -> None:
        self.do_POST()


TLS: ssl.SSLContext = make_tls()
SERVER: ThreadingHTTPServer = ThreadingHTTPServer((sys.argv[2], int(sys.argv[3])), Recorder)
if SERVER.server_port == 443:
    SERVER.socket = TLS.wrap_socket(SERVER.socket, server_side=True, do_handshake_on_connect=False)
(FOLDER / "requests").touch()
SERVER.serve_forever()
