"""Keeps each Telegram message in HOME from its acknowledgement until its answer.

nanobot acknowledges a message while the message is only in memory, and never resumes a turn that
a stop has interrupted. Both polling and webhooks acknowledge after `put` of the update queue has
returned, so this part replaces the queue.
"""

import asyncio
import json
import os
import time
from collections.abc import Callable
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, urlsplit

from fleet_patch import Function, find, replaces, require_attributes, with_telegram

CHANNEL: str = "nanobot.channels.telegram.runtime:TelegramChannel"
MANAGER: str = "nanobot.channels.manager:ChannelManager"
AGENT: str = "nanobot.agent.loop:AgentLoop"
# A message that ends its gateway each time must not get the agent parked.
ATTEMPTS_MAX: int = 5
# Telegram keeps further messages while this many wait for their answers.
STORED_MAX: int = 1000
LOOK_PAUSE_S: float = 0.1
COPY_TIMEOUT_S: float = 30
COPY_PAUSE_S: float = 0.5


def warn(text: str) -> None:
    find("loguru:logger").warning(f"inbox: {text}")


def write(path: Path, entry: dict[str, Any]) -> None:
    """Writes a file that survives a power loss."""
    path.parent.mkdir(parents=True, exist_ok=True)
    draft: Path = path.with_suffix(".new")
    with draft.open("w") as file:
        json.dump(entry, file)
        file.flush()
        os.fsync(file)
    draft.replace(path)
    folder: int = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def await_copy() -> None:
    """Waits until another node has HOME, or until the own node says that no copy is possible."""
    if "FLEET_URL" not in os.environ:
        return
    url: SplitResult = urlsplit(os.environ["FLEET_URL"])
    headers: dict[str, str] = {"Authorization": f"Bearer {os.environ['FLEET_KEY']}"}
    end: float = time.monotonic() + COPY_TIMEOUT_S
    while time.monotonic() < end:
        node: HTTPConnection = HTTPConnection(url.netloc, timeout=COPY_TIMEOUT_S)
        # The daemon may be restarting.
        with suppress(OSError, HTTPException), closing(node):
            node.request("POST", f"{url.path}/home/sync", headers=headers)
            if node.getresponse().status == 200:
                return
        time.sleep(COPY_PAUSE_S)
    warn("the node does not answer, so messages are acknowledged without a copy")


class Inbox(asyncio.Queue[Any]):
    """The update queue of one bot."""

    def __init__(self, channel: Any, manager: Any, agent: Any) -> None:
        super().__init__()
        self.channel: Any = channel
        self.manager: Any = manager
        self.agent: Any = agent
        # Each bot numbers its updates by itself, and its token begins with its public number.
        self.folder: Path = Path.home() / ".nanobot/inbox" / channel.config.token.split(":")[0]
        self.open: dict[int, asyncio.Task[None]] = {}
        self.storing: asyncio.Lock = asyncio.Lock()
        self.needs_copy: bool = False

    async def put(self, item: Any) -> None:
        message: Any = getattr(item, "message", None)
        # A repeated `/restart` or `/new` would do harm.
        if message is None or (message.text or "").startswith("/"):
            self.put_nowait(item)
        else:
            await self.store(item, 1)

    async def store(self, update: Any, attempt: int) -> None:
        """Writes an update to the disk and passes it on, unless the gateway has it already."""
        async with self.storing:
            self.needs_copy = True
            if update.update_id in self.open:
                return
            if attempt == 1 and len(self.open) >= STORED_MAX:
                await asyncio.wait(self.open.values(), return_when=asyncio.FIRST_COMPLETED)
            path: Path = self.folder / f"{update.update_id:020}.json"
            entry: dict[str, Any] = {"attempt": attempt, "update": update.to_dict()}
            try:
                await asyncio.to_thread(write, path, entry)
            except OSError as error:
                warn(f"a message is only in memory: {error}")
            self.put_nowait(update)
            self.open[update.update_id] = asyncio.create_task(self.remove_later(update, path))

    async def replay(self, bot: Any) -> None:
        """Passes on the messages that an earlier process has not answered."""
        for path in sorted(self.folder.glob("*.json")):
            try:
                entry: dict[str, Any] = json.loads(path.read_text())
                if entry["attempt"] >= ATTEMPTS_MAX:
                    raise ValueError(f"{ATTEMPTS_MAX} attempts brought no answer")
                update: Any = find("telegram:Update").de_json(entry["update"], bot)
                await self.store(update, entry["attempt"] + 1)
            except (OSError, ValueError, KeyError, TypeError) as error:
                warn(f"dropping {path}: {error}")
                path.unlink(missing_ok=True)

    def is_done(self, chat: str) -> bool:
        """Returns whether no stage between the queue and Telegram has work for a chat."""
        turns: list[str] = [key for key, tasks in self.agent._active_tasks.items() if tasks]
        keys: list[str] = [*self.channel._inbound_workers, *self.channel._media_group_tasks, *turns]
        return (
            # A stop cancels all work, which then is not done.
            self.agent._running
            and self.channel._app_ready.is_set()
            and all(it.empty() for it in (self, self.agent.bus.inbound, self.agent.bus.outbound))
            and not any({chat, "unified"} & set(key.split(":")) for key in keys)
            and ("telegram", chat) not in self.manager._outbound_tails
        )

    async def remove_later(self, update: Any, path: Path) -> None:
        """Deletes a message once its chat is idle, because one turn may answer several messages."""
        idle_looks: int = 0
        # One look could fall between two stages.
        while idle_looks < 2:
            await asyncio.sleep(LOOK_PAUSE_S)
            idle_looks = idle_looks + 1 if self.is_done(str(update.message.chat_id)) else 0
        del self.open[update.update_id]
        path.unlink(missing_ok=True)


def apply() -> None:
    require_attributes(MANAGER, "_outbound_tails")
    require_attributes(AGENT, "_active_tasks", "_running")
    agent: Any = None
    manager: Any = None

    @replaces(AGENT, "__init__")
    def note_agent(original: Function, made: Any, *args: Any, **named: Any) -> None:
        nonlocal agent
        agent = agent or made
        original(made, *args, **named)

    @replaces(MANAGER, "start_all")
    async def note_manager(original: Function, started: Any) -> None:
        nonlocal manager
        manager = started
        await original(started)

    with_telegram(lambda: patch_telegram(lambda channel: Inbox(channel, manager, agent)))


def patch_telegram(make_inbox: Callable[[Any], Inbox]) -> None:
    require_attributes(CHANNEL, "_inbound_workers", "_media_group_tasks", "_app_ready")
    inbox: Inbox | None = None

    @replaces(CHANNEL, "start")
    async def open_inbox(original: Function, channel: Any) -> None:
        nonlocal inbox
        for removal in inbox.open.values() if inbox else ():
            removal.cancel()
        inbox = make_inbox(channel)
        await original(channel)

    @replaces("telegram.ext:ApplicationBuilder", "build")
    def use_inbox(original: Function, builder: Any) -> Any:
        return original(builder.update_queue(inbox) if inbox else builder)

    @replaces("telegram.ext:Application", "start")
    async def replay(original: Function, application: Any) -> None:
        await original(application)
        if inbox:
            await inbox.replay(application.bot)

    # The node itself holds back the response to a webhook.
    @replaces("telegram:Bot", "get_updates")
    async def acknowledge(original: Function, *args: Any, **named: Any) -> Any:
        if inbox and inbox.needs_copy:
            await asyncio.to_thread(await_copy)
            inbox.needs_copy = False
        return await original(*args, **named)
