"""Adds the state of each channel to nanobot's `/health`.

nanobot calls a channel "running" while the channel retries in vain. Only the outcomes of the calls
to Telegram prove a connection, so other channels report only their failures.
"""

from typing import Any

from fleet_patch import Function, replaces, require_attributes, with_telegram

# A bot receives messages if the last of these calls has succeeded.
VITAL_CALLS: set[str] = {"getMe", "getUpdates", "setWebhook", "deleteWebhook"}

# The outcome of the last vital call, or nothing after a success.
failure: str = ""


def watch_telegram() -> None:
    require_attributes("nanobot.channels.telegram.runtime:TelegramChannel", "_app_ready")

    @replaces("telegram:Bot", "_do_post")
    async def watch(original: Function, bot: Any, endpoint: str, *args: Any, **named: Any) -> Any:
        global failure
        if endpoint not in VITAL_CALLS:
            return await original(bot, endpoint, *args, **named)
        try:
            result: Any = await original(bot, endpoint, *args, **named)
        except Exception as error:
            failure = f"{endpoint} failed: {error}".replace(bot.token, "***")
            raise
        failure = ""
        return result


def apply() -> None:
    with_telegram(watch_telegram)

    @replaces("nanobot.cli.gateway_runtime", "_gateway_readiness_payload")
    def report(original: Function, manager: Any) -> tuple[bool, dict[str, Any]]:
        readiness: tuple[bool, dict[str, Any]] = original(manager)
        channels: dict[str, dict[str, Any]] = manager.get_status()
        channels.pop("websocket", None)
        telegram: Any = manager.get_channel("telegram")
        if telegram:
            channels["telegram"]["connected"] = telegram._app_ready.is_set()
            if failure:
                channels["telegram"]["error"] = failure
        return readiness[0], readiness[1] | {"channels": channels}
