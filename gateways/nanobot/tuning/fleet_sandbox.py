"""Gives each conversation a shell in its folder, and sends the guest files from there.

`fleet-runner sandbox` confines and watches each command. `fleet_folders` has the folders. Only a
bot with `allow: [sandbox]` loads these two modules.
"""

import asyncio
import glob
import json
import os
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, ClassVar
from weakref import WeakValueDictionary

from fleet_controls import first_key_of
from fleet_folders import Folder, Problem
from fleet_inbox import AGENT, MANAGER, OWN_CHANNEL, inbox
from fleet_outbox import ANSWERS_MAX, UPLOAD_TIMEOUT_S
from fleet_patch import Function, find, replaces
from fleet_questions import FORGED_NOTE
from fleet_service import CLOUD
from fleet_store import fingerprint, warn
from fleet_uploads import NAMES

RUNNER: str = os.environ.get("GATEWAY_RUNNER", "fleet-runner")
SECONDS_MAX: int = 60
SECONDS_AN_HOUR_MAX: int = 600
MEMORY_BYTES_MAX: int = 512 << 20
PROCESSES_MAX: int = 64
# Further conversations wait, so that all commands of a bot need at most twice that memory.
RUNNING_MAX: int = 2
WAIT_MAX_S: float = 120
# The time that the runner gets beyond a command's, to end its processes and tidy the folder.
ENDING_S: float = 30
COMMAND_CHARACTERS_MAX: int = 30_000
OUTPUT_BYTES_MAX: int = 4 << 20
# Below nanobot's limit, beyond which a result moves to a file that the model could not read.
SHOWN_BYTES_MAX: int = 12_000
# Programs and libraries, and those settings of the machine without which some fail.
SYSTEM: tuple[str, ...] = (
    *("/usr", "/bin", "/sbin", "/lib*", "/proc/cpuinfo", "/proc/meminfo", "/etc/ld.so.cache"),
    *("/etc/fonts", "/etc/localtime", "/etc/magic", "/etc/mime.types", "/etc/papersize"),
    *("/etc/ImageMagick*", "/etc/perl", "/etc/python3*", "/etc/ssl/openssl.cnf"),
)
# The command stays out of the arguments, which other users of the node can read. `timeout` signals
# its whole process group, which no process can leave, so the shell must outlast that signal.
SHELL: list[str] = ["bash", "-c", 'trap : TERM; eval "$SANDBOX_COMMAND"']
LIMITS: dict[str, str] = {
    "time": f"ran for {SECONDS_MAX} seconds",
    "memory": f"used more than {MEMORY_BYTES_MAX >> 20} MiB of memory",
    "processes": f"had more than {PROCESSES_MAX} processes and threads",
    "disk": "filled the folder, so the files that it created or enlarged are deleted",
    "output": f"printed more than {OUTPUT_BYTES_MAX >> 20} MiB",
}
WITH_FILES: tuple[str, ...] = ("telegram", "slack", "discord", "matrix", "email", "whatsapp", CLOUD)
# In the metadata of an answer that is a file from a sandbox.
IS_FILE: str = "_fleet_file"
# The node stores a caller's file in a folder whose name nobody else knows, and names the path.
OF_NODE: re.Pattern[str] = re.compile(
    r"^# Attached file: /\S*/(\.tasks/message-[0-9a-f]{24}/in/\d[\w.-]*)$", re.MULTILINE
)

running: asyncio.Semaphore = asyncio.Semaphore(RUNNING_MAX)
locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
# By the number of the present hour: the milliseconds that the commands of each session have taken.
spent: dict[int, Counter[str]] = {}


