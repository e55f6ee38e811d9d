"""The user's Python file with its local modules, and which version of them a command uses.

A job uses the submitted files, `eval`, `predict` and `export` the run's copies, and `train` the
current files.
"""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import json
import os
import re
import sys
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from torch import nn
from torch.optim.optimizer import register_optimizer_step_pre_hook

from ..._base import compressor_classes, compressor_server
from ..._base.library import LockstepError
from ..._base.messages import note
from ..seeds import seed_host
from ..task import Task
from ..._base.kept import code
from ..._base.kept.code import Snapshot, Source, Submission, keep_version, write_json
from ..._base.kept.local_modules import LocalModules, read_source, show_in_tracebacks
from .lightning_hooks import Hooks
from .logged import Logged

RECORD = "torch.json"
MAY_DEFINE_MODEL = re.compile(rb"^\s*(def model\b|from .* import .*(\bmodel\b|[*(]))", re.MULTILINE)
FOR_A_SCRIPT = "put the script and its arguments after `lockstep check --`, or after `lockstep run`"

_opened: list[Script] = []  # a sweep may have several files; only the last one can import modules


def _note_submitted_version(
    path: str, submitted: Source, current: Source | None, trained: Source | None
) -> None:
    """Logs if the submitted version of a file differs from the current or the trained one."""
    if not current or current.sha256 != submitted.sha256:
        state = "has changed" if current else "was removed"
        note(f"'{path}' {state} since the job was submitted: using the submitted version")
    if trained and trained.sha256 != submitted.sha256:
        note(f"'{path}' has changed since the run was trained: using the submitted version")


