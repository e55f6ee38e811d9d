"""Connects one launch of a script with the next.

It adds the arguments of --on-restart if a checkpoint exists, and reports the steps that a stop
loses.
"""

from __future__ import annotations

import os
import shlex
import socket
from collections import deque
from pathlib import Path

from torch.optim import Optimizer

from ..._base import stop
from ..._base.library import CHECKPOINT, LockstepError
from ..._base.swallowed import swallowed
from ..distributed.groups import Groups
from ..observers import Observer, Observers
from ..options import Options
from ..run_directory import RunDirectory
from .comparison import Order, order_of
from .contents import File
from .copies import COPIES_DIRECTORY, Copies
from .finder import Finder
from .layout import Candidate, Place, shown
from .origin import FOR_A_NEW_EXPERIMENT, origin_warnings
from .record import Record, Save, records_beside
from .recorder import Recorder
from .repeats import Repeats
from .resumption import apply_start_from, resume_path
from .saves import Saves


def _record_start_from(record: Record, run: Path) -> None:
    """Stores that --start-from was applied, or raises LockstepError.

    Without this record, the next launch would set the new checkpoints aside too.
    """
    try:
        record.write(run)
    except OSError as error:
        problem = f"cannot record in {run} that --start-from was applied: {error.strerror}"
        hint = "free some space, or choose another directory with --run-dir"
        raise LockstepError(problem, hint, CHECKPOINT) from None


