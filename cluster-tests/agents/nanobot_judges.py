"""Checks channels against other people's work: Discord with simcord, WhatsApp with pywa, SMS with twilio.

Runs with the Python of the installation, in an empty HOME.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from pkgutil import resolve_name as find
from typing import Any
from unittest.mock import AsyncMock

TESTS: Path = Path(__file__).parents[1]


async def discord() -> None:
    kind = find("nanobot.channels.registry:load_channel_class")("discord")
    channel = kind({"allowFrom": ["*"], "workingEmojiDelay": 0}, AsyncMock())
    channel._start_typing = AsyncMock()
    channel._running = True
    module = find("fleet_discord")
    module.RETRY_PAUSE_S = 0

    def connect() -> Any:
        make = find(module.CLIENT)
        channel._client = make(channel, intents=find("discord:Intents").all())
        return channel._client

    def asked() -> list[str]:
        return [it.args[0].content for it in channel.bus.publish_inbound.call_args_list]

    assert list(module.Reader(None).cursors) == [7]
    async with find("simcord:run")(connect(), settle_timeout=120) as server:
        # The emulator's clock begins in the past.
        module.AGE_MAX *= 3000
        guest = server.create_user("Ada")
        await guest.send_dm("Q0")
        channel._client.on_message = AsyncMock()
        # The history has 100 messages on a page, and the bot's own between them.
        for number in range(1, 121):
            message = await guest.send_dm(f"Q{number}")
        await message.channel.send("A0")
        await server.advance_time(120)
        assert asked() == ["Q0"]
        server.inject_error("GET", "/channels/*/messages", status=503)
        await server.restart_bot(connect())
        assert asked() == [f"Q{it}" for it in range(121)], asked()
        last = await guest.send_dm("Q121")
        await server.restart_bot(connect())
        assert asked()[120:] == ["Q120", "Q121"], asked()
    await find("fleet_inbox:inbox")().store.written()
    assert module.Reader(None).cursors[last.channel.id] == last.id


async def whatsapp() -> None:
    httpx = find("httpx")
    bodies: list[Any] = []

    def note(request: Any) -> Any:
        if request.url.path.endswith("/1001/messages"):
            bodies.append(json.loads(request.content))
        contact = {"input": "15550100", "wa_id": "15550100", "user_id": "US.1"}
        return httpx.Response(200, json={"id": "5", "contacts": [contact], "messages": [{"id": "a"}]})

    transport = httpx.MockTransport(note)
    theirs = find("pywa:WhatsApp")("1001", "token", session=httpx.Client(transport=transport))
    kinds = find("pywa.types.templates")
    theirs.send_message("15550100", "Hello")
    theirs.send_message("US.13491208655302741918", "Hello")
    theirs.send_image("15550100", "5")
    language = kinds.TemplateLanguage.ENGLISH_US
    theirs.send_template("15550100", "table", language, [kinds.BodyText.params("19:00")])
    ours = find("fleet_whatsapp_cloud:CloudChannel")({"account": "1001"}, None)
    ours.graph.client = httpx.AsyncClient(base_url="https://meta.test", transport=transport)
    template = {"name": "table", "language": "en_US", "values": ["19:00"]}
    make = find("nanobot.bus.events:OutboundMessage")
    await ours.send(make("", "15550100", "Hello"))
    await ours.send(make("", "US.13491208655302741918", "Hello"))
    await ours.send(make("", "15550100", "", media=[str(TESTS / "fixtures/red.png")]))
    await ours.send(make("", "15550100", "Free", metadata={"template": template}))
    # pywa states a default, and Meta takes the name of a component in either case.
    text = json.dumps(bodies[:4]).replace(', "preview_url": false', "").replace("BODY", "body")
    assert json.loads(text) == bodies[4:], bodies


async def sms() -> None:
    web = find("aiohttp.web")
    calls: list[Any] = []

    async def note(request: Any) -> Any:
        form = sorted((await request.post()).items())
        login = request.headers["authorization"]
        calls.append((request.method, request.path_qs, login, form and request.content_type, form))
        return web.json_response({"uri": "/", "incoming_phone_numbers": []})

    runner = web.ServerRunner(web.Server(note))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    server = f"http://127.0.0.1:{runner.addresses[0][1]}"
    config = {"account": "AC1", "token": "token", "number": "+15550099", "apiRoot": server}
    ours = find("fleet_sms:SmsChannel")(config | {"webhookUrl": "https://a.test/sms"}, None)
    await ours.check_login()
    await ours.send(find("nanobot.bus.events:OutboundMessage")("", "+15550100", "Zoë & 1+1"))
    callback = dict(calls[1][-1])["StatusCallback"]
    theirs = find("twilio.rest:Client")("AC1", "token")
    theirs.api.base_url = server
    await asyncio.to_thread(theirs.incoming_phone_numbers.list, phone_number="+15550099")
    fields = {"from_": "+15550099", "body": "Zoë & 1+1", "status_callback": callback}
    fields["smart_encoded"] = True
    assert callback.endswith("#ct=1000&rt=4000&rc=5&rp=all"), callback
    await asyncio.to_thread(theirs.messages.create, "+15550100", **fields)
    assert calls[:2] == calls[2:], calls
    await runner.cleanup()


async def main() -> None:
    find("fleet_inbox").opened = find("fleet_questions:Inbox")(None, None)
    await whatsapp()
    await sms()
    await discord()


installer = TESTS / "tools/install-model-tool"
sys.path.append(subprocess.check_output([installer, "judges"], text=True).strip())
os.environ["GATEWAY_BOT"] = json.dumps({"guest_messages_per_day": 1000})
shutil.copytree(TESTS / "fixtures/nanobot-inbox-3", Path.home() / ".nanobot/inbox")
for part in ("lean", "guests"):
    find("fleet_tuning:apply")(part)
asyncio.run(main())
