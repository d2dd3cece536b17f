"""Reports a turn that has used up its tool calls as failed, because its work is unfinished."""

from typing import Any

from fleet_patch import Function, replaces

KIND: str = "tool_limit"
MESSAGE: str = "the model has used up its tool calls: raise agents.defaults.maxToolIterations"


def apply() -> None:
    @replaces("nanobot.agent.turn_delivery", "_turn_outcome")
    def judge(original: Function, stop_reason: object) -> Any:
        return ("failed", KIND) if stop_reason == "max_iterations" else original(stop_reason)

    @replaces("nanobot.webui.outbound_projection", "encode_turn_end")
    def explain(original: Function, *arguments: Any) -> dict[str, Any]:
        event: dict[str, Any] = original(*arguments)
        return {**event, "failure_message": MESSAGE} if event.get("failure_kind") == KIND else event
