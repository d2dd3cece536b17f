"""Keeps nanobot from downloading libraries and the table of its tokenizer."""

from contextlib import suppress
from typing import Any

from fleet_patch import Function, find, replaces

# English has about 4 bytes a token. A smaller figure leaves room for code and other languages.
TOKEN_BYTES: int = 3


class Estimator:
    """Stands in for the tokenizer. nanobot's own fallback would count each byte as a token."""

    def encode(self, text: str) -> list[bytes]:
        data: bytes = text.encode(errors="replace")
        return [data[at : at + TOKEN_BYTES] for at in range(0, len(data), TOKEN_BYTES)]

    encode_ordinary = encode

    def decode(self, tokens: list[bytes], **_options: str) -> str:
        return b"".join(tokens).decode(errors="ignore")


def apply() -> None:
    estimator: Estimator = Estimator()
    result: Function = find("nanobot.optional_features:InstallResult")

    @replaces("nanobot.utils.helpers", "_get_token_encoding")
    def estimate(_original: Function) -> Estimator:
        return estimator

    # From 0.5 on, a chat through the node also counts the tokens of the prompt's files.
    with suppress(ImportError):
        replaces("nanobot.utils.token_encoding", "get_token_encoding")(estimate)

    @replaces("nanobot.optional_features", "install_extra")
    def refuse(_original: Function, extra: str, libraries: list[str] | None, **_: Any) -> Any:
        reason: str = f"{extra} needs {libraries}: add them to the lock of the runtime nanobot"
        find("loguru:logger").error(reason)
        return result(False, extra, [], output=reason)
