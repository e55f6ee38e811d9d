"""What the exchanges of a script carry from one launch to the next.

Rank 0 stores what `auto` has selected. The script's checkpoint does not have the state of an own
compressor, so at a graceful stop each rank stores it with a checksum of its weights. A launch that
begins from other weights ignores it.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import pickle
import weakref
from pathlib import Path
from typing import Any

from torch import load as unpatched_load, save as unpatched_save
from torch.optim import Optimizer
from torch.optim.optimizer import register_optimizer_step_pre_hook

from ..._base.audit.optimizers import kinds_of
from ..._base.drift import checksums
from ..._base.group import Group
from ..._base.kept.code import replacing, write_json
from ..._base.run_files import COMPRESSOR_STATE_FILE, COMPRESSORS_FILE, STOPPED_COMPRESSORS_FILE
from ..._base.stepping import parameters_of
from ..._base.torch_private import uncompiled
from ..observers import Observer
from ..options import Options
from ..run_directory import RunDirectory

UNREADABLE = OSError, RuntimeError, EOFError, pickle.UnpicklingError


def _checksums(optimizer: Optimizer) -> list[list[int]]:
    weights = (each.detach() for each in parameters_of(optimizer))
    return checksums(each.to_local() if hasattr(each, "to_local") else each for each in weights)


class Stored(Observer):
    """Reads the files of the previous launch, and replaces them."""

    def __init__(self, options: Options, world: Group, directory: RunDirectory) -> None:
        """Collective."""
        self.directory = directory
        self.is_own = is_own = bool(options.compression.on_device["own"]["class"])
        self.choices: dict[str, Any] = {}  # by a key that describes the exchange
        self.exchanges: collections.Counter[str] = collections.Counter()  # by their members
        self.path = Path(directory.path, COMPRESSOR_STATE_FILE.format(directory.rank))
        self.source = directory.left_at_stop(self.path.name) if is_own else None
        self.optimizer: Optimizer | None = None  # the first that has stepped
        self.optimizer_kinds: dict[str, bool] = {}  # see kinds_of()
        self.seen: weakref.WeakSet[Optimizer] = weakref.WeakSet()
        self.choices_path = Path(directory.path, COMPRESSORS_FILE)
        self.codecs: list[dict[str, Any]] = []  # the stored states that no exchange has taken
        self.is_restored = False
        if options.compression.name == "auto":
            self.choices = self._read_choices() if directory.rank == 0 else {}
            self.choices = world.broadcast_object(self.choices)
            # Observers see only one optimizer of a step, whereas Muon usually comes with AdamW.
            register_optimizer_step_pre_hook(uncompiled(functools.partial(self._note_type)))
        self.has_state = is_own and any(world.allgather_object(self.source is not None))

    def _read_choices(self) -> dict[str, Any]:
        """Returns the stored choices of `auto`, or {}. The file of a stopped run, which a repeated
        command finds in an earlier run directory, is first moved here."""
        with contextlib.suppress(OSError, ValueError, TypeError):
            if stopped := self.directory.left_at_stop(STOPPED_COMPRESSORS_FILE):
                stopped.replace(self.choices_path)
            return dict(json.loads(self.choices_path.read_text()))
        return {}

    def _note_type(self, optimizer: Optimizer, *_: object) -> None:
        if optimizer not in self.seen:
            self.seen.add(optimizer)
            self.optimizer_kinds.update(kinds_of(optimizer))

    def key_of(self, members: list[int], nodes: int) -> str:
        """Returns the key of a new exchange."""
        self.exchanges[str(members)] += 1
        return f"exchange {self.exchanges[str(members)] - 1} of ranks {members} on {nodes} nodes"

    def choice(self, key: str) -> tuple[str, dict[str, str]]:
        return self.choices.get(key, ""), self.choices.get(f"limits of {key}", {})

    def keep_choice(self, key: str, name: str, limits: dict[str, str]) -> None:
        """Rank 0 writes an exchange's level of `auto` and its tensors' limits, if they are new."""
        changed = {key: name, f"limits of {key}": dict(limits)}
        if self.directory.rank == 0 and not changed.items() <= self.choices.items():
            self.choices.update(changed)
            with contextlib.suppress(OSError):  # the next launch would only choose again
                write_json(self.choices_path, self.choices)

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        """At the first step, loads the stored states if the weights are those of the stop."""
        if self.optimizer is not None or not self.is_own:
            return
        self.optimizer = optimizer
        with contextlib.suppress(*UNREADABLE):
            found = unpatched_load(self.source, "cpu", weights_only=True) if self.source else {}
            self.codecs = found["codecs"] if found.get("weights") == _checksums(optimizer) else []

    def take(self, key: str) -> dict[str, Any] | None:
        """Removes and returns the first stored state of a codec with this key."""
        keys = [each["key"] for each in self.codecs]
        return self.codecs.pop(keys.index(key)) if key in keys else None

    def finish(self, stopped: bool, states: list[dict[str, Any]]) -> None:
        """Stores the states of the codecs at a stop. Otherwise the next training begins anew."""
        if self.choices and self.directory.rank == 0:
            with contextlib.suppress(OSError):
                if stopped:
                    self.choices_path.replace(self.path.with_name(STOPPED_COMPRESSORS_FILE))
                else:
                    self.choices_path.unlink()
        if not stopped:
            self.path.unlink(missing_ok=True)
            if self.source is not None and self.is_restored:
                self.source.unlink(missing_ok=True)
        elif self.optimizer is not None and (states or self.codecs):
            stored = {"weights": _checksums(self.optimizer), "codecs": states + self.codecs}
            try:
                with replacing(self.path) as partial, partial.open("wb") as file:
                    unpatched_save(stored, file)
            except (OSError, RuntimeError) as error:
                self.directory.print(f"warning: cannot store the compressor's state: {error}")
