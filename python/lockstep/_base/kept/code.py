"""The user's code as data: a model file or a script with its local modules, in a run directory or in a batch script."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import itertools
import json
import os
import shutil
import zlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..library import LockstepError
from ..messages import listing
from ..user_code import is_below

DIRECTORY = "torch-code"  # in the run directory
SUBMITTED = "LOCKSTEP_SUBMITTED_CODE"  # kCodeVariable in slurm/job.h
LIMIT_BYTES = 8 << 20  # of the modules that are kept; far more than a project has, but less than a large library
PACKED_LIMIT_BYTES = 2 << 20  # half of Slurm's default max_script_size


@dataclass
class Source:
    """One version of a Python file."""

    name: str  # of the module
    sha256: str
    content: bytes | None  # None: too large to keep
    copy: str = ""  # the file in a run directory that has the content

    @classmethod
    def of(cls, name: str, content: bytes) -> Source:
        return cls(name, hashlib.sha256(content).hexdigest(), content)


@dataclass
class Snapshot:
    """One version of each local module."""

    home: str  # the directory of the model's file
    modules: dict[str, Source] = field(default_factory=dict)  # by absolute path

    def moved_to(self, home: str) -> Snapshot:
        """For a project that was moved, or is mounted elsewhere. Files outside it may have stayed."""

        def moved(path: str) -> str:
            new = os.path.normpath(os.path.join(home, os.path.relpath(path, self.home)))
            return new if is_below(path, self.home) or os.path.exists(new) or not os.path.exists(path) else path

        return Snapshot(home, {moved(path): source for path, source in self.modules.items()})

    def limited(self, limit_bytes: int, optional: Collection[str] = ()) -> Snapshot:
        """Keeps only the hashes of the files over the limit: the optional ones, those outside `home`, the largest."""
        modules = dict(self.modules)
        sizes = {path: len(source.content or "") for path, source in modules.items()}
        for path in sorted(modules, key=lambda path: (path in optional, not is_below(path, self.home), sizes[path])):
            source = modules[path]
            if sizes[path] > limit_bytes:
                modules[path] = Source(source.name, source.sha256, None)
            else:
                limit_bytes -= sizes[path]
        return Snapshot(self.home, modules)

    def as_json(self) -> dict[str, Any]:
        """Latin-1 maps bytes to characters one to one."""
        modules = {
            path: [each.name, each.sha256, None if each.content is None else each.content.decode("latin-1")]
            for path, each in self.modules.items()
        }
        return {"home": self.home, "modules": modules}

    @classmethod
    def from_json(cls, entry: dict[str, Any]) -> Snapshot:
        modules = {
            path: Source(name, sha256, None if text is None else text.encode("latin-1"))
            for path, (name, sha256, text) in entry["modules"].items()
        }
        return cls(entry["home"], modules)

    def left_out(self, holder: str, limit_bytes: int) -> str:
        """A sentence on the files without content; empty if there are none."""
        paths = [path for path, source in self.modules.items() if source.content is None]
        limit = f"{limit_bytes / 2**20:g} MiB"
        problem = f"{holder} keeps at most {limit} of local modules, which leaves out {listing(paths)}"
        return f"{problem}: their current versions will be used, with a note if they have changed" if paths else ""

    def _copy_of(self, path: str, run: str) -> Path:
        parts = Path(os.path.relpath(path, self.home)).parts
        return Path(run, DIRECTORY, *("__" if part == ".." else part for part in parts))

    def store(self, run: str) -> dict[str, Any]:
        """Writes the copies, and returns what restore() needs."""
        modules = {}
        for path, source in sorted(self.modules.items()):
            if source.content is not None:
                keep_version(self._copy_of(path, run), source.content)
            modules[path] = {"name": source.name, "sha256": source.sha256, "kept": source.content is not None}
        return {"home": self.home, "modules": modules}

    @classmethod
    def restore(cls, record: dict[str, Any], run: str) -> Snapshot:
        snapshot = cls(record["home"])
        for path, entry in record["modules"].items():
            copy = snapshot._copy_of(path, os.path.abspath(run))
            source = snapshot.modules[path] = Source(entry["name"], entry["sha256"], None)
            if entry["kept"] and copy.is_file():
                source.content, source.copy = copy.read_bytes(), str(copy)
                source.sha256 = hashlib.sha256(source.content).hexdigest()
        return snapshot


@dataclass
class Submission:
    """What a job knows of one model file."""

    setting: str  # model.torch.file; on a compute node its absolute path may be another
    source: bytes
    snapshot: Snapshot

    def as_json(self, snapshot: Snapshot) -> dict[str, Any]:
        return {"source": self.source.decode("latin-1"), **snapshot.as_json()}


def encode(content: dict[str, Any]) -> str:
    """Lines of Base64, for a batch script."""
    return base64.encodebytes(zlib.compress(json.dumps(content).encode(), 9)).decode()


def read_encoded(file: str, hint: str) -> dict[str, Any]:
    try:
        return dict(json.loads(zlib.decompress(base64.b64decode(Path(file).read_bytes()))))
    except (OSError, ValueError, zlib.error) as error:
        raise LockstepError(f"cannot read the submitted code in '{file}': {error}", hint) from None


def submitted_entry(key: str) -> dict[str, Any] | None:
    """None outside a job of `lockstep slurm`, and for a key that was not submitted."""
    hint = f"submit the job again, or unset {SUBMITTED} to use the current files"
    return read_encoded(file, hint).get(key) if (file := os.environ.get(SUBMITTED)) else None


def pack(models: list[Submission]) -> dict[str, Any]:
    """The reply for submitted_code() in tools/jobs/submission.cpp."""
    limit_bytes = LIMIT_BYTES
    while True:
        snapshots = [each.snapshot.limited(limit_bytes) for each in models]
        code = encode({each.setting: each.as_json(snapshot) for each, snapshot in zip(models, snapshots)})
        if len(code) <= PACKED_LIMIT_BYTES:
            warnings = {snapshot.left_out("the job", limit_bytes) for snapshot in snapshots} - {""}
            return {"code": code if models else "", "warnings": sorted(warnings)}
        if not limit_bytes:
            return {"code": "", "warnings": ["the model's file is too large for a batch script: do not change it"]}
        limit_bytes //= 2


def submitted(setting: str) -> Submission | None:
    entry = submitted_entry(setting)
    return Submission(setting, entry["source"].encode("latin-1"), Snapshot.from_json(entry)) if entry else None


def write_json(path: Path, value: Any, indent: int | None = None) -> None:
    with replacing(path) as partial:
        partial.write_text(json.dumps(value, indent=indent) + "\n")


def keep_version(copy: Path, content: bytes) -> None:
    """Earlier versions stay as NAME.py.1 and so on."""
    if copy.exists():
        if copy.read_bytes() == content:
            return
        shutil.copyfile(copy, next(old for n in itertools.count(1) if not (old := Path(f"{copy}.{n}")).exists()))
    copy.parent.mkdir(parents=True, exist_ok=True)
    with replacing(copy) as partial:
        partial.write_bytes(content)


@contextlib.contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yields a temporary path, which becomes `path` only if the block succeeds."""
    partial = Path(f"{path}.partial-{os.getpid()}")
    try:
        yield partial
        partial.replace(path)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
        partial.unlink(missing_ok=True)
