"""Tries an installation, and prints `NAME: effect` for each lost channel and promise.

A part of the tuning can find all its names in a new version, and still not work. So the promises
are tried on a real gateway. A gateway that gives no answer at all ends this program with an error.
"""

import asyncio
import pkgutil
import socketserver
import sys
import tempfile
import threading
import time
from pathlib import Path

from gateway import HOST, Failure, Gateway, expect, new_gateway
from strangers import guests

INSTALLATION: Path = Path(sys.prefix)
# The other parts save only time.
PROMISES: dict[str, str] = {
    "inbox": "customers lose messages in restarts, failovers and outages",
    "health": "the node cannot see failing channels and unanswered messages",
    "outcome": "a task succeeds although the model has used up its tool calls",
    "images": "the gateway refuses messages with images",
    "offline": "the gateway downloads libraries while it runs",
    "reload": "the right to delegate takes effect only after a restart",
    "accounts": "a bot cannot use Matrix, or its own server for Telegram",
    "persons": "an owner cannot admit waiting persons",
    "models": "GPT-6 refuses calls after a fallback, and on a route that is not native",
    "guests": "bots with an audience beyond `me` do not start, or do not protect their guests",
}
# This lock is older than bots, so its installation loses nothing. Nodes refuse it for guests.
WITHOUT_GUESTS: str = "nanobot-0.3.5"
IMAGE: str = (
    "data:image/png;base64,"
    "iVBORw0KGgoAAAANSUhEUgAAAEAAAABACAIAAAAlC+aJAAAAb0lEQVR4nO3PAQkAAAyEwO9feoshgnABdLep8QUNyP"
    "EFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I8QUNyPEFDcjxBQ3I"
    "8QUNyPEFDcjxBQ3IPanc8OLDQitxAAAAAElFTkSuQmCC"
)


def images(gateway: Gateway) -> None:
    _, end = gateway.chat("Q6", IMAGE)
    expect("image" in gateway.services()["turns"], f"that the model gets the image, not {end}")


def outcome(gateway: Gateway) -> None:
    _, end = gateway.chat("Q2 never finish")
    expect("tool calls" in end.get("failure_message", ""), f"a failed turn, not {end}")


async def crowd_the_sessions() -> None:
    """Reads 300 sessions at once. The turns of so many guests would take 40 processor seconds."""
    pkgutil.resolve_name("fleet_inbox:apply")()
    manager = pkgutil.resolve_name("nanobot.session.manager:SessionManager")
    with tempfile.TemporaryDirectory() as name:
        state = manager(Path(name, "workspace"), sessions_root=Path(name, "sessions")).state
        reads = (state.read(f"telegram:{guest}") for guest in range(300))
        results = await asyncio.gather(*reads, return_exceptions=True)
        await state.aclose()
    errors = [it for it in results if isinstance(it, Exception)]
    expect(not errors, f"that a crowd waits for its sessions, not {errors[:1]}")


def inbox(gateway: Gateway) -> None:
    """Kills the gateway during a turn, and again while Telegram refuses the answer."""
    answers = gateway.home / ".nanobot/inbox/answers"
    gateway.services(hold=["model", "copy"], customer=3, text="Q3")
    gateway.until("a turn", lambda: "Q3" in gateway.services()["turns"])
    expect(gateway.services()["unacknowledged"], "no acknowledgement before the copy")
    gateway.services(hold=["model"])
    gateway.until("an acknowledgement", lambda: not gateway.services()["unacknowledged"])
    gateway.kill()

    gateway.services(hold=[], trouble="502")
    gateway.start(telegram=gateway.telegram())
    gateway.until("a stored answer", lambda: any(answers.glob("*.json")))
    gateway.kill()

    turns = gateway.services(trouble=None)["turns"]
    gateway.start(telegram=gateway.telegram())
    gateway.await_texts("A3")
    gateway.services(customer=3, text="Q4")
    gateway.await_texts("A4")
    expect(gateway.services()["turns"] == [*turns, "Q4"], "no turn for a stored answer")


