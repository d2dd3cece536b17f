"""Runs Dovecot with the bot's mailbox in the folder of the argument, and the SMTP server that takes the bot's answers."""

import asyncio
import email
import email.policy
import email.utils
import logging
import shutil
import sys
from email.message import EmailMessage
from pathlib import Path
from typing import Any

from aiosmtpd.smtp import SMTP, AuthResult, Envelope, Session
from judge import PASSWORD, orders, report, start_server

FOLDER: Path = Path(sys.argv[1])
MAILBOX: Path = FOLDER / "mailbox"
HOST: str = "10.87.0.254"
# These are the settings of Dovecot 2.3, which Debian 12 and Ubuntu 24.04 have.
SETTINGS: str = f"""
protocols = imap
listen = {HOST}
ssl = no
disable_plaintext_auth = no
log_path = /dev/stderr
base_dir = {FOLDER}/run
state_dir = {FOLDER}/run
mail_location = maildir:{MAILBOX}
mail_uid = nobody
mail_gid = nogroup
passdb {{
  driver = static
  args = password={PASSWORD}
}}
"""
# SMTP's counterparts of the statuses of HTTP.
DEFERRALS: dict[str | None, str] = {"502": "451 4.3.0 Local error", "429": "421 4.7.0 Too many messages"}


def customer_of(address: str) -> int:
    return int(address.removeprefix("customer").partition("@")[0])


class Provider:
    """Both servers. aiosmtpd calls the methods `handle_*`."""

    def __init__(self) -> None:
        self.trouble: str | None = None
        self.blocked_by: set[int] = set()

    async def start(self) -> None:
        def connection() -> SMTP:
            return SMTP(self, hostname="shop.test", auth_require_tls=False, authenticator=lambda *_: AuthResult(success=True))

        self.smtp = await asyncio.get_running_loop().create_server(connection, HOST, 587)
        self.imap = await start_server(["dovecot", "-F", "-c", f"{FOLDER}/dovecot.conf"], FOLDER, HOST, 143)

    async def stop(self) -> None:
        self.smtp.close()
        self.imap.terminate()
        await self.imap.wait()

    async def set_trouble(self, trouble: str | None) -> None:
        if self.trouble == "away":
            await self.start()
        self.trouble = trouble
        if trouble == "away":
            await self.stop()

    async def handle_RCPT(self, _server: SMTP, _session: Session, envelope: Envelope, address: str, _options: list[str]) -> str:
        if customer_of(address) in self.blocked_by:
            report("refused", channel="mail")
            return "550 5.7.1 The recipient has blocked the sender"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server: SMTP, _session: Session, envelope: Envelope) -> str:
        if self.trouble in DEFERRALS:
            return DEFERRALS[self.trouble]
        if self.trouble == "hang":
            await asyncio.Event().wait()
        body = email.message_from_bytes(envelope.content, policy=email.policy.default).get_body(["plain"])
        report("text", channel="mail", customer=customer_of(envelope.rcpt_tos[0]), text=body.get_content().strip())
        if self.trouble == "reset":
            server.transport.abort()
        return "250 OK"

    def deliver(self, order: dict[str, Any]) -> None:
        if order.get("blocks"):
            self.blocked_by.add(order["customer"])
        mail = EmailMessage()
        mail["From"] = f"customer{order['customer']}@home.test"
        mail["To"] = "bot@shop.test"
        mail["Subject"] = "A question"
        mail["Date"] = email.utils.formatdate()
        mail["Message-ID"] = email.utils.make_msgid(domain="home.test")
        mail.set_content(order["text"])
        file: Path = MAILBOX / "tmp" / f"{order['number']}.judge"
        file.write_bytes(bytes(mail))
        file.rename(MAILBOX / "new" / file.name)
        report("acknowledged", number=order["number"], ms=0)


async def main() -> None:
    logging.getLogger("mail.log").setLevel(logging.ERROR)
    for name in ("", "tmp", "new", "cur"):
        (MAILBOX / name).mkdir(parents=True)
        shutil.chown(MAILBOX / name, "nobody", "nogroup")
    (FOLDER / "dovecot.conf").write_text(SETTINGS)
    provider = Provider()
    await provider.start()
    report("opened", channel="mail", secret=PASSWORD)
    async for order in orders():
        if "text" in order:
            provider.deliver(order)
        else:
            await provider.set_trouble(order.get("trouble"))


asyncio.run(main())
