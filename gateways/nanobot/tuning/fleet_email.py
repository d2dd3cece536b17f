"""Watches the mail servers, and marks a mail as seen only when another node has it."""

import imaplib
import re
import smtplib
import ssl
from contextlib import closing
from email.utils import parseaddr
from typing import Any

from fleet_inbox import inbox
from fleet_outbox import answer_name
from fleet_patch import Function, find, replaces, require_attributes
from fleet_service import Contact, Service, contacts, services

CHANNEL: str = "nanobot.channels.email.runtime:EmailChannel"
IMAP_TIMEOUT_S: float = 30
SMTP_CHECK_TIMEOUT_S: float = 10
# With these response codes of RFC 5530, a failed login says nothing about the password.
PASSING_CODES: re.Pattern[str] = re.compile(r"\[(UNAVAILABLE|INUSE|LIMIT|SERVERBUG)\]")


class LoginRefused(Exception):
    """The IMAP server has refused the name or the password."""


def check_smtp_login(config: Any) -> str:
    """Returns the error if the server refuses the password. Other failures show in sends."""
    connect = smtplib.SMTP_SSL if config.smtp_use_ssl else smtplib.SMTP
    try:
        server = connect(config.smtp_host, config.smtp_port, timeout=SMTP_CHECK_TIMEOUT_S)
        with closing(server):
            if config.smtp_use_tls and not config.smtp_use_ssl:
                server.starttls(context=ssl.create_default_context())
            server.login(config.smtp_username, config.smtp_password)
    except smtplib.SMTPAuthenticationError as error:
        if error.smtp_code >= 500:
            return "SMTP refused the login: check smtpUsername and smtpPassword"
    except (OSError, UnicodeError):
        pass
    return ""


def watch() -> None:
    smtp_error: str | None = None

    # nanobot sets no timeout, so a silent server would end the polling for good.
    @replaces("imaplib:IMAP4", "open")
    def connect(original: Function, client: Any, host: str, port: int, timeout: Any) -> None:
        original(client, host, port, timeout or IMAP_TIMEOUT_S)

    @replaces("imaplib:IMAP4", "login")
    def log_in(original: Function, *args: Any) -> Any:
        try:
            return original(*args)
        except imaplib.IMAP4.error as error:
            if isinstance(error, imaplib.IMAP4.abort) or PASSING_CODES.search(str(error)):
                raise
            raise LoginRefused("login refused: check imapUsername and imapPassword") from error

    @replaces(CHANNEL, "_open_imap_client")
    def open_mailbox(original: Function, channel: Any, *args: Any, **named: Any) -> Any:
        nonlocal smtp_error
        config = channel.config
        try:
            client = original(channel, *args, **named)
        except Exception as error:
            failure = f"IMAP failed: {error}".replace(config.imap_password, "***")
            contacts["email"] = Contact(failure, isinstance(error, LoginRefused))
            raise
        if smtp_error != "":
            smtp_error = check_smtp_login(config) if config.auto_reply_enabled else ""
        missing = f"IMAP has no mailbox {config.imap_mailbox}: check imapMailbox"
        contacts["email"] = Contact(smtp_error, bool(smtp_error)) if client else Contact(missing)
        return client


class Mail(Service):
    has_promise = True

    def is_final(self, error: Exception) -> bool:
        # The owner can correct a refused login or sender, so those answers wait.
        if isinstance(error, smtplib.SMTPRecipientsRefused):
            return all(code >= 500 for code, _ in error.recipients.values())
        return isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= 500

    def resume(self, channel: Any, message: Any) -> None:
        if subject := message.metadata.get("subject"):
            channel._last_subject_by_chat[message.chat_id] = subject
        if message_id := message.metadata.get("message_id"):
            channel._last_message_id_by_chat[message.chat_id] = message_id


def guard() -> None:
    require_attributes(CHANNEL, "_last_subject_by_chat", "_last_message_id_by_chat")
    if not hasattr(find(CHANNEL), "_mark_seen_batch"):
        postpone_seen_flags()

    @replaces(CHANNEL, "_handle_message")
    async def await_copy(original: Function, *args: Any, **named: Any) -> Any:
        result = await original(*args, **named)
        await inbox().store.copied()
        return result

    # A reply that the owner has switched off must not count as refused.
    @replaces(CHANNEL, "send")
    async def send(original: Function, channel: Any, message: Any) -> None:
        is_reply = message.chat_id in channel._last_subject_by_chat
        if channel.config.auto_reply_enabled or not is_reply or message.metadata.get("force_send"):
            await original(channel, message)

    @replaces(CHANNEL, "_smtp_send")
    def name_mail(original: Function, channel: Any, mail: Any) -> None:
        if answer_name.get() and "Message-ID" not in mail:
            domain = parseaddr(mail["From"])[1].rpartition("@")[2] or "nanobot.invalid"
            mail["Message-ID"] = f"<{answer_name.get()}@{domain}>"
        original(channel, mail)

    services["email"] = Mail()


def postpone_seen_flags() -> None:
    """Sets the flags of one poll in the next poll, because nanobot 0.3 sets them while it reads."""
    require_attributes(CHANNEL, "_processed_uids")
    mark_seen: Function = find(f"{CHANNEL}._mark_seen_uid")
    due: list[str] = []

    @replaces(CHANNEL, "_mark_seen_uid")
    def postpone(_original: Function, _channel: Any, _client: Any, uid: str, features: Any) -> Any:
        due.append(uid)
        return features

    @replaces(CHANNEL, "_fetch_new_messages")
    def poll(original: Function, channel: Any) -> Any:
        if due and (client := channel._open_imap_client(channel.config.imap_mailbox or "INBOX")):
            try:
                for uid in due:
                    mark_seen(channel, client, uid, None)
            finally:
                channel._close_imap_client(client)
        due.clear()
        processed = set(channel._processed_uids)
        try:
            return original(channel)
        except Exception:
            # The mails of a broken poll never reach the inbox, so the next poll reads them again.
            due.clear()
            channel._processed_uids = processed
            raise
