"""Lets guests schedule jobs, and checks that each job and each conversation keeps its guest."""

import json
import sqlite3
import time
from contextlib import closing
from typing import Any

from gateway import Gateway, expect
from owners import ask, files_with, order

REMINDED, BLOCKED, CURIOUS = GUESTS = (91, 92, 93)


def texts(gateway: Gateway, guest: int) -> list[str]:
    return list(gateway.services()["chats"].get(str(guest), []))


def use_tool(gateway: Gateway, guest: int, **arguments: object) -> None:
    before = len(texts(gateway, guest))
    gateway.services(customer=guest, text=f"Q{guest} call cron with {json.dumps(arguments)}")
    gateway.until("an answer", lambda: len(texts(gateway, guest)) > before)


def job_of(gateway: Gateway, guest: int) -> Any:
    jobs = json.loads((gateway.home / ".nanobot/workspace/cron/jobs.json").read_text())["jobs"]
    return next((it for it in jobs if it["payload"]["sessionKey"] == f"telegram:{guest}"), None)


def await_skip(gateway: Gateway, guest: int) -> None:
    since_ms = time.time() * 1000

    def is_skipped() -> bool:
        state = job_of(gateway, guest)["state"]
        return bool(state["lastStatus"] == "skipped" and state["lastRunAtMs"] > since_ms)

    gateway.until(f"that the job of {guest} is skipped", is_skipped)


def query(gateway: Gateway, statement: str, *values: object) -> list[Any]:
    store = next(gateway.home.glob(".nanobot/sessions/*/sessions.sqlite3"))
    with closing(sqlite3.connect(store)) as db, db:
        return db.execute(statement, values).fetchall()


def try_limit(gateway: Gateway, limit: int, apology: str) -> None:
    use_tool(gateway, REMINDED, action="add", message="Q91 quince", every_seconds=1)
    gateway.until("a reminder", lambda: len(texts(gateway, REMINDED)) > 1)
    wrong = query(gateway, "SELECT key FROM sessions WHERE metadata LIKE '%telegram:cron%'")
    expect(not wrong, f"that no job becomes the guest of {wrong}")
    await_skip(gateway, REMINDED)
    gateway.services(customer=REMINDED, text="Q94")
    wanted = ["A91"] * limit + [apology]
    gateway.until(f"the texts {wanted}", lambda: texts(gateway, REMINDED) == wanted)


def try_foreign_job(gateway: Gateway) -> None:
    use_tool(gateway, CURIOUS, action="list")
    expect("No scheduled jobs" in json.dumps(gateway.services()["request"]), "no jobs of others")
    use_tool(gateway, CURIOUS, action="remove", job_id=job_of(gateway, REMINDED)["id"])
    expect(job_of(gateway, REMINDED), "that no guest removes the job of another")


def try_block(gateway: Gateway) -> None:
    """Blocks a guest while the guest's job waits for the model."""
    use_tool(gateway, BLOCKED, action="add", message="Q92 medlar, wait", every_seconds=1)
    gateway.until("the job's turn", lambda: "waiting" in gateway.services()["turns"])
    order(gateway, "block", guest=f"telegram:{BLOCKED}")
    await_skip(gateway, BLOCKED)
    expect(texts(gateway, BLOCKED) == ["A92"], "no reminder for a blocked guest")


def try_erasure(gateway: Gateway) -> None:
    """Begins with the notes that release 0.5.0 has left after reminders."""
    reminded, blocked = f"telegram:{REMINDED}", f"telegram:{BLOCKED}"
    noted = "json_set(metadata, '$.fleet_guest.guest', 'telegram:cron')"
    query(gateway, f"UPDATE sessions SET metadata = {noted} WHERE key IN (?, ?)", reminded, blocked)
    exported = ask(gateway, "export", guest=reminded)["transcripts"]
    expect([it["conversation"]["id"] for it in exported] == [reminded], "one guest in an export")
    # nanobot keeps a result in this form while the service is down.
    waiting = json.dumps({"content": "quince", "delivery": {"session_key": reminded}})
    with closing(sqlite3.connect(gateway.home / ".nanobot/delivery/outbox.sqlite3")) as db, db:
        db.execute("UPDATE deliveries SET payload = ?", [waiting])
    for guest, count in (("telegram:cron", 0), (reminded, 1)):
        reply = ask(gateway, "erase", guest=guest)
        expect(reply.get("erased") == count, f"{count} conversations of {guest}, not {reply}")
    expect(job_of(gateway, BLOCKED), "the job of the other guest")
    # The retention deletes a session, and leaves its jobs.
    query(gateway, "DELETE FROM messages WHERE session_key = ?", blocked)
    query(gateway, "DELETE FROM sessions WHERE key = ?", blocked)
    order(gateway, "erase", guest=blocked)
    left = files_with(gateway, "quince") + files_with(gateway, "medlar")
    expect(not left, f"no word of an erased job in {left}")


def try_all(gateway: Gateway, limit: int, apology: str) -> None:
    try_limit(gateway, limit, apology)
    try_foreign_job(gateway)
    try_block(gateway)
    try_erasure(gateway)
