"""The integer formats, as the fused kernels that comm/compress/script_job.h describes.

liblockstep has them for CPUs, and gpu_kernels.py for NVIDIA's GPUs. Both give the same bits.
"""

from __future__ import annotations

import array
import contextlib
import functools
import itertools
from collections.abc import Iterator

import torch
from torch import Tensor

from ..._base import torch_private
from ..._base.library import CONFIG, LockstepError, library
from ..._base.stepping import is_capturing
from . import gpu_kernels
from .encoding import BLOCK, HALVES, Format, Halves, Padded, Residual, Squares, State

LEVELS = {"int8": 127, "int4": 7}  # the largest codes
# These mirror Element, kMostPieces and Job.
ELEMENTS = {torch.float32: 0, torch.float16: 1, torch.bfloat16: 2}
MOST_PIECES = 128
JOB_BYTES = 8 * (16 + 3 * MOST_PIECES)  # 16 fields of 8 bytes, and 3 for each piece
CPU = torch.device("cpu")


def _pieces(values: Padded) -> list[int]:
    """Returns the last fields of Job, or none if a kernel cannot access the tensors in place."""
    tensors = values.tensors
    is_dense = all(each.is_contiguous() for each in tensors)
    if not is_dense or len(tensors) > MOST_PIECES or tensors[0].dtype not in ELEMENTS:
        return []
    fields = [ELEMENTS[tensors[0].dtype], len(tensors)]
    for tensor, first in zip(tensors, itertools.accumulate(values.sizes, initial=0)):
        fields += tensor.data_ptr(), first, tensor.numel()
    return fields


