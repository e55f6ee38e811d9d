"""The processes that read microbatches, and the threads of the rank that fetch those from them.

Some fabrics forbid fork() once MPI has started. So the rank forks a supervisor before that, which
opens the splits if it has not inherited them, forks the workers, and reports how each one ends. All
of them ignore the stop signals, which batch systems send to every process of a job, and the kernel
kills them when their parent ends.

A worker writes each result to one anonymous memory file, which leaves nothing in /dev/shm. Its
thread copies the result to a reused buffer, and then asks for the next one.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import functools
import gc
import io
import os
import pickle
import signal
import socket
import sys
import warnings
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, BinaryIO

import torch

from ..._base.exhaustion import killed_worker_hint
from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error
from ..staging import HostBuffers, is_plain
from .datasets import Datasets, Request
from .edits import Edits
from .streams import StreamRequest

PR_SET_PDEATHSIG = 1
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
# This signal asks the supervisor to end. No launcher sends it, and by default it ends a process.
END = signal.SIGVTALRM
WORKER_HINT = (
    "if it ran out of memory, lower model.torch.workers; set that to 0 to debug the dataset"
)
ALIGNMENT = 64  # as in PyTorch's allocator, because alignment affects the rounding of kernels
WORD = 8  # bytes that hold a size or an offset


def is_packed(item: Any) -> bool:
    """Returns whether the item is a tensor whose elements fill a range of memory, in any order of
    axes."""
    if (
        not is_plain(item)
        or item.numel() == 0
        or item.requires_grad
        or item.is_quantized
        or item.is_conj()
    ):
        return False
    return bool(
        item.permute(sorted(range(item.ndim), key=item.stride, reverse=True)).is_contiguous()
    )


def write_result(value: Any, file: BinaryIO) -> int:
    """Writes the elements of packed tensors, a pickle that refers to them, and its offset. Returns
    the size."""

    class Pickler(pickle.Pickler):
        """Refers to a packed tensor by its offset in the file."""

        def persistent_id(self, item: Any) -> Any:
            if not is_packed(item):
                return None
            offset = file.seek(-file.tell() % ALIGNMENT, os.SEEK_CUR)
            file.write((ctypes.c_char * item.nbytes).from_address(item.data_ptr()))
            return offset, item.dtype, item.shape, item.stride()

    file.seek(0)
    structure = io.BytesIO()
    Pickler(structure).dump(value)
    file.write(structure.getvalue() + file.tell().to_bytes(WORD, "little"))
    file.flush()
    return file.tell()


class Unpickler(pickle.Unpickler):
    """Reads the pickle of write_result(), whose tensors become views of `memory`."""

    def __init__(self, memory: ctypes.Array[ctypes.c_char], structure: memoryview) -> None:
        super().__init__(io.BytesIO(structure))
        self.memory = memory

    def persistent_load(self, reference: Any) -> torch.Tensor:
        offset, dtype, shape, strides = reference
        return torch.frombuffer(
            self.memory, dtype=dtype, count=shape.numel(), offset=offset
        ).as_strided(shape, strides)


def read_result(descriptor: int, size: int, buffers: HostBuffers) -> Any:
    """Loads what write_result() has written. Its tensors are views of one leased buffer."""
    memory = buffers.lease(size)
    data = memoryview(memory)[:size]
    done = 0
    while done < size:  # one call reads at most 2 GiB
        done += os.preadv(descriptor, [data[done:]], done)
    return Unpickler(memory, data[int.from_bytes(data[-WORD:], "little") :]).load()


class Worker:
    """Both ends of one worker. A reply is the size of the result, or -1 minus the wait status and
    then the PID."""

    def __init__(self) -> None:
        self.channel, self.theirs = socket.socketpair()
        # This calls the C library, because conda's Python lacks os.memfd_create.
        self.file = ctypes.CDLL(None).memfd_create(b"microbatch", 0)
        self.ending = ""
        self.hint = WORKER_HINT
        # The thread starts at the first request, which is after the fork.
        self.thread = ThreadPoolExecutor(1, "microbatches")

    def submit(self, request: Request | StreamRequest | Edits, buffers: HostBuffers) -> Future[Any]:
        return self.thread.submit(self._fetch, request, buffers)

    def _fetch(self, request: Request | StreamRequest | Edits, buffers: HostBuffers) -> Any:
        """Sends a request to the worker, and returns its result. Raises if the worker has ended."""
        reply = b""
        if not self.ending:
            with contextlib.suppress(ConnectionError):
                self.channel.sendall(pickle.dumps(request))
            with contextlib.suppress(ConnectionError):
                reply = self.channel.recv(WORD, socket.MSG_WAITALL)
        size = int.from_bytes(reply, "little", signed=True)
        if size <= 0:
            if not self.ending:
                self._note_end(size)
            raise LockstepError(f"a data worker {self.ending}", self.hint, DATA)
        value = read_result(self.file, size, buffers)
        if isinstance(value, LockstepError):
            raise value
        return value

    def _note_end(self, reply: int) -> None:
        """Records how the worker has ended, and a hint if it was killed. `reply` is 0 if
        unknown."""
        self.ending = ending_of(-1 - reply) if reply else "has ended"
        if reply and os.waitstatus_to_exitcode(-1 - reply) == -signal.SIGKILL:
            process = int.from_bytes(self.channel.recv(WORD, socket.MSG_WAITALL), "little")
            self.hint = (
                f"{killed_worker_hint(process)}. The setting for their number is "
                "model.torch.workers"
            )

    def reply(self, number: int) -> None:
        self.theirs.sendall(number.to_bytes(WORD, "little", signed=True))

    def serve(self, datasets: Datasets) -> None:
        """Answers requests in the worker process until it is killed."""
        requests = self.theirs.makefile("rb")
        file = open(self.file, "wb")
        while True:
            request = pickle.load(requests)
            try:
                result = (
                    request.apply(datasets)
                    if isinstance(request, Edits)
                    else datasets.read(request)
                )
                size = write_result(result, file)
            except BaseException as error:
                size = write_result(as_error(error, DATA), file)
            self.reply(size)


class Supervisor:
    """The process that forks the workers, and the rank's handle to it."""

    def __init__(self, datasets: Datasets, count: int) -> None:
        """Forks the supervisor. Call it before reading a sample, or the workers would share the
        handles that a dataset opens lazily."""
        self.workers = [Worker() for _ in range(count)]
        self.started = False
        self.channel, theirs = socket.socketpair()
        self.process = fork(lambda: self._supervise(datasets, theirs))
        for end in theirs, *(each.theirs for each in self.workers):
            end.close()

    def start(self, facts: dict[str, Any]) -> None:
        self.started = True
        with contextlib.suppress(ConnectionError):
            self.channel.sendall(pickle.dumps(facts))

    def wait(self) -> None:
        """Blocks until the splits are open, and raises the error if that failed."""
        try:
            with self.channel.makefile("rb") as replies:
                failure = pickle.load(replies)
        except (EOFError, ConnectionError):
            _, status = os.waitpid(self.process, 0)
            self.process = 0
            failure = LockstepError(
                f"a data worker {ending_of(status)} while it opened the dataset", WORKER_HINT, DATA
            )
        if failure:
            raise failure

    def _supervise(self, datasets: Datasets, channel: socket.socket) -> None:
        """In the supervisor process, opens the splits, forks the workers and reports their ends."""
        os.chdir(datasets.script.directory)
        try:
            datasets.follow(pickle.load(channel.makefile("rb")))
        except BaseException as error:
            channel.sendall(pickle.dumps(as_error(error, DATA)))
            return
        running = {fork(functools.partial(each.serve, datasets)): each for each in self.workers}

        def end_workers(*_: object) -> None:
            for process in running:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)

        signal.signal(END, end_workers)
        channel.sendall(pickle.dumps(None))
        while running:
            process, status = os.wait()
            if worker := running.pop(process, None):
                with contextlib.suppress(ConnectionError):
                    worker.reply(-1 - status)
                    worker.reply(process)

    def close(self) -> None:
        for worker in self.workers:
            # Closing would not suffice, because children of the worker may hold the other end.
            worker.channel.shutdown(socket.SHUT_RDWR)
            worker.thread.shutdown(cancel_futures=True)
        if process := self.process:
            self.process = 0
            with contextlib.suppress(ProcessLookupError, ChildProcessError):
                os.kill(process, END)
                os.waitpid(process, 0)


