"""Launches the script under `lockstep run`, in a view of the file system whose changes go to a
temporary directory.

A trial is one such view. It has one launch, or two for a stop and a restart. Every trial uses the
same paths.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import torch

from ..._base.run_files import OUTCOME_FILE
from ..restart import record
from ..restart.layout import checkpoint_of
from .allocation import path_with_scontrol
from .clock import Clock
from .confinement import DIRECTORY_VARIABLE, WITHOUT_CROSS_MEMORY_ATTACH
from .descendants import adopt_orphans, children, kill_descendants
from .journal import Access, Journal, Record
from .probe import PLAN_VARIABLE, Plan
from .saves import INDUCTOR_CACHE, compiler_caches, declared_saves, saves_among

REDIRECT_LIBRARY = "liblockstep_redirect.so"
# A script's checkpoint has neither the residuals of a compressor nor the optimizer state of other
# groups, so a restart can only be compared exactly without these settings.
LOSSY_SETTINGS = "preset", "sync", "compress."
DEFAULTS = {
    "PYTHONDONTWRITEBYTECODE": "1",
    "TORCH_COMPILE_DISABLE": "1",  # compiling would take minutes
}


@dataclass(frozen=True)
class Request:
    """The command line of `lockstep check`, from cli/check_script.cpp."""

    program: str
    redirect_library: str
    has_mpirun: bool
    python: str
    settings: list[str]
    ranks: int  # 0 lets the check choose
    steps: int  # the step in which the stop signal is sent
    time_limit_min: float
    checkpoints: str
    on_restart: str
    suggestion: str  # a likely value for --on-restart, or empty
    command: list[str]


@dataclass
class Launch:
    """What one launch of the script has done."""

    code: int
    outcome: Record  # the contents of outcome.json, or of the error file
    output: list[str]
    journals: list[Journal]  # by rank
    timeout: str  # why the check has killed the launch, or empty
    saves: list[Access]  # the writes of checkpoints, by all ranks

    @property
    def steps(self) -> int:
        """The number of optimizer steps that all ranks have completed."""
        return min(len(each.steps) for each in self.journals)

    @property
    def failed(self) -> bool:
        return bool(self.timeout) or self.outcome.get("status") not in ("done", "stopped")

    @property
    def last_saved_step(self) -> int:
        """The step of the newest checkpoint, or 0 if the launch has saved none."""
        return max((each.step for each in self.saves), default=0)

    def event(self, name: str) -> object:
        """Returns the value that the lowest rank has journalled under `name`, or None if no rank
        has."""
        return next((each.events[name] for each in self.journals if name in each.events), None)

    def accesses(self, *kinds: str) -> list[Access]:
        return [
            access for each in self.journals for access in each.accesses if access.kind in kinds
        ]


class Trials:
    """The temporary directory of the check, with the current trial in it."""

    def __init__(self, request: Request, directory: Path, ranks: int) -> None:
        self.request = request
        self.directory = directory
        self.ranks = ranks
        self.settings = [each for each in request.settings if not each.startswith(LOSSY_SETTINGS)]
        self.trial = directory / "trial"
        self.hidden: set[Path] = set()  # the user's files that the script does not see
        self.clock = Clock(request.time_limit_min)
        self.inherited = children()  # they belong to no launch, and must not be killed
        (directory / REDIRECT_LIBRARY).symlink_to(
            request.redirect_library
        )  # _launch.py preloads it
        self.search_path = path_with_scontrol(directory / "bin")
        adopt_orphans()

    def expand(self, argument: str) -> str:
        """Returns the argument with the trial's output directory in place of `{tmp}`."""
        return argument.replace("{tmp}", str(self.trial / "out"))

    def layer(self, name: str, path: Path) -> Path:
        """Returns the place of an absolute path in the view's layer "upper" or "hidden"."""
        return self.trial / name / path.relative_to("/")

    def stored(self, path: Path) -> Path:
        """Returns the real location of a file that the script has written to `path` in this
        trial."""
        return path if path.is_relative_to(self.directory) else self.layer("upper", path)

    def checkpoint_of(self, path: Path) -> Path:
        """Returns the checkpoint that contains a file which the script has written to `path`."""
        if path.is_relative_to(self.directory):
            return checkpoint_of(path, self.trial / "out")
        found = checkpoint_of(self.stored(path), self.layer("upper", Path.cwd()))
        return Path("/", found.relative_to(self.trial / "upper"))

    def checkpoint_directory(self, launch: Launch) -> Path:
        """Returns the directory with the launch's newest checkpoint, as the script sees it."""
        saves = [each.path for each in launch.saves if each.step == launch.last_saved_step]
        lasting = [each for each in saves if not each.is_relative_to(self.trial / "tmp")]
        parents = [self.checkpoint_of(each).parent for each in lasting or saves]
        return Path(os.path.commonpath(parents))

    def is_complete(self, launch: Launch) -> bool:
        """Returns whether the launch has reached the script's last step, by running the script
        again."""
        with self.aside():
            return self.launch("to the end", Plan(), steps=launch.steps + 1).steps == launch.steps

    def outermost_hidden(self) -> list[Path]:
        """Returns the hidden paths that are not inside another hidden path."""
        return [each for each in self.hidden if self.hidden.isdisjoint(each.parents)]

    def begin(self) -> None:
        """Begins a new trial, which has none of the files of earlier launches except compiler
        caches."""
        shutil.rmtree(self._replace_trial("discarded"), ignore_errors=True)

    @contextlib.contextmanager
    def aside(self) -> Iterator[None]:
        """Runs the block in a new trial, and then restores the current trial."""
        kept = self._replace_trial("kept")
        yield
        self._move_caches(self.trial, kept)
        shutil.rmtree(self.trial)
        kept.rename(self.trial)

    def _replace_trial(self, prefix: str) -> Path:
        """Moves the current trial aside and creates an empty one. Returns where the former now
        is."""
        previous = Path(tempfile.mkdtemp(prefix=prefix, dir=self.directory))
        if self.trial.exists():
            self.trial.rename(previous)
        for name in "upper", "hidden", "tmp", "out":
            (self.trial / name).mkdir(parents=True)
        self._move_caches(previous, self.trial)
        for path in self.outermost_hidden():
            for name in (
                "upper",
                "hidden",
            ):  # hide() in analysis/check/redirect/overlay.cpp does the same
                self.layer(name, path.parent).mkdir(parents=True, exist_ok=True)
            self.layer("hidden", path).touch()
        return previous

    def _move_caches(self, source: Path, destination: Path) -> None:
        """Moves the compiler caches from one trial to another, so that nothing is compiled
        twice."""
        for cache in compiler_caches():
            inner = Path("upper", cache.relative_to("/"))
            if (source / inner).is_dir() and not Path.cwd().is_relative_to(cache):
                shutil.rmtree(destination / inner, ignore_errors=True)
                (destination / inner).parent.mkdir(parents=True, exist_ok=True)
                (source / inner).rename(destination / inner)

    def refused_commands(self) -> list[str]:
        """Returns the script's calls of sbatch and similar commands, which the check has
        intercepted."""
        with contextlib.suppress(FileNotFoundError):
            lines = (self.directory / "commands").read_text(errors="replace").splitlines()
            return list(dict.fromkeys(lines))
        return []

    def _command(self, plan: Plan, steps: int, checkpoints: str, restarts: int) -> list[str]:
        """Returns the `lockstep run` command line of a launch."""
        request = self.request
        variables = {DIRECTORY_VARIABLE: str(self.directory), PLAN_VARIABLE: json.dumps(plan)}
        if restarts:  # Slurm does not set this variable at a job's first start
            variables["SLURM_RESTART_COUNT"] = str(restarts)
        options = [
            f"--ranks={self.ranks}",
            f"--python={request.python}",
            f"--run-dir={self.trial}/run",
        ]
        options += [f"--python-variable={name}={value}" for name, value in variables.items()]
        options += [f"--set={each}" for each in self.settings]
        if steps:
            options.append(f"--steps={steps}")
        if checkpoints:
            options.append(f"--checkpoints={checkpoints}")
        if request.on_restart:
            # --start-from applies once per trial, so a restart finds only that trial's checkpoints.
            options += [f"--on-restart={request.on_restart}", "--start-from=scratch"]
        return [request.program, "run", *map(self.expand, [*options, "--", *request.command])]

    def _environment(self) -> dict[str, str]:
        """Returns the environment of a launch.

        It has no Slurm variables, so that the ranks stay on this node and the script cannot requeue
        the user's job.
        """
        kept = {name: value for name, value in os.environ.items() if not name.startswith("SLURM_")}
        kept.pop("LOCKSTEP_STOP_FILE", None)
        kept["PATH"] = self.search_path
        # Inductor's cache is named explicitly, because its default would move with TMPDIR.
        cache = compiler_caches()[0]
        is_foreign = os.path.exists(cache) and cache.stat().st_uid != os.getuid()
        caches = {} if is_foreign else {INDUCTOR_CACHE: str(cache)}
        files = {
            "TMPDIR": str(self.trial / "tmp"),
            "LOCKSTEP_ERROR_FILE": str(self.directory / "error.json"),
        }
        return {
            **DEFAULTS,
            **kept,
            **caches,
            **files,
            **WITHOUT_CROSS_MEMORY_ATTACH,
            "WANDB_MODE": "disabled",
        }

    def launch(
        self, purpose: str, plan: Plan, steps: int = 0, checkpoints: str = "", restarts: int = 0
    ) -> Launch:
        """Runs the script once in the current trial, and returns what it has done.

        `purpose` is shown in the progress line. If they are given, `steps` ends the script early
        and `checkpoints` replaces --checkpoints. `restarts` is the value of SLURM_RESTART_COUNT.
        """
        journals = [Journal(self.directory / f"journal-{rank}") for rank in range(self.ranks)]
        results = [self.directory / "error.json", self.trial / "run" / OUTCOME_FILE]
        for stale in (*(each.path for each in journals), results[0]):
            stale.unlink(missing_ok=True)
        log = self.directory / "output.log"
        with open(log, "wb") as output:
            process = subprocess.Popen(
                self._command(plan, steps, checkpoints or self.request.checkpoints, restarts),
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        try:
            timeout = self.clock.wait(process, journals, purpose)
        finally:
            process.kill()
            process.wait()
            kill_descendants(spared=self.inherited)
        outcome = next(filter(None, map(_read_json, results)), {})
        lines = log.read_text(errors="replace").splitlines()
        accesses = [access for each in journals for access in each.update().accesses]
        recorded = record.Record.read(self.trial / "run")
        saves = saves_among(accesses, self.stored, recorded) + declared_saves(recorded)
        return Launch(process.returncode, outcome, lines, journals, timeout, saves)


def _read_json(path: Path) -> Record:
    with contextlib.suppress(OSError, ValueError):
        return dict(json.loads(path.read_text()))
    return {}


def default_ranks(request: Request) -> int:
    """Returns 2, because some faults need several ranks, or 1 with a single GPU or without
    mpirun."""
    one_gpu = torch.cuda.device_count() == 1
    return 1 if one_gpu or not request.has_mpirun else 2
