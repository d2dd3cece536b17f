"""Hands messages to nanobot's real channels, for which no stand-in of a server exists.

Runs with the Python of the installation, in an empty HOME.
"""

import asyncio
import json
import os
import shutil
import sys
from pathlib import Path
from pkgutil import resolve_name as find
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock

FIXTURE: Path = Path(__file__).parents[1] / "fixtures/nanobot-guests-1"


def make(name: str, *admitted: str) -> Any:
    kind = find("nanobot.channels.registry:discover_plugins")()[name].load_channel_class()
    channel = kind({"allowFrom": list(admitted)}, find("nanobot.bus.queue:MessageBus")())
    channel.send = AsyncMock()
    return channel


def sessions(channel: Any) -> list[str]:
    """Returns the conversation of each accepted message."""
    channel.send.assert_not_called()
    return [channel.bus.inbound.get_nowait().session_key for _ in range(channel.bus.inbound_size)]


async def slack() -> None:
    channel = make("slack", "U1", "U2")
    for user, kind in (("U1", "channel"), ("U2", "channel"), ("U3", "channel"), ("U4", "im")):
        event = {"type": "app_mention", "user": user, "channel": "C", "channel_type": kind}
        payload = {"event": event | {"text": "Hello"}}
        request = SimpleNamespace(type="events_api", envelope_id="1", payload=payload)
        await channel._on_socket_request(AsyncMock(), request)
    assert sessions(channel) == ["slack:C:U1", "slack:C:U2"]
    assert find("fleet_health:state_of_library")("slack", channel) == {"connected": False}


async def slack_socket() -> None:
    channel = make("slack", "U1")
    channel._bot_user_id = "UBOT"
    find("fleet_inbox").opened.manager = SimpleNamespace(get_channel=lambda _: channel)
    client = find("slack_sdk.socket_mode.aiohttp:SocketModeClient")("xapp-1")
    client.send_socket_mode_response = AsyncMock()
    client.socket_mode_request_listeners.append(channel._on_socket_request)
    event = {"type": "message", "user": "U1", "channel": "D1", "text": "<@UBOT> Q1", "ts": "1.1"}
    sent = {"type": "events_api", "envelope_id": "1", "payload": {"event": event}}
    await client.run_message_listeners(sent, "")
    await client.close()
    assert sessions(channel) == ["slack:D1:U1"]


async def mail_is_plain() -> None:
    channel = make("email")
    answer = find("nanobot.bus.events:OutboundMessage")("email", "a@b", "# Tea\n**3**, [here](c.test)")
    await find("nanobot.channels.manager:ChannelManager")._send_once(None, channel, answer)
    assert channel.send.call_args.args[0].content == "Tea\n3, here (c.test)"


def numbers_of_owners() -> None:
    bot = find("fleet_bot:Bot")(me={"whatsapp_cloud": ["+5511987654321", "+525512345678"]})
    senders = ("551187654321", "5215512345678", "551137654321")
    assert [bot.is_guest("whatsapp_cloud", it) for it in senders] == [False, False, True]


def stored_files_of_services() -> None:
    inbox = Path.home() / ".nanobot/inbox"
    shutil.copytree(FIXTURE.with_name("nanobot-services-1"), inbox, dirs_exist_ok=True)
    shutil.copy(FIXTURE.with_name("whatsapp-people-1") / "linked-people.json", inbox)
    for channel, path in find("fleet_people:FILES").items():
        find("fleet_people:load")(channel, path.read_text())
    assert find("fleet_sessions:all_ids")("whatsapp:+15550101") == ["whatsapp:+77", "whatsapp:+15550101"]
    assert find("fleet_people:address_of")("US.1") == "15550102"
    mark = find("fleet_quotes:quotes")().mark_of("wamid.1")
    assert mark.words_in("15550101", "A1") == "A1"
    assert find("fleet_history:refused")() == [mark]


async def discord() -> None:
    channel = make("discord", "1")
    channel._start_typing = AsyncMock()
    for user in (1, 2):
        message = MagicMock(guild=None, content="Hello", type=find("discord:MessageType.default"))
        message.author = SimpleNamespace(id=user, name="Bo")
        message.channel = SimpleNamespace(id=9)
        await channel._process_discord_message(message)
    assert sessions(channel) == ["discord:9:1"]
    channel._start_typing.assert_called_once()
    assert find("fleet_health:state_of_library")("discord", channel) == {"connected": False}


