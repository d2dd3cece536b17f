"""OpenAI, Azure, Anthropic and Gemini over TLS: providers.py FOLDER PORT.

The folder has `certificate.pem`, `key.pem` and the API key in `api-key`. The name of the model
says how the provider behaves. An ordinary answer reports 60 new and 40 cached tokens of input,
and 10 tokens of output. As with OpenAI, a chat stream has figures only if the request asks.
"""

import base64
import json
import re
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

FOLDER = Path(sys.argv[1])
KEY = (FOLDER / "api-key").read_text()
TEXT = "hello there"
WORDS = ["The", " parcel", " will", " arrive", " on", " Monday", " before", " noon"]


def openai_error(kind, code, message):
    return {"error": {"message": message, "type": kind, "param": None, "code": code}}


def anthropic_error(kind, message):
    return {"type": "error", "error": {"type": kind, "message": message}}


def gemini_error(code, status, message, **more):
    return code, {"error": {"code": code, "message": message, "status": status, **more}}


QUOTA = "You exceeded your current quota, please check your plan and billing details."
BALANCE = "Your credit balance is too low to access the Anthropic API."
KEY_INFO = {"@type": "type.googleapis.com/google.rpc.ErrorInfo", "reason": "API_KEY_INVALID"}
FAULTS = {
    "openai": {
        "key": (401, openai_error("invalid_request_error", "invalid_api_key", "Incorrect API key")),
        "empty": (429, openai_error("insufficient_quota", "insufficient_quota", QUOTA)),
        "down": (503, openai_error("server_error", None, "The engine is currently overloaded")),
    },
    "anthropic": {
        "key": (401, anthropic_error("authentication_error", "invalid x-api-key")),
        "empty": (400, anthropic_error("invalid_request_error", BALANCE)),
        "down": (529, anthropic_error("overloaded_error", "Overloaded")),
    },
    "gemini": {
        "key": gemini_error(400, "INVALID_ARGUMENT", "API key not valid.", details=[KEY_INFO]),
        "empty": gemini_error(429, "RESOURCE_EXHAUSTED", QUOTA),
        "down": gemini_error(503, "UNAVAILABLE", "The model is overloaded."),
    },
}


def chat(model, request, words):
    """Returns the whole answer, and the events of the same answer as a stream."""
    usage = {"prompt_tokens": 100, "completion_tokens": 10, "total_tokens": 110}
    usage["prompt_tokens_details"] = {"cached_tokens": 40}
    if model == "grok":
        usage |= {"total_tokens": 2110, "completion_tokens_details": {"reasoning_tokens": 2000}}
    head = {"id": "chatcmpl-1", "created": 1, "model": model, "object": "chat.completion.chunk"}
    deltas = [{"role": "assistant", "content": ""}, *({"content": it} for it in words), {}]
    choices = [{"index": 0, "delta": it, "finish_reason": None if it else "stop"} for it in deltas]
    events = [{**head, "choices": [it]} for it in choices]
    if request.get("stream_options", {}).get("include_usage"):
        events.append({**head, "choices": [], "usage": usage})
    message = {"role": "assistant", "content": TEXT}
    choice = {"index": 0, "message": message, "finish_reason": "stop"}
    return {**head, "object": "chat.completion", "choices": [choice], "usage": usage}, events


def responses(model, _request, words):
    usage = {"input_tokens": 100, "output_tokens": 10, "total_tokens": 110}
    usage["input_tokens_details"] = {"cached_tokens": 40}
    part = {"type": "output_text", "text": TEXT, "annotations": []}
    item = {"type": "message", "id": "msg_1", "role": "assistant", "content": [part]}
    head = {"id": "resp_1", "object": "response", "model": model, "error": None, "usage": None}
    whole = {**head, "status": "completed", "output": [item], "usage": usage}
    return whole, [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": []}},
        *({"type": "response.output_text.delta", "delta": it} for it in words),
        {"type": "response.output_item.done", "item": item},
        {"type": "response.completed", "response": whole},
    ]


def messages(model, _request, words):
    usage = {"input_tokens": 35, "cache_creation_input_tokens": 25, "cache_read_input_tokens": 40}
    head = {"id": "msg_1", "type": "message", "role": "assistant", "model": model, "content": []}
    stop = {"stop_reason": "end_turn", "stop_sequence": None}
    deltas = [{"type": "text_delta", "text": it} for it in words]
    content = [{"type": "text", "text": TEXT}]
    return {**head, **stop, "content": content, "usage": {**usage, "output_tokens": 10}}, [
        {"type": "message_start", "message": {**head, "usage": {**usage, "output_tokens": 1}}},
        {"type": "content_block_start", "index": 0, "content_block": {"type": "text", "text": ""}},
        *({"type": "content_block_delta", "index": 0, "delta": it} for it in deltas),
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": stop, "usage": {"output_tokens": 10}},
        {"type": "message_stop"},
    ]


