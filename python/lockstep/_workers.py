"""A process that reads microbatches.

It is forked once, before MPI starts. It ignores the stop signals, which batch systems send to every process of a
job, and the kernel kills it when its rank ends. Each result travels in an anonymous memory file, so the worker never
waits for the rank, and nothing is left in /dev/shm.
"""

from __future__ import annotations

import collections
import contextlib
import ctypes
import fcntl
import io
import mmap
import os
import pickle
import signal
import socket
import sys
import warnings
from typing import Any, BinaryIO, NoReturn

import torch

from ._datasets import Datasets, Request
from ._library import DATA, LockstepError
from ._messages import as_error

PR_SET_PDEATHSIG = 1
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
ALIGNMENT = 64  # that of PyTorch's allocator: kernels round differently on other addresses
TRAILER = 8  # bytes that hold the offset of the pickle


def write_result(value: Any, file: BinaryIO) -> None:
    """Writes the elements of dense tensors, then a pickle that refers to them."""

    class Pickler(pickle.Pickler):
        def persistent_id(self, item: Any) -> Any:
            if type(item) is not torch.Tensor or item.layout != torch.strided or not item.is_cpu or item.is_nested:
                return None
            if (
                item.numel() == 0
                or item.requires_grad
                or item.is_quantized
                or item.is_conj()
                or not item.is_contiguous()
            ):
                return None
            offset = file.seek(-file.tell() % ALIGNMENT, os.SEEK_CUR)
            file.write((ctypes.c_char * item.nbytes).from_address(item.data_ptr()))
            return offset, item.dtype, item.shape

    structure = io.BytesIO()
    Pickler(structure).dump(value)
    file.write(structure.getvalue() + file.tell().to_bytes(TRAILER, "little"))
    file.flush()


class Result:
    """A microbatch that a worker will deliver."""

    def __init__(self, worker: Worker) -> None:
        self.worker, self.descriptor = worker, -1

    def __del__(self) -> None:
        if self.descriptor >= 0:
            os.close(self.descriptor)

    def get(self) -> Any:
        """Blocks. Each call returns its own copy-on-write tensors."""
        while self.descriptor < 0:
            self.worker.receive()
        memory = mmap.mmap(self.descriptor, 0, access=mmap.ACCESS_COPY)

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, reference: Any) -> torch.Tensor:
                offset, dtype, shape = reference
                return torch.frombuffer(memory, dtype=dtype, count=shape.numel(), offset=offset).view(shape)

        value = Unpickler(io.BytesIO(memory[int.from_bytes(memory[-TRAILER:], "little") :])).load()
        if isinstance(value, LockstepError):
            raise value
        return value


class Worker:
    def __init__(self, datasets: Datasets) -> None:
        self.channel, theirs = socket.socketpair()
        self.pending: collections.deque[Result] = collections.deque()
        self.ending = ""
        rank, offsets = os.getpid(), file_offsets()
        sys.stdout.flush()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # about PyTorch's idle threads
            self.process = os.fork()
        if self.process == 0:
            serve(datasets, theirs, rank, offsets)
        theirs.close()

    def submit(self, request: Request) -> Result:
        if len(self.pending) > 32:  # unread replies must not fill the socket
            self.receive()
        try:
            self.channel.sendall(pickle.dumps(request))
        except ConnectionError:
            self._report_exit()
        self.pending.append(Result(self))
        return self.pending[-1]

    def receive(self) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self.channel, 1, 1)
        except ConnectionError:
            data = b""
        if not data:
            self._report_exit()
        if not descriptors:
            raise LockstepError("too many open files to receive a microbatch", "do not keep batches alive", DATA)
        self.pending.popleft().descriptor = descriptors[0]

    def _report_exit(self) -> NoReturn:
        if not self.ending:
            code = os.waitstatus_to_exitcode(os.waitpid(self.process, 0)[1])
            self.ending = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
        hint = "if it ran out of memory, lower model.torch.workers; set that to 0 to debug the dataset"
        raise LockstepError(f"a data worker {self.ending}", hint, DATA)

    def close(self) -> None:
        if not self.ending:
            self.ending = "was closed"
            os.kill(self.process, signal.SIGKILL)
            os.waitpid(self.process, 0)


def file_offsets() -> dict[int, int]:
    """Of the regular files that are open for reading, by descriptor."""
    return {
        descriptor: os.lseek(descriptor, 0, os.SEEK_CUR)
        for descriptor in map(int, os.listdir("/proc/self/fd"))
        if os.path.isfile(f"/proc/self/fd/{descriptor}")
        and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
    }


def reopen_files(offsets: dict[int, int]) -> None:
    """Forked processes share file offsets, so a dataset that seeks in an open file would read wrong samples."""
    for descriptor, offset in offsets.items():
        with contextlib.suppress(OSError), open(f"/proc/self/fd/{descriptor}", "rb", buffering=0) as file:
            file.seek(offset)
            os.dup2(file.fileno(), descriptor)


def serve(datasets: Datasets, channel: socket.socket, rank: int, offsets: dict[int, int]) -> NoReturn:
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        libc = ctypes.CDLL(None)
        libc.prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
        torch.set_num_threads(1)
        reopen_files(offsets)
        os.chdir(datasets.script.directory)
        requests = channel.makefile("rb")
        while os.getppid() == rank:
            request = pickle.load(requests)
            with open(libc.memfd_create(b"microbatch", 0), "wb") as file:  # conda's Python lacks os.memfd_create
                try:
                    write_result(datasets.read(request), file)
                except BaseException as error:
                    write_result(as_error(error, DATA), file)
                socket.send_fds(channel, [b"\0"], [file.fileno()])
    finally:
        os._exit(1)
