"""A provider of models in three formats. The name of the model says how the provider behaves.

Every good answer reports 60 new and 40 cached tokens of input, and 10 tokens of output. The
provider appends the path and the keys of each call to the file in the first argument.
"""

import json
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

CALLS = Path(sys.argv[1])
OPENAI = {"prompt_tokens": 100, "completion_tokens": 10, "total_tokens": 110}
OPENAI["prompt_tokens_details"] = {"cached_tokens": 40}
ANTHROPIC = {"input_tokens": 60, "cache_read_input_tokens": 40, "output_tokens": 1}
GEMINI = {"promptTokenCount": 100, "cachedContentTokenCount": 40, "candidatesTokenCount": 10}


def events(path, text):
    """Returns the events of a stream, and the same answer in one piece."""
    if path.endswith("/messages"):
        head = {"id": "1", "type": "message", "role": "assistant", "model": "m", "content": []}
        pieces = [
            {"type": "message_start", "message": {**head, "usage": ANTHROPIC}},
            {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
            {"type": "content_block_delta", "index": 0, "delta": {"type": "text_delta", "text": text}},
            {"type": "content_block_stop", "index": 0},
            {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 10}},
            {"type": "message_stop"},
        ]
        return pieces, {"content": [{"text": text}], "usage": {**ANTHROPIC, "output_tokens": 10}}
    if "enerateContent" in path:
        piece = {"candidates": [{"content": {"parts": [{"text": text}]}}]}
        stop = {"candidates": [{"finishReason": "STOP"}], "usageMetadata": GEMINI}
        return [piece, stop], {**piece, "usageMetadata": GEMINI}
    message = {"role": "assistant", "content": text}
    head = {"id": "1", "created": 1, "model": "m", "object": "chat.completion.chunk"}
    piece = {**head, "choices": [{"index": 0, "delta": message}]}
    stop = {**head, "choices": [{"index": 0, "delta": {}, "finish_reason": "stop"}]}
    choices = [{"index": 0, "message": message, "finish_reason": "stop"}]
    whole = {**head, "object": "chat.completion", "choices": choices, "usage": OPENAI}
    return [piece, stop, {**head, "choices": [], "usage": OPENAI}], whole


def event(piece):
    name = f"event: {piece['type']}\n" if "type" in piece else ""
    return f"{name}data: {json.dumps(piece)}\n\n"


class Provider(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def whole(self, status, body, headers=()):
        text = json.dumps(body).encode()
        self.send_response(status)
        for header in [("content-type", "application/json"), ("content-length", len(text)), *headers]:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(text)

    def chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def stream(self, model, pieces):
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        first, *rest = map(event, pieces)
        self.chunk(first)
        if model == "cut":
            self.close_connection = True
            return
        while model in ("slow", "ticking") and not CALLS.with_name("go").exists():
            time.sleep(0.2)
            if model == "ticking":
                self.chunk(first)
        end = ["data: [DONE]\n\n"] if "/chat/" in self.path else []
        for text in [*rest, *end, ""]:
            self.chunk(text)

    def do_GET(self):
        self.whole(200, {"data": []})

    def do_POST(self):
        size = int(self.headers["content-length"] or 0)
        request = json.loads(self.rfile.read(size) or "{}")
        names = [name for name in ("authorization", "x-api-key", "x-goog-api-key") if self.headers[name]]
        keys = " ".join(f"{name}: {self.headers[name]}" for name in names)
        with CALLS.open("a") as calls:
            calls.write(f"{self.path} {keys}\n")
        model = request.get("model", "")
        memory = ", who remembers" if "swordfish" in json.dumps(request.get("messages")) else ""
        pieces, whole = events(self.path, keys if model == "tells" else f"hello from {model}{memory}")
        if model == "redirect":
            self.whole(307, {}, [("location", "/elsewhere")])
        elif model == "busy":
            self.whole(429, {"error": {"message": "slow down"}}, [("retry-after", "7")])
        elif model == "refuses":
            self.whole(401, {"error": {"message": f"{keys} is wrong, as is {keys[:-4]}..."}})
        elif model == "unmetered":
            self.whole(200, {**whole, "usage": None})
        elif request.get("stream") or "stream" in self.path:
            self.stream(model, pieces)
        else:
            self.whole(200, whole)


ThreadingHTTPServer.request_queue_size = 1024
ThreadingHTTPServer(("0.0.0.0", int(sys.argv[2])), Provider).serve_forever()
