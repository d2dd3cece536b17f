"""Lets the bot answer each WhatsApp message, of any kind, and also from its absence.

The library, which is written in Go, acknowledges by itself. So this channel has no promise.
"""

import asyncio
import os
import re
import threading
from contextlib import suppress
from typing import Any

from fleet_books import books
from fleet_bot import VARIABLE
from fleet_inbox import inbox
from fleet_kinds import NOTES, describe, of_whatsapp
from fleet_patch import Function, find, replaces, require_attributes
from fleet_people import holders
from fleet_service import Service, is_final_status, services
from fleet_store import warn
from fleet_uploads import note_name

CHANNEL: str = "nanobot.channels.whatsapp.runtime:WhatsAppChannel"
PHONES: str = "s.whatsapp.net"
DIRECT_SERVERS: tuple[str, ...] = (PHONES, "lid")
THREADS_END_S: float = 5

# A known guest's message must not overtake an earlier one that still waits for its name.
in_order: asyncio.Lock = asyncio.Lock()


class WhatsApp(Service):
    def is_final(self, error: Exception) -> bool:
        status = re.search(r"server returned error (\d+)", str(error))
        return bool(status and is_final_status(int(status[1])))

    async def show_typing(self, channel: Any, asked: Any) -> None:
        kinds = find("neonize.utils.enum")
        await channel._client.send_chat_presence(
            channel._build_jid(asked.chat_id),
            kinds.ChatPresence.CHAT_PRESENCE_COMPOSING,
            kinds.ChatPresenceMedia.CHAT_PRESENCE_MEDIA_TEXT,
        )


async def take_echo(event: Any) -> None:
    """The phone may be the owner's private one, so only a chat with a conversation counts."""
    source = event.Info.MessageSource
    content = of_whatsapp(find("google.protobuf.json_format:MessageToDict")(event.Message))
    if content and source.Chat.Server in DIRECT_SERVERS:
        chats = {f"{it.User}@{it.Server}" for it in (source.Chat, source.RecipientAlt)}
        text = content.get("conversation") or content.get("extendedTextMessage", {}).get("text")
        take = find("fleet_echoes:take_echo")
        await take("whatsapp", chats, event.Info.ID, text or describe(content))


async def name_sender(client: Any, source: Any) -> None:
    """Gives the channel the guest's name, whichever of the guest's ids a message shows."""
    jids = {it.Server: it for it in (source.SenderAlt, source.Sender)}
    if "lid" in jids and PHONES not in jids:
        # The library raises an error if it knows no number.
        with suppress(find("neonize.exc:GetJIDFromStoreError")):
            jids[PHONES] = await client.get_pn_from_lid(jids["lid"])
    number, hidden = (jids[it].User if it in jids else "" for it in DIRECT_SERVERS)
    await inbox().await_end_of_hold()
    if source.Chat.Server in DIRECT_SERVERS and (number or hidden):
        names = [await find("fleet_identities:meet")("whatsapp", number, hidden)]
    else:
        # The bot keeps no list of all members of the phone's groups.
        names = holders("whatsapp", number, hidden)
    if names:
        # The channel takes the first number that it finds for the sender.
        source.SenderAlt.User, source.SenderAlt.Server = names[0], PHONES


async def pass_on(handle: Function, channel: Any, client: Any, event: Any) -> bool:
    """Gives the channel a message in a form that it reads. Returns False for a notice."""
    codec = find("google.protobuf.json_format")
    if not (content := of_whatsapp(codec.MessageToDict(event.Message))):
        return False
    note_name(content.get("documentMessage", {}).get("fileName"), "whatsapp", event.Info.ID)
    event.Message.Clear()
    codec.ParseDict(content, event.Message)
    try:
        await handle(channel, client, event)
    except Exception as error:  # noqa: BLE001
        warn(f"a file from WhatsApp is missing: {type(error).__name__}")
        # After a failed download, the channel would drop the caption, too.
        channel._processed_message_ids.pop(event.Info.ID, None)
        event.Message.Clear()
        event.Message.conversation = f"{describe(content)} [its file{NOTES['unseen']}]"
        await handle(channel, client, event)
    return True


async def receive(original: Function, channel: Any, client: Any, event: Any) -> None:
    source = event.Info.MessageSource
    if source.IsFromMe and VARIABLE in os.environ:
        await take_echo(event)
    if source.IsFromMe or event.Info.ID in channel._processed_message_ids:
        return
    channel._started_at = 0
    chat = f"{source.Chat.User}@{source.Chat.Server}"
    # The channel also passes the message of a stranger on.
    fate = "unexplained" if source.Chat.Server in DIRECT_SERVERS else "group"
    books["whatsapp"].arrive(chat, event.Info.ID)
    try:
        if inbox().is_bot:
            async with in_order:
                await name_sender(client, source)
        if not await pass_on(original, channel, client, event):
            fate = "notice"
    finally:
        books["whatsapp"].close_unless_taken(chat, event.Info.ID, fate)


def exit_at_once() -> None:
    warn(f"a thread has not ended within {THREADS_END_S} s, so the gateway exits without it")
    os._exit(1)


async def await_threads(original: Function, *arguments: Any) -> None:
    """Limits the gateway's last wait, because the library's thread ignores a stop until a link."""
    timer = threading.Timer(THREADS_END_S, exit_at_once)
    # The end of another thread's loop is not the end of the gateway.
    if threading.current_thread() is threading.main_thread():
        timer.start()
    try:
        await original(*arguments)
    finally:
        timer.cancel()


def guard() -> None:
    require_attributes(CHANNEL, "_started_at", "_processed_message_ids")
    replaces(CHANNEL, "_handle_neonize_message")(receive)
    replaces("asyncio:BaseEventLoop", "shutdown_default_executor")(await_threads)
    services["whatsapp"] = WhatsApp()
