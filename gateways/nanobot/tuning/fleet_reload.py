"""Reads the MCP servers again before a turn, if the configuration file has changed.

The node writes a new file without a restart when an agent gains or loses the right to delegate.
"""

import importlib.util
from typing import Any

from fleet_patch import Function, find, replaces, require_attributes

PROVIDER: str = "nanobot.agent.tools.mcp:MCPProvider"
SEARCH: str = "nanobot.agent.tools.tool_search"
DELEGATION_PREFIX: str = "mcp_fleet_"


def show_delegation_tools() -> None:
    """From 0.5 on, a model sees an MCP tool only after a search, and would miss its colleagues."""
    require_attributes(f"{SEARCH}:_RunTools", "_catalog")

    @replaces(f"{SEARCH}:_RunTools", "_refresh")
    def refresh(original: Function, tools: Any) -> None:
        original(tools)
        for name, tool in tools._catalog.items():
            if name.startswith(DELEGATION_PREFIX) and name not in tools._tools:
                tools._tools[name] = tool
                tools._cached_definitions.append(tool.to_schema())


def apply() -> None:
    if importlib.util.find_spec(SEARCH):
        show_delegation_tools()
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
