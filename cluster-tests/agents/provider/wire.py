"""The server and the four formats of the stand-in for model providers. Each other file here decides the replies."""

import json
import uuid
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Usage:
    """Tokens. `input` includes `cached` and `written`, and `output` includes `thoughts`."""

    input: int = 9
    output: int = 1
    cached: int = 0
    written: int = 0
    thoughts: int = 0


@dataclass
class Reply:
    """The pieces of a text, or the call of a tool."""

    words: list = field(default_factory=list)
    tool: str = ""
    arguments: dict = field(default_factory=dict)
    is_cut: bool = False
    usage: Usage = field(default_factory=Usage)
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


def chat(request, reply):
    """Returns the whole answer, and the events of the same answer as a stream, as each format does."""
    used = reply.usage
    usage = {"prompt_tokens": used.input, "completion_tokens": used.output, "total_tokens": used.input + used.output}
    usage["prompt_tokens_details"] = {"cached_tokens": used.cached}
    if request.get("model") == "grok":
        # xAI leaves its reasoning out of `completion_tokens`.
        usage["total_tokens"] += 2000
        usage["completion_tokens_details"] = {"reasoning_tokens": 2000}
    function = {"name": reply.tool, "arguments": json.dumps(reply.arguments)}
    calls = {"tool_calls": [{"index": 0, "id": f"call_{reply.id}", "type": "function", "function": function}]}
    end = "tool_calls" if reply.tool else "length" if reply.is_cut else "stop"
    first, *rest = [calls] if reply.tool else [{"content": word} for word in reply.words]
    head = {"id": "1", "created": 1, "model": request.get("model", "m"), "object": "chat.completion.chunk"}
    events = [
        {**head, "choices": [{"index": 0, "delta": delta, "finish_reason": None if delta else end}]}
        for delta in [{"role": "assistant", **first}, *rest, {}]
    ]
    if (request.get("stream_options") or {}).get("include_usage"):
        events.append({**head, "choices": [], "usage": usage})
    message = {"role": "assistant", **(calls if reply.tool else {"content": "".join(reply.words)})}
    choice = {"index": 0, "message": message, "finish_reason": end}
    return {**head, "object": "chat.completion", "choices": [choice], "usage": usage}, events


def responses(request, reply):
    used = reply.usage
    usage = {"input_tokens": used.input, "output_tokens": used.output, "total_tokens": used.input + used.output}
    usage["input_tokens_details"] = {"cached_tokens": used.cached}
    part = {"type": "output_text", "text": "".join(reply.words), "annotations": []}
    item = {"id": f"msg_{reply.id}", "type": "message", "role": "assistant", "status": "completed", "content": [part]}
    place = {"item_id": item["id"], "output_index": 0, "content_index": 0}
    text = [{"type": "response.content_part.added", **place, "part": {**part, "text": ""}}]
    text += [{"type": "response.output_text.delta", **place, "delta": word} for word in reply.words if word]
    if reply.tool:
        namespace, _, name = reply.tool.rpartition("/")
        item = {"id": f"fc_{reply.id}", "type": "function_call", "call_id": f"call_{reply.id}", "status": "completed"}
        item |= {"name": name, "arguments": json.dumps(reply.arguments)} | ({"namespace": namespace} if namespace else {})
    head = {"id": "resp_1", "object": "response", "created_at": 1, "model": request.get("model"), "error": None}
    whole = {**head, "status": "completed", "output": [item], "usage": usage}
    if reply.is_cut:
        whole |= {"status": "incomplete", "incomplete_details": {"reason": "max_output_tokens"}}
    return whole, [
        {"type": "response.created", "response": {**head, "status": "in_progress", "output": [], "usage": None}},
        {"type": "response.output_item.added", "output_index": 0, "item": {**item, "content": []}},
        *([] if reply.tool else text),
        {"type": "response.output_item.done", "output_index": 0, "item": item},
        {"type": f"response.{whole['status']}", "response": whole},
    ]


