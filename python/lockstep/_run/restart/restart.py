"""Connects one start of a script with the next: adds the arguments of --on-restart, and reports work that is lost."""

from __future__ import annotations

import shlex
from pathlib import Path

from torch.optim import Optimizer

from ..._base.swallowed import swallowed
from ..distributed.groups import Groups
from ..options import Options
from ..run_directory import RunDirectory
from .checkpoints import newest_checkpoint
from .repeats import Repeats
from .saves import Saves


class Restart:
    """The command line of this start, and what it leaves for the next one."""

    def __init__(self, options: Options, groups: Groups, directory: RunDirectory) -> None:
        """Collective."""
        self.options = options
        self.world = groups.world
        self.directory = directory
        self.root = Path(options.checkpoints or directory.path).absolute()
        self.added = self._restart_arguments() if options.on_restart else []
        self.command = options.command + self.added
        self.saves = Saves(self.root, options)
        self.saves.install()
        self.repeats = None
        if directory.rank == 0:
            self.repeats = Repeats(Path(directory.path), options.command, self.saves, self._how_to_resume())
            directory.report_loss = lambda: self._report_loss(self.saves.lost_steps(self.saves.step))

    def _restart_arguments(self) -> list[str]:
        """Rank 0 chooses the checkpoint, because other nodes may have cached an older listing."""
        newest = self.world.allgather_object(newest_checkpoint(self.root) if self.directory.rank == 0 else None)[0]
        if newest is None:
            self.directory.note(f"no complete checkpoint in {self.root}; starting without the --on-restart arguments")
            return []
        added = [each.replace("{checkpoint}", str(newest)) for each in self.options.on_restart]
        self.directory.note(f"found the checkpoint {newest}; adding {shlex.join(added)}")
        return added

    def _how_to_resume(self) -> str:
        if self.added:
            return f"check that the script resumes when it is given {shlex.join(self.added)}"
        if self.options.on_restart:
            return f"--on-restart found no checkpoint in {self.root}: pass the right directory with --checkpoints"
        if self.options.suggestion:
            return f"to resume, add --on-restart {shlex.quote(self.options.suggestion)}"
        return "make the script load its checkpoint, or pass its argument as in --on-restart '--resume {checkpoint}'"

    def before_step(self, optimizer: Optimizer) -> None:
        if self.repeats is not None:
            with swallowed(RuntimeError):  # a wrapper may have released the storage of a parameter
                self.repeats.before_step(optimizer)

    def after_stop(self) -> dict[str, object]:
        """Collective. Prints the warnings, and returns fields for summary.json."""
        saved_step = max(self.world.allgather_object(self.saves.step))
        if self.repeats is None:
            return {}
        verdict = self.repeats.verdict()
        lost = self.saves.lost_steps(saved_step)
        self._report_loss(lost)
        fields: dict[str, object] = {"lost_steps": lost, "repeated": bool(verdict)}
        suggests = self.options.suggestion and not self.options.on_restart
        advice = self._how_to_resume()
        if verdict:
            self.directory.note(f"warning: {verdict}")
        elif suggests and self.repeats.previous is None:
            self.directory.note(f"this command probably does not resume; {advice}")
        return {**fields, "suggested_on_restart": self.options.suggestion} if suggests else fields

    def _report_loss(self, lost: int) -> None:
        if lost == 0:
            return
        steps = "1 step is" if lost == 1 else f"{lost} steps are"
        when = "in this launch" if lost == self.saves.steps else "when it was stopped"
        cause = f"the script saved no checkpoint {when}"
        self.directory.note(f"warning: {steps} lost, because {cause}; {self.saves.advice}")
