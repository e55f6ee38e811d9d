"""Warns of common mistakes of data-parallel scripts, from their batches, samplers and saves.

A rank states what it has done as a *claim*, whose key it counts in the store. If too many ranks
make the same claim, the last of them prints the warning. No collective is added to the script's.
"""

from __future__ import annotations

import collections
import contextlib
import hashlib
import os
import traceback
import weakref
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import torch
import torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer
from torch.utils.data import DistributedSampler

from ..._base.messages import line_of
from ..._base.search import parameters_in
from ..._base.stepping import is_capturing
from ..._base.torch_private_fsdp import fsdp_ranks
from .. import patches
from ..distributed import ddp
from ..distributed.groups import Groups
from ..distributed.rendezvous import Store
from ..isolation import Isolated, isolated
from ..nonfinite.readback import local_part
from ..observers import Observer
from ..progress.samples import Batches, Samples
from ..run_directory import RunDirectory
from ..startup.disks import SHARED, mount_of

COMPARED_STEPS = 4  # the forward passes are seen from step 2 on
MOST_PASSES = 16  # at most this many forward passes are compared
ELEMENTS = 1024  # compared elements of each tensor of a batch
WEIGHTS = 16  # compared elements of each parameter
MOST_FILES = 4  # files that are claimed between two collectives
MOST_SAVES = 16  # saves that are watched, if collectives separate them
PLAIN = (bool, int, float, str, bytes, type(None))

SAME_BATCHES = (
    "{ranks} ranks train on the same batches, so all but one of them add nothing",
    "give the DataLoader a DistributedSampler, split an IterableDataset by rank, or add the rank "
    "to the seed that draws the batches",
)
SAME_ORDER = (
    "a shuffling DistributedSampler repeats the order of the previous epoch",
    "call sampler.set_epoch(epoch) before each epoch",
)
SAME_FILE = (
    "several ranks write the same file at the same time, which can corrupt it: {path}",
    "save only on rank 0 (by RANK, not LOCAL_RANK), or put the rank into the file's name",
)


def remedy_for(warning: str) -> str:
    """Returns the remedy if this is the text of a warning about a mistake, and otherwise
    nothing."""
    for problem, remedy in SAME_BATCHES, SAME_ORDER, SAME_FILE:
        if problem.format(ranks="", path="") in warning:
            return remedy
    return ""


class Claim(NamedTuple):
    """Something that is a mistake if `ranks` ranks do it."""

    key: object
    ranks: int
    mistake: tuple[str, str]  # the problem and the remedy
    stack: traceback.StackSummary
    path: str = ""


class Epoch(NamedTuple):
    """The start of an iteration over a shuffling DistributedSampler."""

    batches: weakref.ref[Any]
    data: weakref.ref[Any]
    order: object  # the sampler's epoch and its first indices
    stack: traceback.StackSummary


def _excerpts(value: Any, elements: int = ELEMENTS) -> list[Any]:
    """Returns the plain values in a batch, and a copy of some elements of each of its tensors.

    It waits for no GPU. Raises TypeError if the batch holds anything that cannot be compared.
    """
    if isinstance(value, PLAIN):
        return [value]
    if isinstance(value, (Mapping, list, tuple)):
        items = value.values() if isinstance(value, Mapping) else value
        return [each for item in items for each in _excerpts(item, elements)]
    local = local_part(value) if isinstance(value, torch.Tensor) else None
    if local is None:
        raise TypeError(type(value))
    # The stride is odd, because an even one might see only the first token of each row.
    stride = local.numel() // elements | 1
    return [local.take(torch.arange(0, local.numel(), stride, device=local.device))]


def _digest(value: object) -> str:
    text = repr(value).encode(errors="replace")
    return hashlib.blake2b(text, digest_size=16).hexdigest()


def _values(excerpts: list[Any]) -> list[Any]:
    return [each.tolist() if isinstance(each, torch.Tensor) else each for each in excerpts]


