"""Provides the microbatches that the trainer asks for, from workers or from this process."""

from __future__ import annotations

import itertools
from typing import Any

from . import _abi
from ._datasets import Datasets, Request
from ._workers import Result, Worker


def request_of(batch: _abi.Batch) -> Request:
    return Request(bool(batch.training), batch.position, batch.epoch, tuple(batch.indices[: batch.size]))


class Loader:
    def __init__(self, datasets: Datasets, workers: int) -> None:
        self.datasets = datasets
        self.workers = [Worker(datasets) for _ in range(workers)]
        self.turns = itertools.cycle(self.workers)
        self.results: dict[Request, Result] = {}
        self.current: dict[Request, Any] = {}  # at most one batch, or its error

    def prefetch(self, request: Request) -> None:
        if self.workers and request not in self.results:
            self.results[request] = next(self.turns).submit(request)

    def wait(self, request: Request) -> None:
        """Reads the microbatch for the next take(), and forgets earlier ones of its split."""
        self.current = {}
        for key in list(self.results):
            if key.training == request.training and key.position < request.position:
                del self.results[key]
        try:
            self.current[request] = self._read(request)
        except BaseException as error:
            self.current[request] = error

    def take(self, request: Request) -> Any:
        """Never returns the same object twice, because loss() may modify it."""
        batch = self.current.pop(request) if request in self.current else self._read(request)
        if isinstance(batch, BaseException):
            raise batch
        return batch

    def _read(self, request: Request) -> Any:
        self.prefetch(request)
        return self.results[request].get() if self.workers else self.datasets.read(request)

    def close(self) -> None:
        self.results.clear()
        for worker in self.workers:
            worker.close()
