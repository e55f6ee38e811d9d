"""Reads what a file holds, and whether it is whole.

It reads only headers and pickles, and executes nothing. Each _read function raises EOFError if the
file is truncated.
"""

from __future__ import annotations

import enum
import functools
import json
import math
import mimetypes
import os
import pickle
import re
import struct
import zipfile
import zlib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO, NamedTuple

from .pickles import Storage, Summary, Unpickler, summarise

STATE_SUFFIX = re.compile(
    r"\.(pt|pth|pyth|ckpt|chkpt|tar|safetensors|bin|pkl|pickle|npy|npz|h5|hdf5|distcp|state|msgpack|keras|joblib)$"
)
LOG_NAME = re.compile(
    r"tfevents|^(status|outcome|script|summary|doctor)\.json|(^|[._-])(logs?|metrics|trace)([._-]|$)|^core(\.\d+)?$"
    r"|\.(out|err|csv|tsv|jsonl|ya?ml|db|lock|pid|py|pyc|so|md|html|ipynb|sh|sbatch)$"
)
PARAMETER = re.compile(r"(^|\.)(weight|bias)(_\w+)?$")
ZIP, PICKLE, NUMPY, HDF5 = b"PK\3\4", b"\x80", b"\x93NUMPY", b"\x89HDF\r\n\x1a\n"
OLD_TORCH_MAGIC = 0x1950A86A20F9469CFC6C  # torch.save() without the ZIP format
ELEMENT_BYTES = {"Double": 8, "Long": 8, "Float": 4, "Int": 4, "Half": 2, "BFloat16": 2, "Short": 2}
HEAD_BYTES = 4096
LARGEST_PARSED_BYTES = 256 << 20
TRUNCATED = "is truncated"


class File(NamedTuple):
    """One version of a file, identified by its size and its modification time."""

    path: Path
    size: int
    modified_ns: int

    @staticmethod
    def at(path: Path) -> File:
        status = path.stat()
        return File(path, status.st_size, status.st_mtime_ns)


class Kind(enum.IntEnum):
    """The format of a file. The formats from ARRAY on are binary."""

    NONE = 0  # a log, an image or other text, which holds no training state
    TEXT = 1  # a JSON document, or a single line
    ARRAY = 2  # a single array
    UNKNOWN = 3  # a binary format that does not show whether the file is whole
    OBJECTS = 4  # a file of torch.save(), pickle, safetensors, NumPy or HDF5


@dataclass(frozen=True)
class Contents:
    """What is known about one file."""

    kind: Kind
    damage: str = ""  # completes the sentence "The file ..."
    has_tensors: bool = False  # it has tensors outside the state of optimizers
    values: int = 0  # the number of elements in those tensors, or 0 if it is unknown
    model: int = 0  # a digest of the names of the parameters, if it holds a state_dict()
    has_optimizer: bool = False
    is_only_optimizer: bool = False  # the file is exactly an optimizer's state_dict()
    is_opaque: bool = False  # this module cannot list what the file holds
    counters: dict[str, float] = field(default_factory=dict)  # steps and epochs, by their keys


OPAQUE_OBJECTS = Contents(Kind.OBJECTS, has_tensors=True, is_opaque=True)
UNKNOWN_FORMAT = Contents(Kind.UNKNOWN, has_tensors=True, is_opaque=True)


def _of_objects(summary: Summary) -> Contents:
    """Returns the contents of a file, given the summary of the objects in it."""
    parameters = sorted(set(filter(PARAMETER.search, summary.tensors)))
    is_array = summary.tensors == [""]
    return Contents(
        kind=Kind.ARRAY if is_array else Kind.OBJECTS,
        has_tensors=bool(summary.tensors),
        values=summary.values,
        model=zlib.crc32(ascii(parameters).encode()) if parameters else 0,
        has_optimizer=summary.has_optimizer,
        is_only_optimizer=summary.is_only_optimizer,
        counters=summary.counters,
    )


def _read_zip(stream: IO[bytes]) -> Contents:
    """Returns the contents of a ZIP archive, as torch.save() and numpy.savez() write it."""
    with zipfile.ZipFile(stream) as archive:
        name = next((each for each in archive.namelist() if each.endswith("/data.pkl")), None)
        if name is None and all(each.endswith(".npy") for each in archive.namelist()):
            arrays = [each.removesuffix(".npy") for each in archive.namelist()]
            return _of_objects(Summary(tensors=arrays))
        if name is None:
            return OPAQUE_OBJECTS
        try:
            summary = summarise(Unpickler(archive.open(name)).load())
        except (pickle.UnpicklingError, AttributeError, LookupError, TypeError, ValueError):
            # The stand-ins for classes cannot load this pickle, so only its text is searched.
            return replace(OPAQUE_OBJECTS, has_optimizer=b"param_groups" in archive.read(name))
        steps = summary.optimizer_steps
        for index, step in enumerate(steps):
            if isinstance(step, Storage) and (step.type_name, step.values) == ("FloatStorage", 1):
                data = archive.read(f"{name.removesuffix('.pkl')}/{step.key}")
                (steps[index],) = struct.unpack("f", data)
    if counted := [each for each in steps if isinstance(each, (int, float))]:
        summary.counters["optimizer"] = sum(counted)
    return _of_objects(summary)


