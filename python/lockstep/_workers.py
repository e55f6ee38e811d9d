"""A process that reads microbatches, and the thread of the rank that fetches them from it.

The process is forked once, before MPI starts. It ignores the stop signals, which batch systems send to every process
of a job, and the kernel kills it when its rank ends. It writes each result to one anonymous memory file, which leaves
nothing in /dev/shm. The thread copies the result to a reused buffer, and then asks for the next one.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import io
import os
import pickle
import signal
import socket
import sys
import warnings
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, BinaryIO, NoReturn

import torch

from ._datasets import Datasets, Request
from ._library import DATA, LockstepError
from ._messages import as_error
from ._staging import HostBuffers, is_plain

PR_SET_PDEATHSIG = 1
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
ALIGNMENT = 64  # that of PyTorch's allocator: kernels round differently on other addresses
WORD = 8  # bytes that hold a size or an offset


def is_packed(item: Any) -> bool:
    """Whether it is a tensor whose elements fill a range of memory, in any order of axes, such as channels_last."""
    if not is_plain(item) or item.numel() == 0 or item.requires_grad or item.is_quantized or item.is_conj():
        return False
    return bool(item.permute(sorted(range(item.ndim), key=item.stride, reverse=True)).is_contiguous())


def write_result(value: Any, file: BinaryIO) -> int:
    """Writes the elements of packed tensors, a pickle that refers to them, and its offset. Returns the size."""

    class Pickler(pickle.Pickler):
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
    def __init__(self, memory: ctypes.Array[ctypes.c_char], structure: memoryview) -> None:
        super().__init__(io.BytesIO(structure))
        self.memory = memory

    def persistent_load(self, reference: Any) -> torch.Tensor:
        offset, dtype, shape, strides = reference
        return torch.frombuffer(self.memory, dtype=dtype, count=shape.numel(), offset=offset).as_strided(shape, strides)


def read_result(descriptor: int, size: int, buffers: HostBuffers) -> Any:
    """The tensors of the result are views of one buffer."""
    memory = buffers.lease(size)
    data, done = memoryview(memory)[:size], 0
    while done < size:  # one call reads at most 2 GiB
        done += os.preadv(descriptor, [data[done:]], done)
    return Unpickler(memory, data[int.from_bytes(data[-WORD:], "little") :]).load()


class Worker:
    def __init__(self, datasets: Datasets) -> None:
        self.channel, theirs = socket.socketpair()
        self.file = ctypes.CDLL(None).memfd_create(b"microbatch", 0)  # conda's Python lacks os.memfd_create
        self.ending = ""
        rank, offsets = os.getpid(), file_offsets()
        sys.stdout.flush()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", DeprecationWarning)  # about PyTorch's idle threads
            self.process = os.fork()
        if self.process == 0:
            serve(datasets, theirs, self.file, rank, offsets)
        theirs.close()
        self.thread = ThreadPoolExecutor(1, "microbatches")  # starts with the first request, after all forks

    def submit(self, request: Request, buffers: HostBuffers) -> Future[Any]:
        return self.thread.submit(self._fetch, request, buffers)

    def _fetch(self, request: Request, buffers: HostBuffers) -> Any:
        try:
            self.channel.sendall(pickle.dumps(request))
            size = self.channel.recv(WORD, socket.MSG_WAITALL)
        except ConnectionError:
            size = b""
        if len(size) < WORD:
            hint = "if it ran out of memory, lower model.torch.workers; set that to 0 to debug the dataset"
            raise LockstepError(f"a data worker {self._reap()}", hint, DATA)
        value = read_result(self.file, int.from_bytes(size, "little"), buffers)
        if isinstance(value, LockstepError):
            raise value
        return value

    def _reap(self) -> str:
        """Blocks until the process has ended, and returns how."""
        if not self.ending:
            code = os.waitstatus_to_exitcode(os.waitpid(self.process, 0)[1])
            self.ending = f"was killed by {signal.Signals(-code).name}" if code < 0 else f"exited with code {code}"
        return self.ending

    def close(self) -> None:
        if not self.ending:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.process, signal.SIGKILL)
        self.channel.shutdown(socket.SHUT_RDWR)  # children of the worker may still hold the other end
        self.thread.shutdown(cancel_futures=True)
        self._reap()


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


def serve(datasets: Datasets, channel: socket.socket, descriptor: int, rank: int, offsets: dict[int, int]) -> NoReturn:
    try:
        for number in STOP_SIGNALS:
            signal.signal(number, signal.SIG_IGN)
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL))
        torch.set_num_threads(1)
        reopen_files(offsets)
        os.chdir(datasets.script.directory)
        requests, file = channel.makefile("rb"), open(descriptor, "wb")
        while os.getppid() == rank:
            request = pickle.load(requests)
            try:
                size = write_result(datasets.read(request), file)
            except BaseException as error:
                size = write_result(as_error(error, DATA), file)
            channel.sendall(size.to_bytes(WORD, "little"))
    finally:
        os._exit(1)
