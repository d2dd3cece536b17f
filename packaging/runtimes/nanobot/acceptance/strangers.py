"""Lets guests try a bot, and compares every text that they read."""

import json
from typing import Any

import owners
import reminders
from gateway import Gateway, expect

PERSONA: str = "You serve the guests of a café."
APOLOGY: str = "Sorry, please call us."
# The model's answer to a message without a question.
GREETING: str = "Nothing."
OWNER: int = 10
GROUP: int = -5
LIMIT: int = 3


class Visit:
    def __init__(self, gateway: Gateway) -> None:
        self.gateway: Gateway = gateway
        self.expected: dict[str, list[str]] = gateway.services()["chats"]

    def start(self, audience: str, admitted: list[str], allow: list[str], **more: int) -> None:
        bot = {
            "audience": audience,
            "apology": APOLOGY,
            "allow": allow,
            "guest_messages_per_day": LIMIT,
            "me": {"telegram": [str(OWNER)]},
        }
        self.gateway.variables["GATEWAY_BOT"] = json.dumps(bot | more)
        self.gateway.start(
            telegram={
                "token": self.gateway.telegram()["token"],
                "streaming": False,
                "apiRoot": self.gateway.url,
                "allowFrom": admitted,
                "groupPolicy": "open",
                "sendToolHints": True,
            }
        )

    def read(self, chat: int, reply: str) -> str:
        """Awaits a reply, and returns the last request to the model."""
        wanted = self.expected.setdefault(str(chat), [])
        wanted.append(reply)
        services = self.gateway.services
        self.gateway.until(repr(reply), lambda: len(services()["chats"][str(chat)]) >= len(wanted))
        seen = services()
        expect(seen["chats"] == self.expected, f"the texts {self.expected}, not {seen['chats']}")
        return json.dumps(seen["request"])

    def ask(self, guest: int, text: str, reply: str) -> str:
        self.gateway.services(customer=guest, text=text)
        return self.read(guest, reply)

    def settle(self) -> None:
        """Waits until the gateway has dealt with all messages."""
        inbox = self.gateway.home / ".nanobot/inbox"
        self.gateway.until("no update", lambda: not self.gateway.services()["unacknowledged"])
        self.gateway.until("an empty inbox", lambda: not any(inbox.glob("*/0*.json")))


def try_tools(visit: Visit) -> None:
    request = json.loads(visit.ask(11, "Q11 my number is SECRET", "A11"))
    prompt = request["messages"][0]["content"]
    expect(prompt.startswith(PERSONA) and "Our prices" in prompt, f"the persona, not {prompt!r}")
    expect("nanobot" not in json.dumps(request), f"no word about the runtime in {request}")
    tools = [it["function"]["name"] for it in request["tools"]]
    expect(tools == ["read_skill"], f"only the tool for skills, not {tools}")
    expect("SECRET" not in visit.ask(12, "Q12 use every tool", "A12"), "no words of other guests")
    found = visit.ask(12, "Q13 call read_skill on menu/SKILL.md", "A13")
    expect("Tea costs 2" in found, "the text of the skill")
    found = visit.ask(12, "Q14 call read_skill on ../memory/MEMORY.md", "A14")
    expect("SECRET" not in found, "no file outside the skills")
    for guest in (21, 22):
        message: dict[str, Any] = {"message_id": guest, "date": 1, "text": f"Q{guest} recall"}
        message["from"] = {"id": guest, "is_bot": False, "first_name": "Bo", "username": "bo"}
        message["chat"] = {"id": GROUP, "type": "group"}
        visit.gateway.services(update={"message": message})
        visit.read(GROUP, f"A{guest}")


def try_texts(visit: Visit) -> None:
    for guest, command in enumerate(("/start", "/start table4", "/help", "/restart"), 30):
        visit.ask(guest, command, GREETING)
    expect(visit.gateway.chat("/new")[0] == GREETING, "no command through the node")
    expect(visit.gateway.services()["menu"] == [], "an empty menu")
    for guest, wish in enumerate(("fail with 401", "fail with 402", "never finish"), 40):
        visit.ask(guest, wish, APOLOGY)


