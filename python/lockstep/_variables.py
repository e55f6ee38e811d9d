"""Everything in a module that a forward pass may change, other than trainable parameters, viewed as tensors."""

from __future__ import annotations

import io
import math
import numbers
import pickle
from collections.abc import Iterator
from typing import Any, cast

import torch
from torch import nn

from ._library import LockstepError
from ._model import stored_name

BITS = ":bits"  # ends the checkpoint name of a variable whose bytes are stored as 16-bit words


class Variable:
    """A buffer or a frozen parameter. It is looked up on each access, because forward may assign a new tensor."""

    in_place = True  # get() returns the variable itself

    def __init__(self, name: str, module: nn.Module, key: str) -> None:
        self.name, self.module, self.key = name, module, key

    @property
    def persistent(self) -> bool:
        return self.key not in self.module._non_persistent_buffers_set

    def get(self) -> torch.Tensor:
        return cast(torch.Tensor, getattr(self.module, self.key))

    def set(self, value: torch.Tensor) -> None:
        current = self.get()
        if current is None or current.shape != value.shape or current.grad_fn is not None:
            setattr(self.module, self.key, value.clone())
        else:
            current.data.copy_(value)

    def set_words(self, words: torch.Tensor) -> None:
        self.set(typed_view(words.round().to(torch.int16), self.get()))


class Counter(Variable):
    """A Python number in an attribute."""

    in_place = persistent = False

    def get(self) -> torch.Tensor:
        value = getattr(self.module, self.key)
        number = (
            float(value)
            if isinstance(value, (numbers.Real, torch.Tensor)) and getattr(value, "ndim", 0) == 0
            else math.nan
        )
        return torch.tensor([number, isinstance(value, int)], dtype=torch.float64)

    def set(self, value: torch.Tensor) -> None:
        number, is_integer = value.tolist()
        if not math.isnan(number):  # the attribute has stopped being a number
            setattr(self.module, self.key, int(number) if is_integer else number)


class ExtraState(Variable):
    """get_extra_state(), serialised with room to grow. The first eight bytes hold the length."""

    in_place = False
    capacity = 0

    def get(self) -> torch.Tensor:
        file = io.BytesIO()
        torch.save(self.module.get_extra_state(), file)
        data = file.tell().to_bytes(8, "little") + file.getvalue()
        self.capacity = self.capacity or 4 << len(data).bit_length()
        if len(data) > self.capacity:
            raise LockstepError(f"'{self.name}' has grown beyond {self.capacity} bytes", "keep its size constant")
        return torch.frombuffer(bytearray(data.ljust(self.capacity, b"\0")), dtype=torch.uint8)

    def set(self, value: torch.Tensor) -> None:
        data = bytes(value.tolist())
        try:
            state = torch.load(
                io.BytesIO(data[8 : 8 + int.from_bytes(data[:8], "little")]), on_own_device, weights_only=True
            )
        except pickle.UnpicklingError:
            hint = "return only tensors, numbers, strings, lists and dicts from get_extra_state()"
            raise LockstepError(f"'{self.name}' holds objects that cannot be loaded safely", hint) from None
        self.module.set_extra_state(state)

    def set_words(self, words: torch.Tensor) -> None:
        self.set(words.round().to(torch.int16).view(torch.uint8))


def on_own_device(storage: Any, location: str) -> Any:
    """What rank 0 had on its GPU belongs on this rank's."""
    return storage.cuda() if location.startswith("cuda") and torch.cuda.is_initialized() else storage


def typed_view(words: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
    return words.view(torch.uint8)[: like.nbytes].view(like.dtype).view(like.shape)


def variables_of(model: nn.Module) -> Iterator[Variable]:
    """Includes trainable parameters. A tied tensor appears once, under its first name."""
    seen: set[Any] = set()
    for path, module in model.named_modules():
        prefix = path + "." if path else ""
        for key, tensor in (*module._parameters.items(), *module._buffers.items()):
            if tensor is None and key in module._buffers or tensor is not None and tensor not in seen:
                seen.add(tensor)
                yield Variable(stored_name(prefix + key), module, key)
        if isinstance(module, torch.jit.ScriptModule):
            continue
        if type(module).get_extra_state is not nn.Module.get_extra_state:
            yield ExtraState(stored_name(prefix + "_extra_state"), module, "")
        for key, value in vars(module).items():
            if type(value) is float or (type(value) is int and abs(value) < 2**53):
                yield Counter(stored_name(prefix + key), module, key)
