"""Gives the model the words of voice notes and documents, of which nanobot passes only a path.

As a program, this file prints the text of one document. A stranger's file is read in such a
process with limits, so that it cannot stop the gateway.
"""

import asyncio
import codecs
import mimetypes
import os
import resource
import subprocess
import sys
import tempfile
from contextlib import suppress
from typing import Any

from fleet_bot import BOT
from fleet_patch import Function, find, replaces

AUDIO_ENDINGS: tuple[str, ...] = (".oga", ".ogg", ".opus", ".m4a")
OFFICE_ENDINGS: tuple[str, ...] = (".pdf", ".docx", ".xlsx", ".pptx")
TEXT_CHARACTERS_MAX: int = 16_000
TEXT_BYTES_MAX: int = 65_536
CONFIDENCE_MIN: float = 0.8
FILES_MAX: int = 10
READ_TIMEOUT_S: float = 20
READ_BYTES_MAX: int = 512 << 20

# One reader at a time bounds the memory.
reading: asyncio.Lock = asyncio.Lock()


async def transcribe(path: str) -> str:
    if not path.lower().endswith((".oga", ".opus")):
        return await ask_transcriber(path)
    # Providers judge by the ending, and not all know these two for Ogg.
    with tempfile.TemporaryDirectory() as folder:
        link = f"{folder}/voice.ogg"
        os.symlink(os.path.abspath(path), link)
        return await ask_transcriber(link)


async def ask_transcriber(path: str) -> str:
    if not BOT.transcription:
        audio = find("nanobot.audio.transcription")
        config = audio.resolve_transcription_config(find("nanobot.config.loader:load_config")())
        return str(await audio.transcribe_audio_file(path, config))
    route, _, model = BOT.transcription.partition("/")
    make = find("nanobot.providers.transcription:OpenAITranscriptionProvider")
    url = f"{os.environ['FLEET_URL']}/models/{route}"
    provider = make(api_key=os.environ["FLEET_KEY"], api_base=url, model=model)
    return str(await provider.transcribe(path))


def read_document(path: str) -> str:
    command = [sys.executable, "-I", "-m", __name__, path]
    ended = subprocess.run(command, env={}, capture_output=True, timeout=READ_TIMEOUT_S, check=True)
    return ended.stdout.decode()


async def words_of(path: str) -> str:
    is_audio = path.endswith(AUDIO_ENDINGS) or "audio/" in str(mimetypes.guess_type(path)[0])
    # The owner's model reads documents with its tools.
    if find("nanobot.utils.document:is_image_file")(path) or not (is_audio or BOT.has_guests):
        return ""
    text = ""
    # After any failure, the guest must still get an answer.
    with suppress(Exception):
        if is_audio:
            text = await transcribe(path)
        else:
            async with reading:
                text = await asyncio.to_thread(read_document, path)
    kind = "recording" if is_audio else "file"
    if not text.strip() and not is_audio and "sandbox" in BOT.allow:
        return ""
    if not text.strip():
        return f"\n[You cannot open this {kind}.]"
    rest = "\n[You cannot see the rest.]" if text[TEXT_CHARACTERS_MAX:] else ""
    return f"\n[The words of this {kind}:]\n{text[:TEXT_CHARACTERS_MAX]}{rest}"


async def words_of_all(message: Any) -> str:
    paths: list[str] = message.media
    # The reader of a document runs this file, too, and needs no names.
    note_about: Function = find("fleet_uploads:note_about")
    rest = "\n[You cannot open the further files.]" if paths[FILES_MAX:] else ""
    notes: list[str] = [note_about(message, it) + await words_of(it) for it in paths[:FILES_MAX]]
    return "".join(notes) + rest


def apply() -> None:
    # A channel would transcribe before the guest's limit applies, and would log the words.
    @replaces("nanobot.channels.base:BaseChannel", "transcribe_audio")
    async def transcribe_later(_original: Function, *_args: object) -> str:
        return ""


def decode(data: bytes) -> str:
    """Returns the words of a text file in any usual encoding, and nothing for other files."""
    guess = find("chardet:detect")(data)
    # A few letters tell no encoding, and Excel's is the most common.
    sure = [guess["encoding"]] if guess["confidence"] > CONFIDENCE_MIN else []
    for encoding in ["utf-8-sig", *sure, "cp1252"]:
        with suppress(UnicodeError, LookupError):
            text = codecs.getincrementaldecoder(encoding)().decode(data, len(data) < TEXT_BYTES_MAX)
            if "\0" not in text:
                return "\n".join(text.splitlines())
    return ""


def main() -> None:
    resource.setrlimit(resource.RLIMIT_AS, (READ_BYTES_MAX, READ_BYTES_MAX))
    path = sys.argv[1]
    if path.lower().endswith(OFFICE_ENDINGS):
        text: str = find("nanobot.utils.document:extract_text")(path) or ""
    else:
        with open(path, "rb") as file:
            text = decode(file.read(TEXT_BYTES_MAX))
    if not text.startswith("[error:"):
        sys.stdout.buffer.write(text[: TEXT_CHARACTERS_MAX + 1].encode(errors="replace"))


if __name__ == "__main__":
    main()
