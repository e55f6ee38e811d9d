"""Loads the pickles of earlier releases, which name classes and functions by module paths that no
longer exist."""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

# The old modules whose objects a user can get hold of, and the modules that have these objects now.
MOVED = {
    "lockstep._batch_norm": ["._base.batch_norm"],
    "lockstep._collectives": ["._base.reduction", "._loop.calls", "._loop.broadcasts"],
    "lockstep._horovod": [],
    "lockstep._horovod.asynchronous": ["._loop.asynchronous"],
    "lockstep._horovod.calls": ["._loop.calls"],
    "lockstep._horovod.compression": ["._base.compression"],
    "lockstep._horovod.process_sets": ["._base.process_sets"],
    "lockstep._horovod.queries": ["._loop.queries"],
    "lockstep._horovod.reduction": ["._base.reduction"],
    "lockstep._job": ["._base.job", "._base.process_sets", "._loop.lifetime"],
    "lockstep._library": ["._base.library"],
    "lockstep._optimizer": ["._base.compression", "._loop.optimizer"],
    "lockstep._script": ["._train.task"],
    "lockstep._stop": ["._base.stop"],
    "lockstep._task": ["._train.task"],
}


class OldPaths:
    """A finder and loader for sys.meta_path. It comes first, because an upgrade may leave the old
    files behind."""

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        return ModuleSpec(name, self, is_package=True) if name in MOVED else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        for new in MOVED[module.__name__]:
            vars(module).update({**vars(importlib.import_module(new, "lockstep")), **vars(module)})


def install() -> None:
    sys.meta_path.insert(0, OldPaths())