def try_share(visit: Visit) -> None:
    visit.gateway.services(tiny_share=True)
    visit.ask(55, "Q55", "A55")
    visit.ask(55, "Q56", APOLOGY)
    visit.gateway.services(customer=55, text="Q57")
    visit.settle()
    visit.gateway.services(tiny_share=False)
    visit.ask(55, "Q58", "A58")


def try_contact(visit: Visit) -> None:
    message = {
        "message_id": 1,
        "date": 1,
        "chat": {"id": 59, "type": "private"},
        "from": {"id": 59, "is_bot": False, "first_name": "Bo"},
        "contact": {"first_name": "Q59", "phone_number": "+15550159"},
    }
    visit.gateway.services(update={"message": message})
    expect("+15550159" in visit.read(59, "A59"), "that the model reads a shared contact")


def try_admission(visit: Visit) -> None:
    gateway = visit.gateway
    gateway.services(customer=60, text="/start")
    visit.settle()
    waiting = gateway.request("persons", type="list_persons")["waiting"]
    persons = [(it["sender_id"], it["name"]) for it in waiting]
    expect(persons == [("60", "Ada")], f"one waiting stranger, not {waiting}")
    gateway.request("admitted", type="admit_person", id=waiting[0]["code"])
    found = visit.ask(60, "Q60 use every tool", "A60")
    expect("write_file" in found, "the opened file tools")
    found = visit.ask(60, "Q61 call read_file on ../memory/MEMORY.md", "A61")
    expect("SECRET" not in found, "that file tools stay in their folder")


def try_owner(visit: Visit) -> None:
    """Goes on with the takeover and the block that the previous process has stored."""
    gateway = visit.gateway
    gateway.services(customer=11, text="Q89 unwelcome")
    # These messages are beyond the guest's limit.
    for text in ("Q82", "Q83"):
        gateway.services(customer=owners.GUEST, text=text)
    visit.settle()
    expect(not owners.files_with(gateway, "unwelcome"), "no word of a blocked guest")
    owners.answer_and_hand_back(gateway, "A80 by Maria")
    visit.read(owners.GUEST, "A80 by Maria")
    found = visit.ask(owners.GUEST, "Q84", "A84")
    expect("Q83" in found and "by Maria" in found, "that the model reads the takeover")
    visit.settle()
    owners.try_undelivered(gateway)
    owners.erase(gateway)
    owners.order(gateway, "unblock", guest="telegram:11")
    visit.ask(11, "Q85", "A85")


def guests(gateway: Gateway) -> None:
    workspace = gateway.home / ".nanobot/workspace"
    for name, text in {
        "SOUL.md": PERSONA,
        "memory/MEMORY.md": "my number is SECRET",
        "skills/menu/SKILL.md": "---\nname: menu\ndescription: Our prices\n---\nTea costs 2.",
    }.items():
        (workspace / name).parent.mkdir(parents=True, exist_ok=True)
        (workspace / name).write_text(text, encoding="utf-8")
    visit = Visit(gateway)
    try:
        visit.settle()
        visit.start("everyone", ["*"], [])
        try_tools(visit)
        owners.try_reading(gateway)
        try_texts(visit)
        try_share(visit)
        try_contact(visit)
        visit.ask(12, "Q50", APOLOGY)
        owners.take_over_during_a_turn(gateway)
        owners.order(gateway, "block", guest="telegram:11")
        visit.settle()

        owners.backdate(gateway, "telegram:-5:21")
        invited = [str(it) for it in (OWNER, 11, 12, owners.GUEST, *reminders.GUESTS)]
        visit.start("invited", invited, ["files", "schedules"], forget_after_s=3600)
        gateway.until("no expired words", lambda: not owners.files_with(gateway, "Q21 recall"))
        gateway.services(customer=12, text="Q51")
        try_admission(visit)
        try_owner(visit)
        for number in range(70, 71 + LIMIT):
            visit.ask(OWNER, f"Q{number}", f"A{number}")
        expect(not {"Q50", "Q51"} & set(gateway.services()["turns"]), "no turn beyond the limit")
        reminders.try_all(gateway, LIMIT, APOLOGY)
    finally:
        gateway.variables.clear()
