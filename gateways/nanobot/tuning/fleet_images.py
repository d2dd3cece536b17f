"""Takes the node's images as data URLs, which nanobot refuses from 0.5 on."""

from typing import Any

from fleet_patch import Function, find, replaces

ROUTER: str = "nanobot.webui.inbound_commands:WebUICommandRouter"


def as_path(attachment: Any) -> Any:
    if not isinstance(attachment, dict) or not isinstance(attachment.get("data_url"), str):
        return attachment
    decoder = find("nanobot.utils.media_decode")
    folder = find("nanobot.config.paths:get_media_dir")("websocket")
    try:
        return {"path": decoder.save_base64_data_url(attachment["data_url"], folder)}
    except (decoder.FileSizeExceededError, OSError) as error:
        raise find("nanobot.webui.inbound_commands:AttachmentUploadError")(str(error)) from error


def apply() -> None:
    if not hasattr(find(ROUTER), "_parse_inbound_attachments"):
        return

    @replaces(ROUTER, "_parse_inbound_attachments")
    def parse(original: Function, router: Any, media: Any) -> Any:
        # nanobot refuses a longer list, whose files would stay behind.
        if isinstance(media, list) and len(media) <= router._uploads.store.limits.max_count + 1:
            media = [as_path(it) for it in media]
        return original(router, media)
