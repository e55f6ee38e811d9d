"""Lists the files below a directory, while the script and other jobs may be changing it."""

from __future__ import annotations

import collections
import contextlib
import math
import os
import re
from collections.abc import Iterator
from pathlib import Path

from ..._base.kept.code import DIRECTORY as KEPT_CODE
from .contents import File, is_log_or_media

SKIPPED_DIRECTORIES = {"wandb", "mlruns", "__pycache__", "lost+found", KEPT_CODE}
HIDDEN_STATE = re.compile(r"^\.metadata$|checkpoint|ckpt|snapshot")


class Listing:
    """Lists breadth first, until it has seen `limit` entries. It notes what it has not looked into."""

    def __init__(self, root: Path, limit: float = math.inf, with_logs: bool = False) -> None:
        """Without `with_logs`, it skips logs and media, which saves a system call for each."""
        self.with_logs = with_logs
        self.files: list[File] = []
        self.links: list[Path] = []  # to directories
        self.errors: dict[Path, str] = {}
        self.pending = collections.deque([root])
        while self.pending and limit > 0:
            for entry in self._entries(self.pending.popleft()):
                limit -= 1
                if limit < 0:
                    break
                with self._noting_errors(entry.path):
                    self._add(entry)
        self.files.sort()

    @contextlib.contextmanager
    def _noting_errors(self, path: str | Path) -> Iterator[None]:
        try:
            yield
        except (FileNotFoundError, NotADirectoryError):
            pass
        except OSError as error:
            self.errors[Path(path)] = f"it cannot be read ({error.strerror})"

    def _entries(self, directory: Path) -> Iterator[os.DirEntry[str]]:
        with self._noting_errors(directory), os.scandir(directory) as entries:
            yield from entries

    def _add(self, entry: os.DirEntry[str]) -> None:
        is_hidden = entry.name.startswith(".") and not HIDDEN_STATE.search(entry.name)
        if is_hidden or entry.name in SKIPPED_DIRECTORIES:
            return
        if entry.is_dir(follow_symlinks=False):
            self.pending.append(Path(entry.path))
        elif entry.is_dir():
            self.links.append(Path(entry.path))
        elif entry.is_file() and (self.with_logs or not is_log_or_media(entry.name)):
            status = entry.stat()
            self.files.append(File(Path(entry.path), status.st_size, status.st_mtime_ns))
