"""The compressors that run as PyTorch operations on a process group. comm/compress/ has their
equations and papers.

Each averages one flat tensor. None reads a value on the host, so on a GPU they only enqueue work on
the current stream.
"""

from __future__ import annotations

import itertools
import math
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

import torch
import torch.distributed as dist

Tensors = Mapping[str, torch.Tensor]
HALVES = {"bf16": torch.bfloat16, "fp16": torch.float16}
BLOCK = 256  # values that share a scale
LEVELS = {"int8": 127, "int4": 7}
ROTATION_NORM = 16  # the square root of BLOCK
ALIGNMENT = 64  # tensors start at multiples of this, as in comm/compress/compressor.h
# Below this fraction of its length, an orthogonalised vector is only rounding error.
VANISHED = 1e-6


class Ranks(NamedTuple):
    """A process group, and how its ranks are placed on the nodes."""

    group: Any
    rank: int
    size: int
    per_node: int  # `size`, unless the ranks fill several nodes equally and in order

    @staticmethod
    def of(group: Any, hosts: Sequence[str]) -> Ranks:
        """Returns the placement of a process group whose members run on `hosts`."""
        counts = [len(list(ranks)) for _, ranks in itertools.groupby(hosts)]
        is_regular = len(set(counts)) == 1 and counts[0] > 1
        return Ranks(
            group, dist.get_rank(group), len(hosts), counts[0] if is_regular else len(hosts)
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
        """Returns the peers of each stage: those on this node, then those with the same local
        rank."""
        local_rank = self.rank % self.per_node
        first = self.rank - local_rank
        stages = range(first, first + self.per_node), range(local_rank, self.size, self.per_node)
        return [peers for peers in stages if len(peers) > 1]

    def all_to_all(self, rows: torch.Tensor, peers: range) -> torch.Tensor:
        """Sends an equal share of the rows to each peer, and returns the rows that it has
        received."""
        received = torch.empty_like(rows)
        splits = None
        if len(peers) < self.size:
            splits = [len(rows) // len(peers) * (rank in peers) for rank in range(self.size)]
        self._run(dist.all_to_all_single, received, rows, splits, splits)
        return received

    def all_gather(self, rows: torch.Tensor) -> torch.Tensor:
        """Returns the rows of all ranks in the order of stages(): by local rank, and then by
        node."""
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
        # The bytes that this rank sends per step.
        self.bytes = ranks.all_reduce_bytes(sum(self.sizes.values()) * dtype.itemsize)
        self.state: list[torch.Tensor] = []  # residuals and factors
        self.pending: list[torch.Tensor] = []  # the values of `state` after this step

    def average(self, values: torch.Tensor) -> torch.Tensor:
        """Collective. Returns the mean of `values` over the ranks, and may overwrite `values`."""
        sent = values if values.dtype == self.dtype else torch.empty_like(values, dtype=self.dtype)
        return self.ranks.all_reduce(torch.mul(values, 1 / self.ranks.size, out=sent))

    def commit(self, is_finite: torch.Tensor) -> None:
        """Keeps the new residuals and factors of a step, unless the step had NaN or Inf."""
        for new, old in zip(self.pending, self.state):
            torch.where(is_finite, new, old, out=old)
        self.pending = []


def _rotation(device: torch.device) -> torch.Tensor:
    """Returns a Hadamard matrix with fixed random signs. Its entries are 1 and -1."""
    matrix = torch.ones(1, 1, device="cpu", dtype=torch.float32)
    while len(matrix) < BLOCK:
        matrix = torch.cat([torch.cat([matrix, matrix], 1), torch.cat([matrix, -matrix], 1)])
    generator = torch.Generator("cpu").manual_seed(0)
    signs = torch.randint(2, (BLOCK, 1), generator=generator, device="cpu") * 2 - 1
    return (matrix * signs).to(device)


class Encoding:
    """Encodes blocks, the rows of an fp32 matrix, as bf16, fp16, int8 or int4.

    A rotation spreads the outliers of a block over all its values, so that one scale fits them. It
    is linear, so it is applied once before all sums, and undone once after them.
    """

    def __init__(self, name: str, settings: Mapping[str, Any], device: torch.device) -> None:
        self.half = HALVES.get(name)
        self.levels = LEVELS.get(name, 0)
        self.code_bytes = BLOCK // 2 if name == "int4" else BLOCK
        self.bytes_per_value = 2 if self.half else (self.code_bytes + 2) / BLOCK
        self.rotation = _rotation(device) if settings.get("rotate") else None
        self.one = torch.ones(1, device=device, dtype=torch.float32)

    def rotate(self, blocks: torch.Tensor) -> torch.Tensor:
        return blocks if self.rotation is None else (blocks @ self.rotation).div_(ROTATION_NORM)

    def rotate_back(self, blocks: torch.Tensor) -> torch.Tensor:
        return blocks if self.rotation is None else (blocks @ self.rotation.T).div_(ROTATION_NORM)

    def encode(self, blocks: torch.Tensor) -> torch.Tensor:
        """Returns the payload of the blocks.

        For integers, a row is the codes and a bfloat16 scale. The scale is rounded up, and is
        infinite if a value is not finite. A byte of int4 is one code plus 16 times another.
        """
        if self.half:
            return blocks.to(self.half)
        scales = torch.linalg.vector_norm(blocks, math.inf, dim=1, keepdim=True).div_(self.levels)
        scales.nan_to_num_(math.inf, math.inf).view(torch.int32).add_(0xFFFF)
        upper_halves = scales.view(torch.bfloat16)[:, 1:]
        payload = blocks.new_empty(len(blocks), self.code_bytes + 2, dtype=torch.int8)
        payload.view(torch.bfloat16)[:, -1:].copy_(upper_halves)
        codes = blocks.mul(self.one / upper_halves).round_()
        if self.code_bytes < BLOCK:
            codes = codes[:, : self.code_bytes].add(codes[:, self.code_bytes :], alpha=16)
        payload[:, : self.code_bytes].copy_(codes)
        return payload

    def decode(self, payload: torch.Tensor, rotates_back: bool = False) -> torch.Tensor:
        """Returns the blocks of a payload, with the same bits on every device.

        It rotates the integer codes, whose sums are exact in any order and also with TF32.
        """
        if self.half:
            return payload.float()
        codes = payload[:, : self.code_bytes].float()
        if self.code_bytes < BLOCK:
            upper = codes.div(16).round_()
            codes = torch.cat([codes.sub_(upper, alpha=16), upper], 1)
        if rotates_back:
            codes = self.rotate_back(codes)
        return codes.mul_(payload.view(torch.bfloat16)[:, -1:].float())


def reduce_scatter(encoding: Encoding, ranks: Ranks, whole: torch.Tensor) -> torch.Tensor:
    """Collective. Returns the fp32 sum of this rank's part of a flat tensor, sent in this
    encoding."""
    # The stages deliver the parts by local rank, and then by node.
    parts = whole.view(-1, ranks.per_node, len(whole) // ranks.size).transpose(0, 1)
    size = parts.shape[2]
    padded = whole.new_zeros(*parts.shape[:2], size + -size % BLOCK, dtype=torch.float32)
    padded[..., :size] = parts
    blocks = encoding.rotate(padded.view(-1, BLOCK))
    for peers in ranks.stages():
        received = ranks.all_to_all(encoding.encode(blocks), peers)
        blocks = encoding.decode(received).view(len(peers), -1, BLOCK).sum(0)
    return encoding.rotate_back(blocks).view(-1)[:size]


class TwoShot(Codec):
    """Each rank receives its chunk of all ranks' encoded values, and sends the encoded mean to all.

    Ranks that share a node add up their values first. Otherwise each would send all of its own over
    the node's link, which together is more than an uncompressed all-reduce sends.
    """

    def __init__(self, ranks: Ranks, tensors: Tensors, encoding: Encoding, feedback: bool) -> None:
        super().__init__(ranks, tensors)
        self.encoding = encoding
        self.stages = ranks.stages()
        self.sizes = {name: size + -size % ALIGNMENT for name, size in self.sizes.items()}
        self.sizes[next(reversed(self.sizes))] += -sum(self.sizes.values()) % (BLOCK * ranks.size)
        # The number of blocks that each stage encodes, and finally the owner of a chunk.
        blocks = [sum(self.sizes.values()) // BLOCK]
        for peers in self.stages:
            blocks.append(blocks[-1] // len(peers))
        self.bytes = round(2 * (blocks[0] - blocks[-1]) * BLOCK * encoding.bytes_per_value)
        if feedback:
            self.state = [encoding.one.new_zeros(count, BLOCK) for count in blocks]

    def average(self, values: torch.Tensor) -> torch.Tensor:
        self.pending = []
        blocks = self.encoding.rotate(values.float().view(-1, BLOCK))
        for peers in self.stages:
            received = self.ranks.all_to_all(self._with_feedback(blocks), peers)
            blocks = self.encoding.decode(received).view(len(peers), -1, BLOCK).sum(0)
        mean = self._with_feedback(blocks.mul_(1 / self.ranks.size))
        return self.encoding.decode(self.ranks.all_gather(mean), rotates_back=True).view(-1)

    def _with_feedback(self, blocks: torch.Tensor) -> torch.Tensor:
        """Returns the payload of the blocks plus their residual, and computes the new residual."""
        if not self.state:
            return self.encoding.encode(blocks)
        payload = self.encoding.encode(blocks.add_(self.state[len(self.pending)]))
        self.pending.append(blocks.sub_(self.encoding.decode(payload)))
        return payload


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
        start = torch.cat(factors).to(next(iter(tensors.values())).device)
        self.spare = _batches(start.clone(), self.q_shapes)  # for rows of Q that become zero
        self.identity = torch.eye(rank, dtype=torch.float64, device=start.device)
        self.state = [start, start.new_zeros(sum(self.sizes.values()))] if feedback else [start]
        self.bytes = ranks.all_reduce_bytes((self.p_size + len(start)) * start.itemsize)

    def average(self, values: torch.Tensor) -> torch.Tensor:
        old_q, *residual = self.state
        values = values.float().add_(*residual) if residual else values.float()
        matrices = _batches(values, self.m_shapes)
        all_p, all_q, mean = (
            values.new_empty(self.p_size),
            torch.empty_like(old_q),
            torch.empty_like(values),
        )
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