class Kernels:
    """A Format in which each operation is one kernel. A GPU must be the current device.

    A rotation spreads the outliers of a block over all its values, so that one scale fits them. It
    is linear, so it is applied once before all sums, and undone once after them.
    """

    residual_row_bytes = BLOCK + 2  # a row of int8

    def __init__(self, name: str, rotates: bool, device: torch.device) -> None:
        self.levels, self.rotates, self.device = LEVELS[name], rotates, device
        self.bits = int(name.removeprefix("int"))

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        if not (pieces := _pieces(values)):
            return self.encode(Padded([values.flat().float()], [sum(values.sizes)]), state, divisor)
        return self._encode(sum(values.sizes) // BLOCK, divisor, state, None, [0, *pieces])

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        return self._encode(len(rows) // copies, divisor, state, rows, [copies])

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        if not (pieces := _pieces(values)):
            flat = received.new_empty(sum(values.sizes), dtype=torch.float32)
            self.decode(received, copies, Padded([flat], [len(flat)]), state)
            return values.assign(flat)
        self._launch("decode", len(received) // copies, [0, 0], state, received, [copies, *pieces])

    def extents(self, payload: Tensor) -> Tensor:
        return payload.view(torch.bfloat16)[:, -1:]

    def _encode(
        self, blocks: int, divisor: int, state: State, rows: Tensor | None, inputs: list[int]
    ) -> Tensor:
        # A block of 256 values has 32 bytes for each bit of its codes, and 2 for its scale.
        row_bytes = 32 * (state.bits if isinstance(state, Squares) else self.bits) + 2
        payload = torch.empty(blocks, row_bytes, dtype=torch.int8, device=self.device)
        self._launch("encode", blocks, [payload.data_ptr(), divisor], state, rows, inputs)
        return payload

    def _launch(
        self,
        name: str,
        blocks: int,
        outputs: list[int],
        state: State,
        rows: Tensor | None,
        inputs: list[int],
    ) -> None:
        """Runs or enqueues a kernel. `inputs` are the fields of Job from `copies` on, or fewer."""
        address, bits = (0, 0) if rows is None else (rows.data_ptr(), rows.shape[1] * 8 // BLOCK)
        residual = [each.data_ptr() for each in state] if isinstance(state, Residual) else [0] * 3
        squares = [0] * 4
        if isinstance(state, Squares):
            kept = 0 if state.rows is None else state.rows.data_ptr()
            squares = [kept, state.bits, bits, state.age]
        header = [blocks, self.levels, self.rotates, *squares]
        fields = array.array("q", [*header, *outputs, *residual, address, *inputs])
        job = fields.tobytes().ljust(JOB_BYTES, b"\0")
        if self.device == CPU:
            getattr(library(), f"lockstep_private_{name}")(job)
        else:
            kernel = f"{name}_normalised" if isinstance(state, Squares) else name
            gpu_kernels.launch(self.device, kernel, blocks, job)


@contextlib.contextmanager
def _on_host(state: State) -> Iterator[State]:
    """Yields a copy of a state in host memory, and then writes its changes back."""
    if is_capturing():
        raise LockstepError(
            "a CUDA graph cannot capture an exchange that is encoded on the CPU",
            "use compress.name=bf16, which stays on the GPU",
            CONFIG,
        )
    if state is None or state.rows is None:
        yield state
        return
    rows = state.rows.cpu()
    if isinstance(state, Squares):
        yield state._replace(rows=rows)
    else:
        yield Residual(rows, state.source.cpu(), state.target.cpu())
    state.rows.copy_(rows)


class StagedKernels:
    """A Format for a device without working kernels. It waits for the device, and uses the CPU."""

    def __init__(self, host: Kernels) -> None:
        self.host, self.extents = host, host.extents
        self.residual_row_bytes = host.residual_row_bytes

    def encode(self, values: Padded, state: State, divisor: int = 1) -> Tensor:
        with _on_host(state) as own:
            flat = values.flat()
            return self.host.encode(Padded([flat.cpu()], [len(flat)]), own, divisor).to(flat.device)

    def encode_sum(self, rows: Tensor, copies: int, divisor: int, state: State) -> Tensor:
        with _on_host(state) as own:
            return self.host.encode_sum(rows.cpu(), copies, divisor, own).to(rows.device)

    def decode(self, received: Tensor, copies: int, values: Padded, state: State = None) -> None:
        flat = torch.empty(sum(values.sizes), dtype=values.tensors[0].dtype, device=CPU)
        with _on_host(state) as own:
            self.host.decode(received.cpu(), copies, Padded([flat], [len(flat)]), own)
        values.assign(flat.to(received.device))


def _sample_results(operations: Format, device: torch.device) -> Tensor:
    """Returns the bytes of all results for a self-test. Its values are small integers, whose sums
    are exact. Both tensors end within a block, so that it also tests the padding."""
    results = []
    for dtype in ELEMENTS:
        sample = (torch.arange(1400, device="cpu") ** 2 % 199 - 99).to(device, dtype)
        values = Padded([sample[:300], sample[300:]], [320, 6 * BLOCK - 320])
        rows = torch.zeros(6, 2, BLOCK + 2, dtype=torch.int8, device=device)
        first, second = torch.arange(2, device=device).split(1)
        payload = operations.encode(values, Residual(rows, first, second))
        mean = operations.encode_sum(payload, 2, 3, Residual(rows[:3], second, first))
        operations.decode(payload, 1, values)
        results += [each.view(torch.int8).view(-1) for each in (payload, mean, rows, sample)]
    squares = torch.zeros(6, BLOCK, dtype=torch.int16, device=device)
    values = Padded([sample[:300].float(), sample[300:].float()], values.sizes)
    for bits, age in (16, 0), (2, 20), (4, 21):
        payload = operations.encode(values, Squares(squares, bits, age))
        operations.decode(payload, 1, values, Squares(squares, bits, age))
    results += [each.view(torch.int8).view(-1) for each in (payload, squares, *values.tensors)]
    return torch.cat(results)


@functools.lru_cache(maxsize=None)
def format_for(name: str, rotates: bool, device: torch.device) -> tuple[Format, list[str]]:
    """Returns a compressor's format on this device, and a note if it has to use the CPU instead.

    Each rank decides alone, because both have the same payloads and decode them to the same bits.
    """
    if name in HALVES:
        return Halves(HALVES[name]), []
    host = Kernels(name, rotates, CPU)
    if device.type == "cpu":
        return host, []
    try:
        if device.type != "cuda" or torch.version.cuda is None:
            raise OSError("they need CUDA")
        with torch.cuda.device(device), torch_private.without_autocast():
            kernels, expected = Kernels(name, rotates, device), _sample_results(host, CPU)
            if not (_sample_results(kernels, device) == expected.to(device)).all():
                raise OSError("their results differ from the CPU's")
    except (OSError, AttributeError) as error:  # the latter if a library lacks a function
        slower = "which is much slower than Lockstep's GPU kernels"
        remedy = "compress.name=bf16 stays on the GPU"
        return StagedKernels(host), [f"{name} is encoded on the CPU, {slower}: {error}; {remedy}"]
    return kernels, []
