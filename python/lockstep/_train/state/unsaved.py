"""Warns if a variable that checkpoints leave out changes, although it seemed constant in the trial
passes."""

from __future__ import annotations

import operator
import sys
import zlib

import torch

from ..._base.messages import listing
from ..._base.torch_private import version_of
from .constants import CHUNK
from .variables import Counter, Variable


def checksum(tensor: torch.Tensor | None) -> object:
    """Returns a value that changes with any bit of the tensor, without keeping a copy of it."""
    if tensor is None or tensor.numel() == 0:
        return None
    if tensor.layout != torch.strided:
        sparse = tensor.detach().to_sparse_coo().coalesce()
        return checksum(sparse.indices()), checksum(sparse.values())
    crc = 0
    for chunk in tensor.detach().reshape(-1).split(CHUNK):
        values = chunk.dequantize() if chunk.is_quantized else chunk
        data = bytearray(values.nbytes)
        torch.frombuffer(data, dtype=values.dtype).copy_(values)
        crc = zlib.crc32(data, crc)
    return tensor.shape, crc


def tensor_stamp(value: object) -> object:
    """Returns a stamp that changes with assignments and in-place operations, except through .data.
    It does not read device memory."""
    if isinstance(value, torch.Tensor) and not value.is_inference():
        return id(value), version_of(value)
    return id(value), False


def stamp(variable: Variable) -> object:
    value = getattr(variable.module, variable.key)
    return value if isinstance(value, (int, float)) else tensor_stamp(value)


class Unsaved:
    """Watches the given variables, and warns once of each that changes."""

    def __init__(self, variables: list[Variable]) -> None:
        self.checksums = {each: checksum(each.get()) for each in variables}
        self.stamps = {each: stamp(each) for each in variables if not isinstance(each, Counter)}
        self._watch_numbers([each for each in variables if isinstance(each, Counter)])

    def _watch_numbers(self, numbers: list[Variable]) -> None:
        """Stores the numbers in lists that can be compared without a Python loop. A large model has
        thousands, such as in_features."""
        self.numbers = numbers
        self.owners = [vars(each.module) for each in numbers]
        self.keys = [each.key for each in numbers]
        self.values = list(map(dict.get, self.owners, self.keys))

    def check_written(self) -> None:
        """Checks the variables that were written since the last call. It is cheap enough for every
        pass.

        A tensor that is rewritten with the same value is left to check_all() from then on.
        """
        written = [each for each, before in self.stamps.items() if stamp(each) != before]
        for variable in written:
            del self.stamps[variable]
        if not all(map(operator.is_, map(dict.get, self.owners, self.keys), self.values)):
            for variable, before in zip(self.numbers, self.values):
                now = stamp(variable)
                if not isinstance(now, (int, float)) or now != before:
                    written.append(variable)
            self._watch_numbers([each for each in self.numbers if each not in written])
        self._check([each for each in written if each in self.checksums])

    def check_all(self) -> None:
        self._check(list(self.checksums))

    def _check(self, variables: list[Variable]) -> None:
        if changed := [each for each in variables if checksum(each.get()) != self.checksums[each]]:
            for variable in changed:
                del self.checksums[variable]
            problem = (
                f"{listing(each.name for each in changed)} changed in training, but checkpoints "
                "leave it out"
            )
            hint = (
                "give it a fixed shape and train with model.torch.buffers: "
                f'["{changed[0].name}=first"]'
            )
            print(f"warning: {problem}; unless it is a cache, {hint}", file=sys.stderr)
