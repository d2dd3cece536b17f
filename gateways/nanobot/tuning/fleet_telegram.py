"""Watches Telegram, and acknowledges an update only when another node has it.

Polling and webhooks acknowledge after `put` of the update queue. nanobot makes a question of an
update much later, after downloads and the rest of an album. So the inbox holds the raw update
until then. Old data opens, too, because release 0.4.0 stored its waiting messages in this form.
"""

import asyncio
import os
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import fleet_telegram_webhook
from fleet_books import books
from fleet_bot import VARIABLE
from fleet_inbox import inbox
from fleet_kinds import LEFT, of_telegram
from fleet_patch import Function, find, replaces, require_attributes
from fleet_questions import ROOM_PAUSE_S, STORED_MAX
from fleet_service import Contact, Service, contacts, services
from fleet_store import ATTEMPTS_MAX, Store, fingerprint, spawn
from fleet_uploads import note_name

MODULE: str = "nanobot.channels.telegram.runtime"
CHANNEL: str = f"{MODULE}:TelegramChannel"
# A bot receives messages if the last of these calls has succeeded.
VITAL_CALLS: set[str] = {"getMe", "getUpdates", "setWebhook", "deleteWebhook"}
FURTHER_UPDATES: list[str] = ["edited_message", "business_message"]
# After an outage, nanobot would wait for up to 300 s before it connects.
CONNECT_PAUSE_MAX_S: float = 20


def watch() -> None:
    require_attributes(CHANNEL, "_app_ready")

    @replaces("telegram:Bot", "_do_post")
    async def post(original: Function, bot: Any, endpoint: str, *args: Any, **named: Any) -> Any:
        if endpoint not in VITAL_CALLS:
            return await original(bot, endpoint, *args, **named)
        try:
            result: Any = await original(bot, endpoint, *args, **named)
        except Exception as error:
            failure = f"{endpoint} failed: {error}".replace(bot.token, "***")
            is_refused = isinstance(error, find("telegram.error:InvalidToken"))
            contacts["telegram"] = Contact(failure, is_refused)
            # Telegram takes one such call a second. nanobot repeats a start only for this error.
            if endpoint == "setWebhook" and isinstance(error, find("telegram.error:RetryAfter")):
                raise find("telegram.error:NetworkError")(failure) from None
            raise
        contacts["telegram"] = Contact()
        return result


def place_of(update: Any) -> tuple[str, int]:
    """Returns the chat and the id under which the books know an update."""
    message = update.message
    return (str(message.chat_id), message.message_id) if message else ("", update.update_id)


def note_names(message: Any) -> None:
    """The channel also downloads the file of a quoted message."""
    for each in filter(None, (message.reply_to_message, message)):
        for file in filter(None, (each.document, each.audio, each.video, each.animation)):
            note_name(file.file_name, "telegram", str(message.chat_id), file.file_unique_id)


class Updates(asyncio.Queue[Any]):
    """The update queue of one bot."""

    def __init__(self, channel: Any) -> None:
        super().__init__()
        self.channel: Any = channel
        self.store: Store = inbox().store
        # Each bot numbers its updates by itself, and its token begins with its public number.
        self.bot: str = channel.config.token.split(":")[0]
        self.arrivals: dict[int, float] = {}
        self.needs_copy: bool = False
        # The stored updates that wait for the end of a hold, in their order.
        self.held: list[Any] = []

    def path_of(self, update: Any) -> Path:
        return self.store.folder / self.bot / f"{update.update_id:020}.json"

    async def put(self, item: Any) -> None:
        if not isinstance(item, find("telegram:Update")):
            self.put_nowait(item)
            return
        await inbox().await_room()
        while len(self.arrivals) >= STORED_MAX:
            await asyncio.sleep(ROOM_PAUSE_S)
        self.needs_copy = True
        self.keep(item, 1)
        await self.store.written()

    def keep(self, update: Any, attempt: int) -> None:
        if fingerprint(update.to_dict()) in self.store.known:
            self.store.remove(self.path_of(update))
        elif update.update_id not in self.arrivals:
            self.arrivals[update.update_id] = time.time()
            self.store.write(self.path_of(update), {"attempt": attempt, "update": update.to_dict()})
            self.pass_on(update)

    def pass_on(self, update: Any) -> None:
        """Telegram keeps an update only for a day, so the inbox stores it also during a hold."""
        if not self.held and not inbox().is_holding():
            self.put_nowait(update)
            return
        if not self.held:
            spawn(self.pass_held_on())
        self.held.append(update)

    async def pass_held_on(self) -> None:
        await inbox().await_end_of_hold()
        while self.held:
            self.put_nowait(self.held.pop(0))

    def replay(self, bot: Any) -> None:
        def resume(path: Path, entry: dict[str, Any]) -> None:
            update = find("telegram:Update").de_json(entry["update"], bot)
            # Restarts during a hold are not the message's fault.
            if inbox().is_holding():
                self.keep(update, entry["attempt"])
            elif entry["attempt"] < ATTEMPTS_MAX:
                self.keep(update, entry["attempt"] + 1)
            else:
                reason = f"the gateway has ended {ATTEMPTS_MAX} times with the message"
                inbox().outbox.give_up("telegram", place_of(update)[0], reason)
                self.store.remove(path)

        self.store.resume_all(self.bot, resume)

    def why_ignored(self, update: Any) -> str:
        if not update.message:
            return str(update.api_kwargs.get(LEFT))
        if update.message.chat.type != "private":
            return "group"
        # The channel passes an album on under the id of its first photo.
        if update.message.media_group_id:
            return "merged"
        return inbox().why_ignored(self.channel, update.message.chat_id)

    async def release(self, update: Any) -> None:
        """Deletes an update once the channel has made a question of it, or has ignored it."""
        chat = str(getattr(update.effective_chat, "id", ""))
        for stage in (self.channel._inbound_workers, self.channel._media_group_tasks):
            if tasks := [task for key, task in stage.items() if chat in key.split(":")]:
                await asyncio.wait(tasks)
        # A stop cancels the tasks, whose work then is not done.
        if self.channel.is_running:
            self.store.remember(fingerprint(update.to_dict()))
            self.store.remove(self.path_of(update))
            del self.arrivals[update.update_id]
            books["telegram"].close_unless_taken(*place_of(update), self.why_ignored(update))


