"""Lists the files below a directory, while the script and other jobs may be changing it.

A *side directory* belongs to an experiment tracker, or is hidden. Some scripts save there, but it
usually holds copies and downloads.
"""

from __future__ import annotations

import collections
import contextlib
import math
import os
import re
from collections.abc import Iterator
from pathlib import Path

from ..._base.run_files import CODE_DIRECTORY, COPIES_DIRECTORY, LEDGER_FILE, STORES_DIRECTORY
from ..._base.user_code import SITE_DIRECTORIES
from .contents import STATE_SUFFIX, File, is_log_or_media

PARTIAL_COPIES = ".lockstep-copy"  # see job/saves/store.cpp
SKIPPED_DIRECTORIES = {
    ".git",
    ".cache",
    "__pycache__",
    "lost+found",
    CODE_DIRECTORY,
    COPIES_DIRECTORY,
    *SITE_DIRECTORIES,
}
TRACKERS = {"wandb", "mlruns"}
HIDDEN_STATE = re.compile(r"^\.metadata$|checkpoint|ckpt|snapshot")


def is_hidden(name: str) -> bool:
    """Returns whether the name begins with a dot, unless it suggests a checkpoint."""
    return name.startswith(".") and not HIDDEN_STATE.search(name)


def is_aside(path: Path, root: Path) -> bool:
    """Returns whether a path below `root` leads through a side directory, or has a hidden name."""
    return any(each in TRACKERS or is_hidden(each) for each in path.relative_to(root).parts)


class Listing:
    """The files below a directory, listed breadth first up to `limit` entries."""

    def __init__(self, root: Path, limit: float = math.inf, with_logs: bool = False) -> None:
        """Lists `root`. Without `with_logs`, it skips logs and media, which saves their stat()."""
        self.root = root
        self.with_logs = with_logs
        self.files: list[File] = []
        self.links: list[Path] = []  # the symbolic links to directories, which are not followed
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
        """Catches errors, and notes them for this path unless it has simply disappeared."""
        try:
            yield
        except (FileNotFoundError, NotADirectoryError):
            pass
        except OSError as error:
            self.errors[Path(path)] = f"it cannot be read ({error.strerror})"

    def _entries(self, directory: Path) -> Iterator[os.DirEntry[str]]:
        """Yields the entries of a directory. In a side directory, it skips the links, and skips the
        files too if none of them may hold state."""
        with self._noting_errors(directory), os.scandir(directory) as entries:
            if not is_aside(directory, self.root):
                yield from entries
                return
            # A tracker writes a file per metric, and links to the script's own checkpoints. Listing
            # those would be slow, and would find each checkpoint twice.
            own = [each for each in entries if not each.is_symlink()]
            has_state = any(STATE_SUFFIX.search(each.name) for each in own)
            yield from (each for each in own if has_state or each.is_dir())

    def _add(self, entry: os.DirEntry[str]) -> None:
        """Stores an entry as a file, as a link, or as a directory that remains to be listed."""
        if entry.name.startswith((PARTIAL_COPIES, STORES_DIRECTORY, LEDGER_FILE)):
            return
        if entry.name in SKIPPED_DIRECTORIES or (is_hidden(entry.name) and not entry.is_dir()):
            return
        if entry.is_dir(follow_symlinks=False):
            self.pending.append(Path(entry.path))
        elif entry.is_dir():
            self.links.append(Path(entry.path))
        elif entry.is_file() and (self.with_logs or not is_log_or_media(entry.name)):
            status = entry.stat()
            self.files.append(File(Path(entry.path), status.st_size, status.st_mtime_ns))
