"""Tries the inbox on one real gateway without a cluster.

Run this file with the Python of a nanobot installation, and with
packaging/runtimes/nanobot/acceptance in PYTHONPATH.
"""

import asyncio
import resource
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import fleet_outbox
from fleet_inbox import is_housekeeping
from fleet_matrix_reader import Reader
from fleet_store import Store
from gateway import Gateway, new_gateway
from nanobot.bus.events import OutboundMessage
from nanobot.events import ContextCompactionEvent

FIXTURES: Path = Path(__file__).parents[1] / "fixtures"


def stored_messages_of_all_formats_are_resumed(gateway: Gateway) -> None:
    folder = gateway.home / ".nanobot/inbox"
    for fixture in FIXTURES.glob("nanobot-inbox-*"):
        shutil.copytree(fixture, folder, dirs_exist_ok=True)
    (folder / "questions/0.json").write_text("{")
    gateway.start(telegram=gateway.telegram())
    gateway.await_texts("A7", "A108", "A109")
    gateway.await_delivery("telegram", unanswered=0, promised=True)
    # Q108 has a stored answer, and Q110 is known as finished.
    assert sorted(gateway.services()["turns"]) == ["Q109", "Q7"], gateway.services()


def an_answer_waits_for_the_service_without_a_second_turn(gateway: Gateway) -> None:
    begin_held_turn(gateway, "Q11")
    gateway.await_delivery("telegram", unanswered=1, cause="turn")
    gateway.services(hold=[], trouble="502")
    gateway.await_delivery("telegram", unanswered=1, cause="send", detail="NetworkError")
    gateway.services(trouble=None)
    gateway.await_texts("A11")
    assert gateway.services()["turns"].count("Q11") == 1


def a_final_refusal_is_counted(gateway: Gateway) -> None:
    gateway.services(customer=12, text="Q12", blocks=True)
    gateway.await_delivery("telegram", unanswered=0, refused=1)


def a_follow_up_does_not_swallow_the_previous_answer(gateway: Gateway) -> None:
    begin_held_turn(gateway, "Q13")
    gateway.services(customer=1, text="Q14")
    questions = gateway.home / ".nanobot/inbox/questions"
    gateway.until("both questions", lambda: len(list(questions.glob("*.json"))) == 2)
    gateway.await_delivery("telegram", unanswered=2)
    gateway.services(hold=[])
    gateway.await_texts("A13", "A14")


def an_old_and_repeated_press_of_a_button_gets_one_answer(gateway: Gateway) -> None:
    sender = {"id": 15, "is_bot": False, "first_name": "Ada"}
    offer = {"message_id": 1, "date": 1, "chat": {"id": 15, "type": "private"}}
    press = {"id": "1", "from": sender, "chat_instance": "1", "data": "Q15", "message": offer}
    gateway.services(update={"callback_query": press})
    gateway.await_texts("A15")
    gateway.services(update={"callback_query": press})
    gateway.services(customer=15, text="Q16")
    gateway.await_texts("A16")
    assert gateway.services()["turns"].count("Q15") == 1


def messages_wait_while_the_disk_takes_no_writes(gateway: Gateway) -> None:
    assert gateway.process
    begin_held_turn(gateway, "Q20")
    gateway.until("acknowledgements", lambda: not gateway.services()["unacknowledged"])
    usual = resource.prlimit(gateway.process.pid, resource.RLIMIT_FSIZE)
    resource.prlimit(gateway.process.pid, resource.RLIMIT_FSIZE, (0, usual[1]))
    gateway.services(hold=[], customer=21, text="Q21")
    # No event shows that the gateway holds an acknowledgement back.
    time.sleep(1)
    assert gateway.services()["unacknowledged"], gateway.services()
    resource.prlimit(gateway.process.pid, resource.RLIMIT_FSIZE, usual)
    gateway.await_texts("A20", "A21")


def customers_get_only_answers_and_each_once(gateway: Gateway) -> None:
    gateway.services(customer=1, text="Q17 look first")
    gateway.await_texts("A17")
    texts = gateway.services()["texts"]
    # This answer is streamed, and the stand-in also reports the last edit.
    texts.remove("A109")
    assert all(text[1:].isdigit() and texts.count(text) == 1 for text in texts), texts
    event = ContextCompactionEvent("1", "succeeded")
    assert is_housekeeping(None, OutboundMessage("email", "1", "Context compacted.", event=event))


def stopped_and_ignored_messages_do_not_wait(gateway: Gateway) -> None:
    begin_held_turn(gateway, "Q18")
    sender = {"id": 19, "is_bot": False, "first_name": "Ada"}
    talk = {"message_id": 1, "date": 1, "chat": {"id": -19, "type": "group"}, "from": sender}
    gateway.services(update={"message": talk | {"text": "Q19"}})
    gateway.services(customer=1, text="/stop")
    gateway.until("acknowledgements", lambda: not gateway.services()["unacknowledged"])
    gateway.await_delivery("telegram", unanswered=0)


def begin_held_turn(gateway: Gateway, question: str) -> None:
    gateway.services(hold=["model"], customer=1, text=question)
    gateway.until("a turn", lambda: question in gateway.services()["turns"])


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


SCENES: list[Callable[[Gateway], None]] = [
    stored_messages_of_all_formats_are_resumed,
    an_answer_waits_for_the_service_without_a_second_turn,
    a_final_refusal_is_counted,
    a_follow_up_does_not_swallow_the_previous_answer,
    an_old_and_repeated_press_of_a_button_gets_one_answer,
    messages_wait_while_the_disk_takes_no_writes,
    customers_get_only_answers_and_each_once,
    stopped_and_ignored_messages_do_not_wait,
]

with new_gateway() as running:
    for scene in SCENES:
        scene(running)
    running.kill()
    files = Store()
    files.folder = running.home / ".nanobot/inbox"
    the_position_in_matrix_is_resumed(files)
    asyncio.run(asyncio.wait_for(a_failing_chat_blocks_no_other_and_ends_by_age(files), 60))
    files.writer.shutdown()
