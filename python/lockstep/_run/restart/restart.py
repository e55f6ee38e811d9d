"""Connects one launch of a script with the next.

It adds the arguments of --on-restart if a checkpoint exists, and reports the steps that a stop
loses.
"""

from __future__ import annotations

import os
import shlex
from collections import deque
from pathlib import Path

from torch.optim import Optimizer

from ..._base import job, messages
from ..._base import stop as stop_requests
from ..._base.library import CHECKPOINT, LockstepError
from ..._base.swallowed import swallowed
from ..observers import Observer, Observers
from ..options import Options
from ..run_directory import RunDirectory
from ..supervision.stop import Stop
from .copies import Copies, Occasion
from .finder import Finder
from .layout import Candidate, Place, shown
from .offers import Offers
from .origin import FOR_A_NEW_EXPERIMENT
from .record import Save
from .recorder import Recorder
from .redirection import hide_stores
from .repeats import Repeats
from .replication import Replication
from .saves import Saves
from .survey import Survey


class Restart(Observer):
    """The command line of this launch, and what it leaves for the next one. Only rank 0 records
    the saves."""

    def __init__(
        self, options: Options, directory: RunDirectory, observers: Observers, stop: Stop
    ) -> None:
        """Collective. Ends the job if a checkpoint may exist, but none can be chosen."""
        self.options = options
        self.world = directory.groups.world
        self.stop = stop
        self.directory = directory
        self.place = Place(options.checkpoints or directory.path)
        self.saves = Saves(self.place, options, observers, directory.print)
        self.recorder: Recorder | None = None
        self.repeats: Repeats | None = None
        self.measured_save: Save | None = None
        self.first_progress = 0  # Record.progress before the script starts
        # The path and the size in bytes of the latest save, which another thread takes from here.
        self.new_saves: deque[tuple[str, int]] = deque(maxlen=1)
        self.survey = Survey(options, directory, self.place)
        try:
            offers = Offers(self.survey)
            record, self.added = offers.record, self._begin(offers)
        except LockstepError as error:
            if error.status != CHECKPOINT:
                raise
            directory.refuse(error)
        self.command = options.command + self.added
        if options.checkpoints and Path(offers.store).is_relative_to(self.place.base.resolve()):
            hide_stores()
        self.replication = Replication(self.survey, self.saves, offers.store, self._newest, record)
        if directory.rank == 0:
            finder = Finder(self.place, record, is_named=bool(options.checkpoints))
            self.recorder = Recorder(finder, self.saves, Path(directory.path))
            self.recorder.begin()
            self.first_progress = record.progress
            self.repeats = Repeats(
                Path(directory.path), options.command, self.saves, self._how_to_resume()
            )
            if self.repeats.previous is not None:
                self.recorder.reading = self.repeats.reads.paused

    def _begin(self, offers: Offers) -> list[str]:
        """Collective. Brings the latest checkpoint to all disks, and returns the arguments to add.
        Raises LockstepError on all ranks if none can be chosen."""
        latest = offers.latest()
        offers.begin_launch(latest)
        self.saves.first_step = messages.earlier_steps = max(latest.step, 0)
        for line in latest.lines:
            self.directory.note(line)
        if latest.name and self.options.on_restart:
            path = self.survey.path_of(latest.argument)
            text = shlex.join(self._arguments(path))
            self.directory.note(
                f"found the checkpoint {path}; adding {text} to the script's arguments"
            )
        path = Copies(offers, latest, self.stop, Occasion.LAUNCH).complete()
        return self._arguments(path) if latest.name else []

    def _arguments(self, path: Path) -> list[str]:
        return [each.replace("{checkpoint}", str(path)) for each in self.options.on_restart]

    def _newest(self) -> Candidate | None:
        """Returns rank 0's latest checkpoint, unless the weights have become NaN or Inf since."""
        if self.recorder is None or self.recorder.record.nonfinite_step:
            return None
        newest = self.recorder.newest
        return newest.candidate if newest else None

    def hand_over(self, reason: str) -> None:
        """Collective, after the script. Copies the latest checkpoint to the first disk, or after a
        stop to all, as a host may not come back. mpirun and Slurm leave no time after a stop."""
        self.replication.finish()
        if not reason:  # the end removes the replicas, so their step no longer holds
            self.replication.status = None
        has_time = not reason or (job.hosts is not None and reason in ("SIGTERM", "SIGUSR1"))
        if not (has_time and self.survey.resumes and self.survey.disks.are_separate):
            return
        if self.recorder is not None:
            self.recorder.end(True)
        try:
            offers = Offers(self.survey)
            latest = offers.latest()
            copies = Copies(offers, latest, self.stop, Occasion.STOP if reason else Occasion.END)
            path = copies.complete()
        except LockstepError as error:
            if error.status != CHECKPOINT:
                raise
            problem = error.message.replace("the script was not started, because ", "")
            self.directory.note(f"warning: the latest checkpoint was not copied: {problem}")
            return
        if latest.place and not reason and self.directory.rank == 0:
            where = f"{self.directory.groups.hosts[0]}:{path}"
            if copies.has_others:
                store = shown(self.survey.store.path)
                where += f"; other hosts' files with the same names are in {store}/replicas-*"
            self.directory.note(f"the last checkpoint is complete in {where}")

    def install(self) -> None:
        """Begins to observe the script's calls of torch.save() and lockstep.saved()."""
        self.saves.install()
        if self.recorder is not None:
            stop_requests.on_saved = self._declare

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
        self.replication.tick()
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