def _file_identity(path: str) -> object:
    """Returns a value that is equal on two ranks only if the path is the same file for both."""
    path = os.path.realpath(path)
    if SHARED.match(mount_of(path)[1]):
        return path
    # Containers on one machine may each have their own directory at this path.
    directory = os.stat(os.path.dirname(path))
    machine = Path("/proc/sys/kernel/random/boot_id").read_text()
    return machine, directory.st_dev, directory.st_ino, path


class Mistakes(Isolated, Observer):
    """Collects claims on the script's threads. A supervising thread counts them in poll()."""

    subject = "the mistakes of the script"

    def __init__(
        self,
        groups: Groups,
        directory: RunDirectory,
        models: list[weakref.ref[DistributedDataParallel]],
        samples: Samples,
        home: str,
    ) -> None:
        """`home` is the directory of the script."""
        super().__init__(directory.print)
        self.samples = samples
        self.groups = groups
        self.directory = directory
        self.models = models
        self.home = home
        self.claims: collections.deque[Claim] = collections.deque()
        self.compares = len(groups.everyone) > 1  # the batches are still being compared
        self.batch: list[Any] = []  # the excerpts of a DataLoader's last batch
        # For each forward pass: the excerpts of the batch and of the model's input.
        self.passes: list[tuple[list[Any], list[Any]]] = []
        self.source: traceback.StackSummary | None = None  # where the first batch was read
        self.module: Callable[[], nn.Module | None] = lambda: None  # the root module of a pass
        self.epochs: collections.deque[Epoch] = collections.deque(maxlen=8)  # not yet trained on
        self.trained: tuple[Epoch, weakref.ref[Optimizer]] | None = None  # the last trained epoch
        self.saves: dict[int, set[str]] = {}  # the paths, by the number of earlier collectives
        os.register_at_fork(after_in_child=lambda: setattr(self, "failure", "forked"))

    def install(self) -> None:
        patches.precede("torch.save", self.before_write)

    @isolated
    def before_write(self, /, *arguments: Any, **keywords: Any) -> None:
        """Claims the file in the second argument of a save. Writes of several ranks may overlap
        unless a collective separates them."""
        destination = arguments[1] if len(arguments) > 1 else keywords.get("f")
        is_path = isinstance(destination, (str, os.PathLike))
        name: Any = destination if is_path else getattr(destination, "name", None)
        if not isinstance(name, (str, os.PathLike)) or len(self.saves) >= MOST_SAVES:
            return
        path = os.fsdecode(name)
        collectives = self.groups.collectives()
        paths = self.saves.setdefault(collectives, set())
        if path in paths or len(paths) >= MOST_FILES or path == os.devnull:
            return
        paths.add(path)
        with contextlib.suppress(OSError, ValueError):  # the save itself will fail
            key = _file_identity(path), collectives
            self.claims.append(Claim(key, 2, SAME_FILE, traceback.extract_stack(), path))

    @isolated
    def before_epoch(self, iteration: object, sampler: object, indices: object) -> None:
        """Notes the order with which a shuffling DistributedSampler begins an epoch."""
        if isinstance(sampler, DistributedSampler) and getattr(sampler, "shuffle", False):
            dataset = getattr(sampler, "dataset", None)
            data = weakref.ref(dataset if hasattr(dataset, "__weakref__") else sampler)
            order = getattr(sampler, "epoch", None), repr(indices)
            self.epochs.append(
                Epoch(weakref.ref(iteration), data, order, traceback.extract_stack())
            )

    def _check_order(self, batches: Batches, optimizer: Optimizer) -> None:
        """Claims a mistake if the same optimizer has trained on this order in the previous
        epoch."""
        epoch = next((each for each in reversed(self.epochs) if each.batches() is batches), None)
        if epoch is None:
            return
        if self.trained is not None and self.trained[1]() is optimizer:
            previous = self.trained[0]
            has_same_data = previous.data() is epoch.data() is not None
            if has_same_data and previous.order == epoch.order:
                self.claims.append(Claim("order", 1, SAME_ORDER, epoch.stack))
        self.trained = epoch, weakref.ref(optimizer)

    @isolated
    def after_batch(self, batch: object) -> None:
        """Keeps excerpts of a batch, and the line of the script that has read the first one."""
        if self.compares and self.directory.step > 0:
            self.batch = self._excerpts_if_comparable(batch)
            if not self.passes:
                self.source = traceback.extract_stack()

    @isolated
    def before_forward(self, module: nn.Module, inputs: object) -> None:
        """Keeps excerpts of the model's input, since ranks may split a batch before they use it."""
        if self.compares and len(self.passes) < MOST_PASSES:
            self.passes.append((self.batch, self._excerpts_if_comparable(inputs)))
            self.source = self.source or traceback.extract_stack()
            self.module = weakref.ref(module)

    def _excerpts_if_comparable(self, value: object) -> list[Any]:
        """Returns the excerpts of a value. If there are none, it ends the comparison of batches."""
        if not is_capturing():
            with contextlib.suppress(TypeError, RuntimeError):
                return _excerpts(value)
        self.compares = False
        return []

    def _replicas(self, optimizer: Optimizer) -> tuple[object, int]:
        """Returns a value that identifies the ranks which need different data, and their number.

        The ranks of tensor and pipeline parallelism share their batches, but not their weights.
        """
        models = ddp.alive(self.models)
        module = self.module()
        members = [] if module is None else fsdp_ranks(module)
        if models and not members:
            members = dist.get_process_group_ranks(models[0].process_group)
        if members:
            return members, len(members)
        trained = [group["params"] for group in optimizer.param_groups]
        called = [] if module is None else list(parameters_in(module).values())
        return _values(_excerpts([trained, called], WEIGHTS)), len(self.groups.everyone)

    def _claim_batches(self, optimizer: Optimizer) -> None:
        """Claims the batches of the first steps, which is a mistake if all replicas claim the
        same."""
        # A constant input is a benchmark's, or the model gets its data in another way.
        tensors = ([each for each in inputs if torch.is_tensor(each)] for _, inputs in self.passes)
        if len({_digest(_values(each)) for each in tensors}) < 2 or self.source is None:
            return
        replicas, ranks = self._replicas(optimizer)
        if ranks > 1:
            values = [_values(batch + inputs) for batch, inputs in self.passes]
            self.claims.append(Claim((replicas, values), ranks, SAME_BATCHES, self.source))

    @isolated
    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Checks the order of a new epoch, and after the first steps the batches."""
        batches = self.samples.last
        if batches.has_fed_second_step:
            # Only training data supplies two steps in a row; an evaluation precedes just one.
            self._check_order(batches, optimizer)
        if step == COMPARED_STEPS:
            # The script may have released a tensor, or destroyed its process group.
            with contextlib.suppress(TypeError, RuntimeError, KeyError):
                if self.compares and self.groups.collectives():
                    # If the ranks make no collective calls at all, drift.py warns instead.
                    self._claim_batches(optimizer)
            self.compares = False
            self.batch, self.passes = [], []

    def poll(self, store: Store) -> None:
        """Counts the new claims in the store, and prints a warning if this rank completes one."""
        while self.claims:
            claim = self.claims.popleft()
            if store.add(f"claim/{_digest(claim.key)}", 1) != claim.ranks:
                continue
            problem, remedy = claim.mistake
            if store.add(f"mistake/{_digest(problem)}", 1) == 1:
                problem = problem.format(ranks=claim.ranks, path=claim.path)
                line = line_of(claim.stack, self.home).partition(" (in ")[0]
                self.directory.print(f"warning: {problem}\n  at {line}\n  hint: {remedy}")
