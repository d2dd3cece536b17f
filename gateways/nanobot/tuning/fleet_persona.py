"""Gives the model the bot's persona and skills, and only the tools that the definition opens."""

import functools
import json
from pathlib import Path
from typing import Any, ClassVar

from fleet_bot import BOT
from fleet_inbox import AGENT
from fleet_patch import Function, find, replaces, require_attributes

CONTEXT: str = "nanobot.agent.context:ContextBuilder"
SKILL_TOOL: str = "read_skill"
# The channel of nanobot's own jobs, such as the dream that keeps the memory.
JOB_CHANNEL: str = "cli"
# Below nanobot's limit, beyond which a result moves to a file that the model could not read.
PAGE_CHARACTERS: int = 12_000
# The folder in the workspace to which the file tools are confined.
SHARED_FOLDER: str = "shared"

# The tools of the gateway, by its workspace.
registries: dict[Path, Any] = {}


class SkillReader:
    """A tool that reads only skills, because nanobot's `read_file` also reaches guests' files."""

    name: str = SKILL_TOOL
    description: str = "Read a file of one of your skills, or list a folder of a skill."
    read_only: bool = True
    parameters: ClassVar[dict[str, Any]] = {
        "type": "object",
        "properties": {
            "path": {"type": "string", "description": "such as NAME/SKILL.md"},
            "offset": {"type": "integer", "minimum": 0, "description": "characters to skip"},
        },
        "required": ["path"],
    }

    def __init__(self, folder: Path) -> None:
        self.folder: Path = folder.resolve()

    async def execute(self, path: str, offset: int = 0, **_others: Any) -> str:
        try:
            place = (self.folder / path).resolve()
            place.relative_to(self.folder)
            if place.is_dir():
                text = "\n".join(sorted(it.name for it in place.iterdir()))
            else:
                text = place.read_text(encoding="utf-8")
        except (OSError, ValueError):
            return "No skill has such a text file. Begin the path with the name of a skill."
        end = offset + PAGE_CHARACTERS
        return text[offset:end] + (f"\n[Continue with offset {end}.]" if text[end:] else "")


def read_note() -> bytes:
    """Returns the node's note on persona and skills. Only the part `edits` reads one."""
    return b""


def read_text(path: Path) -> str:
    """Returns an empty text for a missing file, because the node may just have removed it."""
    try:
        return path.read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return ""


def stated_persona(note: bytes) -> str:
    try:
        return str(json.loads(note)["persona"])
    except (ValueError, LookupError, TypeError):
        return ""


@functools.cache
def persona_of(workspace: Path) -> str:
    """Reads the file once, because a dream rewrites the file from what people have said."""
    return read_text(workspace / "SOUL.md")


@functools.lru_cache(1)
def skills_of(workspace: Path, _note: bytes) -> str:
    """Reads the skills once for each note."""
    lines: list[str] = []
    for path in sorted(workspace.glob("skills/*/SKILL.md")):
        text = read_text(path)
        head = find("nanobot.agent.skills:parse_skill_metadata")(text) or {}
        summary = text if head.get("always") else head.get("description", "")
        lines.append(f"- {path.parent.name}/SKILL.md: {summary}")
    if lines and (BOT.opens("shell") or BOT.opens("sandbox")):
        lines.append(f"These paths begin at {workspace / 'skills'}.")
    advice = f"If one of these skills fits a message, first read the skill with `{SKILL_TOOL}`."
    return "\n".join([advice, *lines]) if lines else ""


def offer_reader(workspace: Path, skills: str) -> None:
    """Offers the tool only while the bot has skills, because some models refuse all tools."""
    tools: Any = registries.get(workspace)
    if tools is None:
        return
    if skills and not tools.has(SKILL_TOOL):
        reader = type("SkillTool", (SkillReader, find("nanobot.agent.tools.base:Tool")), {})
        # The registry's own method lets only the tools of `allow` pass.
        type(tools).register(tools, reader(workspace / "skills"))
    elif not skills and tools.has(SKILL_TOOL):
        tools.unregister(SKILL_TOOL)


