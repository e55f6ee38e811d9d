"""When and how replicas are compared, and the warning if they differ.

Own loops (_loop/replicas.py) can use collectives, so they compare all bits. `lockstep run`
(_run/supervision/drift.py) cannot, and compares *fingerprints* through the store.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Iterable, Mapping
from typing import Any

import torch

from .messages import training_step

ROUNDING = 1e-5  # relative distance that different processors or thread counts may cause in fp32
CHUNK = 1 << 22  # elements; limits the temporary memory of a checksum
ELEMENTS = 64  # this many elements of each parameter are sampled
INTEGERS = {1: torch.int8, 2: torch.int16, 4: torch.int32, 8: torch.int64}  # by size in bytes


def real(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a real view of the tensor, whose changes autograd does not notice."""
    return torch.view_as_real(tensor.data) if tensor.is_complex() else tensor.data


@functools.cache  # the copy to a GPU would wait for it in every step
def _positions(size: int, device: torch.device) -> torch.Tensor:
    drawn = random.Random(size).sample(range(size), min(ELEMENTS, size))
    return torch.tensor(sorted(drawn), device=device)


def elements_of(parameter: torch.Tensor) -> torch.Tensor:
    """Returns a copy of some real values, at random positions that depend only on the size."""
    values = real(parameter)
    return values.take(_positions(values.numel(), values.device))


def fingerprints(parameters: Mapping[str, torch.Tensor]) -> dict[str, torch.Tensor]:
    """Returns some values and then the norm of each parameter, on the host. They are in fp64, so
    that all processors agree on them. It waits for a GPU once."""
    parts = []
    for each in parameters.values():
        norms = [chunk.double().norm() for chunk in real(each).reshape(-1).split(CHUNK)]
        parts.append(torch.cat([elements_of(each).double(), torch.stack(norms).norm()[None]]))
    flat = torch.cat([each.to(parts[0].device) for each in parts])
    return dict(zip(parameters, flat.cpu().split(list(map(len, parts)))))


def checksums(tensors: Iterable[torch.Tensor]) -> list[list[int]]:
    """Returns two sums of each tensor's bits, which are exact on any device.

    The second sum is strided, which reveals permutations. It waits for a GPU once.
    """
    sums = []
    for tensor in tensors:
        values = real(tensor.data.resolve_conj())
        chunks = values.reshape(-1).view(INTEGERS[values.itemsize]).split(CHUNK)
        parts = [part.sum() for each in chunks for part in (each, each[::7])]
        sums.append(torch.stack(parts).view(-1, 2).sum(0))
    return torch.stack([each.to(sums[0].device) for each in sums]).tolist() if sums else []


def next_check(step: int, longest_interval: int) -> int:
    """Returns the step of the next comparison. The interval doubles, since most mistakes show
    early."""
    return step + min(max(step, 1), longest_interval)


def is_comparable(tensor: torch.Tensor) -> bool:
    """Returns whether a tensor is dense and has data. A DTensor is excluded, because FSDP2 and
    tensor parallelism keep it consistent themselves."""
    if torch.nn.parameter.is_lazy(tensor) or type(tensor.data) is not torch.Tensor:
        return False
    return (
        tensor.layout == torch.strided
        and not (tensor.is_meta or tensor.is_quantized)
        and tensor.numel() > 0
    )


def comparable(tensors: Mapping[Any, torch.Tensor]) -> dict[Any, torch.Tensor]:
    return {key: each for key, each in tensors.items() if is_comparable(each)}


def tolerance_of(tensor: torch.Tensor) -> float:
    return max(ROUNDING, torch.finfo(tensor.dtype).eps) if tensor.is_floating_point() else ROUNDING


def drift(own: torch.Tensor, other: torch.Tensor, tolerance: float) -> float:
    """Returns the relative distance of two tensors, or 0 if it is within the tolerance or NaN."""
    distance = float((own - other).norm() / torch.maximum(own.norm(), other.norm()))
    return distance if distance > tolerance else 0


def drift_warning(step: int, finding: str, remedy: str) -> str:
    """Returns the warning about replicas that were found to differ before the update of `step`."""
    return f"the replicas are drifting apart at step {training_step(step)}: {finding}; {remedy}"