def _read_pickle(stream: IO[bytes], size: int) -> Contents:
    """Returns the contents of a pickle, or of a file in the old format of torch.save().

    That format has five pickles, of which the fourth is the saved object, and then the storages.
    """
    is_old_torch = stream.read(14)[4:] == OLD_TORCH_MAGIC.to_bytes(10, "little")
    if size > LARGEST_PARSED_BYTES and not is_old_torch:
        return UNKNOWN_FORMAT
    stream.seek(0)
    readers = [Unpickler(stream) for _ in range(5 if is_old_torch else 1)]
    try:
        objects = [reader.load() for reader in readers]
    except (pickle.UnpicklingError, AttributeError, LookupError, TypeError, ValueError) as error:
        if "truncated" in str(error):
            raise EOFError from error
        return UNKNOWN_FORMAT  # joblib, for example, puts raw data inside the pickle
    if not is_old_torch:
        return _of_objects(summarise(objects[0]))
    storages = readers[3].storages.values()
    data_bytes = sum(
        8 + each.values * ELEMENT_BYTES.get(each.type_name.removesuffix("Storage"), 1)
        for each in storages
    )
    if size < stream.tell() + data_bytes:
        raise EOFError
    return _of_objects(summarise(objects[3]))


def _read_safetensors(stream: IO[bytes], size: int) -> Contents:
    length = int.from_bytes(stream.read(8), "little")
    if size < 8 + length:
        raise EOFError
    tensors = json.loads(stream.read(length))
    tensors.pop("__metadata__", None)
    if size < 8 + length + max((each["data_offsets"][1] for each in tensors.values()), default=0):
        raise EOFError
    values = sum(math.prod(each["shape"]) for each in tensors.values())
    return _of_objects(Summary(tensors=list(tensors), values=values))


def _read_numpy(head: bytes, size: int) -> Contents:
    """Returns the contents of a .npy file, given its first bytes and its size."""
    end = head.find(b"\n", 10) + 1
    if end == 0 and size < HEAD_BYTES:
        raise EOFError
    header = re.search(rb"'descr': '.[biufc](\d+)'.*'shape': \((.*?)\)", head[:end])
    if header is None:  # the array holds objects, or has a structured type
        return UNKNOWN_FORMAT
    values = math.prod(map(int, re.findall(rb"\d+", header[2])))
    if size < end + values * int(header[1]):
        raise EOFError
    return Contents(Kind.ARRAY, has_tensors=True, values=values)


def _read_hdf5(head: bytes, size: int) -> Contents:
    """Checks that an HDF5 file has the size in its superblock, and returns opaque contents."""
    offset = {0: 40, 1: 44}.get(head[8], 28)  # where this version of HDF5 stores the size
    if size < max(offset + 8, int.from_bytes(head[offset : offset + 8], "little")):
        raise EOFError
    return OPAQUE_OBJECTS


def _read_other(stream: IO[bytes], head: bytes, file: File) -> Contents:
    """Returns the contents of a file without a known signature: JSON, other text, or binary
    data."""
    name = file.path.name
    if name.endswith(".json") and file.size <= LARGEST_PARSED_BYTES:
        try:
            return Contents(Kind.TEXT, counters=summarise(json.load(stream)).counters)
        except ValueError as error:
            if "Extra data" in str(error):  # a log with one document per line
                return Contents(Kind.NONE)
            return Contents(Kind.TEXT, TRUNCATED)
    if STATE_SUFFIX.search(name):
        may_be_cut = any(magic.startswith(head) for magic in (ZIP, PICKLE, NUMPY, HDF5))
        is_unused_shard = name.endswith(".distcp")  # a rank may have nothing to write
        damage = TRUNCATED if may_be_cut and not is_unused_shard else ""
        return replace(UNKNOWN_FORMAT, damage=damage)
    if re.search(rb"[\x00-\x06\x0e-\x1a]", head) or head == PICKLE:
        return UNKNOWN_FORMAT
    is_one_line = len(head.splitlines()) == 1 and file.size < HEAD_BYTES
    return Contents(Kind.TEXT if is_one_line else Kind.NONE)


def _read(stream: IO[bytes], file: File) -> Contents:
    """Recognises the format of the file by its first bytes, and returns its contents."""
    head = stream.read(HEAD_BYTES)
    stream.seek(0)
    if file.path.suffix == ".distcp":  # a shard is several ZIP archives in a row
        return _read_other(stream, head, file)
    if file.path.suffix == ".safetensors" or head[4:10] == b'\0\0\0\0{"':
        return _read_safetensors(stream, file.size)
    if head.startswith(ZIP):
        return _read_zip(stream)
    if re.match(rb"\x80[\2-\5]", head):
        return _read_pickle(stream, file.size)
    if head.startswith(NUMPY):
        return _read_numpy(head, file.size)
    if head.startswith(HDF5):
        return _read_hdf5(head, file.size)
    return _read_other(stream, head, file)


def is_log_or_media(name: str) -> bool:
    """Returns whether the name shows that a file holds no training state, and need not be
    opened."""
    if STATE_SUFFIX.search(name):
        return False
    media_type = mimetypes.types_map.get(os.path.splitext(name)[1].lower(), "")
    is_media = media_type.startswith(("image/", "audio/", "video/", "application/pdf"))
    return is_media or bool(LOG_NAME.search(name))


@functools.lru_cache(maxsize=1 << 16)
def of(file: File) -> Contents:
    """Returns what the file holds, or how it is damaged. Each version of a file is read once."""
    if is_log_or_media(file.path.name):
        return Contents(Kind.NONE)
    damaged = Contents(Kind.OBJECTS, TRUNCATED, has_tensors=True)
    try:
        with open(file.path, "rb") as stream:
            return _read(stream, file)
    except EOFError:
        return damaged
    except OSError as error:
        return replace(damaged, damage=f"cannot be read ({error.strerror})")
    except Exception:  # the parsers of these formats raise many types
        return replace(damaged, damage="is truncated or corrupt")


def read(path: Path) -> Contents:
    """Returns what the file at this path currently holds. A missing file holds nothing."""
    try:
        return of(File.at(path))
    except OSError:
        return Contents(Kind.NONE)
