"""The user's Python file, and the copy of it in the run directory."""

from __future__ import annotations

import contextlib
import hashlib
import inspect
import itertools
import json
import linecache
import os
import shutil
import sys
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from torch import nn

from ._library import LockstepError
from ._messages import note
from ._seeds import seed_host
from ._task import Task

RECORD = "torch.json"


class Script:
    def __init__(self, file: str, task: Task, run: str, run_copy: bool) -> None:
        self.task, self.path, self.directory = task, Path(os.path.abspath(file)), os.getcwd()
        self.run = run  # the directory of the run that is resumed or evaluated; otherwise empty
        self.record: dict[str, Any] = {}
        if run and Path(run, RECORD).exists():
            self.record = json.loads(Path(run, RECORD).read_text())
            if not self.path.exists() and self.path.name != Path(self.record["file"]).name:
                raise LockstepError(f"there is no Python file '{self.path}'", "check model.torch.file")
            versions = Path(self.record["file"]).resolve(), Path(run, Path(self.record["file"]).name).resolve()
            same_file = not self.path.exists() or self.path.resolve() in versions
            if same_file and os.path.isdir(self.record["directory"]):
                run_copy = run_copy or self.path.resolve() == versions[1]
                self.path, self.directory = Path(self.record["file"]), self.record["directory"]
        self.bare_samples: bool = self.record.get("bare_samples", False)  # arrays that are not in a tuple
        source = self._choose_source(Path(run, Path(self.record["file"]).name) if self.record else None, run_copy)
        self.source = source.read_bytes()
        self.module = self._execute(os.path.abspath(source))
        for name, parameters in ("model", "task"), ("loss", "model, batch"), ("metrics", "model, batch"):
            if isinstance(getattr(self.module, name, None), nn.Module):
                hint = f"rename the variable, and use it in `def {name}({parameters}):`"
                raise LockstepError(f"'{name}' must be a function, but in '{file}' it is a module", hint)
        if not self.defines("model"):
            hint = "add `def model(task):`, which returns a torch.nn.Module (docs/guides/pytorch.md)"
            raise LockstepError(f"'{file}' defines no function model(task)", hint)

    def _choose_source(self, copy: Path | None, run_copy: bool) -> Path:
        if copy is None or not copy.is_file():
            if not self.path.is_file():
                raise LockstepError(f"there is no Python file '{self.path}'", "check model.torch.file")
        elif not self.path.is_file():
            note(f"'{self.path}' is missing: using the run's copy, '{copy}'")
            return copy
        elif copy.read_bytes() != self.path.read_bytes():
            used = (
                f"the run's copy; --set model.torch.file={self.path} selects the new one"
                if run_copy
                else "the new version"
            )
            note(f"'{self.path}' has changed and differs from the file that the run was trained with: using {used}")
            return copy if run_copy else self.path
        return self.path

    def _execute(self, origin: str) -> types.ModuleType:
        """Imports it as Python would a script: its directory is searched first."""
        stem = self.path.stem
        module = types.ModuleType(stem if stem.isidentifier() and stem not in sys.modules else "lockstep_model_file")
        module.__file__ = str(self.path) if self.path.parent.is_dir() else origin
        sys.modules[module.__name__] = module
        sys.path.insert(0, os.path.dirname(module.__file__))
        sys.argv = [module.__file__]
        linecache.getlines(origin)
        with self.setting_up():
            exec(compile(self.source, origin, "exec", dont_inherit=True), module.__dict__)
        return module

    @property
    def digest(self) -> str:
        """Changes with the user's code."""
        return hashlib.sha256(self.source).hexdigest()

    @property
    def moved(self) -> bool:
        """Whether the run was started in another working directory, to which the file's paths are relative."""
        return self.directory != os.getcwd()

    @contextlib.contextmanager
    def setting_up(self) -> Iterator[None]:
        """Seeds the generators alike on all ranks, and enters the run's working directory."""
        seed_host(self.task.seed)
        before = os.getcwd()
        os.chdir(self.directory)
        try:
            yield
        finally:
            os.chdir(before)

    def defines(self, name: str) -> bool:
        """Imported modules and variables, such as `from sklearn import metrics`, do not count."""
        return callable(getattr(self.module, name, None))

    def call_with_task(self, name: str, *arguments: Any) -> Any:
        """Appends the task if the function has one more parameter, which is required or called `task`."""
        function = getattr(self.module, name)
        rest = list(inspect.signature(function).parameters.values())[len(arguments) :]
        if (
            rest
            and rest[0].kind != rest[0].VAR_KEYWORD
            and (rest[0].name == "task" or rest[0].default is rest[0].empty)
        ):
            arguments += (self.task,)
        with self.setting_up():
            return function(*arguments)

    def restore_task(self) -> None:
        task, saved = self.task, self.record
        task.input, task.target = tuple(saved["input"]), tuple(saved["target"])
        task.classes, task.class_names = saved["classes"], saved["class_names"]

    def keep_copy(self, run: str) -> None:
        """Earlier versions stay as NAME.py.1 and so on."""
        copy = Path(run, self.path.name)
        if copy.exists() and copy.read_bytes() != self.source:
            copy.rename(next(old for n in itertools.count(1) if not (old := Path(f"{copy}.{n}")).exists()))
        record = {name: getattr(self.task, name) for name in ("input", "target", "classes", "class_names")}
        record["bare_samples"] = self.bare_samples
        text = json.dumps({"file": str(self.path), "directory": self.directory, **record}, indent=2) + "\n"
        for path, content in (copy, self.source), (Path(run, RECORD), text.encode()):
            with replacing(path) as partial:
                partial.write_bytes(content)


@contextlib.contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yields a temporary path, which becomes `path` only if the block succeeds."""
    partial = Path(f"{path}.partial-{os.getpid()}")
    try:
        yield partial
        partial.replace(path)
    finally:
        shutil.rmtree(partial) if partial.is_dir() else partial.unlink(missing_ok=True)
