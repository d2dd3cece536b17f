"""Replays an inbox of the first format, which every later version must read.

Run this file with the Python of a nanobot installation, and with an empty HOME.
"""

import asyncio
import json
import sys
from pathlib import Path
from types import SimpleNamespace

PATH = Path.home() / ".nanobot/inbox/1000/00000000000000000007.json"
STORED = """{"attempt": 1, "update": {"update_id": 7, "message": {"message_id": 3,
"date": 1790000000, "chat": {"id": 5, "type": "private"}, "text": "Gr\\u00fc\\u00dfe",
"from": {"id": 5, "is_bot": false, "first_name": "Ada"}, "channel_chat_created": false,
"delete_chat_photo": false, "group_chat_created": false, "supergroup_chat_created": false}}}"""


async def main():
    sys.path.insert(0, str(Path(__file__).parents[2] / "packaging/runtimes/nanobot/tuning"))
    from fleet_inbox import Inbox

    PATH.parent.mkdir(parents=True)
    PATH.write_text(STORED)
    inbox = Inbox(SimpleNamespace(config=SimpleNamespace(token="1000:key")), None, None)
    await inbox.replay(None)
    message = inbox.get_nowait().message
    assert (message.chat_id, message.text) == (5, "Grüße"), message
    assert list(PATH.parent.iterdir()) == [PATH]
    assert json.loads(PATH.read_text()) == {**json.loads(STORED), "attempt": 2}, PATH.read_text()


asyncio.run(main())
