"""Steps of `tests/long/parity.rs`: parity.py photo|message|media, or parity.py compare RUNTIME.

`compare` reads the requests in the files `own` and `via`. The other steps run in the HOME of an agent.
"""

import base64
import difflib
import json
import os
import re
import subprocess
import sys
import wave
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

PHOTO: str = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
# The first bytes of a PNG or a JPEG, because some programs convert the photo.
IMAGE: re.Pattern[str] = re.compile("iVBORw0KGgo|/9j/")
CREDENTIALS: set[str] = {"authorization", "x-api-key", "x-goog-api-key"}
TRANSPORT: set[str] = {"accept-encoding", "connection", "content-length", "transfer-encoding"}
# OpenClaw defines this alias if it finds Anthropic's key in its environment.
ALIAS: re.Pattern[str] = re.compile(r"## Model Aliases\\n[^\\]*\\n- sonnet: [^\\]*\\n")
# Names of the two agents, ids and times.
CHANCE: re.Pattern[str] = re.compile(
    r"(?<=f[/-])(own|via)\b|agent-\d+|[0-9a-f][0-9a-f-]{31,}|ses_\w+|\d{4}-\d\d-\d\d[T ][\d:.]+|read_file_\w+"
)


def openclaw(*words: str) -> None:
    subprocess.run(["openclaw", *words], check=True)


def call_gateway(method: str, params: Json) -> None:
    openclaw("gateway", "call", method, "--expect-final", "--timeout=240000", "--params", json.dumps(params))


def photo() -> None:
    Path("workspace/photo.png").write_bytes(base64.b64decode(PHOTO))


def message() -> None:
    attachment: Json = {"type": "image", "mimeType": "image/png", "fileName": "photo.png", "content": PHOTO}
    turn: Json = {"message": "look at this", "attachments": [attachment], "thinking": "high"}
    call_gateway("agent", {**turn, "sessionKey": "main", "idempotencyKey": "first"})


def media() -> None:
    with wave.open("note.wav", "w") as note:
        note.setparams((1, 2, 8000, 0, "NONE", ""))
        note.writeframes(bytes(8000))
    call_gateway("tts.convert", {"text": "hello"})
    openclaw("infer", "audio", "transcribe", "--file=note.wav")
    openclaw("infer", "embedding", "create", "--text=cat")
    # Images need the tuning, which a gateway has and the command lacks.
    os.environ["NODE_OPTIONS"] = f"--require={Path(__file__).parent}/openclaw/tuning/preload.cjs"
    os.environ["GATEWAY_TUNING"] = "route"
    openclaw("infer", "image", "generate", "--prompt=cat")


def drop_extras_of_claude_code(request: Json) -> None:
    """Removes the parts that Claude Code sends only to Anthropic's own address. The manual lists them."""
    body: Json = request["body"]
    body.pop("diagnostics", None)
    body.pop("metadata")
    assert "cache_control" in body["system"][-1]
    body["system"] = sorted(line for block in body["system"][1:] for line in block["text"].splitlines() if line)
    extras: str = "x-claude-|x-client-request-id|anthropic-beta"
    request["headers"] = {name: it for name, it in request["headers"].items() if not re.match(extras, name)}


def comparable(file: str) -> list[str]:
    """Returns the lines of the first request that has the photo and tools."""
    lines: list[str] = Path(file).read_text().splitlines()
    found: list[str] = [it for it in lines if IMAGE.search(it) and '"tools"' in it]
    assert found, f"no photo among the requests of {file}: {[it[:60] + it[-300:] for it in lines]}"
    assert re.search(r'"(effort|thinkingBudget|thinkingLevel)": "?[-1-9hm]', found[0]), f"{file} does not think"
    request: Json = json.loads(ALIAS.sub("", found[0]))
    for name in CREDENTIALS | TRANSPORT:
        request["headers"].pop(name, None)
    if sys.argv[2] == "claude-code":
        drop_extras_of_claude_code(request)
    return CHANCE.sub("*", json.dumps(request, indent=0, sort_keys=True)).replace("\\n", "\n").splitlines()


def compare() -> None:
    differences: list[str] = list(difflib.unified_diff(comparable("own"), comparable("via"), "own", "via", n=1))
    if differences:
        sys.exit("\n".join(line[:500] for line in differences[:100]))


STEPS: dict[str, Callable[[], None]] = {"photo": photo, "message": message, "media": media, "compare": compare}
STEPS[sys.argv[1]]()