def ending_of(status: int) -> str:
    code = os.waitstatus_to_exitcode(status)
    return f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"


def file_offsets() -> dict[int, int]:
    """Returns the offsets of the regular files that are open for reading, by descriptor."""
    return {
        descriptor: os.lseek(descriptor, 0, os.SEEK_CUR)
        for descriptor in map(int, os.listdir("/proc/self/fd"))
        if os.path.isfile(f"/proc/self/fd/{descriptor}")
        and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
    }


def reopen_files(offsets: dict[int, int]) -> None:
    """Gives this process its own offsets in these files.

    Forked processes share offsets, so a dataset that seeks in an open file would read wrong
    samples.
    """
    for descriptor, offset in offsets.items():
        with (
            contextlib.suppress(OSError),
            open(f"/proc/self/fd/{descriptor}", "rb", buffering=0) as file,
        ):
            file.seek(offset)
            os.dup2(file.fileno(), descriptor)


def fork(work: Callable[[], None]) -> int:
    """Runs `work` in a child that ignores stop signals and dies with its parent. Returns its
    PID."""
    parent = os.getpid()
    offsets = file_offsets()
    sys.stdout.flush()
    # The child must not collect its parent's garbage: CUDA aborts if it frees an event there.
    was_collecting = gc.isenabled()
    if was_collecting:  # otherwise the line sampler may be about to enable it again
        gc.disable()
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # about PyTorch's idle threads
            if process := os.fork():
                return process
        gc.freeze()
    finally:
        if was_collecting:
            gc.enable()
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
        torch.set_num_threads(1)
        reopen_files(offsets)
        if os.getppid() == parent:
            work()
    finally:
        os._exit(1)
