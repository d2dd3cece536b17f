"""Adds the state and the unanswered messages of each channel to nanobot's `/health`.

nanobot calls a channel "running" while the channel retries in vain. Only the outcomes of calls to
the service prove a connection, so the channels that are not watched report only their end.
"""

import os
import time
from contextlib import suppress
from typing import Any

import fleet_desk
import fleet_inbox
from fleet_books import books
from fleet_bot import VARIABLE
from fleet_patch import Function, replaces, with_channel
from fleet_service import ADDED, STOPS_WHEN_IDLE, WATCHED, contacts, services


def delivery_of(name: str) -> dict[str, Any]:
    inbox = fleet_inbox.opened
    if not inbox:
        return {}
    waiting = inbox.waiting(name)
    delivery: dict[str, Any] = {
        "promised": services[name].has_promise,
        "unanswered": len(waiting),
        "refused": inbox.outbox.refused[name],
        "account_fault": books[name].account_fault(),
    }
    if VARIABLE in os.environ:
        delivery["counts"] = books[name].report()
        delivery |= fleet_desk.report(name)
    if waiting:
        progress_at, cause, detail = min(waiting)
        stalled_ms = max(0, int((time.time() - progress_at) * 1000))
        delivery |= {"stalled_ms": stalled_ms, "cause": cause, "detail": detail}
    return delivery


def add_contact(name: str, channel: Any, status: dict[str, Any]) -> None:
    contact = contacts.get(name)
    # Telegram has made its first call before it listens.
    is_listening = name != "telegram" or bool(channel and channel._app_ready.is_set())
    status["connected"] = bool(contact and not contact.error and is_listening)
    if contact and contact.error:
        status["error"] = contact.error
        status["delivery"]["login_refused"] = contact.is_login_refused


def state_of_library(name: str, channel: Any) -> dict[str, bool]:
    """Returns what the library of an unwatched channel knows, so that a silent channel shows."""
    match name:
        case "whatsapp":
            return {"connected": channel._connected, "linked": not hasattr(channel, "needs_link")}
        case "discord":
            return {"connected": bool(channel._client and channel._client.is_ready())}
        case "slack" if name not in contacts:
            session = getattr(channel._socket_client, "current_session", None)
            return {"connected": bool(channel._bot_user_id and session and not session.closed)}
        case _:
            return {}


def is_called(name: str, channel: Any) -> bool:
    """Returns whether all messages of a channel come through the cluster."""
    config = getattr(channel, "config", None)
    match name:
        case "telegram":
            return getattr(config, "mode", "") == "webhook"
        case "slack":
            return name in contacts
        case _:
            return name in ADDED


def apply() -> None:
    for name in WATCHED:
        with_channel(name, "watch")

    @replaces("nanobot.cli.gateway_runtime", "_gateway_readiness_payload")
    def report(original: Function, manager: Any) -> tuple[bool, dict[str, Any]]:
        readiness: tuple[bool, dict[str, Any]] = original(manager)
        channels: dict[str, dict[str, Any]] = manager.get_status()
        channels.pop(fleet_inbox.OWN_CHANNEL, None)
        for name, status in channels.items():
            status["delivery"] = delivery_of(name)
            # With `idle: sleep`, a gateway with any channel stays awake, as it always has.
            status["called"] = STOPS_WHEN_IDLE and is_called(name, manager.get_channel(name))
            if name in (*WATCHED, *ADDED, *contacts):
                add_contact(name, manager.get_channel(name), status)
            else:
                # A channel that failed to load has none of the attributes.
                with suppress(AttributeError):
                    status |= state_of_library(name, manager.get_channel(name))
        # The files belong to no channel, so the first one names them.
        if (inbox := fleet_inbox.opened) and channels:
            first = next(iter(channels.values()))
            first["delivery"]["damaged_file"] = inbox.store.damaged_file()
            # A lacking list holds every channel.
            for status in channels.values() if inbox.lists.lacking else ():
                status["delivery"]["damaged_file"] = inbox.lists.obstacle()
        return readiness[0], readiness[1] | {"channels": channels}
