"""Checks what a bot with the default settings does for its owner, on nanobot's real sessions.

Run this file with the Python of a nanobot installation, in an empty HOME.
"""

import asyncio
import json
import os
from pathlib import Path
from pkgutil import resolve_name as find
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock, MagicMock
from uuid import uuid4

DATA: Path = Path.home() / ".nanobot"
WORKSPACE: Path = DATA / "workspace"

os.environ["GATEWAY_BOT"] = json.dumps({"me": {"telegram": ["4711"]}})
controls: Any = find("fleet_controls")
desk: Any = find("fleet_desk")
groups: Any = find("fleet_groups")


def message(channel: str, sender: str, text: str, key: str = "", **about: Any) -> Any:
    make = find("nanobot.bus.events:InboundMessage")
    about[find("fleet_questions:KEY")] = uuid4().hex
    return make(channel, sender, "-1", text, metadata=about, session_key_override=key or None)


def write(path: Path, text: str = "") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    return path


async def start(agent: Any) -> Any:
    inbox = find("fleet_bot_inbox:BotInbox")(agent, SimpleNamespace(get_channel=lambda _: None))
    find("fleet_inbox").opened = inbox
    await inbox.load()
    return inbox


async def a_start_removes_only_the_uploads_that_nothing_names(agent: Any) -> None:
    names = ('F1_my "größe".txt', "asked.jpg", "damaged.jpg", "answer.jpg", "offer.csv", "job.pdf")
    kept = [write(DATA / "media/slack" / it) for it in names]
    stored, asked, damaged, answer, offered, job = kept
    session = await agent.sessions.state.get("slack:D1:U1")
    session.add_message("user", "Here", media=[str(stored)])
    await agent.sessions.state.finish_turn(session)
    waiting = {"channel": "slack", "sender_id": "U1", "chat_id": "D1", "content": ""}
    waiting |= {"media": [str(asked)], "metadata": {find("fleet_questions:KEY"): "1"}}
    # Its channel is off, so the inbox leaves this message on the disk.
    write(DATA / "inbox/questions/1.json", json.dumps({"at": 9e9, "message": waiting}))
    write(DATA / "inbox/questions/2.damaged", f'{{"media": ["{damaged}')
    write(DATA / "inbox/answers/3.new", json.dumps([str(answer)]))
    find("fleet_folders:Folder")("slack:D2:U2").offer("list.csv", offered)
    write(WORKSPACE / "cron/jobs.json", json.dumps({"message": f"Send {job}."}))
    lost = write(DATA / "media/telegram/AQADx-1.jpg")

    find("fleet_bot:BOT").allow.append("files")
    await start(agent)
    find("fleet_bot:BOT").allow.clear()
    unreadable = DATA / "inbox/answers/4.new"
    unreadable.mkdir()
    await start(agent)
    unreadable.rmdir()
    assert lost.exists(), "a start in doubt must keep the file"
    await start(agent)
    assert sorted(DATA.glob("media/*/*")) == sorted(kept)


async def an_open_message_in_a_takeover_calls_the_owner(agent: Any) -> None:
    inbox = await start(agent)
    called: asyncio.Queue[Any] = asyncio.Queue()
    inbox.outbox.add_answer = lambda it, _keys: called.put_nowait(it)
    desk.ask_node = AsyncMock(return_value={"label": "Ada", "link": None})
    await controls.controls().change(set(), {"telegram:7": "telegram:7"})
    await controls.keep_unanswered(message("telegram", "7", "Hello?", "telegram:7"))
    assert desk.report("telegram")["waiting_guests"] == 1
    call = await called.get()
    assert call.chat_id == "4711" and "waits for a person: Ada" in call.content
    await inbox.store.written()
    assert list(find("fleet_sessions:read_waits")()) == ["telegram:7"]


def on_telegram(text: str, **fields: Any) -> Any:
    sent = {"message_id": len(text), "date": 1, "chat": {"id": -1, "type": "group"}}
    if "reply_to_message" in fields:
        fields["reply_to_message"] |= sent
    received = find("telegram:Message").de_json(sent | fields)
    groups.note_authors(received)
    channel = find("nanobot.channels.telegram.runtime:TelegramChannel")
    about = channel._build_message_metadata(received, find("telegram:User")(2, "Bo", False))
    return message("telegram", "2", text, "telegram:group:-1", **about)


async def an_erasure_takes_the_turns_that_quote_the_guest(agent: Any) -> None:
    inbox = await start(agent)
    ada = {"id": 1, "is_bot": False, "first_name": "Ada"}
    origin = {"type": "user", "date": 1, "sender_user": ada}
    topic = {"name": "Cakes", "icon_color": 1}
    shared = {"event": {"attachments": [{"text": "a preview"}, {"author_id": "U1"}]}}
    all_turns = {
        "telegram:1": [
            on_telegram("quote", reply_to_message={"from": ada}),
            on_telegram("forward", forward_origin=origin),
            on_telegram("elsewhere", external_reply={"origin": origin}),
            on_telegram("kept", reply_to_message={"from": ada, "forum_topic_created": topic}),
        ],
        "matrix:@ada:a.test": [
            message("matrix", "@bo:a.test", it, "matrix:group:!r")
            for it in ("> <@ada:a.test> quote\n\nWhat is this?", "kept")
        ],
        "slack:U1": [
            message("slack", "U2", "quote", "slack:group:C", slack=shared),
            message("slack", "U2", "kept", "slack:group:C"),
        ],
    }
    for guest, turns in all_turns.items():
        session = await agent.sessions.state.get(turns[0].session_key)
        for it in turns:
            groups.mark(it)
            text, fields = groups.labelled(it)
            session.add_message("user", text, **fields)
            session.add_message("assistant", f"About {it.content}")
            desk.send(it.channel, it.chat_id, f"About {it.content}", it.metadata)
        await agent.sessions.state.finish_turn(session)
        await desk.add_asides(session.key, *({"text": it.content} | desk.member_of(it) for it in turns))
        assert await groups.erase({guest}) == 1, guest
        left = (await agent.sessions.state.get(session.key)).messages
        assert list(map(find("fleet_sessions:text_of"), left)) == ["kept", "About kept"], left
        assert [it["text"] for it in desk.read_asides(session.key)] == ["kept"]
        assert {it.message.content for it in inbox.outbox.answers.values()} == {"About kept"}


