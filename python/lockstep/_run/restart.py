"""Adds the arguments of --on-restart to a script's command line if there is a checkpoint to resume from."""

from __future__ import annotations

import shlex
from pathlib import Path

from .checkpoints import newest_checkpoint
from .groups import Groups
from .options import Options
from .run_directory import RunDirectory


class Restart:
    """Where the script saves, and the command line of this start."""

    def __init__(self, options: Options, groups: Groups, directory: RunDirectory) -> None:
        """Collective. Rank 0 chooses the checkpoint, because other nodes may have cached an older listing."""
        self.root = Path(options.checkpoints or directory.path).absolute()
        self.added: list[str] = []
        if options.on_restart:
            newest = groups.world.allgather_object(newest_checkpoint(self.root) if directory.rank == 0 else None)[0]
            if newest is None:
                directory.note(f"no complete checkpoint in {self.root}; starting without the --on-restart arguments")
            else:
                self.added = [each.replace("{checkpoint}", str(newest)) for each in options.on_restart]
                directory.note(f"found the checkpoint {newest}; adding {shlex.join(self.added)}")
        self.command = options.command + self.added
