"""Connects one inbox for all channels to nanobot.

nanobot acknowledges a message while the message is only in memory, never resumes a turn that a
stop has interrupted, and drops an answer that its service does not take at once. With this part,
a message is in HOME until its answer is (`fleet_questions`), and the answer until the service has
it (`fleet_outbox`). The module of a channel holds back the acknowledgement until HOME has a copy.
"""

import sys
from contextlib import suppress
from dataclasses import replace
from typing import Any

from fleet_outbox import is_event
from fleet_patch import Function, find, replaces, require_attributes, with_channel
from fleet_questions import ENDS, KEY, STORED_MAX, Inbox, TurnEnded
from fleet_service import WATCHED
from fleet_store import is_disk_failure

MANAGER: str = "nanobot.channels.manager:ChannelManager"
AGENT: str = "nanobot.agent.loop:AgentLoop"
# The node is the caller of this channel, and repeats its own messages.
OWN_CHANNEL: str = "websocket"
# The inbox limits the turns, and each turn has only a few open operations on its session.
SESSION_OPERATIONS_MAX: int = 16 * STORED_MAX

# Set before the first channel starts.
opened: Inbox | None = None
# The part `guests` sets its own.
inbox_class: type[Inbox] = Inbox


def inbox() -> Inbox:
    assert opened, "the gateway has not started its channels"
    return opened


class ChannelBus:
    """nanobot's bus as a channel sees it. Scheduled jobs use the real bus, and are not stored."""

    def __getattr__(self, name: str) -> Any:
        return getattr(inbox().agent.bus, name)

    async def publish_inbound(self, message: Any) -> None:
        await inbox().receive(message)


def apply() -> None:
    require_attributes(AGENT, "_active_tasks", "_running", "_extra_hooks")
    require_attributes(AGENT, "_preserve_inflight_turns_on_shutdown")
    find(f"{AGENT}.register_runtime_context_provider")
    find(f"{MANAGER}._send_once")
    follow_start()
    follow_turns()
    follow_answers()
    # nanobot 0.3 has no such queue.
    with suppress(ImportError, AttributeError):
        widen_session_queue()
    for name in (*WATCHED, "whatsapp"):
        with_channel(name, "guard")


def widen_session_queue() -> None:
    """nanobot fails a turn if 64 operations on sessions wait already."""

    @replaces("nanobot.session.state:SessionState", "__init__")
    def make_state(original: Function, state: Any, *args: Any) -> None:
        original(state, *args)
        state._capacity = SESSION_OPERATIONS_MAX


def follow_start() -> None:
    agent: Any = None

    @replaces(AGENT, "__init__")
    def note_agent(original: Function, made: Any, *args: Any, **named: Any) -> None:
        nonlocal agent
        agent = agent or made
        original(made, *args, **named)

    @replaces(MANAGER, "start_all")
    async def open_inbox(original: Function, manager: Any) -> None:
        global opened
        opened = inbox_class(agent, manager)
        agent.register_runtime_context_provider(opened.note_turn)
        hook = find("nanobot.agent.hook:AgentHook")()
        hook.on_stream = hook.before_execute_tools = hook.after_execute_tool = opened.note_progress
        hook.before_iteration = opened.before_step
        hook.after_iteration = opened.after_step
        agent._extra_hooks.append(hook)
        await opened.load()
        await original(manager)

    @replaces(MANAGER, "_start_channel")
    async def connect(original: Function, manager: Any, name: str, channel: Any) -> None:
        if name != OWN_CHANNEL:
            channel.bus = ChannelBus()
            channel.send_tool_hints &= states_tool_hints(manager.config.channels, name)
        await original(manager, name, channel)


def states_tool_hints(channels: Any, name: str) -> bool:
    """Returns whether the owner has chosen if customers see lines such as `read_file("a.md")`."""
    stated = {*channels.model_fields_set, *getattr(channels, name, {})}
    return bool(stated & {"sendToolHints", "send_tool_hints"})


def follow_turns() -> None:
    @replaces("nanobot.agent.turn_delivery:TurnDelivery", "complete")
    async def complete(original: Function, turn: Any, response: Any, **named: Any) -> Any:
        # A turn that nanobot continues by itself publishes no completion.
        keys = opened.in_turn(turn.session_key) if opened and named["publish_completion"] else []
        if keys and response:
            response = replace(response, metadata=response.metadata | {ENDS: keys})
        result = await original(turn, response, **named)
        if keys:
            inbox().end_after_answers(keys)
        return result

    # nanobot calls this while it handles the exception that has ended a turn.
    @replaces("nanobot.agent.turn_delivery:TurnDelivery", "fail")
    async def fail(original: Function, turn: Any, **named: Any) -> None:
        if opened and is_disk_failure(sys.exception()):
            keys = [turn.input_message.metadata.get(KEY), *opened.in_turn(turn.session_key)]
            if opened.postpone(keys):
                await turn.complete(None, **named)
                return
        await original(turn, **named)

    # The agent calls this at least once a second, and only after it has dispatched each message.
    @replaces("nanobot.bus.queue:MessageBus", "consume_inbound")
    def sweep(original: Function, bus: Any) -> Any:
        if opened and opened.questions and opened.agent._running:
            opened.end_after_answers(opened.abandoned())
        return original(bus)


def is_housekeeping(channel: Any, message: Any) -> bool:
    is_asked_for = getattr(message.event, "notify", False)
    is_switched_on = getattr(channel, "show_compaction_notices", False)
    return is_event(message, "ContextCompactionEvent") and not (is_asked_for or is_switched_on)


def follow_answers() -> None:
    @replaces(MANAGER, "_queue_outbound")
    async def queue(original: Function, manager: Any, channel: Any, message: Any) -> None:
        # From 0.5 on, nanobot has its own store for the results of scheduled jobs.
        if message.channel == OWN_CHANNEL or getattr(message, "delivery_id", None):
            await original(manager, channel, message)
            return
        # A stop ends the streams of interrupted turns, and half an answer must not be stored.
        if is_event(message, "StreamEndEvent") and not inbox().agent._running:
            return
        if is_event(message, "ProgressEvent") and hasattr(channel, "prepare_tool_events"):
            message = channel.prepare_tool_events(message)
        keys: list[str] = (message.metadata or {}).pop(ENDS, [])
        if not isinstance(message.event, TurnEnded) and not is_housekeeping(channel, message):
            inbox().outbox.add(message, keys)
            inbox().note_answer(message, keys)
        # After a dropped end of a stream, the next process must run the turn again.
        if inbox().agent._running or message.event is None:
            inbox().end(keys)
