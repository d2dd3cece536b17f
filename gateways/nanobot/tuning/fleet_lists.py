"""Reads the lists that say whom the bot must not answer, and knows whether one is lacking.

The inbox goes on without other damaged files. Without one of these lists, it would answer blocked
guests, so it holds all messages back until the list is complete again:

- A file that cannot be read stays in its place, and is tried each second.
- A damaged file becomes `*.damaged`, and its list is lacking until somebody deletes that file. So
  the owner can enter the blocks and takeovers again before the first message goes on.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from fleet_store import REREAD_PAUSE_S, Store, sync_folder, warn

Take = Callable[[str], None]


class Lists:
    def __init__(self, store: Store) -> None:
        self.store: Store = store
        # By the path of each lacking list: the file that somebody must repair or delete.
        self.lacking: dict[Path, Path] = {}

    def read(self, path: Path, take: Take) -> None:
        """Passes a list's text to `take`, now and each second until the list is complete."""
        obstacle = self.try_reading(path, take)
        if not obstacle:
            self.lacking.pop(path, None)
            return
        if self.lacking.get(path) != obstacle:
            warn(f"all messages wait until {obstacle} is repaired or deleted")
        self.lacking[path] = obstacle
        asyncio.get_running_loop().call_later(REREAD_PAUSE_S, self.read, path, take)

    def try_reading(self, path: Path, take: Take) -> Path | None:
        """Returns the file that keeps the list from being complete."""
        aside = path.with_suffix(".damaged")
        # This look comes first, so that a repaired file that moves into place is never missed.
        is_aside = os.path.lexists(aside)
        try:
            take(path.read_text())
        except FileNotFoundError:
            pass
        except OSError:
            return path
        except (ValueError, KeyError, TypeError, AttributeError):
            # A second damaged file must not replace the first.
            return aside if not is_aside and self.set_aside(path, aside) else path
        return aside if is_aside else None

    def set_aside(self, path: Path, aside: Path) -> bool:
        with suppress(OSError):
            path.replace(aside)
            self.store.note_change()
            sync_folder(path.parent)
            return True
        return False

    def may_write(self, path: Path) -> bool:
        """Returns false while a write would replace entries that the gateway has not read."""
        return self.lacking.get(path) != path

    def obstacle(self) -> str:
        """Names the file for which all messages wait, below HOME; empty if there is none."""
        return next((str(it.relative_to(Path.home())) for it in self.lacking.values()), "")
