"""Everything in a module that a forward pass may change, other than trainable parameters, viewed as tensors."""

from __future__ import annotations

import io
import math
import numbers
import pickle
from collections.abc import Iterator
from types import ModuleType, SimpleNamespace
from typing import Any, cast

import torch
from torch import nn

from ..._base.library import LockstepError
from ..model import stored_name

BITS = ":bits"  # ends the checkpoint name of a variable whose bytes are stored as 16-bit words
GLOBAL = ":global:"  # starts the name of a variable outside the module
MOST_ITEMS = 64  # a larger container holds data rather than counters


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

    @property
    def value(self) -> Any:
        return getattr(self.module, self.key)

    @value.setter
    def value(self, value: Any) -> None:
        setattr(self.module, self.key, value)

    def get(self) -> torch.Tensor:
        value = self.value
        number = (
            float(value)
            if isinstance(value, (numbers.Real, torch.Tensor)) and getattr(value, "ndim", 0) == 0
            else math.nan
        )
        return torch.tensor([number, isinstance(value, int)], dtype=torch.float64)

    def set(self, value: torch.Tensor) -> None:
        number, is_integer = value.tolist()
        if not math.isnan(number):  # the attribute has stopped being a number
            self.value = int(number) if is_integer else number


class Global(Counter):
    """A Python number outside the module: in a global variable, or in a dict, list or object that one refers to."""

    def __init__(self, name: str, container: Any, key: Any) -> None:
        super().__init__(stored_name(GLOBAL + name), nn.Module(), key)
        self.container = container

    @property
    def value(self) -> Any:
        try:
            return self.container[self.key]
        except LookupError:
            return None

    @value.setter
    def value(self, value: Any) -> None:
        self.container[self.key] = value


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
            if is_number(value):
                yield Counter(stored_name(prefix + key), module, key)


def is_number(value: Any) -> bool:
    return type(value) is float or (type(value) is int and abs(value) < 2**53)


def globals_of(modules: list[ModuleType], model: nn.Module) -> Iterator[Global]:
    """`modules` are the user's, starting with the file."""
    seen, names = set(map(id, model.modules())), {each.__name__ for each in modules}
    for module in modules:
        prefix = "" if module is modules[0] else module.__name__ + "."
        for name, value in list(vars(module).items()):
            if is_number(value):
                yield Global(prefix + name, vars(module), name)
                continue
            own = getattr(value, "__module__", None) in names or isinstance(value, SimpleNamespace)
            container = value if isinstance(value, (dict, list)) else getattr(value, "__dict__", None) if own else None
            if type(container) in (dict, list) and id(value) not in seen and len(container or ()) <= MOST_ITEMS:
                seen.add(id(value))
                for key, item in container.items() if isinstance(container, dict) else enumerate(container or ()):
                    if is_number(item) and isinstance(key, (str, int)):
                        yield Global(f"{prefix}{name}.{key}", container, key)
