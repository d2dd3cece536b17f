"""Adds an answer from the owner's own WhatsApp to its conversation, and takes the chat over."""

import fleet_desk
from fleet_bot import BOT
from fleet_controls import append, controls, end_turns, look, sender_of
from fleet_inbox import inbox
from fleet_sessions import BY_OWNER, Refusal, Sessions, split_guest
from fleet_store import fingerprint, warn


async def guests_in(channel: str, chats: set[str]) -> dict[str, str]:
    """Returns the guest of each session in some chats."""
    stored = await look(Sessions.of_guest, "")
    found = {it.key: it.guest for it in stored if it.channel == channel and it.chat in chats}
    for it in inbox().questions.values():
        if it.message.channel == channel and it.message.chat_id in chats:
            found[it.session] = sender_of(it.message)
    return found


async def take_echo(
    channel: str, chats: set[str], name: str, text: str, new: dict[str, str] | None = None
) -> None:
    """`new` has the session and the guest for a chat that the owner begins."""
    key = fingerprint(channel, name)
    await inbox().await_end_of_hold()
    async with controls().lock:
        if key in inbox().store.known:
            return
        found = await guests_in(channel, chats) or new or {}
        found = {session: it for session, it in found.items() if BOT.is_guest(*split_guest(it))}
        if not found:
            return
        try:
            await controls().change(controls().blocked, controls().taken_over | found)
            await end_turns(set(found))
        except Refusal as refusal:
            warn(f"the bot goes on after an answer of its owner, because {refusal}")
        fleet_desk.end_waits(*found)
        for it in found:
            session = await inbox().agent.sessions.state.get(it)
            await append(session, "assistant", text, {BY_OWNER: key})
        inbox().store.remember(key)
