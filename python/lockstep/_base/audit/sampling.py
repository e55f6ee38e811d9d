"""Samples each tensor at random places before and after an exchange, and sums the samples exactly.

An *audit* covers one step. Its sample takes an all-reduce of its own, so that a fault of the
exchange cannot reach it. The sums are read some steps later, so that the host does not wait.
comm/compress/audit/sample.h describes their layout, and reads them.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

import torch
from torch import Tensor

from ..collectives import reduce_with_gradient
from ..drift import real
from ..group import Group
from ..reduction import Reduction, Sum
from ..torch_private import foreach_norm

VALUES = 128  # kSampledValues
HASH_BITS, HASH_MODULUS = 20, 1_000_003  # kHashBits, and a prime that fits into them

# Starts to sum a tensor over the ranks in place, and returns a handle with wait(), or None.
AllReduce = Callable[[Tensor], Any]


def sum_with(group: Group) -> AllReduce:
    """Returns the all-reduce of one of the library's connections."""

    def all_reduce(tensor: Tensor) -> None:
        tensor.copy_(reduce_with_gradient(tensor, Reduction(Sum), group))

    return all_reduce


def _new(tensors: Mapping[str, Tensor], known: Mapping[str, object]) -> dict[str, Tensor]:
    """Returns real views of the tensors that are not known yet."""
    return {name: real(each.resolve_conj()) for name, each in tensors.items() if name not in known}


@functools.cache
def _underflow(dtype: torch.dtype) -> float:
    """Returns an error that the type itself can cause near zero: four of its smallest steps."""
    return 4 * torch.finfo(dtype).tiny * torch.finfo(dtype).eps


class Places:
    """Random indices for tensors of any size, which are the same on all ranks."""

    def __init__(self, seed: int) -> None:
        generator = torch.Generator("cpu").manual_seed(seed)
        self.draws = torch.randint(2**62, (VALUES,), generator=generator, device="cpu")
        self.by_size: dict[int, Tensor] = {}

    def among(self, size: int, device: torch.device) -> Tensor:
        if size not in self.by_size:
            self.draws = self.draws.to(device, non_blocking=True)
            self.by_size[size] = self.draws % size
        return self.by_size[size]


class Sample:
    """The values of one audit. With a `shard`, a rank decodes only that part of each tensor."""

    def __init__(self, places: Places, shard: int | None) -> None:
        self.places, self.shard = places, shard
        self.inputs: dict[str, tuple[Tensor, Tensor, int]] = {}  # the sample, norm and size
        self.outputs: dict[str, tuple[Tensor, Tensor, float]] = {}  # the sample, norm and factor
        self.work: Any = None
        self.arrival: Any = None  # the event after the copy from a GPU

    def before(self, gradients: Mapping[str, Tensor], sizes: Mapping[str, int]) -> None:
        """Samples those of this rank's gradients that are new. `sizes` can exclude padding."""
        new = _new(gradients, self.inputs)
        for (name, each), norm in zip(new.items(), foreach_norm(new)):
            size = sizes.get(name, each.numel())
            self.inputs[name] = each.take(self.places.among(size, each.device)), norm, size

    def after(self, results: Mapping[str, Tensor], factor: float) -> None:
        """Samples the results, each of which should be `factor` times the sum over the ranks."""
        new = _new(results, self.outputs)
        for (name, each), norm in zip(new.items(), foreach_norm(new)):
            places = self.places.among(self.inputs[name][2], each.device)
            if self.shard is None:
                self.outputs[name] = each.take(places), norm, factor
            else:
                is_own = places // len(each) == self.shard
                self.outputs[name] = each.take(places % len(each)) * is_own, norm, factor

    def start(self, all_reduce: AllReduce, flag: bool) -> None:
        """Collective. Starts the sums. Replicas send a hash in place of their decoded values."""
        own, own_norms, _ = zip(*(self.inputs[name] for name in self.outputs))
        decoded, norms, _ = zip(*self.outputs.values())
        squares = torch.stack([*own_norms, *norms]).float().square_()
        results = torch.cat(decoded).float()
        # The sum of each bit over equal ranks is 0 or the number of ranks.
        indices = torch.arange(len(results), device=results.device)
        terms = results.nan_to_num(0).view(torch.int32) * (indices + 1) % HASH_MODULUS
        bits = (terms.sum() % HASH_MODULUS).expand(HASH_BITS) >> indices[:HASH_BITS] & 1
        flags = squares.new_full([1], flag)
        self.sums = torch.cat([flags, bits.float(), squares, torch.cat(own).float(), results])
        self.work = all_reduce(self.sums[: -len(results)] if self.shard is None else self.sums)

    @property
    def is_on_gpu(self) -> bool:
        """Returns whether the sums of start() have not been fetched from a GPU yet."""
        return self.sums.is_cuda

    def fetch(self) -> None:
        """Enqueues the copy of the sums to the host."""
        if self.work is not None:
            self.work.wait()
            self.work = None
        if self.sums.is_cuda:
            stream = torch.cuda.current_stream(self.sums.device)
            self.sums = self.sums.to("cpu", non_blocking=True)
            self.arrival = stream.record_event()

    def read(self) -> Tensor:
        """Waits for the sums, and returns them as contiguous float32 values on the host."""
        self.fetch()
        if self.arrival is not None and not self.arrival.query():
            self.arrival.synchronize()
        return self.sums.cpu()

    def tensors(self) -> list[tuple[str, int, float, float]]:
        """Returns the fields of a SampledTensor for each tensor, in the order of the sums."""
        return [
            (name, self.inputs[name][2], float(factor), _underflow(each.dtype))
            for name, (each, _, factor) in self.outputs.items()
        ]
