"""Warns when the ranks train alone, or when their replicas drift apart.

Before steps 2, 3, 5, 9 and so on of the newest model, each rank samples its weights, and later
compares them with the first rank's through the store. It adds no collective, so it cannot deadlock.
"""

from __future__ import annotations

import collections
import contextlib
import json
import weakref
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from ..._base import job, torch_private
from ..._base.drift import comparable, drift, drift_warning, fingerprints, next_check, tolerance_of
from ..._base.messages import listing, training_step
from ..._base.search import parameters_in
from ..._base.relaxed.registry import rules
from ..._base.stepping import parameters_of
from ..distributed import ddp
from ..distributed.groups import Count, Groups
from ..distributed.rendezvous import Store, peek
from ..observers import Observer
from ..run_directory import RunDirectory
from .averaging import Averaging

LONGEST_INTERVAL = 512  # steps
KEPT_SAMPLES = 32  # bounds the memory of a rank whose first rank publishes none
ALONE_AFTER = 4  # steps; a power of 2
ALONE = "each of the {} ranks trains alone: they made no collective call in steps {} and {}"
UNEQUAL_INPUT = (
    "unless that is intended, look for a learning rate, a checkpoint or a change to the weights "
    "that only some ranks get"
)
UNWRAPPED = "unless the ranks hold different parts of a model, wrap it in DistributedDataParallel"
COPY_CHECKPOINTS = "; --checkpoints DIR copies the latest checkpoint to the hosts that lack it"
ADD_WRAPPER = (
    "wrap the model in DistributedDataParallel, or choose a distributed strategy in your framework"
)
CALL_WRAPPER = (
    "call the DistributedDataParallel wrapper instead of its .module, and not always under "
    "no_sync()"
)


class Sample(NamedTuple):
    """The fingerprint of each parameter of one model, at one step."""

    first_rank: int
    step: int
    key: str  # names the model and the step in the same way on all ranks
    wrapped: bool  # the parameters are those of DistributedDataParallel, so all must be equal
    layout: object  # samples are comparable if this is equal
    values: dict[str, torch.Tensor]  # on the host, by parameter
    tolerance: float
    may_average: bool  # the script may use local SGD


def _leaves_to_script(model: DistributedDataParallel) -> bool:
    """Returns whether DDP leaves the gradients to the script, under no_sync() or with its own
    hook."""
    return not model.require_forward_param_sync or bool(torch_private.ddp_comm_hooks(model))


