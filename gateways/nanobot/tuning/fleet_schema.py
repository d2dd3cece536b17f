"""Prints the JSON Schema of nanobot's configuration, with which `plan` finds mistakes.

Only the build runs this file. pydantic's own schema lacks what nanobot also accepts: a second
spelling of each key, numbers and booleans as texts, and the settings of channels.
"""

import json
import sys
from contextlib import suppress
from typing import Any

from fleet_patch import find

Schema = dict[str, Any]

# nanobot reads these keys of every channel without the channel's model.
COMMON_KEYS: list[str] = [
    "enabled",
    "send_progress",
    "send_tool_hints",
    "show_reasoning",
    "show_compaction_notices",
]
# Keys that nanobot migrates before it validates them, or that the tuning reads, by model.
FURTHER_KEYS: dict[str, list[str]] = {
    "Config": ["api"],
    "DiscordConfig": ["proxy", "proxyUsername", "proxyPassword"],
    "ExecToolConfig": ["restrictToWorkspace"],
    "FeishuConfig": ["instances"],
    "MatrixConfig": ["proxy"],
    "ProviderConfig": ["proxy"],
    "SlackConfig": ["proxy", "signingSecret", "apiRoot", "port"],
    "TelegramConfig": ["apiRoot", "proxy"],
    "ToolsConfig": ["myEnabled", "mySet"],
    "WebToolsConfig": ["proxy"],
    "WhatsAppConfig": ["proxy"],
}
LAX_TYPES: dict[str, list[str]] = {
    "boolean": ["boolean", "string", "integer"],
    "integer": ["integer", "string"],
    "number": ["number", "string"],
}


def spellings(name: str, field: Any) -> list[str]:
    aliases: list[Any] = getattr(field.validation_alias, "choices", [field.validation_alias])
    return [it for it in (*aliases, name) if isinstance(it, str)]


def complete(model: Any, schema: Schema) -> Schema:
    """Adds the other spellings to the schema of a model, and says what becomes of unknown keys."""
    keys: Schema = schema.setdefault("properties", {})
    validators: Any = model.__pydantic_decorators__.field_validators.values()
    converted: set[str] = {
        name for it in validators if it.info.mode != "after" for name in it.info.fields
    }
    for name, field in model.model_fields.items():
        names: list[str] = spellings(name, field)
        known: Schema = next((keys[it] for it in names if it in keys), {})
        keys.update(dict.fromkeys(names, {} if name in converted else known))
    for name in FURTHER_KEYS.get(model.__name__, []):
        keys.setdefault(name, {})
    if model.model_config.get("extra", "ignore") == "ignore":
        schema["x-ignores-other-keys"] = True
    return schema


def schema_of(model: Any) -> Schema:
    base: Any = find("pydantic.json_schema:GenerateJsonSchema")

    def model_schema(self: Any, core: Schema) -> Schema:
        return complete(core["cls"], base.model_schema(self, core))

    def relax(schema: Schema) -> Schema:
        if isinstance(kind := schema.get("type"), str):
            schema["type"] = LAX_TYPES.get(kind, kind)
        return schema

    generator: type = type("Generator", (base,), {"model_schema": model_schema})
    text: str = json.dumps(model.model_json_schema(schema_generator=generator))
    relaxed: Schema = json.loads(text, object_hook=relax)
    return relaxed


def channel_schema(plugin: Any) -> Schema:
    """Returns the schema of a channel, which allows everything if its libraries are missing."""
    try:
        channel: Any = plugin.load_channel_class()
        model: Any = find(f"{channel.__module__}:{channel.__name__.removesuffix('Channel')}Config")
    except (AttributeError, ImportError):
        return {}
    schema: Schema = schema_of(model)
    for name in COMMON_KEYS:
        for spelling in (name, find("pydantic.alias_generators:to_camel")(name)):
            schema["properties"].setdefault(spelling, {})
    return schema


def main() -> None:
    config: Any = find("nanobot.config.schema:Config")
    # Some versions complete their models only with the first instance.
    config()
    schema: Schema = schema_of(config)
    models: Schema = schema["$defs"]
    # nanobot 0.3 takes no further channels.
    with suppress(AttributeError, ImportError):
        find("fleet_channels:apply")()
    for name, plugin in find("nanobot.channels.registry:discover_plugins")().items():
        models["ChannelsConfig"]["properties"][name] = channel_schema(plugin)
    models["ChannelsConfig"]["x-ignores-other-keys"] = True
    models["ProvidersConfig"]["additionalProperties"] = {"$ref": "#/$defs/ProviderConfig"}
    json.dump(schema, sys.stdout, separators=(",", ":"))


if __name__ == "__main__":
    main()
