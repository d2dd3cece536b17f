"""Ties each scheduled job to the guest in whose conversation the job was made."""

import asyncio
import copy
import re
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any

import fleet_inbox
from fleet_admission import counts, guest_of, today
from fleet_bot import BOT
from fleet_controls import QUEUE_PAUSE_S, controls, groups, guest_of_job
from fleet_patch import Function, find, replaces, require_attributes
from fleet_sessions import SPEAKER, is_group, split_guest

SERVICE: str = "nanobot.cron.service"
TOOL: str = "nanobot.agent.tools.cron:CronTool"


def take_turn(key: str, guest: str) -> bool:
    """Counts a run like a message of its guest, and returns whether the job may run."""
    if is_group(key) and not groups().is_named(key):
        return False
    if key in controls().taken_over or controls().is_blocked(guest):
        return False
    channel, person = split_guest(guest)
    if channel == fleet_inbox.OWN_CHANNEL or not BOT.is_guest(channel, person):
        return True
    counted = guest_of(channel, person)
    # `take` would note that the guest has read the apology.
    if counts().day == today() and not counts().has_room(counted):
        return False
    has_room = counts().take(counted)
    counts().guests_of_sessions[key] = counted
    counts().save()
    return has_room


async def run(original: Function, job: Any, cron: Any) -> Any:
    # An overdue job can begin before the channels.
    while not fleet_inbox.opened:
        await asyncio.sleep(QUEUE_PAUSE_S)
    await fleet_inbox.opened.await_end_of_hold()
    key: str = job.payload.session_key
    guest: str = await guest_of_job(key, job.payload.origin_metadata)
    async with groups().floor(key, guest) if is_group(key) else nullcontext():
        async with controls().lock:
            # An erasure may have held the lock.
            if not cron.get_job(job.id) or not take_turn(key, guest):
                skipped = find(f"{SERVICE}:CronJobSkippedError")
                raise skipped("the guest is blocked, erased, taken over or at the limit")
        return await original(job, cron=cron)


async def use_tool(original: Function, tool: Any, **named: Any) -> Any:
    """Hides the jobs of other conversations, with which a guest could spend another's limit."""
    request = find("nanobot.agent.tools.context:current_request_context")()
    speaker = request.metadata.get(SPEAKER)
    # In a group, all members would read the owner's list.
    sees_all: bool = not speaker and not BOT.is_guest(request.channel, request.sender_id)
    if named["action"] == "add" or sees_all:
        return await original(tool, **named)
    service = tool._cron

    def own_jobs(include_disabled: bool) -> list[Any]:
        jobs = service.list_jobs(include_disabled)
        if speaker:
            guest_in = groups().guest_in
            jobs = [it for it in jobs if guest_in(it.payload.origin_metadata) == speaker["guest"]]
        return [it for it in jobs if it.payload.session_key == request.session_key]

    if named["action"] == "list":
        tool = copy.copy(tool)
        tool._cron = SimpleNamespace(list_jobs=own_jobs)
    elif all(it.id != named.get("job_id") for it in own_jobs(include_disabled=True)):
        return "This conversation has no such job."
    return await original(tool, **named)


def hide_name(record: dict[str, Any]) -> None:
    """A job's name quotes its guest, and no erasure reaches the log."""
    record["message"] = re.sub(r"(?s)job '.*'", "job", record["message"])


def apply() -> None:
    require_attributes(TOOL, "_cron")
    replaces("nanobot.cron.bound_runner", "run_bound_cron_job")(run)
    replaces(TOOL, "execute")(use_tool)
    find(SERVICE).logger = find(SERVICE).logger.patch(hide_name)
