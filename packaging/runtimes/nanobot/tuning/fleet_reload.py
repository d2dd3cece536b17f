"""Reads the MCP servers again before a turn, if the configuration file has changed.

The node writes a new file without a restart when an agent gains or loses the right to delegate.
"""

from typing import Any

from fleet_patch import Function, find, replaces

PROVIDER: str = "nanobot.agent.tools.mcp:MCPProvider"


def apply() -> None:
    config_path: Function = find("nanobot.config.loader:get_config_path")
    reload: Function = find(f"{PROVIDER}.reload")

    def changed_at() -> int:
        return int(config_path().stat().st_mtime_ns) if config_path().exists() else 0

    loaded: int = changed_at()

    @replaces(PROVIDER, "connect")
    async def connect(original: Function, provider: Any) -> None:
        nonlocal loaded
        if changed_at() != loaded:
            loaded = changed_at()
            await reload(provider)
        await original(provider)
