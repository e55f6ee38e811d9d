"""Keeps what compress.name=auto has selected in the run directory, for a resumed run."""

from __future__ import annotations

import contextlib
import json
from pathlib import Path

from ..._base.group import Group
from ..._base.kept.code import write_json
from ..._base.run_files import COMPRESSORS_FILE
from ..run_directory import RunDirectory


class StoredChoices:
    """The compressor of each exchange, by a key that describes its ranks. Rank 0 writes it."""

    def __init__(self, directory: RunDirectory) -> None:
        self.directory = directory
        self.names: dict[str, str] = {}

    @property
    def path(self) -> Path:
        return Path(self.directory.path, COMPRESSORS_FILE)

    def load(self, world: Group) -> None:
        """Collective. Reads the choices of earlier launches, unless the file is damaged."""
        with contextlib.suppress(OSError, ValueError, TypeError):
            self.names = dict(json.loads(self.path.read_text()))
        self.names = world.broadcast_object(self.names)

    def add(self, key: str, name: str) -> None:
        self.names[key] = name
        if self.directory.rank == 0:
            with contextlib.suppress(OSError):  # the next launch would only choose again
                write_json(self.path, self.names)

    def delete(self) -> None:
        """Lets the next training in this directory choose again."""
        if self.names and self.directory.rank == 0:
            self.path.unlink(missing_ok=True)
