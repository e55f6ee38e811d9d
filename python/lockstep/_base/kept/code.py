"""The user's code as data: a model file or a script with its local modules, in a run directory or
in a batch script."""

from __future__ import annotations

import base64
import contextlib
import errno
import hashlib
import itertools
import json
import os
import shutil
import zlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ..run_files import CODE_DIRECTORY
from ..library import LockstepError
from ..messages import listing
from ..user_code import is_below
from .access import EVERYONE, OWNER, common_readers, create, readers_of

SUBMITTED = "LOCKSTEP_SUBMITTED_CODE"  # kCodeVariable in slurm/job.h
# The kept modules are limited to far more than a project has, but less than a large library.
LIMIT_BYTES = 8 << 20
PACKED_LIMIT_BYTES = 2 << 20  # half of Slurm's default max_script_size


@dataclass
class Source:
    """One version of a Python file."""

    name: str  # the name of the module
    sha256: str
    content: bytes | None  # None: too large to keep
    copy: str = ""  # the file in a run directory that has the content
    readers: int = EVERYONE  # the readers of the original file; see access.py

    @classmethod
    def of(cls, name: str, content: bytes, readers: int = EVERYONE) -> Source:
        return cls(name, hashlib.sha256(content).hexdigest(), content, readers=readers)


@dataclass
class Snapshot:
    """One version of each local module."""

    home: str  # the directory of the model's file
    modules: dict[str, Source] = field(default_factory=dict)  # by absolute path

    @property
    def readers(self) -> int:
        """Returns who can read all files. Even a hash can reveal a short secret."""
        return common_readers(*(each.readers for each in self.modules.values()))

    def moved_to(self, home: str) -> Snapshot:
        """Returns the snapshot for a project that was moved to `home`, or is mounted there.

        A file outside the project keeps its old path if it exists only there.
        """

        def moved(path: str) -> str:
            new = os.path.normpath(os.path.join(home, os.path.relpath(path, self.home)))
            if is_below(path, self.home) or os.path.exists(new):
                return new
            return path if os.path.exists(path) else new

        return Snapshot(home, {moved(path): source for path, source in self.modules.items()})

    def limited(self, limit_bytes: int, optional: Collection[str] = ()) -> Snapshot:
        """Returns a snapshot with at most `limit_bytes` of content. Other files keep only their
        hash.

        Files that are `optional` are dropped first, then those outside `home`, and then the
        largest.
        """
        modules = dict(self.modules)
        sizes = {path: len(source.content or "") for path, source in modules.items()}
        for path in sorted(
            modules, key=lambda path: (path in optional, not is_below(path, self.home), sizes[path])
        ):
            source = modules[path]
            if sizes[path] > limit_bytes:
                modules[path] = replace(source, content=None)
            else:
                limit_bytes -= sizes[path]
        return Snapshot(self.home, modules)

    def as_json(self) -> dict[str, Any]:
        """Returns the snapshot as JSON. Contents are decoded as Latin-1, which keeps every byte."""
        modules = {
            path: [
                each.name,
                each.sha256,
                None if each.content is None else each.content.decode("latin-1"),
            ]
            for path, each in self.modules.items()
        }
        readers = {path: each.readers for path, each in self.modules.items()}
        return {"home": self.home, "modules": modules, "readers": readers}

    @classmethod
    def from_json(cls, entry: dict[str, Any]) -> Snapshot:
        modules = {
            path: Source(name, sha256, None if text is None else text.encode("latin-1"))
            for path, (name, sha256, text) in entry["modules"].items()
        }
        for path, source in modules.items():  # release 0.6.0 did not record the readers
            source.readers = entry.get("readers", {}).get(path, OWNER)
        return cls(entry["home"], modules)

    def left_out(self, holder: str, limit_bytes: int) -> str:
        """Returns a sentence that lists the files without content, or an empty string if there are
        none. `holder` is its subject, such as "the job"."""
        paths = [path for path, source in self.modules.items() if source.content is None]
        if not paths:
            return ""
        return (
            f"{holder} keeps at most {limit_bytes / 2**20:g} MiB of local modules, which leaves "
            f"out {listing(paths)}: their current versions will be used, with a note if they have "
            "changed"
        )

    def _copy_of(self, path: str, run: str) -> Path:
        """Returns the path of a module's copy in the run directory."""
        parts = Path(os.path.relpath(path, self.home)).parts
        return Path(run, CODE_DIRECTORY, *("__" if part == ".." else part for part in parts))

    def store(self, run: str, syncs: bool = True) -> dict[str, Any]:
        """Writes the copies, and returns what restore() needs."""
        modules = {}
        for path, source in sorted(self.modules.items()):
            if source.content is not None:
                keep_version(self._copy_of(path, run), source.content, source.readers, syncs)
            modules[path] = {
                "name": source.name,
                "sha256": source.sha256,
                "kept": source.content is not None,
            }
        return {"home": self.home, "modules": modules}

    @classmethod
    def restore(cls, record: dict[str, Any], run: str) -> Snapshot:
        """Reads the snapshot that store() has written. A missing copy leaves only the file's
        hash."""
        snapshot = cls(record["home"])
        for path, entry in record["modules"].items():
            copy = snapshot._copy_of(path, os.path.abspath(run))
            source = snapshot.modules[path] = Source(entry["name"], entry["sha256"], None)
            if entry["kept"] and copy.is_file():
                source.content, source.copy = copy.read_bytes(), str(copy)
                source.readers = readers_of(copy)
                source.sha256 = hashlib.sha256(source.content).hexdigest()
        return snapshot