async def a_block_keeps_the_file_that_another_member_has_sent_too(agent: Any) -> None:
    inbox = await start(agent)
    shared, own = (write(DATA / "media/telegram" / it) for it in ("shared.jpg", "own.jpg"))
    for sender, files in (("1", [shared, own]), ("2", [shared])):
        sent = message("telegram", sender, "Look", "telegram:group:-1")
        sent.media = list(map(str, files))
        groups.mark(sent)
        inbox.keep(sent, inbox.store.new_path("questions"), {"at": 1})
    await groups.silence({"telegram:1"})
    assert shared.exists() and not own.exists()
    await groups.silence({"telegram:2"})
    assert not shared.exists()


async def an_answer_ends_only_the_note_of_its_member(agent: Any) -> None:
    inbox = await start(agent)
    inbox.ask = MagicMock()
    session = await agent.sessions.state.get("telegram:group:-2")
    for sender in ("1", "2", "1"):
        note = message("telegram", sender, f"{desk.DESK['note']} for {sender}]", session.key)
        groups.mark(note)
        text, fields = groups.labelled(note)
        session.add_message("user", text, **fields)
    await controls.append(session, "assistant", "It is booked", {})
    await controls.repeat_open_note(await controls.look(controls.Sessions.get, session.key))
    assert [it.args[0].sender_id for it in inbox.ask.call_args_list] == ["2"]


async def a_hand_back_outlasts_the_erasure_of_a_quote(agent: Any) -> None:
    inbox = await start(agent)
    inbox.publish = AsyncMock()
    session = await agent.sessions.state.get("matrix:group:!back")
    for text in ("A table for two", "> <@cy:a.test> quote\n\nWhat is this?"):
        sent = message("matrix", "@bo:a.test", text, session.key)
        groups.mark(sent)
        controls.note_guest(session, sent)
        text, fields = groups.labelled(sent)
        await controls.append(session, "user", text, fields)
    await controls.answer_open_messages(await controls.look(controls.Sessions.get, session.key))
    (first,) = (it.message for it in inbox.questions.values())
    assert await groups.erase({"matrix:@cy:a.test"}) == 1
    (again,) = (it.message for it in inbox.questions.values())
    assert (again.sender_id, again.content) == ("@bo:a.test", desk.DESK["hand_back"])
    assert "@cy" not in json.dumps(again.metadata)
    assert controls.first_key_of(again) == controls.first_key_of(first), "a tool could book twice"
    inbox.end(list(inbox.questions), "blocked")


def the_stored_forms_of_release_0_8_keep_their_meaning() -> None:
    metadata = json.loads('{"_fleet_file_names": {"/media/F1.csv": "prices.csv"}}')
    note = find("fleet_uploads:note_about")(SimpleNamespace(metadata=metadata), "/media/F1.csv")
    assert '"prices.csv"' in note, note

    speaker = r'{"sources": ["speaker {\"guest\": \"telegram:2\", \"name\": \"Bo\"}"]}'
    asked, closing = json.loads(
        f"""[{{"role": "user", "content": "Hi", "_runtime_context": {speaker}}},
        {{"role": "assistant", "content": "[I will not answer]", "_runtime_context": {speaker},
          "_fleet_closes": true, "_hidden_history": true}}]"""
    )
    assert groups.open_after([], asked, groups.speaker_of(asked)) == [asked]
    assert groups.open_after([asked], closing, groups.speaker_of(closing)) == []
    assert not controls.author_of(closing), "no transcript shows a closing record"


async def main() -> None:
    the_stored_forms_of_release_0_8_keep_their_meaning()
    WORKSPACE.mkdir(parents=True)
    sessions = find("nanobot.session.manager:SessionManager")(WORKSPACE)
    agent = MagicMock(sessions=sessions, workspace=WORKSPACE, _active_tasks={})
    agent._cancel_active_tasks = AsyncMock()
    async with asyncio.timeout(60):
        await a_start_removes_only_the_uploads_that_nothing_names(agent)
        await an_open_message_in_a_takeover_calls_the_owner(agent)
        await an_erasure_takes_the_turns_that_quote_the_guest(agent)
        await an_answer_ends_only_the_note_of_its_member(agent)
        await a_hand_back_outlasts_the_erasure_of_a_quote(agent)
        await a_block_keeps_the_file_that_another_member_has_sent_too(agent)


asyncio.run(main())