class Script:
    """Imports the user's file, calls its functions, and keeps a copy of it in the run directory."""

    def __init__(self, file: str, task: Task, run: str, run_copy: bool) -> None:
        self.task = task
        self.setting, self.path = file, Path(os.path.abspath(file))  # model.torch.file
        self.directory = os.getcwd()
        self.run = run  # the directory of the run that is resumed or evaluated; otherwise empty
        self.run_copy = run_copy  # prefer the run's copies to the current files
        self.submission = None if run_copy else code.submitted(file)
        if os.environ.get(code.SUBMITTED) and not (self.submission or run_copy):
            note(f"'{file}' was not submitted with this job: using the current files")
        # This is the PID of the process that keeps the code, and the path of the run directory.
        self.keeper: tuple[int, str] | None = None
        self.record: dict[str, Any] = {}
        self.hooks = Hooks()  # a LightningModule's hooks
        # For training (True) and evaluation: the split's name, its DataLoader, and whether it is a
        # stream.
        self.loaders: dict[bool, tuple[str, Any, bool]] = {}
        self.datamodule: Any = None
        self.prebuilt: Any = None  # the model, if its own train_dataloader() has needed it early
        self.logged = Logged()
        self.evaluation_sets: dict[str, int] = {}  # by name, the batch size of its DataLoader, or 0
        self.prepares_data = False  # whether this process is the first of its node to open the data
        if run and Path(run, RECORD).exists():
            self._read_record()
        # This says whether the samples are arrays that are not inside a tuple.
        self.bare_samples: bool = self.record.get("bare_samples", False)
        self.module = self._execute()
        for name, parameters in (
            ("model", "task"),
            ("loss", "model, batch"),
            ("metrics", "model, batch"),
        ):
            if isinstance(getattr(self.module, name, None), nn.Module):
                hint = f"rename the variable, and use it in `def {name}({parameters}):`"
                raise LockstepError(
                    f"'{name}' must be a function, but in '{file}' it is a module", hint
                )
        if not self.defines("model"):
            hint = (
                "add `def model(task):`, which returns a torch.nn.Module (docs/guides/pytorch.md)"
            )
            hint += f"; if it is a training script, {FOR_A_SCRIPT}"
            raise LockstepError(f"'{file}' defines no function model(task)", hint)

    def _read_record(self) -> None:
        """Reads the run's record. If it is about this file, adopts its path and working
        directory."""
        self.record = json.loads(Path(self.run, RECORD).read_text())
        trained = Path(self.record["file"])
        missing = not self.path.exists()
        if missing and self.path.name != trained.name:
            if self.submission:
                return
            raise LockstepError(f"there is no Python file '{self.path}'", "check model.torch.file")
        versions = trained.resolve(), Path(self.run, trained.name).resolve()
        if (missing or self.path.resolve() in versions) and os.path.isdir(self.record["directory"]):
            # The stored config also leads to the copy when the original is missing; that is no
            # request for copies.
            self.run_copy = self.run_copy or (
                self.path.resolve() == versions[1] and trained.exists()
            )
            self.path, self.directory = trained, self.record["directory"]

    def _find_versions(self) -> str:
        """Loads the versions of all files with which the run was trained and the job was submitted.

        Returns the `__file__` for the model file.
        """
        file = str(self.path)
        trained = None
        if self.record:
            copy = os.path.abspath(Path(self.run, Path(self.record["file"]).name))
            if trained := read_source("", copy):
                trained.copy = copy
                if not (self.path.parent.is_dir() or self.record.get("modules") or self.submission):
                    file = copy
        home = os.path.dirname(file)
        self.trained = Snapshot(home)
        if "modules" in self.record:
            self.trained = Snapshot.restore(self.record, self.run).moved_to(home)
        if trained:
            self.trained.modules[str(self.path)] = trained
        self.submitted = Snapshot(home)
        if self.submission:
            self.submitted = self.submission.snapshot.moved_to(home)
            source = Source.of("", self.submission.source, self.submission.readers)
            self.submitted.modules[str(self.path)] = source
            # A module that was not found at submission keeps the version of the job's first start.
            self.run_copy = self.record.get("submitted") == os.environ[code.SUBMITTED]
        return file

    def _choose(self, path: str, current: Source | None) -> Source | None:
        """Returns the version of a file to use, or None for the current one. Logs any
        difference."""
        trained, submitted = self.trained.modules.get(path), self.submitted.modules.get(path)
        if submitted and submitted.content is not None:
            _note_submitted_version(path, submitted, current, trained)
            return submitted
        has_copy = trained is not None and trained.content is not None
        if not current:
            if trained and has_copy:
                note(f"'{path}' is missing: using the run's copy, '{trained.copy}'")
                return trained
        elif trained and current.sha256 != trained.sha256:
            changed = (
                f"'{path}' has changed and differs from the file that the run was trained with"
            )
            if has_copy and self.run_copy:
                other = f"; --set model.torch.file={self.path} selects the new one"
                note(f"{changed}: using the run's copy{'' if self.submission else other}")
                return trained
            note(f"{changed}: using the new version")
        elif submitted and current.sha256 != submitted.sha256:
            note(
                f"'{path}' has changed since the job was submitted, and was too large to keep: "
                "using the new version"
            )
        return None

    def _imported(self, path: str, is_new: bool) -> None:
        """Logs the import of a module that has no kept copy, and stores a newly imported one in the
        run."""
        expected = self.submission or (self.run_copy and "modules" in self.record)
        if expected and path not in self.local.kept:
            note(
                f"the {'job' if self.submission else 'run'} has no copy of '{path}': using the "
                "current file"
            )
        if is_new and self.keeper and self.keeper[0] == os.getpid():
            try:
                self._store(self.keeper[1], self.local.snapshot())
            except OSError as error:
                note(f"cannot keep a copy of '{path}': {error}")

    def _execute(self) -> types.ModuleType:
        """Imports the file as Python would run a script, with its directory first in sys.path."""
        file = self._find_versions()
        current = read_source("", str(self.path))
        source = self._choose(str(self.path), current) or current
        if source is None or source.content is None:
            raise LockstepError(f"there is no Python file '{self.path}'", "check model.torch.file")
        self.source, self.readers = source.content, source.readers
        if _opened:
            _opened[-1].local.uninstall()
        kept = {**self.trained.modules, **self.submitted.modules}
        prefers_kept = self.run_copy or bool(self.submission)
        self.local: LocalModules = LocalModules(
            file, self.directory, kept, self._choose, prefers_kept
        )
        self.local.on_import = self._imported
        self.local.install()
        sys.path.insert(0, self.local.home)
        _opened.append(self)
        stem = self.path.stem
        origin = source.copy or file
        module = types.ModuleType(
            stem if stem.isidentifier() and stem not in sys.modules else "lockstep_model_file"
        )
        module.__file__ = file
        sys.modules[module.__name__] = module
        sys.argv = [file]
        for name in file, origin:
            show_in_tracebacks(name, self.source)
        with self.setting_up(), self._refusing_to_train(module):
            try:
                exec(compile(self.source, origin, "exec", dont_inherit=True), module.__dict__)
            finally:  # a login node may fail to import what a compute node can
                self.local.scan(self.source)
        return module

    def load_compressor(self, name: str) -> None:
        """Imports FILE.py:Class, whose file counts as a local module wherever it is."""
        with self._in_directory():
            self.local.roots.append(os.path.dirname(os.path.abspath(name.rpartition(".py:")[0])))
            compressor_classes.load(name)
        compressor_server.install()

    def _refusing_to_train(
        self, module: types.ModuleType
    ) -> contextlib.AbstractContextManager[object]:
        """Returns a context that ends the import of a training script at its first optimizer step.

        A model file is not stopped, because it may fit something while it loads.
        """

        def refuse_script(*_: object) -> None:
            model = vars(module).get("model")
            is_variable = isinstance(model, nn.Module) and b"def model(" not in self.source
            if is_variable or (model is None and not MAY_DEFINE_MODEL.search(self.source)):
                raise LockstepError(f"'{self.setting}' is a script, not a model file", FOR_A_SCRIPT)

        return register_optimizer_step_pre_hook(refuse_script)

    def _snapshot(self) -> Snapshot:
        """Returns the local modules. It scans again, because the model file's functions may have
        imported more or extended sys.path."""
        with self._in_directory():  # for relative entries of sys.path
            self.local.scan(self.source)
        return self.local.snapshot()

    def local_modules(self) -> list[types.ModuleType]:
        """Returns the model file, followed by the local modules that this process has imported."""
        names = dict.fromkeys(self.local.imported)
        return [self.module, *(sys.modules[name] for name in names if name in sys.modules)]

    def search_roots(self) -> dict[str, types.ModuleType]:
        """Returns the local modules by the prefix of their variables' paths, which is empty for the
        model file."""
        return {"" if each is self.module else each.__name__: each for each in self.local_modules()}

    @property
    def digest(self) -> str:
        """A hash of the user's code, including the local modules. It does not depend on their
        location."""
        hashes = sorted(source.name + source.sha256 for source in self._snapshot().modules.values())
        return hashlib.sha256(self.source + "".join(hashes).encode()).hexdigest()

    @property
    def moved(self) -> bool:
        """Whether the run was started in another working directory, to which the model file's paths
        are relative."""
        return self.directory != os.getcwd()

    def setting_up(self) -> contextlib.AbstractContextManager[None]:
        """Seeds the generators alike on all ranks, and enters the run's working directory."""
        seed_host(self.task.seed)
        return self._in_directory()

    @contextlib.contextmanager
    def _in_directory(self) -> Iterator[None]:
        before = os.getcwd()
        os.chdir(self.directory)
        try:
            yield
        finally:
            os.chdir(before)

    def defines(self, name: str) -> bool:
        """Returns whether the file has a callable of this name, unlike
        `from sklearn import metrics`."""
        return callable(getattr(self.module, name, None))

    def takes_task(self, name: str, arguments: int) -> bool:
        """Returns whether the function has one more parameter, which is required or called
        `task`."""
        parameters = list(inspect.signature(getattr(self.module, name)).parameters.values())
        extra = parameters[arguments : arguments + 1]
        return any(
            each.kind != each.VAR_KEYWORD and (each.name == "task" or each.default is each.empty)
            for each in extra
        )

    def call_with_task(self, name: str, *arguments: Any) -> Any:
        """Calls a function of the file with seeded generators, and passes the task if it takes
        one."""
        if self.takes_task(name, len(arguments)):
            arguments += (self.task,)
        with self.setting_up():
            return getattr(self.module, name)(*arguments)

    def restore_task(self) -> None:
        """Copies the shapes and the classes of the training data from the record to the task."""
        task, record = self.task, self.record
        task.input, task.target = tuple(record["input"]), tuple(record["target"])
        task.classes, task.class_names = record["classes"], record["class_names"]

    def keep_copy(self, run: str) -> None:
        """Copies the code to the run directory, and also each module that this process imports
        later."""
        self._store(run, self._snapshot())
        self.keeper = os.getpid(), os.path.abspath(run)

    def _store(self, run: str, snapshot: Snapshot) -> None:
        """Writes the model file, the local modules and the record to the run directory."""
        snapshot = snapshot.limited(code.LIMIT_BYTES)
        if left_out := snapshot.left_out("the run", code.LIMIT_BYTES):
            note(left_out)
        keep_version(Path(run, self.path.name), self.source, self.readers)
        record = {
            "file": str(self.path),
            "directory": self.directory,
            "bare_samples": self.bare_samples,
        }
        for name in "input", "target", "classes", "class_names":
            record[name] = getattr(self.task, name)
        record.update(
            snapshot.store(run), submitted=os.environ[code.SUBMITTED] if self.submission else ""
        )
        write_json(Path(run, RECORD), record, indent=2, readers=snapshot.readers)


def pack_code() -> dict[str, Any]:
    """Encodes the model files that this process has opened, with their modules, for a batch
    script."""
    return code.pack(
        [
            Submission(each.setting, each.source, each.local.snapshot(), each.readers)
            for each in _opened
        ]
    )
