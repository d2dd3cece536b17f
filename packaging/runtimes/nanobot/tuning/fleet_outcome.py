"""Reports a turn that has used up its tool calls as failed, because its work is unfinished."""

from typing import Any

from fleet_patch import Function, find, replaces

KIND: str = "tool_limit"
MESSAGE: str = "the model has used up its tool calls: raise agents.defaults.maxToolIterations"
TURNS: str = "nanobot.agent.turn_delivery"


def judge(original: Function, turn: Any, **named: Any) -> Any:
    if turn._stop_reason == "max_iterations":
        named |= {"outcome": "failed", "failure_kind": KIND}
    return original(turn, **named)


def judge_before_0_5(original: Function, stop_reason: object) -> Any:
    return ("failed", KIND) if stop_reason == "max_iterations" else original(stop_reason)


def explain(original: Function, *arguments: Any) -> dict[str, Any]:
    event: dict[str, Any] = original(*arguments)
    return {**event, "failure_message": MESSAGE} if event.get("failure_kind") == KIND else event


def apply() -> None:
    if hasattr(find(TURNS), "_turn_outcome"):
        replaces(TURNS, "_turn_outcome")(judge_before_0_5)
        replaces("nanobot.webui.outbound_projection", "encode_turn_end")(explain)
    else:
        replaces(f"{TURNS}:TurnDelivery", "_publish_completion")(judge)
        replaces("nanobot.webui.outbound_delivery", "encode_turn_end")(explain)