def messages(request, reply):
    used = reply.usage
    usage = {"input_tokens": used.input - used.cached - used.written, "output_tokens": used.output}
    usage |= {"cache_creation_input_tokens": used.written, "cache_read_input_tokens": used.cached}
    block = {"type": "text", "text": ""}
    content = {**block, "text": "".join(reply.words)}
    deltas = [{"type": "text_delta", "text": word} for word in reply.words if word]
    if reply.tool:
        block = {"type": "tool_use", "id": f"toolu_{reply.id}", "name": reply.tool, "input": {}}
        content = {**block, "input": reply.arguments}
        deltas = [{"type": "input_json_delta", "partial_json": json.dumps(reply.arguments)}]
    stop = {"stop_reason": "tool_use" if reply.tool else "max_tokens" if reply.is_cut else "end_turn"}
    stop["stop_sequence"] = None
    head = {"id": f"msg_{reply.id}", "type": "message", "role": "assistant", "model": request.get("model")}
    return {**head, **stop, "content": [content], "usage": usage}, [
        {"type": "message_start", "message": {**head, "content": [], "usage": {**usage, "output_tokens": 1}}},
        {"type": "content_block_start", "index": 0, "content_block": block},
        *({"type": "content_block_delta", "index": 0, "delta": delta} for delta in deltas),
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": stop, "usage": {"output_tokens": used.output}},
        {"type": "message_stop"},
    ]


def contents(_request, reply):
    used = reply.usage

    def piece(text, usage, **more):
        part = {"functionCall": {"name": reply.tool, "args": reply.arguments}} if reply.tool else {"text": text}
        candidate = {"content": {"role": "model", "parts": [part]}, **more}
        return {"candidates": [candidate], "usageMetadata": {"promptTokenCount": used.input, **usage}}

    usage = {"cachedContentTokenCount": used.cached, "totalTokenCount": used.input + used.output}
    usage |= {"candidatesTokenCount": used.output - used.thoughts, "thoughtsTokenCount": used.thoughts}
    end = "MAX_TOKENS" if reply.is_cut else "STOP"
    *early, last = reply.words or [""]
    events = [piece(word, {"totalTokenCount": used.input}) for word in early]
    return piece("".join(reply.words), usage, finishReason=end), [*events, piece(last, usage, finishReason=end)]


class Server(ThreadingHTTPServer):
    request_queue_size = 1024


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def do_GET(self):
        self.whole(200, {"data": []})

    def read_body(self):
        if "transfer-encoding" not in self.headers:
            return self.rfile.read(int(self.headers.get("content-length", 0)))
        body = b""
        while chunk := self.rfile.read(int(self.rfile.readline(), 16) + 2)[:-2]:
            body += chunk
        return body

    def encode(self, request, reply):
        """Returns the whole answer and its events, in the format of the path."""
        formats = {"/messages": messages, "/responses": responses, "enerateContent": contents}
        return next((it for part, it in formats.items() if part in self.path), chat)(request, reply)

    def wants_stream(self, request):
        return request.get("stream") or "stream" in self.path

    def answer(self, request, reply):
        whole, events = self.encode(request, reply)
        if self.wants_stream(request):
            self.stream(events)
        else:
            self.whole(200, whole)

    def whole(self, status, body, headers=None):
        body = body if isinstance(body, bytes) else json.dumps(body, indent=2).encode()
        self.send_response(status)
        for header in ({"content-type": "application/json", "content-length": len(body)} | (headers or {})).items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def chunk(self, text):
        self.wfile.write(f"{len(text):x}\r\n{text}\r\n".encode())

    def stream(self, events, ends=True):
        self.send_response(200)
        self.send_header("content-type", "text/event-stream")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        for event in events:
            name = f"event: {event['type']}\n" if "type" in event else ""
            self.chunk(f"{name}data: {json.dumps(event)}\n\n")
        if not ends:
            self.close_connection = True
            return
        if "/chat/" in self.path:
            self.chunk("data: [DONE]\n\n")
        self.chunk("")
