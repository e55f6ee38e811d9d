"""Samples each tensor at random places before and after an exchange, and sums the samples exactly.

An *audit* covers one step. Its sample takes an all-reduce of its own, so that a fault of the
exchange cannot reach it. The sums are read some steps later, so that the host does not wait.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import torch
from torch import Tensor

from ..collectives import reduce_with_gradient
from ..drift import real
from ..group import Group
from ..reduction import Reduction, Sum
from ..torch_private import foreach_norm

VALUES = 128  # of each tensor
HASH_BITS, HASH_MODULUS = 20, 1_000_003  # a prime that fits into those bits
SMALLEST = 1e-18  # below this, the squares in a norm underflow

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


class Measurement(NamedTuple):
    """The result of an audit in float64, with a row for each tensor.

    Each row is in units of its tensor's root mean square, so the loss scale does not matter.
    """

    exact: Tensor  # the sample of the true result
    decoded: Tensor
    scale: Tensor  # the mean square of the ranks' parts or of their result, whichever is larger
    resolution: Tensor  # the squared error that the gradient's own type can cause
    is_empty: Tensor  # all of the tensor has become zero
    flag: bool  # that of any rank


class Sample:
    """The values of one audit. With a `shard`, a rank decodes only that part of each tensor."""

    def __init__(self, places: Places, ranks: int, shard: int | None, step: int) -> None:
        self.places, self.ranks, self.shard, self.step = places, ranks, shard, step
        self.inputs: dict[str, tuple[Tensor, Tensor, int]] = {}  # the sample, norm and size
        self.outputs: dict[str, tuple[Tensor, Tensor, float]] = {}  # the sample, norm and factor
        self.work: Any = None
        self.ends_window = False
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

    def fetch(self) -> None:
        """Enqueues the copy of the sums to the host."""
        if self.work is not None:
            self.work.wait()
            self.work = None
        if self.sums.is_cuda:
            stream = torch.cuda.current_stream(self.sums.device)
            self.sums = self.sums.to("cpu", non_blocking=True)
            self.arrival = stream.record_event()

    def read(self) -> Measurement | None:
        """Returns the result, which is the same on all ranks, or None if the replicas differ."""
        self.fetch()
        if self.arrival is not None and not self.arrival.query():
            self.arrival.synchronize()
        count = len(self.outputs)
        parts = self.sums.cpu().double().split([1, HASH_BITS, count, count, *[count * VALUES] * 2])
        flags, bits, own_squares, squares, exact, decoded = parts
        if self.shard is None and (bits % self.ranks).any():  # their hashes differ
            return None
        constants = [
            (self.inputs[name][2], factor, _underflow(each.dtype))
            for name, (each, _, factor) in self.outputs.items()
        ]
        sizes, factors, steps = bits.new_tensor(constants).T
        copies = self.ranks if self.shard is None else 1
        scale = torch.maximum(own_squares * factors**2, squares / copies) / sizes
        exact = exact.view(count, VALUES) * factors[:, None]
        resolution = steps.clamp(min=SMALLEST) ** 2
        scale = torch.maximum(scale, exact.square().mean(1)) + resolution
        units = scale.where(scale.isfinite(), math.nan).sqrt()[:, None]
        is_empty = (squares == 0) & exact.any(1)
        samples = exact / units, decoded.view_as(exact) / units
        return Measurement(*samples, scale, resolution / scale, is_empty, bool(flags))
