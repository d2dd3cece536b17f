"""Offers the node's tools to the model, and tells the node who asks."""

import uuid
from typing import Any

import fleet_desk
from fleet_bot import BOT
from fleet_controls import first_key_of, guest_of_job, sender_of
from fleet_inbox import AGENT, OWN_CHANNEL, inbox
from fleet_node import ask_node
from fleet_patch import Function, find, replaces
from fleet_persons import CHANNEL
from fleet_rules import RULES
from fleet_sessions import JOBS, Json, is_group
from fleet_store import warn

TOOLS: Json = RULES["tools"]
OWN: list[Json] = [it for it in TOOLS["own"] if it["name"] in BOT.tools]


async def who_asks() -> Json:
    """Names the oldest open message, because a turn after a failover begins with that one."""
    request = find("nanobot.agent.tools.context:current_request_context")()
    session = request.session_key
    stamp = {"conversation": session, "guest": "", "message": request.turn_id or uuid.uuid4().hex}
    if is_group(session):
        stamp["group"] = session.replace(":group:", ":", 1)
    if keys := inbox().in_turn(session):
        message = inbox().questions[keys[0]].message
        return stamp | {"guest": sender_of(message), "message": first_key_of(message)}
    if session.partition(":")[0] in (OWN_CHANNEL, *JOBS):
        return stamp
    return stamp | {"guest": await guest_of_job(session, request.metadata)}


async def execute(tool: Any, /, **arguments: object) -> Any:
    name = tool.stated["name"]
    stamp = await who_asks()
    if BOT.link_guests and stamp["guest"]:
        stamp["person"] = find("fleet_links:ids_for_tools")(stamp["guest"])
    if name == "call_person" and stamp["guest"]:
        reason = str(arguments.get("reason", ""))
        fleet_desk.begin_wait(stamp["conversation"], stamp["guest"], reason)
    # The copy for which the node waits must have the open messages.
    await inbox().store.written()
    result = await ask_node("tools/call", name=name, arguments=arguments | {"_fleet": stamp})
    text = result["content"][0]["text"] if result else TOOLS["unknown_outcome"]
    is_error = not result or result["isError"]
    return find("nanobot.agent.tools.base:ToolResult")(text, is_error=is_error)


def offer(registry: Any, name: str, stated: Json) -> None:
    if getattr(registry.get(name), "stated", None) != stated:
        members = {"name": name, "stated": stated, "execute": execute}
        members |= {"description": stated["description"], "parameters": stated["inputSchema"]}
        tool = type("NodeTool", (find("nanobot.agent.tools.base:Tool"),), members)
        # The registry's own method lets only the tools of `allow` pass.
        type(registry).register(registry, tool())


async def refresh(agent: Any) -> None:
    for stated in OWN:
        offer(agent.tools, stated["name"], stated)
    if len(OWN) == len(BOT.tools):
        return
    if listed := await ask_node("tools/list"):
        for stated in listed["tools"]:
            offer(agent.tools, TOOLS["prefix"] + stated["name"], stated)
    else:
        warn("the node has no list of the bot's tools: see `fleet-cluster status`")


def apply() -> None:
    @replaces(AGENT, "_process_message")
    async def process(original: Function, agent: Any, *args: Any) -> Any:
        await refresh(agent)
        return await original(agent, *args)

    @replaces(CHANNEL, "_dispatch_envelope")
    async def serve(original: Function, channel: Any, caller: Any, client: str, sent: Any) -> None:
        if sent["type"] in ("list_tools", "invoke_tool"):
            await refresh(inbox().agent)
        await original(channel, caller, client, sent)
