"""Keeps a copy as private as its original, and reads state only from the user's own files.

The *readers* of a file are EVERYONE, only its OWNER, or the members of a group, given by its ID.
"""

from __future__ import annotations

import contextlib
import functools
import os
import stat
from collections.abc import Collection
from pathlib import Path

EVERYONE, OWNER = -1, -2
ACCESS_LIST = "system.posix_acl_access"


def common_readers(*readers: int) -> int:
    """Returns the readers that all the given ones include. For two different groups, that is
    OWNER."""
    restricted = set(readers) - {EVERYONE}
    if len(restricted) > 1:
        return OWNER
    return restricted.pop() if restricted else EVERYONE


def _has_access_list(path: str | Path) -> bool:
    """Returns whether the group's bits of the mode are the mask of an access control list."""
    with contextlib.suppress(OSError):
        return ACCESS_LIST in os.listxattr(path)
    return False


def _readers_of_entry(path: str) -> int:
    """Returns who may read this file or enter this directory, whatever is above it."""
    try:
        status = os.stat(path)
    except OSError:
        return OWNER
    is_directory = stat.S_ISDIR(status.st_mode)
    admits_group = status.st_mode & (stat.S_IXGRP if is_directory else stat.S_IRGRP)
    admits_others = status.st_mode & (stat.S_IXOTH if is_directory else stat.S_IROTH)
    if admits_group and admits_others:
        return EVERYONE
    if admits_group and not _has_access_list(path):
        return status.st_gid
    return OWNER


_readers_of_directory = functools.cache(_readers_of_entry)


def readers_of(path: str | Path, inside: str = "/") -> int:
    """Returns who can read a file, of those who can enter the directory `inside`."""
    file = Path(os.path.realpath(path))
    parents = [each for each in file.parents if not Path(inside).is_relative_to(each)]
    readers = [_readers_of_directory(str(each)) for each in parents]
    return common_readers(_readers_of_entry(str(file)), *readers)


def create(path: Path, readers: int) -> None:
    """Creates an empty file in place of any other, which at most `readers` can read."""
    path.unlink(missing_ok=True)
    path.touch(0o666 if readers == EVERYONE else 0o600, exist_ok=False)
    if readers in (EVERYONE, OWNER) or _has_access_list(path):
        return
    with contextlib.suppress(OSError):  # the user need not be a member of the group
        os.chown(path, -1, readers)
        path.chmod(0o640)


def own_user_ids(written: Path) -> set[int]:
    """Returns the IDs that count as this user's. `written` is a file that this launch has created.

    A file server or a container may show the user's files under another ID than the process has.
    """
    with contextlib.suppress(OSError):
        return {os.geteuid(), written.lstat().st_uid}
    return {os.geteuid()}


def require_own_file(path: Path, owners: Collection[int]) -> None:
    """Raises OSError unless the path is a regular file of one of the owners."""
    status = path.stat()
    if not stat.S_ISREG(status.st_mode):
        raise OSError("it is not a regular file")
    if status.st_uid not in owners:
        raise OSError("it belongs to another user")
