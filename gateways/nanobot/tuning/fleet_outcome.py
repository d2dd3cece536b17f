"""Reports a turn that has used up its tool calls as failed, because its work is unfinished.

Also gives each failed turn a reason in words, because nanobot 0.5 states only its kind.
"""

import re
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
PROVIDER: str = "nanobot.providers.base:LLMProvider"
# The beginning of the errors that come from the node or from the tuning.
OWN_ERROR: str = "fleet-cluster: "
# Only these causes may be shown, because the error of a provider can quote a guest.
OWN_CAUSE: re.Pattern[str] = re.compile(
    OWN_ERROR + r"(the context of the model|the model wrote a call|(daily|monthly) usage limit)"
    r"[^'\"]{0,300}"
)


def own_cause(response: Any) -> str:
    """Returns the cause of a model's error in the cluster's words; empty for other errors."""
    found = OWN_CAUSE.search(response.content or "")
    return found[0] if found else ""


def kind_of_error(original: Function, *arguments: Any) -> Any:
    """Only the kind of an error reaches the end of its turn, so the kind carries the cause."""
    response = arguments[-1]
    return own_cause(response) or original(response)


def judge(original: Function, turn: Any, **named: Any) -> Any:
    if turn._stop_reason == "max_iterations":
        named |= {"outcome": "failed", "failure_kind": KIND}
    return original(turn, **named)


def judge_before_0_5(original: Function, stop_reason: object) -> Any:
    return ("failed", KIND) if stop_reason == "max_iterations" else original(stop_reason)


def explain(original: Function, *arguments: Any) -> dict[str, Any]:
    event: dict[str, Any] = original(*arguments)
    for kind in (event.get("failure_error_kind"), event.get("failure_kind")):
        if str(kind).startswith(OWN_ERROR):
            # The node adds the amounts of a budget for those who may read them.
            cause = re.sub(r"(?<=is spent):.*", "", str(kind).removeprefix(OWN_ERROR))
            return event | {"failure_message": cause}
        if kind in REASONS:
            return event | {"failure_message": REASONS[kind]}
    return event


def apply() -> None:
    if hasattr(find(TURNS), "_turn_outcome"):
        replaces(TURNS, "_turn_outcome")(judge_before_0_5)
        replaces("nanobot.webui.outbound_projection", "encode_turn_end")(explain)
    else:
        replaces(PROVIDER, "public_error_kind")(kind_of_error)
        replaces(f"{TURNS}:TurnDelivery", "_publish_completion")(judge)
        replaces("nanobot.webui.outbound_delivery", "encode_turn_end")(explain)
