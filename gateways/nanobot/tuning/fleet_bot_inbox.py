"""The inbox of a bot, which adds the rules for guests to the way of each message."""

from contextlib import suppress
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import fleet_admission
import fleet_desk
import fleet_identities
import fleet_people
import fleet_uploads
from fleet_attachments import words_of_all
from fleet_bot import BOT
from fleet_controls import (
    controls,
    groups,
    keep_forgetting,
    keep_unanswered,
    sender_of,
    stop_typing,
)
from fleet_outcome import own_cause
from fleet_patch import find
from fleet_questions import FORGED_NOTE, KEY, Inbox, Question
from fleet_reports import reports
from fleet_service import services
from fleet_sessions import LINKS, is_group
from fleet_store import spawn, warn

ERROR_CODES: tuple[str, ...] = ("error_status_code", "error_kind", "error_code")


class BotInbox(Inbox):
    is_bot = True
    # Only a command or a tool can end a turn without an answer.
    fate_of_silence = "no_reply" if BOT.opens("commands") or BOT.opens("sessions") else "unexplained"

    async def load(self) -> None:
        fleet_uploads.sweep(self.agent.workspace)
        self.agent.register_runtime_context_provider(self.local_time)
        if BOT.groups:
            self.agent.register_runtime_context_provider(groups().name_speaker)
        # The first call reads the list of blocks and takeovers.
        controls()
        # A block holds for the other ids of its guest only by these lists.
        for channel, path in fleet_people.FILES.items():
            self.lists.read(path, partial(fleet_people.load, channel))
        self.whatsapp_pairs: list[tuple[str, str]] = fleet_identities.read_library()
        if BOT.link_guests:
            find("fleet_links:start")()
        else:
            # No erasure would reach these ids.
            self.store.remove(LINKS)
        await super().load()
        if BOT.forget_after_s or "forget_after_s" in BOT.web:
            spawn(keep_forgetting())

    async def before_turns(self) -> None:
        # The node writes these files into a HOME that is older than a block, a STOP or an erasure.
        protections = Path.home() / ".fleet-protections-due.json"
        if protections.exists():
            find("fleet_restores:protect_again")(protections)
        fleet_identities.join_stored(self.whatsapp_pairs)
        self.whatsapp_pairs.clear()
        reports().resume()
        due = Path.home() / ".fleet-erasures-due.json"
        if due.exists():
            await find("fleet_restores:erase_again")(due)
        restored = Path.home() / ".fleet-restored"
        if restored.exists():
            if BOT.link_guests:
                await find("fleet_links:end_all")()
            # The store keeps the order, so no crash removes this file and leaves the links.
            self.store.remove(restored)

    async def local_time(self, _request: Any) -> Any:
        zone = self.agent.context.timezone or "UTC"
        text = f"[{datetime.now(ZoneInfo(zone)):%a %Y-%m-%d %H:%M} {zone}]"
        return find("nanobot.runtime_context:RuntimeContextBlock")("time", text)

    async def receive(self, message: Any) -> None:
        if is_group(message.session_key):
            groups().mark(message)
        fleet_uploads.keep_names(message)
        await super().receive(message)
        # One of the further commands can begin a turn, which then has the files.
        if KEY not in message.metadata and not (BOT.opens("commands") and self.is_command(message)):
            await fleet_uploads.discard(message.media)

    def drop_stored(self, message: Any, path: Path) -> None:
        super().drop_stored(message, path)
        spawn(fleet_uploads.discard(message.media))

    def end(self, keys: list[str], fate: str = "") -> None:
        ended: list[Question] = [self.questions[it] for it in self.questions.keys() & keys]
        super().end(keys, fate)
        if files := [path for it in ended if not it.is_in_turn for path in it.message.media]:
            spawn(fleet_uploads.discard(files))
        if BOT.groups:
            groups().note_ends(keys)

    def accepts(self, message: Any, key: str) -> bool:
        is_accepted = fleet_admission.accepts(self, message, key)
        # The owner can read the message that meets the limit.
        if not is_accepted and BOT.link_guests:
            find("fleet_links:hide_codes")(message)
        # This channel does not ask `is_allowed` first, and types until an answer comes.
        if not is_accepted and message.channel == "signal":
            spawn(stop_typing(message))
        return is_accepted

    def why_ignored(self, channel: Any, sender: object) -> str:
        return fleet_admission.why_refused(channel, sender) or "unexplained"

    def other_work(self) -> str:
        if any("call" in it for it in fleet_desk.waits().values()):
            return "a call for the owner is due"
        return "conversations are being changed" if controls().lock.locked() else ""

    def is_command(self, message: Any) -> bool:
        """`/start` is a question like any other, so the inbox must keep it until its answer."""
        if controls().silences(message):
            return False
        text = find("nanobot.agent.loop:command_text")(message)
        return self.agent.commands.command_name(text) is not None

    async def publish(self, question: Question) -> None:
        message = question.message
        if BOT.link_guests and await find("fleet_links:answer")(message):
            return
        # A turn that the disk has ended has the words already.
        if not question.disk_failures:
            message.content += FORGED_NOTE.sub(r"\1", await words_of_all(message))
        await (groups().queue(question) if is_group(question.session) else self.pass_on(question))

    async def pass_on(self, question: Question) -> None:
        message = question.message
        async with controls().lock:
            if message.metadata[KEY] not in self.questions:
                return
            # Under the lock, so that no folder appears after an erasure.
            is_new_offer: bool = "sandbox" in BOT.allow and not question.disk_failures
            if is_new_offer and not controls().is_blocked(sender_of(message)):
                message.content += find("fleet_sandbox:take_files")(message)
            if is_group(question.session) and controls().is_blocked(sender_of(message)):
                await groups().drop([question])
            elif controls().silences(message):
                await keep_unanswered(message)
            else:
                await fleet_desk.give_notice(message)
                await super().publish(question)

    async def before_step(self, step: Any) -> None:
        await super().before_step(step)
        if keys := self.in_turn(step.session_key):
            spawn(self.show_typing(self.questions[keys[-1]].message))

    async def show_typing(self, asked: Any) -> None:
        # The answer does not depend on the sign.
        with suppress(Exception):
            channel = self.manager.get_channel(asked.channel)
            await services[asked.channel].show_typing(channel, asked)

    async def after_step(self, step: Any) -> None:
        """Names a model's error, whose words nanobot hides because they can quote a guest."""
        if BOT.has_guests and step.response and step.response.finish_reason == "error":
            codes = dict.fromkeys(str(getattr(step.response, it, None) or "") for it in ERROR_CODES)
            cause = own_cause(step.response) or " ".join(filter(None, codes))
            warn(f"the model has failed: {cause}")
        # nanobot would join the unanswered message to each later one.
        if step.stop_reason == "empty_final_response":
            step.messages.append({"role": "assistant", "content": BOT.apology})
        await super().after_step(step)