class Telegram(Service):
    has_promise = True
    updates: Updates | None = None

    def account_id(self) -> str:
        return self.updates.bot if self.updates else ""

    def is_final(self, error: Exception) -> bool:
        errors = find("telegram.error")
        return isinstance(error, (errors.Forbidden, errors.BadRequest, errors.ChatMigrated))

    def demanded_pause_s(self, error: Exception) -> float:
        pause = getattr(error, "retry_after", 0)
        return pause.total_seconds() if isinstance(pause, timedelta) else float(pause)

    def arriving(self) -> list[float]:
        return list(self.updates.arrivals.values()) if self.updates else []


def read_all_kinds() -> None:
    # Before the parser, because the library stops polling at a kind that it cannot parse.
    @replaces("telegram:Update", "de_json")
    def parse(original: Function, data: dict[str, Any], bot: Any = None) -> Any:
        return original(of_telegram(data), bot)

    def subscribe(original: Function, *args: Any, allowed_updates: list[str], **named: Any) -> Any:
        return original(*args, allowed_updates=[*allowed_updates, *FURTHER_UPDATES], **named)

    if VARIABLE in os.environ:
        replaces("telegram.ext:Updater", "start_polling")(subscribe)
        replaces("telegram.ext:Updater", "start_webhook")(subscribe)


def guard() -> None:
    require_attributes(CHANNEL, "_inbound_workers", "_media_group_tasks")
    find(MODULE).RESTART_BACKOFF_MAX_SECONDS = CONNECT_PAUSE_MAX_S
    telegram = Telegram()
    read_all_kinds()
    fleet_telegram_webhook.apply()

    @replaces(CHANNEL, "start")
    async def make_queue(original: Function, channel: Any) -> None:
        telegram.updates = Updates(channel)
        await original(channel)

    @replaces("telegram.ext:ApplicationBuilder", "build")
    def use_queue(original: Function, builder: Any) -> Any:
        return original(builder.update_queue(telegram.updates) if telegram.updates else builder)

    @replaces("telegram.ext:Application", "start")
    async def replay(original: Function, application: Any) -> None:
        await original(application)
        if telegram.updates:
            telegram.updates.replay(application.bot)

    @replaces("telegram.ext:Application", "process_update")
    async def process(original: Function, application: Any, update: Any) -> None:
        if update.message or LEFT in update.api_kwargs:
            books["telegram"].arrive(*place_of(update))
        if update.message:
            note_names(update.message)
        await original(application, update)
        if telegram.updates:
            spawn(telegram.updates.release(update))

    # Telegram refuses this call for an old press of a button, and nanobot would drop the press.
    @replaces("telegram:CallbackQuery", "answer")
    async def confirm_press(original: Function, *args: Any, **named: Any) -> None:
        with suppress(find("telegram.error:TelegramError")):
            await original(*args, **named)

    # The node itself holds back the response to a webhook.
    @replaces("telegram:Bot", "get_updates")
    async def acknowledge(original: Function, *args: Any, **named: Any) -> Any:
        if telegram.updates and telegram.updates.needs_copy:
            await inbox().store.copied()
            telegram.updates.needs_copy = False
        return await original(*args, **named)

    services["telegram"] = telegram
