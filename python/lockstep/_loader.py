"""Provides the microbatches that the trainer asks for, from workers or from this process."""

from __future__ import annotations

import itertools
from concurrent.futures import Future
from typing import Any

from . import _abi
from ._datasets import Datasets, Request
from ._staging import HostBuffers
from ._workers import Worker


def request_of(batch: _abi.Batch) -> Request:
    return Request(bool(batch.training), batch.position, batch.epoch, tuple(batch.indices[: batch.size]))


class Loader:
    def __init__(self, datasets: Datasets, workers: int) -> None:
        self.datasets = datasets
        self.workers = [Worker(datasets) for _ in range(workers)]
        self.turns = itertools.cycle(self.workers)
        self.buffers = HostBuffers()  # replaced by pinned ones when the device is known
        self.results: dict[Request, Future[Any]] = {}

    def prefetch(self, request: Request) -> None:
        if self.workers and request not in self.results:
            self.results[request] = next(self.turns).submit(request, self.buffers)

    def wait(self, request: Request) -> None:
        """Reads the microbatch for the next take(), and forgets earlier ones of its split."""
        for key in list(self.results):
            if key.training == request.training and key.position < request.position:
                self.results.pop(key).cancel()
        self._result(request).exception()

    def peek(self, request: Request) -> Any:
        """The object that take() will return. The caller must not modify it."""
        return self._result(request).result()

    def take(self, request: Request) -> Any:
        """Never returns the same object twice, because loss() may modify it."""
        result = self._result(request)
        del self.results[request]
        return result.result()

    def size(self, request: Request) -> int | None:
        """The number of samples in a microbatch that has been read, if that is not always what the trainer asks for."""
        return None

    def _result(self, request: Request) -> Future[Any]:
        self.prefetch(request)
        if request not in self.results:
            # Not on another thread: the dataset and the model share the global random number generators.
            result = self.results[request] = Future()
            try:
                result.set_result(self.datasets.read(request))
            except BaseException as error:
                result.set_exception(error)
        return self.results[request]

    def close(self) -> None:
        self.results.clear()
        for worker in self.workers:
            worker.close()
