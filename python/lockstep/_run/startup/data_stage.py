"""`--stage`: copies a directory or a file to each node, with job/files/file_broadcast.cpp.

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
from ..._base.library import DATA, LockstepError, call_private, library
from ..run_directory import RunDirectory
from .disks import in_parallel, local_directory, mount_of

PLACEHOLDER = re.compile(r"(?<!\$)\{stage\}")  # ${stage} is an interpolation of Hydra
# This shell command removes the copy once the rank has ended in any way, and so has closed a pipe.
# It detaches from the rank, because the script might wait for all of its child processes.
REMOVER = 'trap "" INT HUP TERM USR1 USR2; exec 3<&0; (read -r line <&3; rm -rf -- "$1" "$1-") &'
DISCARD_S = 5  # a stop waits no longer, because some disks take milliseconds to remove a file
NO_DEADLINE_S = 1e9  # the copy needs no deadline, because the heartbeat notices a lost rank

Tree = list[tuple[str, int, int, int]]  # the path, the mode, the size and the modification time


def list_tree(source: str) -> Tree:
    """Returns all files and directories below `source`, each directory before its entries.

    It follows symbolic links. Raises OSError for anything that cannot be copied.
    """
    tree: Tree = []
    # the paths at the current depth, each with the device and inode of its ancestors
    level: list[tuple[str, tuple[object, ...]]] = [(source, ())]
    while level:
        directories = []
        statuses = in_parallel(lambda each: os.stat(each[0]), level)
        for (path, ancestors), status in zip(level, statuses):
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
    """Makes and removes the copies of the data. The first rank of each node owns that node's
    copy."""

    def __init__(self, source: str, world: Group, directory: RunDirectory) -> None:
        self.source = os.path.abspath(source)
        self.parent = os.path.join(os.path.dirname(self.source), "")
        self.world = world
        self.directory = directory
        self.place = local_directory()
        self.folder = ""  # the local directory that holds the copy
        self.link = ""
        self.problem = ""
        self.lock = threading.Lock()  # discard() never releases it, which halts the copy

    def fill_in(self, command: list[str]) -> list[str]:
        """Collective. Makes the copies, and returns the command with the path in place of
        {stage}."""
        # Another thread copies, because Ctrl-C cannot interrupt the main thread in native code.
        pool = ThreadPoolExecutor(1)
        path = pool.submit(self._stage).result()
        pool.shutdown()
        return [
            command[0],
            *(PLACEHOLDER.sub(lambda _: path, argument) for argument in command[1:]),
        ]

    def _stage(self) -> str:
        """Collective. Copies the data to each node with space, and returns the path on this
        node."""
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
        outcome = (socket.gethostname(), path, self.problem) if is_owner else None
        nodes = [each for each in world.allgather_object(outcome) if each]
        self._report(text, nodes)
        return next((path for host, path, _ in nodes if host == socket.gethostname()), self.source)

    def _report(self, text: str, nodes: list[tuple[str, str, str]]) -> None:
        """Logs the copy, and warns of nodes without one. Each has a host, a path and a problem."""
        failed = [(host, problem) for host, _, problem in nodes if problem]
        if len(failed) < len(nodes):
            is_memory = self.place and mount_of(self.place)[1] == "tmpfs"
            remark = "; the copy counts as memory of the job" if is_memory else ""
            self.directory.note(f"--stage: {text}{remark}")
        if failed:
            host, problem = failed[0]
            others = f" and {len(failed) - 1} more nodes read" if len(failed) > 1 else " reads"
            self.directory.note(
                f"warning: --stage: {host}{others} {self.source} in place: {problem}"
            )

    def _list(self) -> Tree:
        """Returns the tree of the data, or warns and returns an empty one if it cannot be
        copied."""
        if not os.path.exists(self.source):
            raise LockstepError(f"--stage: '{self.source}' does not exist", "check the path", DATA)
        try:
            return list_tree(self.source)
        except OSError as error:
            self.directory.note(f"warning: --stage: all nodes read {self.source} in place: {error}")
            return []

    def _reserve(self, listing: bytes) -> None:
        """Reserves local space for the listed files, or sets `problem`."""
        if not self.place:
            self.problem = (
                "none of SLURM_TMPDIR, TMPDIR and /tmp is a writable directory on a local disk"
            )
            return
        sizes = c_int64(len(listing)), c_int64(len(os.fsencode(self.parent)))
        on_folder = CFUNCTYPE(None, c_char_p)(self._adopt)
        try:
            call_private("reserve_copies", listing, *sizes, os.fsencode(self.place), on_folder)
        except LockstepError as error:
            self.folder, self.problem = "", error.message

    def _adopt(self, folder: bytes) -> None:
        """Notes the folder of the copy, and starts the process that removes it after this rank.

        The library calls it while the folder is still empty, because a stop can come at any time.
        """
        with self.lock:
            self.folder = os.fsdecode(folder)
        # If the remover cannot start, the next copy on this node removes what is left.
        with contextlib.suppress(OSError):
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
        """Collective. Fills the reserved copies, and returns a line for the log."""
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
        call_private("fill_copies", self.world.context, *arguments, byref(text), byref(failure))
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
        """Blocks forever if discard() has been called. The library calls it during the copy."""
        with self.lock:
            pass

    def _complete(self, tree: Tree) -> None:
        """Gives the copy the empty directories, execute permissions and times of the original.

        An empty directory can be a class, and datasets key their caches by modification times.
        """
        for path, mode, _, modified_ns in reversed(tree):
            copy = f"{self.folder}/{path[len(self.parent) :]}"
            if stat.S_ISDIR(mode):
                os.makedirs(copy, exist_ok=True)
            elif mode & stat.S_IXUSR:
                os.chmod(copy, 0o700)
            os.utime(copy, ns=(modified_ns, modified_ns))

    def _make_link(self) -> str:
        """Links the run's fixed path to the copy or the original, and returns the data's path."""
        target = self.parent if self.problem else self.folder
        if self.place:
            run = hashlib.sha256(os.fsencode(self.directory.path)).hexdigest()[:12]
            link = f"{self.place}/lockstep-stage-{run}"
            new = f"{link}.{os.urandom(4).hex()}"
            with contextlib.suppress(OSError):
                os.symlink(target, new)
                os.replace(new, link)
                target = self.link = link
        return os.path.join(target, os.path.basename(self.source))

    def discard(self) -> None:
        """Halts and removes the copy before an abort. Another thread may call it at any time.

        The remover process is not enough, because with cgroups Slurm kills it with the rank.
        """
        self.lock.acquire()
        with contextlib.suppress(OSError):
            os.remove(self.link)
        with contextlib.suppress(OSError, RuntimeError):
            # After the rename, no process can add files to the copy, or see only some of them.
            doomed = f"{self.folder}-"
            os.rename(self.folder, doomed)
            removal = threading.Thread(target=shutil.rmtree, args=(doomed, True), daemon=True)
            removal.start()
            removal.join(DISCARD_S)

    def remove(self) -> None:
        """Removes the link and the copy. Call it after the script has ended on all ranks."""
        with contextlib.suppress(OSError):
            os.remove(self.link)
        library().lockstep_private_remove_copies()
