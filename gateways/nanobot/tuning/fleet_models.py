"""Fits nanobot's requests to a route, whose provider nanobot cannot see."""

import os
from typing import Any

from fleet_patch import Function, find, replaces, require_attributes

MODULE: str = "nanobot.providers.openai_compat_provider"
PROVIDER: str = f"{MODULE}:OpenAICompatProvider"


def apply() -> None:
    require_attributes(PROVIDER, "_effective_base", "_spec")
    # Groq refuses the thoughts that nanobot repeats from earlier answers.
    groq = find("nanobot.providers.registry:find_by_name")("groq")
    object.__setattr__(groq, "strip_history_reasoning_content", True)

    # GPT-6 refuses `max_tokens`, as GPT-5 does.
    @replaces(MODULE, "_requires_max_completion_tokens")
    def has_new_limit(original: Function, model: str) -> bool:
        return "gpt-6" in model.lower() or bool(original(model))

    # A fallback or another account refuses the encrypted reasoning of earlier answers, and nanobot
    # does not repeat such a call. So each call carries the plain history. Only DeepSeek, which
    # encrypts nothing, requires its reasoning back.
    @replaces(PROVIDER, "can_resume_conversation_state")
    def resumes(original: Function, provider: Any, *args: Any) -> bool:
        is_route = provider._effective_base == os.environ.get("FLEET_MODEL_URL", "")
        is_deepseek = getattr(provider._spec, "name", "") == "deepseek"
        return (is_deepseek or not is_route) and bool(original(provider, *args))
