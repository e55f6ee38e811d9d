"""`--stage`: copies a directory or a file to each node, with trainer/files/file_broadcast.cpp.

The script gets a path through a symbolic link, which is the same on all nodes and in all launches
of a run, because it may send that path to other ranks or save it. On a node without a copy, the
link leads to the original.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import socket
import stat
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from ctypes import CFUNCTYPE, byref, c_char_p, c_double, c_int64

from ..._base.group import Group
from ..._base.library import DATA, LockstepError, check, library
from ..run_directory import RunDirectory
from .disks import in_parallel, local_directory, mount_of

PLACEHOLDER = re.compile(r"(?<!\$)\{stage\}")  # ${stage} is an interpolation of Hydra
# Removes the copy when the rank has ended in any way. It is no child of the rank, which the script
# might wait for.
REMOVER = 'trap "" INT HUP TERM USR1 USR2; exec 3<&0; (read -r line <&3; rm -rf -- "$1" "$1-") &'
DISCARD_S = 5  # a stop waits no longer, because some disks take milliseconds to remove a file
NO_DEADLINE_S = 1e9  # the heartbeat notices a lost rank

Tree = list[tuple[str, int, int, int]]  # the path, the mode, the size and the modification time


def list_tree(source: str) -> Tree:
    """Follows symbolic links. A directory precedes its entries. Raises OSError for what cannot be
    copied."""
    tree: Tree = []
    # with the identities of the ancestors
    level: list[tuple[str, tuple[object, ...]]] = [(source, ())]
    while level:
        directories = []
        for (path, ancestors), status in zip(
            level, in_parallel(lambda each: os.stat(each[0]), level)
        ):
            tree.append((path, status.st_mode, status.st_size, status.st_mtime_ns))
            if (identity := (status.st_dev, status.st_ino)) in ancestors:
                raise OSError(f"'{path}' links to a directory that contains it")
            if stat.S_ISDIR(status.st_mode):
                directories.append((path, (*ancestors, identity)))
            elif not stat.S_ISREG(status.st_mode):
                raise OSError(f"'{path}' is neither a file nor a directory")
        names = in_parallel(lambda each: sorted(os.listdir(each[0])), directories)
        level = [
            (f"{path}/{name}", ancestors)
            for (path, ancestors), own in zip(directories, names)
            for name in own
        ]
    return tree


class DataStage:
    """The copy of one node belongs to its first rank."""

    def __init__(self, source: str, world: Group, directory: RunDirectory) -> None:
        self.source = os.path.abspath(source)
        self.parent = os.path.join(os.path.dirname(self.source), "")
        self.world = world
        self.directory = directory
        self.place = local_directory()
        self.folder = ""  # holds the copy
        self.link = ""
        self.problem = ""
        self.lock = threading.Lock()  # discard() keeps it, so that the copy gets no further

    def fill_in(self, command: list[str]) -> list[str]:
        """Collective. Makes the copies, and returns the script's command."""
        pool = ThreadPoolExecutor(1)  # Ctrl-C interrupts the main thread only in Python code
        path = pool.submit(self._stage).result()
        pool.shutdown()
        return [
            command[0],
            *(PLACEHOLDER.sub(lambda _: path, argument) for argument in command[1:]),
        ]

    def _stage(self) -> str:
        world, is_owner = self.world, self.world.place.local_rank == 0
        tree = world.broadcast_object(self._list() if world.place.rank == 0 else None)
        if not tree:
            return self.source
        listing = b"".join(
            b"%d %s\0" % (size, os.fsencode(path))
            for path, mode, size, _ in tree
            if stat.S_ISREG(mode)
        )
        if is_owner:
            self._reserve(listing)
        text = self._copy(listing, tree)
        if world.broadcast_object(world.place.rank == 0 and self._list() != tree):
            self.problem = "its files have changed while they were copied"
            library().lockstep_private_remove_copies()
        with self.lock:
            path = self._make_link() if is_owner else ""
        nodes = [
            each
            for each in world.allgather_object(
                is_owner and (socket.gethostname(), path, self.problem)
            )
            if each
        ]
        failed = [(host, problem) for host, _, problem in nodes if problem]
        if len(failed) < len(nodes):
            is_memory = self.place and mount_of(self.place)[1] == "tmpfs"
            self.directory.note(
                f"--stage: {text}" + ("; the copy counts as memory of the job" if is_memory else "")
            )
        if failed:
            others = f" and {len(failed) - 1} more nodes read" if len(failed) > 1 else " reads"
            self.directory.note(
                f"warning: --stage: {failed[0][0]}{others} {self.source} in place: {failed[0][1]}"
            )
        return next((path for host, path, _ in nodes if host == socket.gethostname()), self.source)

    def _list(self) -> Tree:
        if not os.path.exists(self.source):
            raise LockstepError(f"--stage: '{self.source}' does not exist", "check the path", DATA)
        try:
            return list_tree(self.source)
        except OSError as error:
            self.directory.note(f"warning: --stage: all nodes read {self.source} in place: {error}")
            return []

    def _reserve(self, listing: bytes) -> None:
        if not self.place:
            self.problem = (
                "none of SLURM_TMPDIR, TMPDIR and /tmp is a writable directory on a local disk"
            )
            return
        sizes = c_int64(len(listing)), c_int64(len(os.fsencode(self.parent)))
        on_folder = CFUNCTYPE(None, c_char_p)(self._adopt)
        try:
            check(
                library().lockstep_private_reserve_copies(
                    listing, *sizes, os.fsencode(self.place), on_folder
                )
            )
        except LockstepError as error:
            self.folder, self.problem = "", error.message

    def _adopt(self, folder: bytes) -> None:
        """Before the folder has any file, because a stop can end this process at any time."""
        with self.lock:
            self.folder = os.fsdecode(folder)
        with contextlib.suppress(OSError):  # the next copy on this node removes what is left
            ended, _kept_open = os.pipe()
            quiet = subprocess.DEVNULL
            subprocess.call(
                ["sh", "-c", REMOVER, "sh", self.folder],
                stdin=ended,
                stdout=quiet,
                stderr=quiet,
                start_new_session=True,
            )
            os.close(ended)

    def _copy(self, listing: bytes, tree: Tree) -> str:
        """Collective. Returns a line for the log."""
        nodes = sum(self.world.gather_integers(bool(self.folder), "the nodes that have space"))
        if nodes == 0:
            return ""
        text, failure = c_char_p(), c_char_p()
        arguments = (
            listing,
            c_int64(len(listing)),
            nodes,
            c_double(NO_DEADLINE_S),
            CFUNCTYPE(None)(self._halt_if_discarded),
        )
        check(
            library().lockstep_private_fill_copies(
                self.world.context, *arguments, byref(text), byref(failure)
            )
        )
        self.problem = self.problem or os.fsdecode(failure.value or b"")
        if self.folder and not self.problem:
            try:
                self._complete(tree)
            except OSError as error:
                self.problem = str(error)
        if self.problem:
            library().lockstep_private_remove_copies()
        return os.fsdecode(text.value or b"")

    def _halt_if_discarded(self) -> None:
        with self.lock:
            pass

    def _complete(self, tree: Tree) -> None:
        """Empty directories can be classes, and caches of data sets are keyed by modification
        times."""
        for path, mode, _, modified_ns in reversed(tree):
            copy = f"{self.folder}/{path[len(self.parent) :]}"
            if stat.S_ISDIR(mode):
                os.makedirs(copy, exist_ok=True)
            elif mode & stat.S_IXUSR:
                os.chmod(copy, 0o700)
            os.utime(copy, ns=(modified_ns, modified_ns))

    def _make_link(self) -> str:
        """Returns the path of the data on this node."""
        target = self.parent if self.problem else self.folder
        if self.place:
            link = f"{self.place}/lockstep-stage-{hashlib.sha256(os.fsencode(self.directory.path)).hexdigest()[:12]}"
            with contextlib.suppress(OSError):
                os.symlink(target, new := f"{link}.{os.urandom(4).hex()}")
                os.replace(new, link)
                target = self.link = link
        return os.path.join(target, os.path.basename(self.source))

    def discard(self) -> None:
        """On another thread, at any time before an abort. With cgroups, Slurm would kill the
        remover with the rank."""
        self.lock.acquire()
        with contextlib.suppress(OSError):
            os.remove(self.link)
        with contextlib.suppress(OSError, RuntimeError):
            # nobody can add files, or see only some of them
            os.rename(self.folder, f"{self.folder}-")
            (
                removal := threading.Thread(
                    target=shutil.rmtree, args=(f"{self.folder}-", True), daemon=True
                )
            ).start()
            removal.join(DISCARD_S)

    def remove(self) -> None:
        """After the script has ended on all ranks."""
        with contextlib.suppress(OSError):
            os.remove(self.link)
        library().lockstep_private_remove_copies()
