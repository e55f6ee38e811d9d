"""Finds the code of a script that differs between the hosts, as after an edit on one of them."""

from __future__ import annotations

import os
import socket

from ..._base.kept import code
from ..._base.kept.local_modules import read_source
from ..._base.library import LockstepError
from ..disks import Disks
from .project import imported_files

ALLOWED = "LOCKSTEP_ALLOW_DIFFERENT_CODE"


def _digests(command: list[str], with_imports: bool) -> dict[str, str]:
    """Returns the hash of the script by an empty name, and of each local module by its own."""
    if not with_imports:
        script = read_source("", command[0])
        return {"": script.sha256} if script else {}
    sources = imported_files(command).values()
    return {each.name: each.sha256 for each in sources}


def differences(command: list[str], disks: Disks) -> LockstepError | None:
    """Collective. Returns an error on all ranks if a host's code is not that of rank 0.

    The imports are followed only on separate disks, to spare a shared file system.
    """
    if disks.world.place.size == 1 or os.environ.get(code.SUBMITTED):
        return None
    reads = disks.is_keeper or disks.world.place.local_rank == 0
    own = _digests(command, disks.are_separate) if reads else {}
    first, host = disks.world.broadcast_object((own, socket.gethostname()))
    names = sorted(name for name in first.keys() & own.keys() if first[name] != own[name])
    listed = ", ".join(f"its module {name}" if name else command[0] for name in names)
    problem = f"the script differs between {host} and {socket.gethostname()}, in {listed}"
    differs = names and os.environ.get(ALLOWED) != "1"
    problems = filter(None, disks.world.allgather_object(problem if differs else ""))
    hint = f"copy the intended version to all hosts, or set {ALLOWED}=1 on all"
    return next((LockstepError(each, hint) for each in problems), None)