def prompt_for_guests(context: Any, note: bytes, named: dict[str, Any]) -> list[str]:
    """Returns what follows the persona. Parts that change come last, for the provider's cache."""
    skills: str = skills_of(context.workspace, note)
    offer_reader(context.workspace, skills)
    parts = [context._load_bootstrap_files(include_memory=False), skills]
    if servers := named.get("mcp_servers"):
        render: Function = find("nanobot.utils.prompt_templates:render_template")
        parts.append(render("agent/mcp_servers.md", servers=servers))
    if named.get("channel") and context._reply_format_for:
        parts.append(context._reply_format_for(named["channel"]))
    if BOT.opens("memory"):
        parts.append(context.memory.read_memory())
    if summary := named.get("session_summary"):
        parts.append(f"Earlier in this conversation:\n{summary['text']}")
    return parts


def prompt_without_soul(original: Function, context: Any, named: dict[str, Any]) -> str:
    """Returns nanobot's own prompt without `SOUL.md`, which the node may replace meanwhile."""
    while True:
        soul: str = read_text(context.workspace / "SOUL.md")
        prompt: str = original(context, **named)
        if read_text(context.workspace / "SOUL.md") == soul:
            return prompt.replace(f"## SOUL.md\n\n{soul}", "")


def build_prompt(original: Function, context: Any, **named: Any) -> Any:
    if named.get("channel") == JOB_CHANNEL:
        return original(context, **named)
    note: bytes = read_note()
    stated: str = stated_persona(note)
    persona = stated or persona_of(context.workspace)
    if BOT.has_guests:
        rest = prompt_for_guests(context, note, named)
    elif stated:
        rest = [prompt_without_soul(original, context, named)]
    else:
        rest = [original(context, **named).replace(f"## SOUL.md\n\n{persona}", "")]
    return "\n\n".join(filter(None, [persona, *rest]))


def register_tools(original: Function, agent: Any) -> None:
    """Keeps closed tools out of the registry, so that a model cannot call one by its name."""
    tools = agent.tools
    register: Function = tools.register
    tools.register = lambda tool: register(tool) if BOT.offers_tool(tool.name) else None
    original(agent)
    for name in tools.tool_names:
        if not BOT.offers_tool(name):
            tools.unregister(name)
    persona_of(agent.workspace)
    registries[agent.workspace] = tools
    offer_reader(agent.workspace, skills_of(agent.workspace, read_note()))


def confine_files(original: Function, scopes: Any, **named: Any) -> Any:
    """Keeps the file tools away from the settings, the persona and the conversations."""
    if named["channel"] == JOB_CHANNEL or BOT.opens("shell") or not BOT.opens("files"):
        return original(scopes, **named)
    folder = Path(scopes.default_workspace) / SHARED_FOLDER
    folder.mkdir(exist_ok=True)
    return type(scopes)(folder, True).default()


def apply() -> None:
    require_attributes(CONTEXT, "_reply_format_for", "timezone")
    replaces(CONTEXT, "build_system_prompt")(build_prompt)
    if not BOT.has_guests:
        return
    replaces(AGENT, "_register_default_tools")(register_tools)
    replaces("nanobot.security.workspace_access:WorkspaceScopeResolver", "for_turn")(confine_files)

    # A `$name` in a message would load one of nanobot's own skills.
    @replaces(CONTEXT, "build_explicit_skill_context")
    def load_no_skill(*_args: Any) -> None:
        pass

    # nanobot would add a path of HOME to each message.
    @replaces("nanobot.agent.tools.runtime_control:AgentRuntimeControl", "workspace_context")
    async def name_folder(original: Function, *args: Any) -> Any:
        return await original(*args) if BOT.opens("shell") or BOT.opens("files") else None

    # The summaries of all conversations would meet in one file, from which dreams make the memory.
    @replaces("nanobot.agent.memory:MemoryStore", "append_history")
    def archive(original: Function, *args: Any) -> Any:
        return original(*args) if BOT.opens("memory") else 0