@dataclass
class Submission:
    """What a job knows of one model file."""

    setting: str  # model.torch.file; on a compute node its absolute path may be another
    source: bytes
    snapshot: Snapshot
    readers: int  # who may read the model file, and so its copies; see access.py

    def as_json(self, snapshot: Snapshot) -> dict[str, Any]:
        source = self.source.decode("latin-1")
        return {"source": source, "source_readers": self.readers, **snapshot.as_json()}


def encode(content: dict[str, Any]) -> str:
    """Returns compressed JSON as lines of Base64, for a batch script."""
    return base64.encodebytes(zlib.compress(json.dumps(content).encode(), 9)).decode()


def read_encoded(file: str, hint: str) -> dict[str, Any]:
    """Reads a file with the result of encode(). `hint` is for the error if that fails."""
    try:
        return dict(json.loads(zlib.decompress(base64.b64decode(Path(file).read_bytes()))))
    except (OSError, ValueError, zlib.error) as error:
        raise LockstepError(f"cannot read the submitted code in '{file}': {error}", hint) from None


def submitted_entry(key: str) -> dict[str, Any] | None:
    """Returns the submitted code under this key, or None if there is none or this is not a job of
    `lockstep slurm`."""
    hint = f"submit the job again, or unset {SUBMITTED} to use the current files"
    return read_encoded(file, hint).get(key) if (file := os.environ.get(SUBMITTED)) else None


def pack(models: list[Submission]) -> dict[str, Any]:
    """Returns the encoded code and any warnings, for submitted_code() in C++.

    It halves the limit on the modules until the code fits into a batch script.
    """
    limit_bytes = LIMIT_BYTES
    while True:
        snapshots = [each.snapshot.limited(limit_bytes) for each in models]
        code = encode(
            {each.setting: each.as_json(snapshot) for each, snapshot in zip(models, snapshots)}
        )
        if len(code) <= PACKED_LIMIT_BYTES:
            warnings = {snapshot.left_out("the job", limit_bytes) for snapshot in snapshots} - {""}
            return {"code": code if models else "", "warnings": sorted(warnings)}
        if not limit_bytes:
            return {
                "code": "",
                "warnings": ["the model's file is too large for a batch script: do not change it"],
            }
        limit_bytes //= 2


def submitted(setting: str) -> Submission | None:
    """Returns the job's submitted version of the model file `setting`, or None if there is none."""
    entry = submitted_entry(setting)
    if not entry:
        return None
    source, readers = entry["source"].encode("latin-1"), entry.get("source_readers", OWNER)
    return Submission(setting, source, Snapshot.from_json(entry), readers)


def write_json(path: Path, value: Any, indent: int | None = None, readers: int = EVERYONE) -> None:
    write_file(path, (json.dumps(value, indent=indent) + "\n").encode(), readers)


def write_file(path: Path, content: bytes, readers: int, syncs: bool = True) -> None:
    """Replaces a file atomically by one that at most `readers` can read."""
    with replacing(path, syncs) as partial:
        create(partial, readers)
        partial.write_bytes(content)


def keep_version(copy: Path, content: bytes, readers: int, syncs: bool = True) -> None:
    """Writes `content` to `copy`. An earlier, different version is kept as NAME.py.1 and so on."""
    if copy.exists():
        earlier, earlier_readers = copy.read_bytes(), readers_of(copy)
        restricted = common_readers(readers, earlier_readers)
        if earlier != content:
            names = (Path(f"{copy}.{number}") for number in itertools.count(1))
            free = next(each for each in names if not each.exists())
            write_file(free, earlier, restricted, syncs)
        elif restricted == earlier_readers:
            return
    copy.parent.mkdir(parents=True, exist_ok=True)
    write_file(copy, content, readers, syncs)


def _sync(path: Path) -> None:
    """Returns when a file, or the entries of a directory, are on the disk."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        is_unsupported = error.errno in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EACCES)
        if not is_unsupported:
            raise


@contextlib.contextmanager
def replacing(path: Path, syncs: bool = True) -> Iterator[Path]:
    """Yields a temporary path, which becomes `path` only if the block succeeds.

    With `syncs`, a crash of the node leaves either the old file or the new one.
    """
    partial = Path(f"{path}.partial-{os.getpid()}")
    try:
        yield partial
        if syncs:
            _sync(partial)
        partial.replace(path)
        if syncs:
            _sync(path.parent)
    finally:
        shutil.rmtree(partial, ignore_errors=True)
        partial.unlink(missing_ok=True)
