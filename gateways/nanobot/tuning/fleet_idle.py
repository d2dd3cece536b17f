"""Tells the node whether the gateway has work, and when it has to run again."""

import math
import time
from contextlib import suppress
from typing import Any

import fleet_inbox
from fleet_bot import BOT
from fleet_inbox import inbox
from fleet_patch import Function, find, replaces
from fleet_persons import CHANNEL
from fleet_service import STOPS_WHEN_IDLE

CRON: str = "nanobot.cron.service:CronService"
# An older job was missed because the owner had stopped the agent.
LATE_MAX_S: float = 6 * 3600


def has_heartbeat_tasks() -> bool:
    """nanobot skips a heartbeat without tasks, so a start for it would be in vain."""
    with suppress(FileNotFoundError):
        text = (inbox().agent.workspace / "HEARTBEAT.md").read_text(errors="replace")
        return bool(find("nanobot.cli.gateway_runtime:_heartbeat_has_active_tasks")(text))
    return False


async def next_job_ms() -> int | None:
    jobs = inbox().agent.cron_service.list_jobs()
    needed = [it for it in jobs if it.id != "heartbeat" or has_heartbeat_tasks()]
    times = [it.state.next_run_at_ms for it in needed]
    if math.isfinite(BOT.kept_s("web")):
        times.append(await find("fleet_controls:next_erasure_ms")())
    return min(filter(None, times), default=None)


def has_running_turns() -> bool:
    """Asks nanobot, which also knows of jobs, subagents and commands in the background."""
    agent = inbox().agent
    # nanobot 0.3 has no such check.
    if not hasattr(agent, "maintenance"):
        return bool(agent._active_tasks)
    with suppress(RuntimeError), agent.maintenance():
        return False
    return True


def work() -> str:
    if inbox().is_holding():
        return "its messages wait for a list that it cannot read"
    if any(map(inbox().waiting, inbox().manager.channels)) or inbox().outbox.chats:
        return "a message or an answer is open"
    if has_running_turns() or not inbox().agent.bus.outbound.empty():
        return "a turn or a job is running"
    return inbox().other_work()


async def serve(original: Function, channel: Any, caller: Any, client: str, request: Any) -> None:
    if request["type"] not in ("next_job", "check_idle"):
        await original(channel, caller, client, request)
    elif not fleet_inbox.opened:
        await channel._send_event(caller, "error", detail="it runs without the tuning `inbox`")
    elif request["type"] == "next_job":
        await channel._send_event(caller, "next_job", at_ms=await next_job_ms())
    elif words := work():
        await channel._send_event(caller, "error", detail=words)
    else:
        await channel._send_event(caller, "idle")


def keep_due_jobs() -> None:
    """A start makes nanobot skip the jobs that are due, and a full node may start it late.

    nanobot 0.3 also begins each interval anew, so a bot that rests would never reach its job.
    """
    due: dict[str, int] = {}

    def note_due(cron: Any) -> None:
        for job in cron.list_jobs():
            if time.time() - (job.state.next_run_at_ms or 0) / 1000 < LATE_MAX_S:
                due.setdefault(job.id, job.state.next_run_at_ms)

    @replaces(CRON, "register_system_job")
    def register(original: Function, cron: Any, job: Any) -> Any:
        note_due(cron)
        return original(cron, job)

    @replaces(CRON, "start")
    async def start(original: Function, cron: Any) -> None:
        note_due(cron)
        await original(cron)
        noted = [it for it in cron.list_jobs() if it.id in due]
        if postponed := [it for it in noted if due[it.id] < (it.state.next_run_at_ms or math.inf)]:
            for job in postponed:
                job.state.next_run_at_ms = due[job.id]
            cron._save_store()
            cron._arm_timer()
        due.clear()


def apply() -> None:
    replaces(CHANNEL, "_dispatch_envelope")(serve)
    if STOPS_WHEN_IDLE:
        keep_due_jobs()
