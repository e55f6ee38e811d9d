"""The compressors that run on the device of the gradients, with the collectives of a process group.
comm/compress/ has their equations and papers.

On a GPU with working kernels, they only enqueue work on the current stream.
"""

from __future__ import annotations

import itertools
import math
import zlib
from collections.abc import Mapping, Sequence
from typing import Any

import torch

from ..._base.compression_plan import FILL_STEPS
from ..._base.stepping import is_capturing
from . import kernels
from .encoding import BLOCK, HALVES, Format, Padded, Residual, Squares, State
from .ranks import Ranks

Tensors = Mapping[str, torch.Tensor]
# NCCL copies byte by byte unless a share starts at a multiple of 16 bytes, which 8 rows are.
ALIGNED_ROWS = 8
# Below this fraction of its length, an orthogonalised vector is only rounding error.
VANISHED = 1e-6
# comm/compress/codes.h explains these constants of the normalised format.
FILL_BITS, MEMORY_STEPS = 16, 50


def share_size(values: int) -> int:
    """Returns the values of a rank's share, padded to blocks, and if large to ALIGNED_ROWS."""
    is_padding_cheap = values > 32 * ALIGNED_ROWS * BLOCK  # it adds at most 1/32
    multiple = BLOCK * (ALIGNED_ROWS if is_padding_cheap else 1)
    return values + -values % multiple


