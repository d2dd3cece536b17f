"""Lets a bot with guests work on a small model."""

import os
import re
from dataclasses import replace
from typing import Any

from fleet_formats import without_reasoning
from fleet_outcome import OWN_ERROR
from fleet_patch import Function, replaces
from fleet_rules import RULES

SMALL_CONTEXT_TOKENS: int = 16_000
# nanobot assumes this size for a model that it does not know.
UNSTATED_CONTEXT_TOKENS: int = 200_000
WRITTEN_CALL: re.Pattern[str] = re.compile("|".join(RULES["tools"]["as_text"]))
# A written call begins with one of these signs, so a stream waits from there for the whole answer.
OPENING: re.Pattern[str] = re.compile(r"[<\[{`]")


async def refuse_written_call(original: Function, provider: Any, *args: Any, **named: Any) -> Any:
    """Turns an answer with the call of a tool in its text into an error."""
    show: Function | None = named.get("on_content_delta")
    held: list[str] = []

    async def hold(delta: str) -> None:
        if held or OPENING.search(delta):
            held.append(delta)
        elif show:
            await show(delta)

    response = await original(provider, *args, **named | {"on_content_delta": show and hold})
    if response.finish_reason == "error":
        return response
    if not WRITTEN_CALL.search(without_reasoning(response.content or "")):
        if show and held:
            await show("".join(held))
        return response
    if response.tool_calls:
        return replace(response, content=None)
    return replace(
        response, content=OWN_ERROR + RULES["tools"]["as_text_cause"], finish_reason="error"
    )


def hide_small_context(original: Function, config: Any) -> Any:
    """Leaves a small context to the node, which drops the oldest turns.

    nanobot would replace the turns, and even the guest's question, with a summary. If that does not
    fit, each later message of the conversation fails.
    """
    preset = original(config)
    if preset.context_window_tokens < SMALL_CONTEXT_TOKENS:
        preset.context_window_tokens = UNSTATED_CONTEXT_TOKENS
    return preset


def apply() -> None:
    replaces("nanobot.providers.base:LLMProvider", "chat_stream_with_retry")(refuse_written_call)
    if os.environ.get("FLEET_MODEL_URL"):
        replaces("nanobot.config.schema:Config", "resolve_default_preset")(hide_small_context)