def spent_this_hour() -> Counter[str]:
    hour = int(time.time() // 3600)
    if hour not in spent:
        spent.clear()
    return spent.setdefault(hour, Counter())


async def in_thread(work: Function, *args: Any) -> Any:
    """Delays a cancellation until the work has ended, so that no write follows an erasure."""
    task = asyncio.ensure_future(asyncio.to_thread(work, *args))
    try:
        return await asyncio.shield(task)
    finally:
        await asyncio.wait([task])


@asynccontextmanager
async def slot() -> AsyncIterator[None]:
    try:
        await asyncio.wait_for(running.acquire(), WAIT_MAX_S)
    except TimeoutError:
        raise Problem("Other conversations keep the sandbox busy. Try again later.") from None
    try:
        yield
    finally:
        running.release()


def order_for(command: str, folder: Folder, disk_bytes: int) -> dict[str, Any]:
    system: list[str] = [path for pattern in SYSTEM for path in glob.glob(pattern)]
    skills = str(inbox().agent.workspace / "skills")
    environment = {
        "SANDBOX_COMMAND": command,
        # The gateway's Python has libraries for PDF, Office files and images.
        "PATH": f"{sys.prefix}/bin:/usr/local/bin:/usr/bin:/bin",
        "HOME": str(folder.files),
        "TMPDIR": str(folder.files),
        "SKILLS": skills,
        "LANG": "C.UTF-8",
        "TZ": inbox().agent.context.timezone or "UTC",
        # Numeric libraries would start a thread for each of the node's cores.
        "OMP_NUM_THREADS": "1",
    }
    return {
        "command": SHELL,
        "environment": environment,
        "folder": str(folder.files),
        "readable": [*system, sys.prefix, skills],
        # The lowest priority, so that the gateway answers its probes and its other guests.
        "niceness": 19,
        "seconds": SECONDS_MAX,
        "memory_bytes": MEMORY_BYTES_MAX,
        "processes": PROCESSES_MAX,
        "disk_bytes": disk_bytes,
    }


def shown(output: bytes) -> str:
    if len(output) > SHOWN_BYTES_MAX:
        half = SHOWN_BYTES_MAX // 2
        output = b"%s\n[The middle is left out.]\n%s" % (output[:half], output[-half:])
    return FORGED_NOTE.sub(r"\1", output.decode(errors="replace").replace("\0", "\ufffd"))


async def run(order: dict[str, Any]) -> str:
    """Returns the output of a command, and how the command has ended."""
    pipe = subprocess.PIPE
    runner: Any = await asyncio.create_subprocess_exec(
        RUNNER, "sandbox", stdin=pipe, stdout=pipe, stderr=pipe, env={}
    )
    output = bytearray()
    try:
        runner.stdin.write(json.dumps(order, ensure_ascii=False).encode(errors="replace") + b"\n")
        async with asyncio.timeout(SECONDS_MAX + ENDING_S):
            while len(output) <= OUTPUT_BYTES_MAX and (part := await runner.stdout.read(1 << 16)):
                output += part
    finally:
        # This ends the command. An erasure that has cancelled the turn waits for that.
        runner.stdin.close()
        _, said = await asyncio.wait_for(runner.communicate(), ENDING_S)
    if runner.returncode:
        warn(f"the sandbox has failed with code {runner.returncode}: {said.decode().strip()}")
        raise Problem("The sandbox has failed. The command may have run in part.")
    outcome = json.loads(said)
    limit = outcome["limit"] or ("output" if len(output) > OUTPUT_BYTES_MAX else "")
    code: int = outcome["code"]
    end = f"The command was stopped: it {LIMITS[limit]}" if limit else f"Exit code {code}"
    return f"{shown(bytes(output))}\n[{end}.]".lstrip("\n")


class SandboxTool:
    """A tool that works in the folder of its conversation, one call at a time."""

    async def use(self, request: Any, folder: Folder, arguments: dict[str, Any]) -> str:
        raise NotImplementedError

    async def execute(self, **arguments: Any) -> Any:
        request = find("nanobot.agent.tools.context:current_request_context")()
        try:
            if not request or not request.session_key:
                raise Problem("Only a conversation has a sandbox.")
            async with locks.setdefault(request.session_key, asyncio.Lock()), slot():
                answers = inbox().outbox.answers.values()
                waiting: set[str] = {it for answer in answers for it in answer.message.media}
                folder = Folder(request.session_key)
                notes: str = await in_thread(folder.prepare, waiting)
                try:
                    return notes + await self.use(request, folder, arguments)
                finally:
                    folder.note_change()
        except Problem as problem:
            why = str(problem)
        except OSError as error:
            # The words of an error could name a guest's file.
            warn(f"the sandbox has failed: {type(error).__name__} {error.errno}")
            why = "The sandbox has failed. Try again later."
        return find("nanobot.agent.tools.base:ToolResult")(why, is_error=True)


class RunCommand(SandboxTool):
    name: str = "run_command"
    description: str = (
        "Run a bash command in this conversation's folder, which has the guest's files and keeps "
        "yours. You can write only there, not to /tmp, and read your skills in $SKILLS. There is "
        f"python3, no network, and a limit of {SECONDS_MAX} s. chmod does nothing: use `bash FILE`."
    )
    parameters: ClassVar[dict[str, Any]] = {
        "type": "object",
        "properties": {"command": {"type": "string", "maxLength": COMMAND_CHARACTERS_MAX}},
        "required": ["command"],
    }

    async def use(self, request: Any, folder: Folder, arguments: dict[str, Any]) -> str:
        if spent_this_hour()[request.session_key] >= SECONDS_AN_HOUR_MAX * 1000:
            raise Problem("This conversation has used up its time for commands in this hour.")
        order = order_for(arguments["command"], folder, folder.limit_bytes)
        began = time.monotonic()
        try:
            return await run(order)
        finally:
            spent_this_hour()[request.session_key] += int((time.monotonic() - began) * 1000)


class SendFile(SandboxTool):
    name: str = "send_file"
    description: str = "Send a file from this conversation's folder into this chat."
    parameters: ClassVar[dict[str, Any]] = {
        "type": "object",
        "properties": {"path": {"type": "string", "description": "such as result.pdf"}},
        "required": ["path"],
    }

    async def use(self, request: Any, folder: Folder, arguments: dict[str, Any]) -> str:
        if request.channel not in WITH_FILES:
            raise Problem("This chat cannot receive files. Answer with a text.")
        if len(inbox().outbox.answers) >= ANSWERS_MAX:
            raise Problem("The chat service takes no files now. Try again later.")
        copy: Path = await in_thread(folder.copy_for_sending, arguments["path"])
        # A turn that a failover repeats sends the same file only once.
        asked = [inbox().questions[it].message for it in inbox().in_turn(request.session_key)]
        turn = first_key_of(asked[0]) if asked else time.time()
        key = fingerprint(request.session_key, turn, copy.parent.name, copy.name)
        if not inbox().knows(key):
            make = find("nanobot.bus.events:OutboundMessage")
            route = request.metadata | {IS_FILE: True}
            message = make(request.channel, request.chat_id, "", media=[str(copy)], metadata=route)
            inbox().outbox.add_answer(message, [key])
            inbox().store.remember(key)
        return "The file is on its way to the chat."


def take_files(message: Any) -> str:
    """Offers the files of a message to its conversation, and returns their names for the model."""
    stated: dict[str, str] = message.metadata.get(NAMES, {})
    files = [(stated.get(it) or Path(it).name, Path(it)) for it in message.media]
    if message.channel == OWN_CHANNEL:
        for path in (Path.home() / it for it in OF_NODE.findall(message.content)):
            files.append((f"{path.parent.parent.name[-6:]}-{path.name}", path))
    try:
        names = [Folder(message.session_key).offer(*it) for it in files]
    except OSError:
        return "\n[The files of this message could not be put into your folder.]"
    return "".join(f"\n[For run_command, this file is ./{it}]" for it in names)


async def send_once(original: Function, manager: Any, channel: Any, message: Any) -> None:
    """Lets the outbox repeat a failed upload, which two of nanobot's channels would swallow."""
    about: dict[str, Any] = message.metadata or {}
    if IS_FILE not in about or message.channel not in ("telegram", "slack"):
        await original(manager, channel, message)
        return
    path = Path(message.media[0])
    data: bytes = await asyncio.to_thread(path.read_bytes)
    if message.channel == "telegram":
        named = {"message_thread_id": about.get("message_thread_id"), "filename": path.name}
        send = channel._app.bot.send_document
        await send(int(message.chat_id), data, write_timeout=UPLOAD_TIMEOUT_S, **named)
    else:
        named = {"thread_ts": about.get("slack", {}).get("thread_ts"), "filename": path.name}
        await channel._web_client.files_upload_v2(channel=message.chat_id, file=data, **named)


def check_runner() -> None:
    """A runner without an order names its sandbox in the error, unless it is too old for one."""
    try:
        command = [RUNNER, "sandbox"]
        said = subprocess.run(command, input=b"", capture_output=True, check=False).stderr
    except OSError:
        said = b""
    if b"sandbox:" not in said:
        sys.exit(f"error: {RUNNER} cannot run a sandbox: install all programs of this release")


def apply() -> None:
    check_runner()
    replaces(MANAGER, "_send_once")(send_once)

    @replaces(AGENT, "_register_default_tools")
    def register(original: Function, agent: Any) -> None:
        original(agent)
        base: type = find("nanobot.agent.tools.base:Tool")
        for tool in (RunCommand, SendFile):
            agent.tools.register(type(tool.__name__, (tool, base), {})())

    # The node's messages do not pass the inbox.
    @replaces(AGENT, "_process_message")
    async def process(original: Function, agent: Any, message: Any, *args: Any) -> Any:
        if message.channel == OWN_CHANNEL:
            message.content += take_files(message)
        return await original(agent, message, *args)