def in_memory_order(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a view whose axes have the order of their strides, as a kernel reads it in place."""
    if tensor.is_contiguous():
        return tensor
    return tensor.permute(sorted(range(tensor.ndim), key=tensor.stride, reverse=True))


def send_to_owners(
    operations: Format, ranks: Ranks, payload: torch.Tensor, states: Sequence[State]
) -> torch.Tensor:
    """Collective. The first shot of every compressed sum. `payload` has the chunks in the order of
    their owners. Returns the payloads of this rank's chunk, one from each node or from each rank.
    `states` are those of the sums within the node, if there are any."""
    *within, last = ranks.stages
    for stage, state in zip(within, states):
        received = ranks.all_to_all(payload, stage)
        payload = operations.encode_sum(received, len(stage.sources), 1, state)
    return ranks.all_to_all(payload, last)


class Codec:
    """An all-reduce of tensors as `dtype`, as in PyTorch's allreduce_hook and
    fp16_compress_hook."""

    uses_axes = False  # otherwise the order of a tensor's values does not matter

    def __init__(self, ranks: Ranks, tensors: Tensors, dtype: torch.dtype = torch.float32) -> None:
        self.ranks = ranks
        self.dtype = dtype
        # Each tensor's number of values in the flat tensor, with its padding.
        self.sizes = {name: each.numel() for name, each in tensors.items()}
        self.shapes = {name: each.shape for name, each in tensors.items()}
        self.empty = next(iter(tensors.values())).new_empty(0)
        self.state: list[torch.Tensor] = []  # residuals and factors
        self.notes: list[str] = []  # for the log

    def average(self, gradients: Tensors) -> torch.Tensor:
        """Collective. Replaces its gradients by their mean, and returns a tensor that is finite
        only if that mean is. A missing gradient counts as zeros."""
        tensors = [
            gradients[name] if name in gradients else self.empty.new_zeros(shape)
            for name, shape in self.shapes.items()
        ]
        tensors = tensors if self.uses_axes else list(map(in_memory_order, tensors))
        return self._average(Padded(tensors, list(self.sizes.values())))

    def _average(self, values: Padded) -> torch.Tensor:
        mean = self._mean(values.flat())
        values.assign(mean)
        return mean

    def _mean(self, values: torch.Tensor) -> torch.Tensor:
        sent = values if values.dtype == self.dtype else torch.empty_like(values, dtype=self.dtype)
        return self.ranks.all_reduce(torch.mul(values, 1 / self.ranks.size, out=sent))

    def end_step(self, is_finite: torch.Tensor) -> None:
        """Keeps the new residuals and factors of a step, unless the step had NaN or Inf."""


class TwoShot(Codec):
    """Each rank receives its chunk of all ranks' encoded values, and sends the encoded mean to all.

    Ranks that share a node add up their values first. Otherwise each would send all of its own over
    the node's link, which together is more than an uncompressed all-reduce sends.

    All stages share one residual. A stage adds the error that this rank has just made in its chunk
    to the sum, and stores its own error in that place.
    """

    def __init__(
        self, ranks: Ranks, tensors: Tensors, name: str, settings: Mapping[str, Any]
    ) -> None:
        super().__init__(ranks, tensors)
        rotates = bool(settings.get("rotate"))
        self.operations, self.notes = kernels.format_for(name, rotates, self.empty.device)
        # Tensors share no block, because their scales can differ by any factor.
        self.sizes = {key: size + -size % BLOCK for key, size in self.sizes.items()}
        values = sum(self.sizes.values())
        blocks = ranks.size * share_size(math.ceil(values / ranks.size)) // BLOCK
        self.sizes[next(reversed(self.sizes))] += blocks * BLOCK - values
        self.states: list[State] = [None] * (1 + len(ranks.stages))  # per encoding
        if not settings["feedback"]:
            return
        self.roles = torch.arange(2, device=self.empty.device)  # Residual's source and target
        row_bytes = self.operations.residual_row_bytes
        rows = self.roles.new_zeros(blocks, 2, row_bytes, dtype=torch.int8)
        self.state = [rows, self.roles]
        kept, new = self.roles.split(1)
        self.states = [Residual(rows, kept, new)]
        self.states += [Residual(each, new, new) for each in self._of_stages(rows)]

    def _of_stages(self, rows: torch.Tensor) -> list[torch.Tensor]:
        """Returns the rows of the blocks that this rank sums in each stage."""
        chunks = rows.unflatten(0, (self.ranks.size, -1))
        kept = (stage.chunks for stage in self.ranks.stages)
        return [chunks[each.start : each.stop].flatten(0, 1) for each in kept]

    def _average(self, values: Padded) -> torch.Tensor:
        operations, ranks = self.operations, self.ranks
        own, *within, last = self.states
        received = send_to_owners(operations, ranks, operations.encode(values, own), within)
        mean = operations.encode_sum(received, len(ranks.stages[-1].sources), ranks.size, last)
        payload = ranks.all_gather(mean)
        operations.decode(payload, 1, values, own)
        return self.operations.extents(payload)

    def end_step(self, is_finite: torch.Tensor) -> None:
        if self.state:
            self.roles.bitwise_xor_(is_finite)  # a finite step swaps the old and new residual


class Normalised(TwoShot):
    """TwoShot in the normalised format, whose running mean squares replace the residual."""

    def __init__(self, ranks: Ranks, tensors: Tensors, bits: int) -> None:
        super().__init__(ranks, tensors, "int4", {"rotate": True, "feedback": False})
        self.bits, self.age = bits, 0
        self.squares = self.empty.new_zeros(sum(self.sizes.values()), dtype=torch.int16)

    def running_squares(self) -> dict[str, tuple[torch.Tensor, int]]:
        """Returns a view of each tensor's mean squares, and their age."""
        parts = self.squares.split([*self.sizes.values()])
        pairs = zip(self.shapes.items(), parts)
        return {name: (part[: shape.numel()], self.age) for (name, shape), part in pairs}

    def continue_from(self, earlier: Mapping[str, tuple[torch.Tensor, int]]) -> None:
        """Takes over the running_squares() of other codecs, if they cover all tensors."""
        if self.sizes.keys() <= earlier.keys():
            for name, (own, _) in self.running_squares().items():
                own.copy_(earlier[name][0])
            self.age = min(earlier[name][1] for name in self.sizes)

    def _average(self, values: Padded) -> torch.Tensor:
        # The first FILL_STEPS send bfloat16, to fill the mean squares. A CUDA graph would repeat
        # that for ever, so a captured step counts as filled.
        age = MEMORY_STEPS if is_capturing() else self.age
        self.age = min(age + 1, MEMORY_STEPS)
        rows = self.squares.view(-1, BLOCK)
        state = Squares(rows, FILL_BITS if age < FILL_STEPS else self.bits, age)
        if self.ranks.size == 2:  # as many bytes as in two shots, but one round and one rounding
            payloads = self.ranks.all_gather(self.operations.encode(values, state, 2))
            self.operations.decode(payloads, 2, values, state)
            return self.operations.extents(payloads)
        stays_in_node = len(self.ranks.stages) > 1  # that link is fast, so it gets at least 4 bits
        self.states = [state._replace(bits=max(state.bits, 4)) if stays_in_node else state]
        self.states += [state._replace(rows=each) for each in self._of_stages(rows)]
        return super()._average(values)


def matrix_shape(tensor: torch.Tensor) -> tuple[int, int]:
    return len(tensor), tensor.numel() // len(tensor)


def random_factor(name: str, rank: int, columns: int) -> torch.Tensor:
    """Returns the initial factor Q of PowerSGD for a tensor, which is the same on all ranks."""
    generator = torch.Generator("cpu").manual_seed(zlib.crc32(name.encode()))
    return torch.randn(rank, columns, generator=generator, dtype=torch.float32, device="cpu")


def _batches(flat: torch.Tensor, shapes: Sequence[tuple[int, int, int]]) -> list[torch.Tensor]:
    """Returns consecutive views of a flat tensor with these shapes."""
    return [
        part.view(shape)
        for part, shape in zip(flat.split([math.prod(each) for each in shapes]), shapes)
    ]


class PowerSgd(Codec):
    """The mean of the matrices M is approximated by P^T Q. Matrices of one shape form a batch.

    PyTorch's powerSGD_hook synchronises the device for each bucket, and keeps a NaN in its state.
    """

    uses_axes = True

    def __init__(self, ranks: Ranks, tensors: Tensors, rank: int, feedback: bool) -> None:
        tensors = dict(sorted(tensors.items(), key=lambda item: matrix_shape(item[1])))
        super().__init__(ranks, tensors)
        batches = itertools.groupby(tensors.values(), matrix_shape)
        self.m_shapes = [(len(list(members)), *shape) for shape, members in batches]
        self.p_shapes = [(count, rank, rows) for count, rows, _ in self.m_shapes]
        self.q_shapes = [(count, rank, columns) for count, _, columns in self.m_shapes]
        self.p_size = sum(map(math.prod, self.p_shapes))
        factors = [
            random_factor(name, rank, matrix_shape(each)[1]).view(-1)
            for name, each in tensors.items()
        ]
        start = torch.cat(factors).to(self.empty.device)
        self.spare = _batches(start.clone(), self.q_shapes)  # for rows of Q that become zero
        self.identity = torch.eye(rank, dtype=torch.float64, device=start.device)
        self.state = [start, start.new_zeros(sum(self.sizes.values()))] if feedback else [start]
        self.pending: list[torch.Tensor] = []  # the values of `state` after this step

    def _mean(self, values: torch.Tensor) -> torch.Tensor:
        """Collective. One power iteration: P = orthonormal sum(Q M^T), and then Q = mean(P M)."""
        old_q, *residual = self.state
        values = values.float().add_(*residual) if residual else values.float()
        matrices = _batches(values, self.m_shapes)
        all_p = values.new_empty(self.p_size)
        all_q = torch.empty_like(old_q)
        mean = torch.empty_like(values)
        ps, qs = _batches(all_p, self.p_shapes), _batches(all_q, self.q_shapes)
        for m, p, q in zip(matrices, ps, _batches(old_q, self.q_shapes)):
            torch.bmm(q, m.mT, out=p)
        self._orthonormalise(self.ranks.all_reduce(all_p))
        for m, p, q in zip(matrices, ps, qs):
            torch.bmm(p, m, out=q)
            if residual:
                m.baddbmm_(p.mT, q, alpha=-1)
        self.ranks.all_reduce(all_q).mul_(1 / self.ranks.size)
        for m, p, q, spare in zip(_batches(mean, self.m_shapes), ps, qs, self.spare):
            torch.bmm(p.mT, q, out=m)
            torch.where(q.any(2, keepdim=True), q, spare, out=q)
        self.pending = [all_q, values] if residual else [all_q]
        return mean

    def end_step(self, is_finite: torch.Tensor) -> None:
        for new, old in zip(self.pending, self.state):
            torch.where(is_finite, new, old, out=old)
        self.pending = []

    def _orthonormalise(self, all_p: torch.Tensor) -> None:
        """Orthonormalises the rows of each P in place.

        Cholesky QR gives the result of Gram-Schmidt with a few kernels. Dependent rows shrink
        towards zero.
        """
        doubles = all_p.double()
        ps = _batches(doubles, self.p_shapes)
        gram = torch.cat([p.bmm(p.mT) for p in ps])
        floor = torch.finfo(torch.float32).tiny ** 2  # keeps a zero matrix positive definite
        gram.diagonal(dim1=1, dim2=2).mul_(1 + VANISHED**2).add_(floor)
        inverses = torch.linalg.solve_triangular(
            torch.linalg.cholesky_ex(gram).L, self.identity, upper=False
        )
        results = torch.empty_like(doubles)
        by_shape = inverses.split([len(p) for p in ps])
        for inverse, p, result in zip(by_shape, ps, _batches(results, self.p_shapes)):
            torch.bmm(inverse, p, out=result)
        all_p.copy_(results)


def make_codec(name: str, settings: Mapping[str, Any], ranks: Ranks, tensors: Tensors) -> Codec:
    """Returns the codec of a compressor with these settings, for tensors of one data type."""
    if name == "none":
        return Codec(ranks, tensors, next(iter(tensors.values())).dtype)
    if name == "powersgd":
        return PowerSgd(ranks, tensors, settings["rank"], settings["feedback"])
    if name in HALVES and not settings["feedback"]:
        # Without error feedback, a plain all-reduce suffices. It would not reveal its rounding
        # errors.
        return Codec(ranks, tensors, HALVES[name])
    if settings.get("normalise"):
        return Normalised(ranks, tensors, int(name.removeprefix("int")))
    return TwoShot(ranks, tensors, name, settings)
