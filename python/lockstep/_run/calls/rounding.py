"""Executes one sum of a script with its gradients compressed. sites.py defines *segments*. The
*gaps* are the rest of the call, and are summed exactly."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base import torch_private
from ..compression.average import Average
from ..compression.encoding import Padded
from ..compression.pieces import PIECE_VALUES, pieces_of
from ..compression.reduce_scatter import reduce_columns
from .call import AVG, Call, Whole
from .sites import Segment


class RoundedSum:
    def __init__(self, call: Call, average: Average, segments: Mapping[str, Segment]) -> None:
        """The segments are sorted."""
        self.call, self.average, self.segments = call, average, segments
        self.ranks = average.ranks
        self.factor = 1 / self.ranks.size if call.reduction == AVG else 1.0

    def run(self, sends_zeros: bool = False) -> None:
        """Collective. Writes the call's result. If it `sends_zeros`, it only takes part."""
        call, before = self.call, self.ranks.sent
        with (
            torch.no_grad(),
            torch_private.without_autocast(),
            torch.inference_mode(call.parts[0].is_inference()),
        ):
            dense = _zeros if sends_zeros else _dense
            outputs = list(map(dense, call.parts))
            if self.average.scatters:
                self._reduce_scatter(list(map(dense, call.wholes)), outputs)
            else:
                self._all_reduce(outputs)
            for part, output in zip(call.parts, outputs):
                if not (sends_zeros or part.is_contiguous()):
                    part.data.copy_(output.view(part.shape))
        if call.entry is not None:  # the meter has added these bytes to the totals
            call.entry.counted += self.ranks.sent - before

    def _all_reduce(self, flat: list[Tensor]) -> None:
        """Collective. Averages the segments in place, while exact all-reduces sum the gaps."""
        exact = [_cut(flat, each) for each in self._gaps()]
        pieces = list(pieces_of(list(map(len, exact)), PIECE_VALUES))
        for piece in pieces:
            finish = self._start_exact_sum([exact[each.tensor][each.values] for each in piece])
            if piece is not pieces[-1]:  # the last one travels while the gradients are encoded
                finish()
        gradients = {name: _cut(flat, each) for name, each in self.segments.items()}
        self.average.send(gradients, complete=True)
        if self.call.reduction != AVG:
            for each in gradients.values():
                each.mul_(self.ranks.size)
        if pieces:
            finish()

    def _start_exact_sum(self, tensors: list[Tensor]) -> Callable[[], None]:
        """Collective. Starts one all-reduce of the tensors, and returns what writes its result."""
        exact = Padded(tensors, list(map(len, tensors)))
        sums = exact.flat()
        self.call.count_sent(self.ranks.scatter_bytes(2 * sums.nbytes)[0])
        summing = dist.all_reduce(sums, group=self.ranks.group, async_op=True)

        def finish() -> None:
            summing.wait()
            exact.assign(sums.div_(self.ranks.size) if self.call.reduction == AVG else sums)

        return finish

    def _reduce_scatter(self, wholes: list[Tensor], flat: list[Tensor]) -> None:
        """Collective. Reduce-scatters the segments with their compressors, and the gaps exactly.
        The output may be a row of the input, because each column is read before it is written."""
        rows = [each.view(self.ranks.size, -1) for each in wholes]
        columns = {**self.segments, **{str(each): each for each in self._gaps()}}
        inputs = {name: _cut(rows, each) for name, each in columns.items()}
        outputs = {name: _cut(flat, each) for name, each in columns.items()}
        for name in self.segments.keys() - self.average.audit.compressors.keys():
            self.average.audit.include(name, inputs[name])
        self.average.meter.add_exact(sum(each.nbytes for each in rows))
        reduce_columns(self.average, inputs, outputs, self.factor)

    def _gaps(self) -> Iterator[Segment]:
        ends = [0] * len(self.call.parts)
        sentinels = [Segment(i, each.numel(), 0) for i, each in enumerate(self.call.parts)]
        for each in *self.segments.values(), *sentinels:  # those yield the gap at a tensor's end
            if ends[each.tensor] < each.start:
                yield Segment(each.tensor, ends[each.tensor], each.start)
            ends[each.tensor] = each.stop


def _dense(whole: Whole) -> Tensor:
    """Returns the values as a flat tensor, which is a copy unless they are contiguous."""
    if isinstance(whole, Tensor):
        return whole.data.contiguous().view(-1)
    return torch.cat([each.data.reshape(-1) for each in whole])


def _zeros(whole: Whole) -> Tensor:
    return torch.zeros_like(_dense(whole))


def _cut(tensors: list[Tensor], segment: Segment) -> Tensor:
    return tensors[segment.tensor][..., segment.start : segment.stop]
