"""A model in four formats that calls the tool which the last order of its user names.

Orders are `[[shell COMMAND]]`, `[[list agents]]`, `[[ask AGENT COMMAND]]` and `[[fail now]]`. The answer has the
tool's result, and every word like `patch-42` that the conversation has shown to the model.
`[[background COMMAND]]` leaves a command running, and the answer to `[[long answer]]` exceeds the limit of tokens once.
`[[view image]]` reads the last attached image. Every answer to `[[long forever]]` exceeds the limit.
"""

import json
import re
import sys
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

ORDER = re.compile(r"\[\[(shell|background|list|ask|fail|long|view) (.*?)\]\]")
WORD = re.compile(r"\b[a-z]+-42\b")
TOOLS = {"shell": "[Bb]ash|run_shell_command|exec|exec_command", "list": ".*fleet.*list_agents", "ask": ".*fleet.*[_/]ask"}
TOOLS["view"] = "read_file"
TOOLS["get"] = ".*fleet.*get_task"
TOOLS["background"] = TOOLS["shell"]
# The part of a long answer that fits into the limit of tokens.
CUT: str = "The first ha"


def strings(value):
    if isinstance(value, (dict, list)):
        return "\n".join(map(strings, value.values() if isinstance(value, dict) else value))
    return value if isinstance(value, str) else ""


def is_result(message):
    text = json.dumps(message)
    if message.get("type") == "function_call_output":
        return True
    return message.get("role") == "tool" or '"tool_result"' in text or '"functionResponse"' in text


def tool_names(request):
    tools = [it for tool in request.get("tools", []) for it in tool.get("functionDeclarations", [tool])]
    in_namespaces = [f"{tool['name']}/{it['name']}" for tool in tools for it in tool.get("tools", [])]
    return [tool.get("function", tool).get("name", "") for tool in tools] + in_namespaces


def decide(request):
    """Returns a text, the name and the arguments of a call, or None for a failure."""
    order, result, words = None, None, set()
    for message in request.get("messages") or request.get("contents") or request["input"]:
        text = strings(message)
        words.update(WORD.findall(text))
        # PNG, JPEG and WebP begin like this in Base64. A program may convert an image.
        words.update(["image-42"] if re.search("iVBORw0KGgo|/9j/|UklGR", text) else [])
        if is_result(message):
            result = text
        elif message.get("role") == "user" and ORDER.search(text):
            order, result = ORDER.findall(text)[-1], None
    kind, rest = order or ("", "")
    if kind == "fail":
        return None
    if kind == "long":
        return "lf and the second half." if CUT in strings(request) and rest != "forever" else CUT
    names = tool_names(request)
    # `ask` gives up waiting after a while, and `get_task` then waits for the task that it has named.
    waits = kind == "ask" and result and re.search("waiting|running", result) and not WORD.search(result)
    if not kind or not names or (result and not waits):
        return f"seen: {' '.join(sorted(words))}; result: {result}".replace("[[", "")
    agent, _, command = rest.partition(" ")
    arguments = {
        "shell": {"command": rest, "description": "does the job"},
        "background": {"command": rest, "description": "serves", "run_in_background": True},
        "view": {"file_path": "".join(re.findall(r"Attached file: (\S+\.png)", strings(request))[-1:])},
        "list": {},
        "ask": {"agent": agent, "text": f"[[shell {command}]]"},
    }
    if waits:
        kind, arguments["get"] = "get", {"task": re.findall(r"[\w-]+/[0-9a-f]{16}", result or "")[0]}
    name = next((name for name in names if re.fullmatch(TOOLS[kind], name)), None)
    if name in ("exec", "exec_command") and kind == "shell":
        return name, {"command" if name == "exec" else "cmd": rest}
    return (name, arguments[kind]) if name else f"no such tool among {names}"


