"""The calls of job/saves, which keeps a disk's catalog, step clocks and replicas in its *store*.

job/saves/README.md defines the terms, and api/script_saves.cpp the calls.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from ctypes import CFUNCTYPE, byref, c_char_p, c_int64, c_void_p
from pathlib import Path
from typing import Any

from ..._base.group import Group
from ..._base.library import call_private, library
from .layout import Place

Progress = CFUNCTYPE(None, c_int64, c_int64)  # gets the bytes so far, and in all


def find_store(place: Place) -> Path:
    """Returns the existing store of a place, or where to create one."""
    pattern, found = place.path.relative_to(place.base), c_char_p()
    call_private("find_store", bytes(place.base), bytes(pattern), byref(found))
    return Path(os.fsdecode(found.value or b""))


class Store:
    """One thread at a time may call ask()."""

    def __init__(self, path: Path, place: Place, keepers: Group, rank: int) -> None:
        """Collective. Raises LockstepError if another job uses the store."""
        self.path, self.handle = path, c_void_p()
        paths = bytes(path), os.fsencode(os.path.abspath(place.base))
        call_private("open_saves", keepers.context, *paths, rank, byref(self.handle))
        keepers.before_close.append(lambda: call_private("close_saves", self.handle))

    def relative(self, path: Path | str) -> str:
        """Returns a path or a root as the catalog stores it."""
        return os.path.relpath(path, self.path) if path else ""

    def ask(self, call: str, argument: Any = None, show: Callable[..., None] = print) -> Any:
        """Returns the result of a call. Only a copy calls `show`, with its Progress."""
        text = os.fsencode(json.dumps(argument, ensure_ascii=False)).decode("latin-1").encode()
        reply = c_char_p()
        call_private("ask_saves", self.handle, call.encode(), text, Progress(show), byref(reply))
        return json.loads(os.fsdecode((reply.value or b"").decode().encode("latin-1")))

    def cancel(self, is_cancelled: bool) -> None:
        library().lockstep_private_cancel_saves(self.handle, is_cancelled)

    def discard_partials(self) -> None:
        library().lockstep_private_discard_partials(self.handle)


class StepClock:
    """Notes when this rank's steps end."""

    def __init__(self, store: Path, launch: int, rank: int) -> None:
        self.handle = c_void_p()
        call_private("open_clock", bytes(store), c_int64(launch), rank, byref(self.handle))

    def tick(self, step: int, oldest_unfinished_save: int) -> None:
        library().lockstep_private_tick(self.handle, c_int64(step), c_int64(oldest_unfinished_save))
