"""Tries the parts of the inbox that no scene of the contract reaches.

Run this file with the Python of a nanobot installation, in an empty HOME.
"""

import asyncio
import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import fleet_outbox
from fleet_inbox import is_housekeeping
from fleet_matrix_reader import Reader
from fleet_store import Store
from nanobot.bus.events import OutboundMessage
from nanobot.events import ContextCompactionEvent

FIXTURES: Path = Path(__file__).parents[1] / "fixtures"


def the_position_in_matrix_is_resumed(store: Store) -> None:
    client = SimpleNamespace(user_id="@bot:shop.test", loaded_sync_token="too new")
    Reader(SimpleNamespace(client=client), SimpleNamespace(store=store))
    assert client.loaded_sync_token == "s43_1_8_1_6_1_4_11_0_1_1_1_1_1"


async def a_failing_chat_blocks_no_other_and_ends_by_age(store: Store) -> None:
    delivered = asyncio.Event()

    async def send(_channel: object, message: OutboundMessage) -> None:
        if message.chat_id != "well":
            raise ConnectionError
        delivered.set()

    fleet_outbox.ATTEMPTS_MIN = 1
    channels = {"slack": SimpleNamespace(is_running=True)}
    outbox = fleet_outbox.Outbox(store, SimpleNamespace(get_channel=channels.get, _send_once=send))
    for chat in (*"0123456789", "well"):
        outbox.add(OutboundMessage("slack", chat, "A1"), [])
    await delivered.wait()
    assert not outbox.refused
    for answer in outbox.answers.values():
        answer.stored_at = time.time() - 25 * 3600
    while outbox.answers:
        await asyncio.sleep(0.05)
    assert outbox.refused == {"slack": 10}


for fixture in FIXTURES.glob("nanobot-inbox-*"):
    shutil.copytree(fixture, Path.home() / ".nanobot/inbox", dirs_exist_ok=True)
files = Store()
the_position_in_matrix_is_resumed(files)
asyncio.run(asyncio.wait_for(a_failing_chat_blocks_no_other_and_ends_by_age(files), 60))
files.writer.shutdown()
event = ContextCompactionEvent("1", "succeeded")
assert is_housekeeping(None, OutboundMessage("email", "1", "Context compacted.", event=event))