class Drift(Observer):
    """Takes samples on the main thread, and compares them on a supervising thread."""

    def __init__(self, groups: Groups, directory: RunDirectory) -> None:
        self.groups = groups
        self.directory = directory
        self.rank = groups.world.place.rank
        self.models: list[weakref.ref[DistributedDataParallel]] = []  # filled by ddp.py
        self.samples: collections.deque[Sample] = collections.deque(maxlen=KEPT_SAMPLES)
        self.published: collections.deque[str] = collections.deque()
        self.due = 1  # the step of the next sample
        # The number of models, and this rank's steps before the newest. join() makes them uneven.
        self.created = self.origin = 0
        self.enabled = len(groups.everyone) > 1
        self.first_count = 0  # collectives after step 1
        self.averaging = Averaging(groups, directory)
        groups.notice_messages()

    def _may_average(self) -> bool:
        """Returns whether the script may average its weights itself, as local SGD does."""
        if models := ddp.alive(self.models):
            return any(map(_leaves_to_script, models))
        return not self.models and (dist.is_initialized() or job.current() is not None)

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        if self.created != len(self.models):
            self.created, self.origin, self.due = len(self.models), completed, completed + 1
        self.averaging.update(may_wait=completed >= self.due)
        self.enabled = self.enabled and not self.averaging.seen
        if completed < self.due or not self.enabled:
            return
        # Under a synchronisation rule, the replicas are equal only after an outer step.
        if any(each.steps_in_period for each in rules()):
            return
        self.due = self.origin + next_check(completed - self.origin, LONGEST_INTERVAL)
        if completed <= ALONE_AFTER and not any(each.steps for each in rules()):
            self._check_alone(completed)
        if self.enabled and not self.groups.own_loop:
            # DistributedOptimizer, the sign of an own loop, compares its replicas itself.
            with contextlib.suppress(RuntimeError):
                # A wrapper may have released the storage of a parameter.
                self._sample(completed, optimizer)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        compares = self.enabled and not self.groups.own_loop
        if (compares and self._may_average()) or self.averaging.suspicions:
            self.averaging.watch(optimizer)

    def finish(self, stopped: bool) -> None:
        """Turns remaining suspicions into warnings, unless a stop has cut the run short."""
        self.averaging.update(may_wait=True)
        if not stopped:
            self.averaging.warn()

    def _check_alone(self, completed: int) -> None:
        """Warns if this rank has made no collective call between its first steps."""
        if completed == 1:
            self.first_count = self.groups.collectives()
        if completed < ALONE_AFTER or self.groups.collectives() != self.first_count:
            return
        if not self.groups.counts_all() or self.groups.has_messages:
            return
        self.enabled = False
        if self.rank == 0:
            last = training_step(ALONE_AFTER)
            problem = ALONE.format(len(self.groups.everyone), last - 1, last)
            remedy = CALL_WRAPPER if self.models else ADD_WRAPPER
            self.averaging.report(f"{problem}; {remedy}", self._may_average())

    def _sample(self, completed: int, optimizer: Optimizer) -> None:
        """Samples the weights of each DDP model, or else those of the optimizer."""
        counts = self.groups.counts()
        models = ddp.alive(self.models)
        for model in models:
            group = torch_private.group_names().get(model.process_group)
            count = counts.get(f"process group {group}")
            if count is not None and self.groups.has_torch_ranks():
                ignored, everything = model.parameters_to_ignore, parameters_in(model.module)
                named = {name: each for name, each in everything.items() if name not in ignored}
                index = self.models.index(weakref.ref(model))  # a rank may have dropped others
                key = f"{index}/{self.created}/{completed - self.origin}"
                # After join(), equal steps are different places. These counts then differ too.
                calls = count.collectives + getattr(ddp.hooks.get(model), "calls", 0)
                self._keep(named, completed, key, Count(count.members, calls))
        parameters = parameters_of(optimizer)
        # The shards of FSDP1 and DeepSpeed are flat, and differ between ranks by design.
        has_shapes = any(each.ndim > 1 for each in parameters)
        if not models and has_shapes and not self.groups.has_messages:
            named = {str(i): each for i, each in enumerate(parameters) if each.requires_grad}
            count = Count(self.groups.everyone, self.groups.collectives())
            self._keep(named, completed, "", count)

    def _keep(self, parameters: dict[str, Any], step: int, key: str, count: Count) -> None:
        """Queues a sample for the first of the ranks that share `count`. Only DDP has a `key`."""
        dense = comparable(parameters).items()
        plain = {name: e for name, e in dense if e.is_floating_point() or e.is_complex()}
        # Without DDP, the warning says that all parameters differ, so all must be sampled.
        is_enough = key or len(plain) == len(parameters)
        if plain and is_enough:
            sample = Sample(
                first_rank=min(count.members),
                step=step,
                key=key or str(step),
                wrapped=bool(key),
                layout=[count.collectives, [list(each.shape) for each in plain.values()]],
                values=fingerprints(plain),
                tolerance=max(map(tolerance_of, plain.values())),
                may_average=self._may_average(),
            )
            self.samples.append(sample)

    def poll(self, store: Store) -> None:
        """Publishes the samples of a first rank, and compares those of the other ranks with
        them."""
        samples = [self.samples.popleft() for _ in range(len(self.samples))]
        samples.sort(key=lambda each: each.step)  # one that was put back may follow newer ones
        keys = [f"weights/{each.first_rank}/{each.key}" for each in samples]
        others = [key for key, sample in zip(keys, samples) if sample.first_rank != self.rank]
        # The newest key is read first, so that no earlier step is missed if a later one is found.
        found = {key: peek(store, key) for key in reversed(others)}
        for key, sample in zip(keys, samples):
            if sample.first_rank == self.rank:
                values = [each.tolist() for each in sample.values.values()]
                store.set(key, json.dumps([sample.layout, values]))
                self.published.append(key)
                if len(self.published) > 2 * KEPT_SAMPLES:
                    store.delete_key(self.published.popleft())
            elif (theirs := found[key]) is None:
                self.samples.append(sample)
            elif self.enabled:
                self._report(store, self._compare(sample, *theirs), sample.may_average)
        if job.hosts and self.rank == 0 and (problem := peek(store, "drift")):
            store.delete_key("drift")
            self.averaging.report(problem, may_average=False)

    def _report(self, store: Store, problem: str, may_average: bool) -> None:
        """Prints the job's first problem. Without an MPI launcher, the first host needs a copy."""
        if problem and store.add("drift reported", 1) == 1:
            self.averaging.report(problem, may_average)
            if job.hosts and job.hosts.arrival.nodes[self.rank] and not may_average:
                store.set("drift", json.dumps(problem))

    def _compare(self, mine: Sample, layout: object, values: list[list[float]]) -> str:
        """Returns the warning if this sample differs from the values of the first rank, or else
        ""."""
        if layout != mine.layout:
            return ""
        differing = [
            name
            for (name, own), other in zip(mine.values.items(), values)
            if drift(own[:-1], own.new_tensor(other[:-1]), mine.tolerance)
            or drift(own[-1:], own.new_tensor(other[-1:]), mine.tolerance)
        ]
        where = f"differ between ranks {mine.first_rank} and {self.rank}"
        if mine.wrapped and differing:
            remedy = UNEQUAL_INPUT + (COPY_CHECKPOINTS if self.directory.disks.are_separate else "")
            return drift_warning(mine.step + 1, f"{listing(differing)} {where}", remedy)
        # Under tensor or expert parallelism, some parameters are still replicated.
        if not mine.wrapped and len(differing) == len(values):
            return drift_warning(mine.step + 1, f"all parameters {where}", UNWRAPPED)
        return ""
