"""Reports a turn that has used up its tool calls as failed, because its work is unfinished.

Also gives each failed turn a reason in words, because nanobot 0.5 states only its kind.
"""

from typing import Any

from fleet_patch import Function, find, replaces

KIND: str = "tool_limit"
REASONS: dict[str, str] = {
    KIND: "the model has used up its tool calls: raise agents.defaults.maxToolIterations",
    "empty_final_response": "the model ended the turn without a reply; see `agent logs`",
    "empty_final_response_length": "the model used up its output tokens before it began a reply",
    "billing": "the account at the model's provider has no credit",
    "model": "the call to the model's provider failed; see `agent logs`",
    "tool": "a tool failed; see `agent logs`",
    "internal": "nanobot had an internal error; see `agent logs`",
}
TURNS: str = "nanobot.agent.turn_delivery"


def judge(original: Function, turn: Any, **named: Any) -> Any:
    if turn._stop_reason == "max_iterations":
        named |= {"outcome": "failed", "failure_kind": KIND}
    return original(turn, **named)


def judge_before_0_5(original: Function, stop_reason: object) -> Any:
    return ("failed", KIND) if stop_reason == "max_iterations" else original(stop_reason)


def explain(original: Function, *arguments: Any) -> dict[str, Any]:
    event: dict[str, Any] = original(*arguments)
    for kind in (event.get("failure_error_kind"), event.get("failure_kind")):
        if kind in REASONS:
            return event | {"failure_message": REASONS[kind]}
    return event


def apply() -> None:
    if hasattr(find(TURNS), "_turn_outcome"):
        replaces(TURNS, "_turn_outcome")(judge_before_0_5)
        replaces("nanobot.webui.outbound_projection", "encode_turn_end")(explain)
    else:
        replaces(f"{TURNS}:TurnDelivery", "_publish_completion")(judge)
        replaces("nanobot.webui.outbound_delivery", "encode_turn_end")(explain)
