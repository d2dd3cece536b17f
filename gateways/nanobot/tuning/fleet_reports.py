"""Tells the node of each STOP, START and UNLINK, so that no older HOME undoes one.

A report needs the cluster's leader, and no message may wait for that. So the open reports lie in
HOME until the node has taken them.
"""

import asyncio
import functools
import json
import os
from contextlib import suppress
from pathlib import Path

from fleet_inbox import inbox
from fleet_node import client
from fleet_patch import find
from fleet_service import SMS
from fleet_sessions import DATA
from fleet_store import read_patiently, spawn

UNREPORTED: Path = DATA / "inbox/unreported.json"
# The node's paths below `/home/`.
UNLINK_REPORT: str = "unlinked"
OPT_OUTS: str = "opt-outs/"
# A node of release 0.7.0 takes no report, and the oldest one then makes room.
REPORTS_MAX: int = 2000
RETRY_PAUSE_S: float = 30


async def send(path: str) -> bool:
    """Reports the present state, because a restored HOME may have a START that a STOP followed."""
    sms = inbox().manager.get_channel(SMS)
    is_lifted = path != UNLINK_REPORT and sms and path.removeprefix(OPT_OUTS) not in sms.stopped()
    # The node notes in HOME that HOME has the change.
    await inbox().store.written()
    with suppress(find("httpx:HTTPError")):
        url = f"{os.environ['FLEET_URL']}/home/{path}"
        return bool((await client().request("DELETE" if is_lifted else "PUT", url)).is_success)
    return False


class Reports:
    def __init__(self) -> None:
        # The first report may be under way. So a later change of its guest needs another entry.
        self.paths: list[str] = []
        self.is_sending: bool = False
        with inbox().store.dropping_if_damaged(UNREPORTED):
            self.paths = [str(it) for it in json.loads(read_patiently(UNREPORTED))]

    def add(self, path: str) -> None:
        if path not in self.paths[1:]:
            self.paths.append(path)
            del self.paths[1:-REPORTS_MAX]
            inbox().store.write(UNREPORTED, self.paths)
        self.resume()

    def resume(self) -> None:
        if self.paths and not self.is_sending and "FLEET_URL" in os.environ:
            self.is_sending = True
            spawn(self.send_all())

    async def send_all(self) -> None:
        while self.paths:
            # A list of opt-outs that is still unread would look like a START.
            await inbox().await_end_of_hold()
            if await send(self.paths[0]):
                del self.paths[0]
                inbox().store.write(UNREPORTED, self.paths)
            else:
                await asyncio.sleep(RETRY_PAUSE_S)
        self.is_sending = False


@functools.cache
def reports() -> Reports:
    return Reports()
