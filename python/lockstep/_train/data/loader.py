"""Provides the microbatches that the trainer asks for, from workers or from this process."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator
from concurrent.futures import Future
from typing import Any

from torch import nn

from ..._base import abi
from ..._base.library import LockstepError
from ..._base.messages import warn
from ..staging import HostBuffers
from .datasets import Datasets, Request
from .edits import Edits, EditWatch
from .samplers import Order, share
from .streams import StreamRequest
from .workers import Worker

# Consecutive batches of a batch sampler are this many positions apart, so their seeds differ.
BATCH_STRIDE = 2**32


def request_of(batch: abi.Batch) -> Request:
    return Request(
        bool(batch.training), batch.position, batch.epoch, tuple(batch.indices[: batch.size])
    )


class Loader:
    """Prefetches and holds microbatches. With a sampler or a stream, the indices of a training
    request are unused."""

    def __init__(self, datasets: Datasets, workers: list[Worker]) -> None:
        self.datasets = datasets
        self.workers = workers
        self.turns = itertools.cycle(self.workers)
        self.buffers = HostBuffers()  # replaced by pinned ones when the device is known
        self.results: dict[Request, Future[Any]] = {}
        self.microbatches = 1  # per step, over all ranks
        self.own_microbatches = 1  # the most that this rank runs in a step
        self.run = ""  # the run directory
        self.keeps_edits = False  # this rank stores them on its disk
        self.edits = EditWatch(datasets)
        self.least_samples = 1  # the minimum per microbatch when a partial batch is divided
        self.started = False  # earlier training requests are for trial passes

    def start(self) -> None:
        """Ends the trial passes."""
        if not self.started and (self.datasets.order or self.datasets.lanes):
            for key in list(self.results):
                self.results.pop(key).cancel()
            if self.workers and self.datasets.lanes:
                self.datasets.used[True].dataset.cursor.rewind()  # frees its shuffle buffer
        self.started = True

    @contextlib.contextmanager
    def following_edits(
        self, hook: str, step: int, model: nn.Module, saves: bool
    ) -> Iterator[None]:
        """Repeats in the workers what a hook inside the block changes in the datasets.

        With `saves`, the changes are also stored in the run directory under `step`.
        """
        with self.edits.watching(hook) as change:
            yield
        if change.obstacle:
            self._report_obstacle(f"{hook} {change.obstacle}")
            self._forget_results()
        attributes = (*vars(model).values(), *model.children())
        if any(each is own for each in change.assigned for own in attributes):
            problem = (
                f"{hook} gives a dataset an object of the model, but after a resume it has a copy"
            )
            warn(f"{problem}: assign it in every epoch, or in setup()")
        self.adopt(change.edits)
        if change.edits.values and saves and self.keeps_edits:
            self.edits.save(self.run, step)

    def _report_obstacle(self, problem: str) -> None:
        """Warns of a change to a dataset that cannot be repeated. Raises instead if a new run has
        workers, which would miss the change."""
        remedy = "assign a plain value to an attribute"
        if not self.workers:
            warn(f"{problem}, so a resume is not exact: {remedy}")
            return
        problem += ", which the workers cannot repeat"
        remedy += ", or set model.torch.workers=0"
        if not self.datasets.script.record:  # an existing run continues as it began
            raise LockstepError(problem, remedy)
        warn(f"{problem}: {remedy}")

    def adopt(self, edits: Edits) -> None:
        """Passes edits of the datasets to the workers, and discards what was read ahead without
        them."""
        if edits.values:
            self._forget_results()
            for pending in [worker.submit(edits, self.buffers) for worker in self.workers]:
                pending.result()

    def _forget_results(self) -> None:
        """Discards the prefetched microbatches, except those of a stream, which cannot be read
        again."""
        used = self.datasets.used
        for key in [each for each in self.results if not used[each.training].streamed]:
            self.results.pop(key).cancel()

    def select_set(self, number: int) -> None:
        """Switches to another evaluation set, and discards the microbatches of the previous one."""
        for key in [each for each in self.results if not each.training]:
            self.results.pop(key).cancel()
        self.datasets.select_set(number)

    def _resolve(self, request: Request) -> tuple[Request | StreamRequest, int | None]:
        """Returns the request that selects the actual samples, and the result of size() for it."""
        order = self.datasets.order
        size = len(request.indices)
        if not request.training:
            return request._replace(evaluation_set=self.datasets.script.task.evaluation_set), None
        if not (order or self.datasets.lanes):
            return request, None
        if order is None and self.started:
            global_batch, window = size * self.microbatches, size * self.own_microbatches
            return StreamRequest(request.position, size, global_batch, window, self.run), None
        if order is None or not (self.started or order.batched):
            first = order.first_indices() if order else range(request.position + size)
            indices = (
                first[each % len(first)]
                for each in range(request.position, request.position + size)
            )
            return request._replace(epoch=0, indices=tuple(indices)), None
        return self._from_sampler(request, order)

    def _from_sampler(self, request: Request, order: Order) -> tuple[Request, int | None]:
        """Like _resolve(), for a request that takes its share of the sampler's batch."""
        size = len(request.indices)
        if self.started:
            step, microbatch = divmod(request.position // size, self.microbatches)
            epoch, batch = order.batch(step, size * self.microbatches)
        else:
            step, microbatch = request.position // size, 0
            epoch, batch = 0, order.first_batch(step)
        used = self.microbatches
        has_minimum = order.batched and self.least_samples > 1
        if has_minimum and len(batch) < self.least_samples * used <= len(order.first[0]):
            # A partial batch fills fewer microbatches, so that each has the minimum size.
            used = max(len(batch) // self.least_samples, 1)
        empty = range(len(batch), len(batch))
        offsets = share(len(batch), microbatch, used) if microbatch < used else empty
        # An empty microbatch gets two filler samples, because batch norm rejects a single one.
        own = batch[offsets.start : offsets.stop] or batch[:2]
        resolved = request._replace(epoch=epoch, indices=tuple(own))
        if order.batched:
            return resolved._replace(position=step * BATCH_STRIDE + offsets.start), len(offsets)
        return resolved, None

    def _worker_for(self, request: Request | StreamRequest) -> Worker | None:
        """Returns the worker that reads a request, or None if this process reads it.

        A stream stays with one worker, because each reader has to read all its earlier samples.
        """
        if not self.workers:
            return None
        if isinstance(request, StreamRequest):
            turn = request.position // request.global_batch % self.datasets.grid[1]
            return self.workers[turn % len(self.workers)]
        if self.datasets.used[request.training].streamed:
            # This process has already read the first training samples, for the trial passes.
            return None if request.training else self.workers[-1]
        return next(self.turns)

    def prefetch(self, request: Request) -> None:
        if self.workers and request not in self.results:
            resolved, _ = self._resolve(request)
            if worker := self._worker_for(resolved):
                self.results[request] = worker.submit(resolved, self.buffers)

    def wait(self, request: Request) -> None:
        """Reads the microbatch for the next take(), and forgets earlier ones of its split."""
        for key in list(self.results):
            if key.training == request.training and key.position < request.position:
                self.results.pop(key).cancel()
        if request.training and self.datasets.order:
            self.datasets.order.forget_before(
                request.position // (len(request.indices) * self.microbatches)
            )
        self._result(request).exception()

    def peek(self, request: Request) -> Any:
        """Returns the batch that take() will return. The caller must not modify it."""
        return self._result(request).result()

    def take(self, request: Request) -> Any:
        """Removes and returns a microbatch. No object is returned twice, because loss() may modify
        it."""
        result = self._result(request)
        del self.results[request]
        return result.result()

    def size(self, request: Request) -> int | None:
        """Returns the number of samples in a microbatch of a batch sampler, or else None.

        0 means that it holds only filler samples, which must not count.
        """
        order = self.datasets.order
        return self._resolve(request)[1] if order and order.batched else None

    def global_batch(self, step: int | None = None) -> int:
        """Returns the size of the batch sampler's batch in `step`, by default its usual size.
        Returns 0 if there is no batch sampler."""
        if not (order := self.datasets.order):
            return 0
        return (
            order.sizes.get(step, order.usual) if self.started and step is not None else order.usual
        )

    def _result(self, request: Request) -> Future[Any]:
        """Returns the future of a microbatch, and reads it at once unless a worker does."""
        self.prefetch(request)
        if request not in self.results:
            # This must not use another thread, because the dataset and the model share the global
            # random number generators.
            result = self.results[request] = Future()
            script = self.datasets.script
            try:
                with script.setting_up() if script.moved else contextlib.nullcontext():
                    result.set_result(self.datasets.read(self._resolve(request)[0]))
            except BaseException as error:
                result.set_exception(error)
        return self.results[request]