class RefusingImap(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(b"* OK\r\n")
        for line in self.rfile:
            tag, command = line.split()[:2]
            result = b"NO [AUTHENTICATIONFAILED]" if command == b"LOGIN" else b"OK done"
            self.wfile.write(b"* CAPABILITY IMAP4rev1\r\n%s %s\r\n" % (tag, result))


def health(gateway: Gateway) -> None:
    """Gives each watched channel a wrong password."""
    imap = socketserver.TCPServer((HOST, 0), RefusingImap)
    threading.Thread(target=imap.serve_forever, daemon=True).start()
    account = {"Host": HOST, "Port": imap.server_address[1], "Username": "bot", "Password": "wrong"}
    mail = {server + key: it for server in ("imap", "smtp") for key, it in account.items()}
    mail |= {"consentGranted": True, "imapUseSsl": False, "verifyDkim": False, "verifySpf": False}
    matrix = {"homeserver": gateway.url, "userId": "@bot:shop.test", "accessToken": "wrong"}
    channels = {"telegram": gateway.telegram(), "email": mail, "matrix": dict(matrix)}
    channels = {name: it for name, it in channels.items() if is_installed(name)}
    gateway.services(hold=[], trouble=None, revoke=True)
    gateway.start(**channels)
    for name in channels:
        gateway.await_delivery(name, login_refused=True)
    if "matrix" in channels:
        expect(any(gateway.home.glob(".nanobot/matrix-store/*FOUND.db")), "the token's device")


def is_installed(channel: str) -> bool:
    return (INSTALLATION / "channels" / channel).exists()


async def read_old_whatsapp_message() -> None:
    """Loads the native library, and hands the channel a message from before the channel's start."""
    find = pkgutil.resolve_name
    find("nanobot.channels.whatsapp.runtime:_load_neonize")()
    find("fleet_whatsapp:guard")()
    bus = find("nanobot.bus.queue:MessageBus")()
    channel = find("nanobot.channels.whatsapp.runtime:WhatsAppChannel")({"allowFrom": ["*"]}, bus)
    channel._started_at = time.time()
    phone = {"User": "15550100", "Server": "s.whatsapp.net"}
    about = {"MessageSource": {"Chat": phone, "Sender": phone}, "Timestamp": 1000}
    event = find("neonize.aioze.events:MessageEv")(Info=about, Message={"conversation": "Q5"})
    await channel._handle_neonize_message(None, event)
    expect(bus.inbound_size == 1, "that the channel passes an old message on")


def try_channel(name: str) -> None:
    expect(is_installed(name), "its libraries in the lock")
    pkgutil.resolve_name("nanobot.channels.registry:discover_plugins")()[name].load_channel_class()
    if name == "matrix":
        expect(pkgutil.resolve_name("nio.crypto:ENCRYPTION_ENABLED"), "a library for encryption")
    if name == "whatsapp":
        asyncio.run(read_old_whatsapp_message())


def main() -> None:
    for name in (Path(__file__).parents[1] / "channels").read_text().split():
        try:
            try_channel(name)
        except Exception as error:  # noqa: BLE001
            print(f"{name}: agents cannot use this channel ({error!r})")
    fitting = (INSTALLATION / "tuning/fitting").read_text().split()
    lost = {part: "the part does not fit" for part in PROMISES if part not in fitting}
    with new_gateway() as gateway:
        gateway.start(telegram=gateway.telegram())
        reply, end = gateway.chat("Q1")
        expect(reply == "A1", f"the model's answer, not {reply!r} and {end}")
        for scene in (images, outcome, inbox, guests, health):
            try:
                if scene.__name__ not in lost:
                    scene(gateway)
            except Failure as failure:
                lost[scene.__name__] = str(failure)
    if "guests" not in lost:
        try:
            asyncio.run(crowd_the_sessions())
        except Exception as error:  # noqa: BLE001
            lost["inbox"] = repr(error)
    if (INSTALLATION / WITHOUT_GUESTS).exists():
        lost.pop("guests", None)
    for part, reason in lost.items():
        print(f"{part}: {PROMISES[part]} ({reason})")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"error: {failure}")
