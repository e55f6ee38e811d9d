"""The compressors that run on the device of the gradients, with the collectives of a process group.
comm/compress/ has their equations and papers.

None reads a value on the host, so on a GPU they only enqueue work on the current stream.
"""

from __future__ import annotations

import functools
import itertools
import math
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

from . import device_kernels
from .device_encoding import BLOCK, HALVES, Feedback, Padded, Residual
from .groups import ranks_per_node

Tensors = Mapping[str, torch.Tensor]
ALIGNMENT = 64  # tensors start at multiples of this, as in comm/compress/compressor.h
# Below this fraction of its length, an orthogonalised vector is only rounding error.
VANISHED = 1e-6


@functools.lru_cache(maxsize=None)
def _make_room_once(group_id: int, peers: range) -> None:
    """Releases PyTorch's cached GPU memory, because NCCL allocates buffers for new peers."""
    torch.cuda.empty_cache()


class Ranks(NamedTuple):
    """A process group, and how its ranks are placed on the nodes."""

    group: Any
    rank: int
    size: int
    per_node: int  # `size`, unless the ranks fill several nodes equally and in order

    @staticmethod
    def of(group: Any, hosts: Sequence[str]) -> Ranks:
        """Returns the placement of a process group whose members run on `hosts`."""
        per_node = ranks_per_node(hosts)
        return Ranks(
            group, dist.get_rank(group), len(hosts), per_node if per_node > 1 else len(hosts)
        )

    def _run(self, collective: Callable[..., Any], *arguments: object) -> None:
        """Runs a collective on NCCL's own stream, in order with DDP's. The host does not wait."""
        collective(*arguments, group=self.group, async_op=True).wait()

    def all_reduce(self, tensor: torch.Tensor) -> torch.Tensor:
        self._run(dist.all_reduce, tensor)
        return tensor

    def all_reduce_bytes(self, size: int) -> int:
        """Returns the bytes that one rank sends in a ring all-reduce of `size` bytes."""
        return 2 * (self.size - 1) * size // self.size

    def stages(self) -> list[range]:
        """Returns the peers of each stage: those on this node, then those of this local rank."""
        local_rank = self.rank % self.per_node
        first = self.rank - local_rank
        stages = range(first, first + self.per_node), range(local_rank, self.size, self.per_node)
        return [peers for peers in stages if len(peers) > 1]

    def all_to_all(self, rows: torch.Tensor, peers: range) -> torch.Tensor:
        """Sends an equal share of the rows to each peer, and returns the received rows."""
        _make_room_once(id(self.group), peers)
        received = torch.empty_like(rows)
        is_everyone = len(peers) == self.size
        if is_everyone or not rows.is_cuda:
            shares = [len(rows) // len(peers) * (rank in peers) for rank in range(self.size)]
            splits = None if is_everyone else shares
            self._run(dist.all_to_all_single, received, rows, splits, splits)
            return received
        # With splits of zero, NCCL would still connect to all other ranks, and wait for them.
        transfers = []
        for peer, share, place in zip(peers, rows.chunk(len(peers)), received.chunk(len(peers))):
            if peer == self.rank:
                place.copy_(share)
                continue
            address = dist.get_global_rank(self.group, peer), self.group
            transfers.append(dist.P2POp(dist.isend, share, *address))
            transfers.append(dist.P2POp(dist.irecv, place, *address))
        for work in dist.batch_isend_irecv(transfers):
            work.wait()
        return received

    def all_gather(self, rows: torch.Tensor) -> torch.Tensor:
        """Returns the rows of all ranks in the order of stages(): by local rank, then by node."""
        gathered = rows.new_empty(self.size * len(rows), rows.shape[1])
        self._run(
            getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor, gathered, rows
        )
        if self.per_node == self.size:
            return gathered
        return (
            gathered.view(-1, self.per_node, rows.numel()).transpose(0, 1).reshape(gathered.shape)
        )


class Codec:
    """An all-reduce of tensors as `dtype`, as in PyTorch's allreduce_hook and
    fp16_compress_hook."""

    def __init__(self, ranks: Ranks, tensors: Tensors, dtype: torch.dtype = torch.float32) -> None:
        self.ranks = ranks
        self.dtype = dtype
        # Each tensor's number of values in the flat tensor, with its padding.
        self.sizes = {name: each.numel() for name, each in tensors.items()}
        self.shapes = {name: each.shape for name, each in tensors.items()}
        self.empty = next(iter(tensors.values())).new_empty(0)
        # The bytes that this rank sends per step.
        self.bytes = ranks.all_reduce_bytes(sum(self.sizes.values()) * dtype.itemsize)
        self.state: list[torch.Tensor] = []  # residuals and factors
        self.notes: list[str] = []  # for the log

    def average(self, gradients: Tensors) -> torch.Tensor:
        """Collective. Replaces its gradients by their mean, and returns a tensor that is finite
        only if that mean is. A missing gradient counts as zeros."""
        tensors = [
            gradients[name] if name in gradients else self.empty.new_zeros(shape)
            for name, shape in self.shapes.items()
        ]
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


class Encoding:
    """The fastest implementation of bf16, fp16, int8 or int4 on a device."""

    def __init__(self, name: str, settings: Mapping[str, Any], device: torch.device) -> None:
        rotates = bool(settings.get("rotate"))
        self.operations, self.notes = device_kernels.fastest(name, rotates, device)
        self.bytes_per_value = self.operations.row_bytes / BLOCK


def reduce_scatter(encoding: Encoding, ranks: Ranks, whole: torch.Tensor) -> torch.Tensor:
    """Collective. Returns the fp32 sum of this rank's part of a flat tensor, sent in this
    encoding."""
    parts, operations = whole.view(ranks.size, -1).unbind(), encoding.operations
    total = torch.empty_like(parts[0], dtype=torch.float32)
    size = len(total) + -len(total) % BLOCK
    # The stages deliver the parts by local rank, and then by node.
    ordered = [part for first in range(ranks.per_node) for part in parts[first :: ranks.per_node]]
    payload = operations.encode(Padded(ordered, [size] * ranks.size), None)
    *earlier, last = ranks.stages()
    for peers in earlier:
        payload = operations.encode_sum(ranks.all_to_all(payload, peers), len(peers), 1, None)
    operations.decode(ranks.all_to_all(payload, last), len(last), Padded([total], [size]))
    return total


class TwoShot(Codec):
    """Each rank receives its chunk of all ranks' encoded values, and sends the encoded mean to all.

    Ranks that share a node add up their values first. Otherwise each would send all of its own over
    the node's link, which together is more than an uncompressed all-reduce sends.

    All stages share one residual. A stage adds the error that this rank has just made in its chunk
    to the sum, and stores its own error in that place.
    """

    def __init__(self, ranks: Ranks, tensors: Tensors, encoding: Encoding, feedback: bool) -> None:
        super().__init__(ranks, tensors)
        self.operations, self.notes = encoding.operations, encoding.notes
        self.stages = ranks.stages()
        self.sizes = {name: size + -size % ALIGNMENT for name, size in self.sizes.items()}
        self.sizes[next(reversed(self.sizes))] += -sum(self.sizes.values()) % (BLOCK * ranks.size)
        blocks = sum(self.sizes.values()) // BLOCK
        self.bytes = 2 * (blocks - blocks // ranks.size) * self.operations.row_bytes
        self.residuals: list[Feedback] = [None] * (1 + len(self.stages))  # per encoding
        if not feedback:
            return
        self.roles = torch.arange(2, device=self.empty.device)
        row_bytes = self.operations.of_residual().row_bytes
        rows = self.roles.new_zeros(blocks, 2, row_bytes, dtype=torch.int8)
        self.state = [rows, self.roles]
        kept, new = self.roles.split(1)
        self.residuals = [Residual(rows, kept, new)]
        for peers in self.stages:
            rows = rows.chunk(len(peers))[peers.index(ranks.rank)]
            self.residuals.append(Residual(rows, new, new))

    def _average(self, values: Padded) -> torch.Tensor:
        payload = self.operations.encode(values, self.residuals[0])
        for peers, residual in zip(self.stages, self.residuals[1:]):
            divisor = self.ranks.size if peers is self.stages[-1] else 1
            received = self.ranks.all_to_all(payload, peers)
            payload = self.operations.encode_sum(received, len(peers), divisor, residual)
        payload = self.ranks.all_gather(payload)
        self.operations.decode(payload, 1, values)
        return self.operations.extents(payload)

    def end_step(self, is_finite: torch.Tensor) -> None:
        if self.state:
            self.roles.bitwise_xor_(is_finite)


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
        self.bytes = ranks.all_reduce_bytes((self.p_size + len(start)) * start.itemsize)

    def _mean(self, values: torch.Tensor) -> torch.Tensor:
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
        gram.diagonal(dim1=1, dim2=2).mul_(1 + VANISHED**2).add_(
            torch.finfo(torch.float32).tiny ** 2
        )
        inverses = torch.linalg.solve_triangular(
            torch.linalg.cholesky_ex(gram).L, self.identity, upper=False
        )
        results = torch.empty_like(doubles)
        for inverse, p, result in zip(
            inverses.split([len(p) for p in ps]), ps, _batches(results, self.p_shapes)
        ):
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
    device = next(iter(tensors.values())).device
    return TwoShot(ranks, tensors, Encoding(name, settings, device), settings["feedback"])
