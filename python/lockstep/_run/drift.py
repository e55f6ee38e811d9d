"""Warns when the ranks train alone, or when their replicas drift apart.

Before steps 2, 3, 5, 9 and so on, each rank samples its weights, and later compares them with the first rank's through
the store. No collective is added to the script's, so a check cannot deadlock.
"""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import weakref
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch._C._distributed_c10d import Store
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from .._base.messages import listing
from .groups import Groups
from .rendezvous import peek
from .run_directory import RunDirectory

LONGEST_INTERVAL = 512  # steps
ELEMENTS = 64  # of each parameter
ROUNDING = 1e-5  # relative distance that different processors may cause in fp32
ALONE_AFTER = 4  # steps; a power of 2


class Sample(NamedTuple):
    first_rank: int
    key: str
    wrapped: bool  # the parameters are those of DistributedDataParallel, so all must be equal
    layout: object  # samples are comparable if this is equal
    names: list[str]
    values: list[float]
    sizes: list[int]
    tolerance: float


def _is_plain(parameter: torch.Tensor) -> bool:
    """Not a DTensor, which FSDP2 and tensor parallelism keep consistent themselves."""
    if torch.nn.parameter.is_lazy(parameter) or type(parameter.data) is not torch.Tensor:
        return False
    return parameter.layout == torch.strided and parameter.is_floating_point() and parameter.numel() > 0


def _elements(parameter: torch.Tensor) -> torch.Tensor:
    """Evenly spaced in memory, which needs no copy whatever the strides."""
    count = min(ELEMENTS, parameter.numel())
    return parameter.data.as_strided((count,), (parameter.numel() // count,))


class Drift:
    def __init__(self, groups: Groups, directory: RunDirectory) -> None:
        self.groups, self.directory, self.rank = groups, directory, groups.world.place.rank
        self.models: list[weakref.ref[DistributedDataParallel]] = []
        self.samples: collections.deque[Sample] = collections.deque(maxlen=32)
        self.published: collections.deque[str] = collections.deque()
        self.due, self.enabled = 1, len(groups.everyone) > 1
        self.first_count = 0

    def install(self) -> None:
        construct = DistributedDataParallel.__init__

        @functools.wraps(construct)
        def construct_and_watch(model: DistributedDataParallel, *arguments: Any, **options: Any) -> None:
            construct(model, *arguments, **options)
            self.models.append(weakref.ref(model))

        DistributedDataParallel.__init__ = construct_and_watch  # type: ignore[assignment]

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        if completed < self.due or not self.enabled:
            return
        self.due = completed + min(completed, LONGEST_INTERVAL)
        if completed <= ALONE_AFTER:
            self._check_alone(completed)
        if self.enabled and not self.groups.own_loop:  # DistributedOptimizer compares its replicas itself
            with contextlib.suppress(RuntimeError):  # a wrapper may have released the storage of a parameter
                self._sample(completed, optimizer)

    def _check_alone(self, completed: int) -> None:
        if completed == 1:
            self.first_count = self.groups.collectives()
        if completed == ALONE_AFTER and self.groups.collectives() == self.first_count and self.groups.counts_all():
            self.enabled = False
            cause = (
                "call the DistributedDataParallel wrapper instead of its .module, and not always under no_sync()"
                if self.models
                else "wrap the model in DistributedDataParallel, or choose a distributed strategy in your framework"
            )
            self.directory.note(
                f"warning: each of the {len(self.groups.everyone)} ranks trains alone: they made no collective call "
                f"in steps 3 and 4; {cause}"
            )

    def _sample(self, completed: int, optimizer: Optimizer) -> None:
        counts = self.groups.counts()
        models = [model for reference in self.models if (model := reference()) is not None]
        for index, model in enumerate(models):
            ignored = model.parameters_to_ignore
            named = {name: each for name, each in model.module.named_parameters() if name not in ignored}
            # With join(), ranks count different steps. Then they have also begun different numbers of collectives.
            count = counts.get(f"process group {dist.distributed_c10d._world.pg_names.get(model.process_group)}")
            if count is not None and self.groups.has_torch_ranks():
                self._keep(
                    Sample(min(count.members), f"{completed}/{index}", True, count.collectives, [], [], [], 0), named
                )
        parameters = [each for group in optimizer.param_groups for each in group["params"]]
        if not models and any(each.ndim > 1 for each in parameters):  # the shards of FSDP1 and DeepSpeed are flat
            named = {str(index): each for index, each in enumerate(parameters) if each.requires_grad}
            self._keep(Sample(0, str(completed), False, self.groups.collectives(), [], [], [], 0), named)

    def _keep(self, sample: Sample, parameters: dict[str, Any]) -> None:
        plain = {name: each for name, each in parameters.items() if _is_plain(each)}
        if plain and (sample.wrapped or len(plain) == len(parameters)):
            parts = list(map(_elements, plain.values()))
            values = torch.cat([each.to(parts[0].device, torch.float32) for each in parts]).tolist()
            filled = sample._replace(
                layout=[sample.layout, [list(each.shape) for each in plain.values()]],
                names=list(plain),
                values=values,
                sizes=list(map(len, parts)),
                tolerance=max(ROUNDING, *(torch.finfo(each.dtype).eps for each in parts)),
            )
            self.samples.append(filled)

    def poll(self, store: Store) -> None:
        """On a supervising thread. Publishes this rank's samples, or compares them once the first rank's are there."""
        for _ in range(len(self.samples)):
            sample = self.samples.popleft()
            key = f"weights/{sample.first_rank}/{sample.key}"
            if sample.first_rank == self.rank:
                store.set(key, json.dumps([sample.layout, sample.values]))
                self.published.append(key)
                if len(self.published) > 64:
                    store.delete_key(self.published.popleft())
            elif (theirs := peek(store, key)) is None:
                self.samples.append(sample)
            elif self.enabled and (problem := self._compare(sample, *theirs)):
                if store.add("drift reported", 1) == 1:
                    self.directory.print(f"warning: {problem}")

    def _compare(self, mine: Sample, layout: object, values: list[float]) -> str:
        if layout != mine.layout:
            return ""
        pairs = zip(*(torch.tensor(each, device="cpu").split(mine.sizes) for each in (mine.values, values)))
        distances = [float((own - other).norm() / torch.maximum(own.norm(), other.norm())) for own, other in pairs]
        differing = [name for name, distance in zip(mine.names, distances) if distance > mine.tolerance]
        ranks = f"ranks {mine.first_rank} and {self.rank} after step {mine.key.partition('/')[0]}"
        if mine.wrapped and differing:
            return (
                f"the replicas are drifting apart: {listing(differing)} differ between {ranks}; unless that is "
                "intended, look for a learning rate, a checkpoint or a change to the weights that only some ranks get"
            )
        # Under tensor or expert parallelism, some parameters are still replicated.
        if not mine.wrapped and len(differing) == len(mine.names):
            return (
                f"the replicas are drifting apart: all parameters differ between {ranks}; unless the ranks hold "
                "different parts of a model, wrap it in DistributedDataParallel"
            )
        return ""
