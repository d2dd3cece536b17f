"""Reads and steers the conversations of a running bot, as the node does for an owner."""

import json
import sqlite3
import subprocess
from contextlib import closing
from typing import Any

from gateway import HOST, Gateway, expect

GUEST: int = 80
CHAT: str = f"telegram:{GUEST}"
WORDS: str = "marzipan"


def ask(gateway: Gateway, op: str, **request: object) -> Any:
    environment = gateway.variables | {
        "HOME": str(gateway.home),
        "GATEWAY_URL": f"ws://{HOST}:{gateway.chat_port}/?token={gateway.token}",
    }
    text = json.dumps({"op": op, "guest": "", "cursor": "", "limit": 100} | request)
    command = [gateway.python, "-IB", "-m", "fleet_history"]
    ended = subprocess.run(
        command, input=text.encode(), env=environment, capture_output=True, check=False
    )
    expect(ended.returncode == 0, f"a reply to {op}, not {ended.stderr.decode()!r}")
    return json.loads(ended.stdout)


def order(gateway: Gateway, op: str, **request: object) -> None:
    reply = ask(gateway, op, **request)
    expect("error" not in reply, f"that {op} succeeds, not {reply}")


def files_with(gateway: Gateway, words: str) -> list[str]:
    search = ["grep", "-rlsF", words, str(gateway.home), str(gateway.folder / "log")]
    return subprocess.run(search, capture_output=True, text=True, check=False).stdout.split()


def backdate(gateway: Gateway, key: str) -> None:
    store = next(gateway.home.glob(".nanobot/sessions/*/sessions.sqlite3"))
    with closing(sqlite3.connect(store)) as db, db:
        db.execute("UPDATE sessions SET visible_updated_at = '2020-01-01' WHERE key = ?", [key])


def try_reading(gateway: Gateway) -> None:
    """Reads what `strangers.try_tools` has left: four guests with six messages."""
    first = ask(gateway, "list", limit=2)
    rest = ask(gateway, "list", cursor=first["next"], limit=2)
    guests = [(it["guest"], it["guest_name"]) for it in first["conversations"]]
    expect(guests == [("telegram:22", "Bo"), ("telegram:21", "Bo")], f"the latest, not {guests}")
    expect([it["preview"] for it in rest["conversations"]] == ["A14", "A11"], f"more in {rest}")
    latest = ask(gateway, "read", conversation="telegram:12", limit=3)
    earlier = ask(gateway, "read", conversation="telegram:12", cursor=latest["next"])
    question, step, _ = earlier["messages"][-3:]
    expect(question["text"] == "Q13 call read_skill on menu/SKILL.md", f"Q13, not {question}")
    expect("Tea costs 2" in step["tool_calls"][0]["result"], f"the tool's result in {step}")
    exported = ask(gateway, "export", guest="telegram:12")["transcripts"]
    whole = earlier["messages"] + latest["messages"]
    expect([it["messages"] for it in exported] == [whole], "the same messages in an export")
    period = {"from_ms": question["at_ms"], "to_ms": 2**50}
    counts = ask(gateway, "count", periods=[period])["periods"][0]
    expect(counts.pop("median_answer_ms") > 0, "a time to an answer")
    expect(counts == {"guests": 3, "messages": 4, "answers": 4}, f"other counts than {counts}")


def take_over_during_a_turn(gateway: Gateway) -> None:
    gateway.services(hold=["model"], customer=GUEST, text=f"Q80 {WORDS}")
    gateway.until("the turn", lambda: "Q80" in gateway.services()["turns"])
    gateway.services(customer=GUEST, text="Q81")
    gateway.await_delivery("telegram", unanswered=2)
    early = ask(gateway, "answer", conversation=CHAT, text="Too early", request_id="0")
    expect(early.get("error") == "not_taken_over", f"no answer before a takeover: {early}")
    order(gateway, "take_over", conversation=CHAT)
    gateway.services(hold=[])
    gateway.await_delivery("telegram", unanswered=0)


def answer_and_hand_back(gateway: Gateway, text: str) -> None:
    for _ in range(2):
        order(gateway, "answer", conversation=CHAT, text=text, request_id="1")
    read = ask(gateway, "read", conversation=CHAT)
    seen = [(it["author"], it["text"]) for it in read["messages"]]
    asked = [("guest", it) for it in (f"Q80 {WORDS}", "Q81", "Q82", "Q83")]
    expect(seen == [*asked, ("owner", text)], f"each message once, not {seen}")
    expect(read["conversation"]["is_taken_over"], "a lasting takeover")
    order(gateway, "hand_back", conversation=CHAT)


def try_undelivered(gateway: Gateway) -> None:
    """Adds an answer that waits, and that Telegram then refuses, to the delivered one."""

    def marks() -> list[str]:
        messages = ask(gateway, "read", conversation=CHAT)["messages"]
        return [it.get("undelivered", "") for it in messages if it["author"] == "owner"]

    order(gateway, "take_over", conversation=CHAT)
    gateway.services(trouble="429")
    order(gateway, "answer", conversation=CHAT, text=WORDS, request_id="2")
    expect(marks() == ["", "waiting"], "a mark on the waiting answer")
    gateway.services(trouble=None, customer=GUEST, blocks=True)
    gateway.until("a mark on the refused answer", lambda: marks() == ["", "failed"])


def erase(gateway: Gateway) -> None:
    expect("error" in ask(gateway, "erase", guest="telegarm:80"), "no erasure with a typo")
    expect(files_with(gateway, WORDS), "the guest's words in HOME")
    reply = ask(gateway, "erase", guest=CHAT)
    expect(reply.get("erased") == 1, f"one erased conversation, not {reply}")
    left = files_with(gateway, WORDS)
    expect(not left, f"no word of an erased guest in {left}")
    expect(files_with(gateway, "Q11 my number"), "the words of other guests")