def anthropic(answer):
    if isinstance(answer, str):
        block, delta, end = {"type": "text", "text": ""}, {"type": "text_delta", "text": answer}, "end_turn"
        end = "max_tokens" if answer == CUT else end
    else:
        block = {"type": "tool_use", "id": f"toolu_{uuid.uuid4().hex}", "name": answer[0], "input": {}}
        delta, end = {"type": "input_json_delta", "partial_json": json.dumps(answer[1])}, "tool_use"
    head = {"id": f"msg_{uuid.uuid4().hex}", "type": "message", "role": "assistant", "model": "large", "content": []}
    return [
        {"type": "message_start", "message": {**head, "usage": {"input_tokens": 9, "output_tokens": 1}}},
        {"type": "content_block_start", "index": 0, "content_block": block},
        {"type": "content_block_delta", "index": 0, "delta": delta},
        {"type": "content_block_stop", "index": 0},
        {"type": "message_delta", "delta": {"stop_reason": end}, "usage": {"output_tokens": 1}},
        {"type": "message_stop"},
    ]


def gemini(answer):
    part = {"text": answer} if isinstance(answer, str) else {"functionCall": {"name": answer[0], "args": answer[1]}}
    candidate = {"content": {"role": "model", "parts": [part]}, "finishReason": "MAX_TOKENS" if answer == CUT else "STOP"}
    return [{"candidates": [candidate], "usageMetadata": {"promptTokenCount": 9, "candidatesTokenCount": 1}}]


def openai(answer):
    if isinstance(answer, str):
        delta, end = {"content": answer}, "length" if answer == CUT else "stop"
    else:
        function = {"name": answer[0], "arguments": json.dumps(answer[1])}
        call = {"index": 0, "id": f"call{uuid.uuid4().hex}", "type": "function", "function": function}
        delta, end = {"tool_calls": [call]}, "tool_calls"
    head = {"id": "1", "created": 1, "model": "large", "object": "chat.completion.chunk"}
    return [
        {**head, "choices": [{"index": 0, "delta": {"role": "assistant", **delta}}]},
        {**head, "choices": [{"index": 0, "delta": {}, "finish_reason": end}]},
        {**head, "choices": [], "usage": {"prompt_tokens": 9, "completion_tokens": 1, "total_tokens": 10}},
    ]


def responses(answer):
    if isinstance(answer, str):
        item = {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": answer}]}
    else:
        namespace, _, name = answer[0].rpartition("/")
        item = {"type": "function_call", "call_id": uuid.uuid4().hex, "namespace": namespace or None, "name": name}
        item["arguments"] = json.dumps(answer[1])
    usage = {"input_tokens": 9, "output_tokens": 1, "total_tokens": 10}
    cut: dict = {"incomplete_details": {"reason": "max_output_tokens"}} if answer == CUT else {}
    return [
        {"type": "response.created", "response": {"id": "1"}},
        {"type": "response.output_item.done", "item": item},
        {"type": "response.incomplete" if cut else "response.completed", "response": {"id": "1", "usage": usage, **cut}},
    ]


def event(piece):
    name = f"event: {piece['type']}\n" if "type" in piece else ""
    return f"{name}data: {json.dumps(piece)}\n\n"


class Model(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def answer(self, status, kind, text):
        self.send_response(status)
        self.send_header("content-type", kind)
        self.send_header("content-length", len(text.encode()))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        self.answer(200, "application/json", "{}")

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        answer = decide(request) if request.get("stream") or "stream" in self.path else None
        if answer is None:
            error = {"type": "invalid_request_error", "code": 400, "message": "the model declines"}
            self.answer(400, "application/json", json.dumps({"type": "error", "error": error}))
            return
        shapes = {"/messages": anthropic, "/chat/": openai, "/responses": responses}
        shape = next((shape for part, shape in shapes.items() if part in self.path), gemini)
        events = "".join(map(event, shape(answer)))
        self.answer(200, "text/event-stream", events + ("data: [DONE]\n\n" if shape is openai else ""))


ThreadingHTTPServer(("0.0.0.0", int(sys.argv[1])), Model).serve_forever()
