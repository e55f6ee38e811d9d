"""Finds the code of a script that differs between the hosts, as after an edit on one of them."""

from __future__ import annotations

import os
import socket

from ..._base.kept import code
from ..._base.kept.local_modules import read_source
from ..disks import Disks
from .project import imported_files


def _digests(command: list[str], with_imports: bool) -> dict[str, str]:
    """Returns the hash of the script by its path, and of each local module by its name."""
    if not with_imports:
        script = read_source("", command[0])
        return {command[0]: script.sha256} if script else {}
    sources = imported_files(command).values()
    return {f"its module {each.name}" if each.name else command[0]: each.sha256 for each in sources}


def differences(command: list[str], disks: Disks) -> list[str]:
    """Collective. Returns a warning for each host whose code is not that of rank 0.

    The imports are followed only on separate disks, to spare a shared file system.
    """
    if disks.world.place.size == 1 or os.environ.get(code.SUBMITTED):
        return []
    reads = disks.is_keeper or disks.world.place.local_rank == 0
    own = _digests(command, disks.are_separate) if reads else {}
    first, host = disks.world.broadcast_object((own, socket.gethostname()))
    names = sorted(name for name in {*first, *own} if reads and first.get(name) != own.get(name))
    warning = (
        f"warning: the script differs between {host} and {socket.gethostname()}, in "
        f"{', '.join(names)}; each host runs its own version, so copy the intended one to all"
    )
    return sorted(set(filter(None, disks.world.allgather_object(warning if names else ""))))