def contents(_model, _request, words):
    def piece(text, usage, **more):
        candidate = {"content": {"role": "model", "parts": [{"text": text}]}, **more}
        return {"candidates": [candidate], "usageMetadata": {"promptTokenCount": 100, **usage}}

    usage = {"cachedContentTokenCount": 40, "candidatesTokenCount": 4, "thoughtsTokenCount": 6}
    usage["totalTokenCount"] = 110
    events = [piece(it, {"totalTokenCount": 100}) for it in ["", *words[:-1]]]
    events.append(piece(words[-1], usage, finishReason="STOP"))
    return piece(TEXT, usage, finishReason="STOP"), events


PICTURE = {"created": 1, "data": [{"b64_json": base64.b64encode(bytes(300_000)).decode()}]}
TOLD = {"usage": {"input_tokens": 60, "output_tokens": 10, "total_tokens": 70}}
VECTOR = {"object": "embedding", "index": 0, "embedding": [0.5] * 1536}
FIXED = {
    "text-embedding": {"data": [VECTOR], "usage": {"prompt_tokens": 8, "total_tokens": 8}},
    "gemini-embedding": {"embeddings": [{"values": [-0.012345678] * 3072}] * 10},
    "whisper": {"text": TEXT, "usage": {"type": "duration", "seconds": 30}},
    "gpt-transcribe": {"text": TEXT, **TOLD},
    "dall-e": PICTURE,
    "gpt-image": {**PICTURE, **TOLD},
}


class Provider(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def whole(self, status, body, kind="application/json"):
        body = body if isinstance(body, bytes) else json.dumps(body, indent=2).encode()
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def stream(self, events, ends=True):
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        names = [f"event: {it['type']}\n" if "type" in it else "" for it in events]
        texts = [f"{name}data: {json.dumps(it)}\n\n" for name, it in zip(names, events)]
        if ends:
            texts += ["data: [DONE]\n\n", ""] if "/chat/" in self.path else [""]
        self.wfile.write("".join(f"{len(it):x}\r\n{it}\r\n" for it in texts).encode())
        self.close_connection = not ends

    def service(self):
        """Returns the format, the function that answers, and whether the call has the key."""
        if re.match(r"/[^/]+/models/", self.path):
            return "gemini", contents, self.headers["x-goog-api-key"] == KEY
        if self.path.startswith("/v1/messages") and self.headers["anthropic-version"]:
            is_bearer = self.headers["authorization"] == f"Bearer {KEY}"
            return "anthropic", messages, is_bearer or self.headers["x-api-key"] == KEY
        if self.path.startswith("/openai/deployments/"):
            return "openai", chat, self.headers["api-key"] == KEY and "?api-version=" in self.path
        answer = {"/v1/responses": responses, "/v1/chat/completions": chat}.get(self.path)
        return "openai", answer, self.headers["authorization"] == f"Bearer {KEY}"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        field = re.search(rb'name="model"\r\n\r\n(.*)\r\n', body)
        request = {"model": field[1].decode()} if field else json.loads(body)
        in_path = re.search(r"/(?:models|deployments)/([^/:]+)", self.path)
        model = in_path[1] if in_path else request["model"]
        api, answer, has_key = self.service()
        if not has_key or model in FAULTS[api]:
            self.whole(*FAULTS[api][model if has_key else "key"])
        elif model in FIXED:
            self.whole(200, FIXED[model])
        elif model == "tts":
            self.whole(200, b'ID3{"error":"noise"}' * 10_000, "audio/mpeg")
        elif model == "inside":
            self.stream([answer(model, request, WORDS)[1][0], FAULTS[api]["down"][1]])
        elif model.startswith(("cut", "stopped")):
            words = WORDS * (250 if api == "anthropic" else 2)
            self.stream(answer(model, request, words)[1][:-2], ends=False)
            if model.startswith("stopped"):
                self.rfile.read(1)
        else:
            whole, events = answer(model, request, ["hello", " there"])
            if request.get("stream") or "alt=sse" in self.path:
                self.stream(events)
            else:
                self.whole(200, whole)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(FOLDER / "certificate.pem", FOLDER / "key.pem")
server = ThreadingHTTPServer(("0.0.0.0", int(sys.argv[2])), Provider)
server.socket = context.wrap_socket(server.socket, server_side=True)
(FOLDER / "ready").touch()
server.serve_forever()
