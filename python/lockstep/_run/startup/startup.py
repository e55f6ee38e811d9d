"""Prepares a node for the script, and reports the time that it takes to reach step 1."""

from __future__ import annotations

import contextlib
import os
import shutil

from ..._base.group import Group
from ..observers import Observer
from ..run_directory import RunDirectory
from .clock import DATA, FIRST_STEP, IMPORTS, LAUNCH, LAUNCH_TIME, Clock
from .compiler_caches import CacheArchive, use_local_caches
from .data_stage import DataStage
from .early import Early


class Startup(Observer):
    """Prepares and times one start. The launcher calls the methods in order, on the main thread."""

    def __init__(self, early: Early) -> None:
        self.options = early.options
        self.python = early.python
        self.clock = Clock(early)
        os.environ.pop(LAUNCH_TIME, None)
        self.warnings: list[str] = []  # held back until install() provides the log
        run = self.options.run_directory
        # The path is empty unless the caches are the run's own.
        self.caches = use_local_caches(early.variables, run, self.warnings.append)
        self.data: DataStage | None = None
        self.archive: CacheArchive | None = None
        self.summary: dict[str, object] = {}  # fields of summary.json

    def install(self, world: Group, directory: RunDirectory) -> None:
        """Prints the early warnings, and lets a stop remove the staged data.

        Call it before a thread waits for stop requests.
        """
        self.directory = directory
        if world.place.local_rank == 0:
            for warning in self.warnings:
                directory.print(warning)
        if self.options.stage:
            self.data = DataStage(self.options.stage, world, directory)

    def before_early_stop(self) -> None:
        if self.data is not None:
            self.data.discard()

    def prepare(self, world: Group, command: list[str]) -> list[str]:
        """Collective. Restores the compiler caches, stages the data, and returns the command."""
        directory = self.directory
        self.is_measured = self.options.measures and directory.rank == 0
        if self.python is not None:
            directory.note(self.python.note)
        self._restore_caches(world)
        if self.data is None and "{stage}" in command:
            directory.note(
                "warning: the script's arguments have {stage}, which is replaced only with "
                "--stage DIR"
            )
        if self.data is not None:
            self.clock.add(LAUNCH)
            command = self.data.fill_in(command)
            self.clock.add(DATA)
        return command

    def _restore_caches(self, world: Group) -> None:
        """Collective. Unpacks the run's compiler caches on each node, and waits for all nodes.

        Ranks without caches wait too, because a launcher may give Slurm's variables to only some.
        """
        self.caches = self.caches if world.place.local_rank == 0 else ""
        if self.caches:
            archive = CacheArchive(self.caches, self.directory.path, self.directory.print)
            if files := archive.restore():
                self.directory.note(
                    f"restored {files} files of the compiler caches to {self.caches}"
                )
            self.archive = archive if world.place.rank == 0 else None
        world.gather_integers(0, "the compiler caches")

    def before_script(self) -> None:
        if self.is_measured:
            self.clock.start_script()

    def after_first_step(self) -> None:
        """Reports the time of the start, ends --stage-python, and begins to archive the caches."""
        note = self.directory.note
        self.clock.stop()
        self.clock.add(FIRST_STEP)
        if self.python is not None:
            self.python.stop_serving(note)
            self.clock.add(IMPORTS)
        if self.is_measured:
            parts = {part: round(seconds, 3) for part, seconds in self.clock.seconds.items()}
            self.summary = {"startup_s": parts}
            self.directory.detail(self.clock.text())
            if slow := self.clock.slow_file_system():
                advice = "; --stage-python shortens later starts" if self.python is None else ""
                note(slow + advice)
        if self.python is not None:
            self.python.end(note)
        if self.archive is not None:
            with contextlib.suppress(RuntimeError):  # the limit on threads has been reached
                self.archive.thread.start()

    def finish(self, is_done: bool) -> None:
        """Archives the caches unless the run is done, and removes this node's local copies.

        Call it after the script has ended on all ranks, with or without a step.
        """
        self.clock.stop()
        if self.python is not None:
            self.python.stop_serving(self.directory.note)
            self.python.end(self.directory.note)
            self.python.prefetch.read(self.python.prefetch.at_exit)
        if self.archive is not None:
            self.archive.end(is_done)
        if self.caches:  # the next launch may get other nodes, and would never remove this copy
            shutil.rmtree(self.caches, ignore_errors=True)
        if self.data is not None:
            self.data.remove()
