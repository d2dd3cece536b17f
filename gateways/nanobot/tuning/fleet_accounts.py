"""Connects channels with the few keys that `bot.channels` has."""

import asyncio
import os
from collections.abc import Coroutine
from typing import Any

from fleet_bot import VARIABLE
from fleet_health import state_of_library
from fleet_patch import Function, find, replaces, with_channel
from fleet_service import Contact, contacts
from fleet_store import warn

DEVICE_PAUSE_S: float = 10
# These channels hide a failed start, such as one without DNS.
GIVING_UP: tuple[str, ...] = ("discord", "slack")
START_PAUSE_MIN_S: float = 2
# Discord blocks an address that sends many requests with a wrong token.
START_PAUSE_MAX_S: float = 120
LOOK_PAUSE_S: float = 60
MISSES_MAX: int = 5


def use_telegram_server() -> None:
    """Adds the key `apiRoot`, because nanobot knows only Telegram's own server."""
    server: str = ""

    @replaces("nanobot.channels.telegram.runtime:TelegramChannel", "start")
    def read_server(original: Function, channel: Any) -> Any:
        nonlocal server
        channels = find("nanobot.config.loader:load_config")().channels
        server = getattr(channels, "telegram", {}).get("apiRoot", "").rstrip("/")
        return original(channel)

    @replaces("telegram.ext:ApplicationBuilder", "build")
    def build(original: Function, builder: Any) -> Any:
        if server:
            builder.base_url(f"{server}/bot").base_file_url(f"{server}/file/bot")
        return original(builder)


async def ask_for_device(channel: Any) -> str:
    """Returns the device of the channel's token, or reports the failure and returns nothing."""
    config = channel.config
    once = find("nio:AsyncClientConfig")(max_timeouts=0, encryption_enabled=False)
    proxy = getattr(channel, "_proxy", None)
    client = find("nio:AsyncClient")(config.homeserver, config=once, proxy=proxy)
    client.access_token = config.access_token
    try:
        reply = await client.whoami()
        if getattr(reply, "device_id", None) and reply.user_id == config.user_id:
            return str(reply.device_id)
        status = reply.transport_response.status
        failure = f"the server knows no device of {config.user_id} for the token (HTTP {status})"
        contacts["matrix"] = Contact(failure, status in (200, 401, 403))
    except Exception as error:  # noqa: BLE001
        contacts["matrix"] = Contact(f"whoami failed: {type(error).__name__}")
    finally:
        await client.close()
    return ""


def find_matrix_device() -> None:
    @replaces("nanobot.channels.matrix.runtime:MatrixChannel", "start")
    async def start(original: Function, channel: Any) -> None:
        config = channel.config
        while config.access_token and not (config.device_id or config.password):
            config.device_id = await ask_for_device(channel)
            await asyncio.sleep(0 if config.device_id else DEVICE_PAUSE_S)
        await original(channel)


def explain_mail_server() -> None:
    """No default is safe, because a sender can forge the verdict of any other server."""

    @replaces("nanobot.channels.email.runtime:EmailChannel", "start")
    def start(original: Function, channel: Any) -> Any:
        config = channel.config
        is_unstated = getattr(config, "trusted_authserv_ids", None) == []
        if is_unstated and (config.verify_spf or config.verify_dkim):
            contacts["email"] = Contact(
                "senders cannot be verified: set channels.email.trustedAuthservIds in config to "
                "the first name in the header Authentication-Results of a received mail"
            )
        return original(channel)


async def await_lasting_absence(name: str, channel: Any) -> None:
    """Returns when a linked channel has been without its connection at several looks in a row."""
    misses = 0
    while misses < MISSES_MAX:
        await asyncio.sleep(LOOK_PAUSE_S)
        state = state_of_library(name, channel)
        misses = misses + 1 if state.get("linked", True) and state.get("connected") is False else 0


async def run_channel(start: Coroutine[Any, Any, None], name: str, channel: Any) -> None:
    work = [start, await_lasting_absence(name, channel)] if VARIABLE in os.environ else [start]
    tasks = [asyncio.create_task(it) for it in work]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def keep_starting(original: Function, manager: Any, name: str, channel: Any) -> None:
    """nanobot cancels this task when it stops the channel."""
    pause_s = START_PAUSE_MIN_S
    while True:
        await run_channel(original(manager, name, channel), name, channel)
        # Some channels return from their start, and go on in the background.
        has_failed = name in GIVING_UP or name in manager._channel_errors or not channel.is_running
        if not has_failed or contacts.get(name, Contact()).is_login_refused:
            return
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, START_PAUSE_MAX_S)
        warn(f"starting the channel {name} again")
        await channel.stop()


def apply() -> None:
    replaces("nanobot.channels.manager:ChannelManager", "_start_channel")(keep_starting)
    with_channel("telegram", use_telegram_server)
    with_channel("matrix", find_matrix_device)
    with_channel("email", explain_mail_server)
