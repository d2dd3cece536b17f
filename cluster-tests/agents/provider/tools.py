"""A model in four formats that calls the tool which the last order of its user names.

Orders are `[[shell COMMAND]]`, `[[list agents]]`, `[[ask AGENT COMMAND]]` and `[[fail now]]`. The answer has the
tool's result, and every word like `patch-42` that the conversation has shown to the model.
`[[background COMMAND]]` leaves a command running, and the answer to `[[long answer]]` exceeds the limit of tokens once.
`[[view image]]` reads the last attached image. Every answer to `[[long forever]]` exceeds the limit.
"""

import json
import re
import sys

from wire import Handler, Reply, Server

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


class Model(Handler):
    def do_POST(self):
        request = json.loads(self.read_body())
        request["stream_options"] = {"include_usage": True}
        answer = decide(request) if self.wants_stream(request) else None
        if answer is None:
            error = {"type": "invalid_request_error", "code": 400, "message": "the model declines"}
            self.whole(400, {"type": "error", "error": error})
        elif isinstance(answer, str):
            self.answer(request, Reply([answer], is_cut=answer == CUT))
        else:
            self.answer(request, Reply(tool=answer[0], arguments=answer[1]))


Server(("0.0.0.0", int(sys.argv[1])), Model).serve_forever()