class Restart(Observer):
    """The command line of this launch, and what it leaves for the next one. Only rank 0 looks at
    the files."""

    def __init__(
        self, options: Options, groups: Groups, directory: RunDirectory, observers: Observers
    ) -> None:
        """Collective. Ends the job if a checkpoint may exist, but none can be chosen."""
        self.options = options
        self.world = groups.world
        self.directory = directory
        self.place = Place(options.checkpoints or directory.path)
        self.saves = Saves(self.place, options, observers, directory.print)
        self.recorder: Recorder | None = None
        self.repeats: Repeats | None = None
        self.measured_save: Save | None = None
        self.first_progress = 0  # Record.progress before the script starts
        # The path and the size in bytes of the latest save, which another thread takes from here.
        self.new_saves: deque[tuple[str, int]] = deque(maxlen=1)
        # Rank 0 chooses for all ranks, because other nodes may have cached an older listing.
        chosen = self.world.broadcast_object(self._begin() if directory.rank == 0 else [])
        if isinstance(chosen, LockstepError):
            directory.refuse(chosen)
        try:
            self.added = self._arguments_for(*chosen) if chosen else []
        except LockstepError as error:
            if error.status != CHECKPOINT:
                raise
            directory.refuse(error)
        if (options.on_restart or options.checkpoints) and directory.disks.are_separate:
            self._warn_of_later_checkpoints()
        self.command = options.command + self.added
        if directory.rank == 0:
            self.repeats = Repeats(
                Path(directory.path), options.command, self.saves, self._how_to_resume()
            )
            if self.recorder is not None and self.repeats.previous is not None:
                self.recorder.reading = self.repeats.reads.paused

    def _begin(self) -> list[str] | LockstepError:
        """Chooses the checkpoint and starts the recorder, on rank 0.

        Returns the result of _choose(), or the error that all ranks must report.
        """
        options, run = self.options, Path(self.directory.path)
        try:
            finder = Finder(self.place, Record.read(run), is_named=bool(options.checkpoints))
            chosen = self._choose(finder, run) if options.on_restart else self._latest(finder)
        except LockstepError as error:
            return error
        self.recorder = Recorder(finder, self.saves, run)
        self.recorder.begin()
        self.first_progress = finder.record.progress
        return chosen

    def _choose(self, finder: Finder, run: Path) -> list[str]:
        """Returns the path of the checkpoint and the names of its companions, or nothing if the
        script starts afresh. A path is relative if the user's was, because hosts may differ in it.

        Raises LockstepError if a checkpoint may exist, but none can be chosen.
        """
        options, record = self.options, finder.record
        if record.launch == 0:
            for _, other in records_beside(run):
                record.nonfinite.update(other.nonfinite)
        applies_start_from = apply_start_from(finder, options.start_from)
        if options.start_from and not applies_start_from:
            option = f"--start-from {options.start_from}"
            self.directory.note(f"an earlier launch of this run has applied {option}")

        files: list[File] = []

        def warnings_about(checkpoint: Candidate) -> list[str]:
            files.extend([*checkpoint.files, *checkpoint.optimizer_files])
            return origin_warnings(checkpoint, options.command, record, records_beside(run))

        needs_path = any("{checkpoint}" in each for each in options.on_restart)
        path, lines = resume_path(finder, needs_path, warnings_about)
        if applies_start_from:
            _record_start_from(record, run)
        if path is not None:
            text = shlex.join(self._arguments(path))
            lines.append(f"found the checkpoint {path}; adding {text} to the script's arguments")
        for line in lines:
            self.directory.note(line)
        if path is None:
            return []
        return self._names(path, files)

    def _latest(self, finder: Finder) -> list[str]:
        """Like _choose(), for a script that finds its checkpoint itself, but on separate disks."""
        is_needed = self.options.checkpoints and self.directory.disks.are_separate
        chosen = finder.choose(needs_path=False).chosen if is_needed else None
        if chosen is None:
            return []
        latest = chosen.candidate
        return self._names(latest.path, [*latest.files, *latest.optimizer_files])

    def _names(self, path: Path, files: list[File]) -> list[str]:
        is_relative = self.options.checkpoints and not os.path.isabs(self.options.checkpoints)
        companions = [each.path.name for each in files if each.path.parent == path.parent]
        return [shown(path) if is_relative else str(path), *companions]

    def _arguments(self, path: Path) -> list[str]:
        return [each.replace("{checkpoint}", str(path)) for each in self.options.on_restart]

    def _arguments_for(self, checkpoint: str, *companions: str) -> list[str]:
        """Collective. Brings the checkpoint to all disks, and returns the arguments to add."""
        path = Path(checkpoint).absolute()
        copies = Copies(self.world, path, list(companions))
        if not self.options.on_restart:  # a host may keep a version of its own on purpose
            copies.complete(None)
            return []
        own = copies.complete(Path(self.directory.path, COPIES_DIRECTORY))
        host = socket.gethostname() if own != path else ""
        hosts = sorted(set(filter(None, self.world.allgather_object(host))))
        problem = f"{checkpoint} differs or cannot be written on {', '.join(hosts)}"
        if hosts and self._arguments(path) == self.options.on_restart:
            hint = "rename it there, or pass {checkpoint} in --on-restart"
            raise LockstepError(problem, hint, CHECKPOINT)
        if hosts:
            self.directory.note(
                f"warning: {problem}; it stays as it is, and the script gets a copy of rank 0's"
            )
        return self._arguments(own)

    def _warn_of_later_checkpoints(self) -> None:
        """Collective. Reports a checkpoint on another disk that is ahead of rank 0's, as after a
        change in the order of the hosts. It may as well belong to another run."""
        newest = self.recorder.newest if self.recorder else None
        counters = self.world.broadcast_object(dict(newest.counters) if newest else None)
        searches = self.directory.disks.is_keeper and self.directory.rank > 0
        own = Finder(self.place, Record()).choose(needs_path=False).chosen if searches else None
        if own and (counters is None or order_of(own.counters, counters) == Order.AHEAD):
            self.directory.print(
                f"warning: {socket.gethostname()} has the checkpoint {shown(own.candidate.path)}, "
                "which is ahead of the first host's; to resume from it, give that host rank 0"
            )

    def install(self) -> None:
        """Begins to observe the script's calls of torch.save() and lockstep.saved()."""
        self.saves.install()
        if self.recorder is not None:
            stop.on_saved = self._declare

    def _declare(self, path: Path) -> None:
        """Implements lockstep.saved(): records the path, or warns if it is not complete."""
        self.saves.step = self.saves.steps
        if self.recorder is None or os.getpid() != self.saves.process:
            return
        if problem := self.recorder.declare(path):
            self.directory.note(
                f"warning: lockstep.saved() got {path}, which is no complete checkpoint: {problem}"
            )

    def _how_to_resume(self) -> str:
        """Returns advice for a script that does not resume, according to the options given."""
        if self.added:
            return f"check that the script resumes when it is given {shlex.join(self.added)}"
        if self.options.on_restart:
            return (
                f"--on-restart found no checkpoint in {self.place.path}: pass the right directory "
                "with --checkpoints"
            )
        if self.options.suggestion:
            return f"to resume, add --on-restart {shlex.quote(self.options.suggestion)}"
        return (
            "make the script load its checkpoint, or pass its argument as in --on-restart "
            "'--resume {checkpoint}'"
        )

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        if self.repeats is not None:
            with swallowed(RuntimeError):  # a wrapper may have released the storage of a parameter
                self.repeats.before_step(optimizer)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        self.saves.after_step()
        if self.recorder is not None:
            self.recorder.after_step(optimizer)
        self._measure_save()

    def _measure_save(self) -> None:
        """Puts the path and the size of a new save into `new_saves`.

        It prefers the recorder's save, which has all files of a checkpoint. Without one, it counts
        the bytes that torch.save() has written on this rank.
        """
        written, self.saves.unreported_bytes = self.saves.unreported_bytes, 0
        if self.recorder is not None and self.recorder.status:
            if (save := self.recorder.record.saves[-1]) is not self.measured_save:
                self.measured_save = save
                self.new_saves.append((save.path, sum(size for size, _ in save.files.values())))
        elif written:
            self.new_saves.append((self.saves.path, written))

    def latest_save(self) -> dict[str, object]:
        """Returns the field `checkpoint` of status.json. Any thread may call it.

        Without --checkpoints and without a recorded save, it reports the last torch.save().
        """
        if self.recorder is not None and self.recorder.status:
            return self.recorder.status
        if self.saves.step > 0 and not self.options.checkpoints:
            path = os.fsencode(self.saves.path).decode(errors="replace")
            return dict(step=self.saves.step, path=path, time_s=self.saves.time_s)
        return {}

    def end(self, stopped: bool) -> dict[str, object]:
        """Collective. Reports lost or repeated steps, and returns fields for summary.json.

        Call it after the script has ended. `stopped` means that a stop request has ended it.
        """
        saved_step = max(self.world.allgather_object(self.saves.step))
        if self.recorder is None or self.repeats is None:
            return {}
        self.recorder.end(True)
        if not stopped:
            has_saved = self.recorder.record.progress > self.first_progress
            if self.added and self.saves.steps == 0 and not has_saved:
                problem = "the script has made no step, so its checkpoint may be of a finished run"
                self.directory.note(f"warning: {problem}. {FOR_A_NEW_EXPERIMENT}")
            return {}
        verdict = self.repeats.verdict()
        lost = self.saves.lost_steps(saved_step)
        self._report_loss(lost)
        fields: dict[str, object] = {"lost_steps": lost, "repeated": bool(verdict)}
        suggests = self.options.suggestion and not self.options.on_restart
        if verdict:
            self.directory.note(f"warning: {verdict}")
        elif suggests and self.repeats.previous is None:
            self.directory.note(f"this command probably does not resume; {self._how_to_resume()}")
        elif self.recorder.status and self._resumes_when_repeated():
            self.directory.note(
                f"to resume from {self.recorder.status['path']}, repeat the command"
            )
        if suggests:
            fields["suggested_on_restart"] = self.options.suggestion
        return fields

    def _resumes_when_repeated(self) -> bool:
        """Returns whether repeating the command is certain to resume, even in a new run directory.

        It returns False in a Slurm job, which requeues itself, so the user has nothing to repeat.
        """
        options = self.options
        if options.start_from or "SLURM_JOB_ID" in os.environ:
            return False
        return bool(options.on_restart and options.checkpoints)

    def after_save(self, path: str) -> None:
        if self.recorder is not None:
            self.recorder.after_save(path)

    def on_nonfinite_weights(self, step: int) -> None:
        if self.recorder is not None:
            self.recorder.avoid_saves(step)

    def on_abrupt_stop(self) -> None:
        """Updates the record and reports the lost steps, on rank 0."""
        if self.directory.rank != 0:
            return
        if self.recorder is not None:
            self.recorder.end(False)
        self._report_loss(self.saves.lost_steps(self.saves.step))

    def _report_loss(self, lost: int) -> None:
        """Warns that this number of steps was not saved, unless it is 0."""
        if lost == 0:
            return
        steps = "1 step is" if lost == 1 else f"{lost} steps are"
        when = "in this launch" if lost == self.saves.steps else "when it was stopped"
        cause = f"the script saved no checkpoint {when}"
        self.directory.note(f"warning: {steps} lost, because {cause}; {self.saves.advice}")