async def whatsapp() -> None:
    channel = make("whatsapp", "+15550100")
    for number in ("15550100", "15550101"):
        phone = SimpleNamespace(User=number, Server="s.whatsapp.net")
        about = SimpleNamespace(MessageSource=SimpleNamespace(Chat=phone, Sender=phone))
        event = SimpleNamespace(Info=about, Message=SimpleNamespace(conversation="Hello"))
        await channel._handle_neonize_message(None, event)
    assert sessions(channel) == ["whatsapp:15550100@s.whatsapp.net"]
    client = MagicMock()
    channel._register_handlers(client, handle_messages=True)
    await client.qr.call_args.args[0](client, b"code")
    assert not find("fleet_health:state_of_library")("whatsapp", channel)["linked"]


async def teams() -> None:
    channel = make("msteams", "a1", "b2")
    for user in ("a1", "b2", "c3"):
        about = {"from": {"aadObjectId": user}, "conversation": {"id": f"a:{user}"}}
        activity = {"type": "message", "text": "Hello", "serviceUrl": "https://teams.test"}
        channel.config.trusted_service_url_hosts = ["teams.test"]
        await channel._handle_activity(activity | about)
    assert sessions(channel) == ["msteams:a:a1:a1", "msteams:a:b2:b2"]


async def failed_start() -> None:
    accounts = find("fleet_accounts")
    accounts.START_PAUSE_MIN_S = 0
    accounts.apply()
    channel = AsyncMock(start_error_message=str)

    def attempt() -> None:
        if channel.start.call_count == 1:
            raise OSError("no DNS")
        if channel.start.call_count == 3:
            running.cancel()

    channel.start.side_effect = attempt
    start = find("nanobot.channels.manager:ChannelManager._start_channel")
    manager = AsyncMock(_channel_errors={})
    running = asyncio.create_task(start(manager, "slack", channel))
    await asyncio.wait([running])
    assert channel.start.call_count == 3


def stored_counts() -> None:
    admission = find("fleet_admission")
    channel = make("telegram", "7")
    admission.today = lambda: "2026-12-29"
    assert not channel.is_allowed("7|renamed")
    admission.today = lambda: "2026-12-30"
    assert channel.is_allowed("7|renamed")
    guest = admission.guest_of("telegram", 7)
    assert admission.counts().tokens[guest]["input"] == 5
    assert not make("telegram", "8").is_allowed("8")
    assert admission.controls().taken_over == {"telegram:9": "telegram:9"}
    assert admission.inbox().outbox.unsent == ["0f3a"]
    assert [admission.counts().take(guest) for _ in range(3)] == [True, True, False]


def guests_after_reminders() -> None:
    """Release 0.5.0 noted the sender of jobs as the guest of these sessions."""
    guests = {
        "telegram:7:topic:3": "telegram:7",
        "telegram:-5:topic:3:21": "telegram:21",
        "slack:C:1700.01:U1": "slack:U1",
        "discord:9:thread:8:1": "discord:1",
        "whatsapp:15550100@s.whatsapp.net": "whatsapp:+15550100",
        "whatsapp:77@lid:15550101": "whatsapp:+15550101",
        "matrix:!room:a.test:@bo:a.test": "matrix:@bo:a.test",
        "email:bo@a.test": "mail:bo@a.test",
    }
    noted = {key: find("fleet_sessions:guest_id")(key.split(":")[0], "cron") for key in guests}
    find("fleet_sessions:CONTROLS").write_text(json.dumps({"blocked": [], "taken_over": noted}))
    assert find("fleet_controls:Controls")().taken_over == guests


async def main() -> None:
    os.environ["GATEWAY_BOT"] = json.dumps({"audience": "invited", "guest_messages_per_day": 2})
    shutil.copytree(FIXTURE, Path.home() / ".nanobot/inbox")
    for part in ("lean", "guests"):
        find("fleet_tuning:apply")(part)
    find("fleet_inbox").opened = find("fleet_questions:Inbox")(None, None)
    stored_counts()
    guests_after_reminders()
    numbers_of_owners()
    stored_files_of_services()
    for scene in (slack, slack_socket, mail_is_plain, discord, whatsapp, teams, failed_start):
        await scene()
    waiting = [it["sender_id"] for it in find("nanobot.pairing:list_pending")()]
    assert waiting == ["U4", "2", "15550101"], waiting
    assert "fleet_sms" not in sys.modules


asyncio.run(main())
