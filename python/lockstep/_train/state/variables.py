"""Everything in a module that a forward pass may change, other than trainable parameters, viewed as
tensors."""

from __future__ import annotations

import contextlib
import io
import math
import numbers
import pickle
from collections.abc import Iterator
from typing import Any, cast

import torch
from torch import nn

from ..._base.library import LockstepError
from ..._base.search import Find
from ..._base.torch_private import (
    EXTRA_STATE,
    BatchNorm,
    is_persistent,
    own_buffers,
    own_parameters,
)
from ..model import stored_name

BITS = ":bits"  # ends the checkpoint name of a variable whose bytes are stored as 16-bit words
GLOBAL = ":global:"  # starts the name of a variable outside the module


class Variable:
    """A buffer or a frozen parameter. It is looked up on each access, because forward may assign a
    new tensor."""

    in_place = True  # get() returns the variable itself

    def __init__(self, name: str, module: nn.Module, key: str) -> None:
        self.name = stored_name(name)
        self.label = self.name.removeprefix(GLOBAL)  # for messages and model.torch.buffers
        self.module, self.key = module, key

    @property
    def persistent(self) -> bool:
        return is_persistent(self.module, self.key)

    @property
    def is_batch_norm(self) -> bool:
        return isinstance(self.module, BatchNorm) and self.key in (
            "running_mean",
            "running_var",
            "num_batches_tracked",
        )

    def get(self) -> torch.Tensor:
        return cast(torch.Tensor, getattr(self.module, self.key))

    def set(self, value: torch.Tensor) -> None:
        current = self.get()
        if current is None or current.shape != value.shape or current.grad_fn is not None:
            setattr(self.module, self.key, value.clone())
        else:
            current.data.copy_(value)

    def set_words(self, words: torch.Tensor) -> None:
        """Sets the variable from its bytes, which a checkpoint stores as 16-bit words in f32."""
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
        is_scalar = (
            isinstance(value, (numbers.Real, torch.Tensor)) and getattr(value, "ndim", 0) == 0
        )
        return torch.tensor(
            [float(value) if is_scalar else math.nan, isinstance(value, int)], dtype=torch.float64
        )

    def set(self, value: torch.Tensor) -> None:
        number, is_integer = value.tolist()
        if not math.isnan(number):  # NaN means that the attribute is no longer a number
            self.value = int(number) if is_integer else number


class Global(Counter):
    """Any other Python number: in a global variable, a class, or a container or object at any
    depth."""

    def __init__(self, find: Find) -> None:
        super().__init__(GLOBAL + find.path, nn.Module(), key="")
        self.find = find

    @property
    def value(self) -> Any:
        return self.find.get()

    @value.setter
    def value(self, value: Any) -> None:
        with contextlib.suppress(IndexError):  # a list has become shorter
            self.find.set(value)


class Trainability(Variable):
    """requires_grad of the given parameters, so that a resumed run knows which ones have been
    unfrozen."""

    in_place = persistent = False

    def __init__(self, parameters: list[nn.Parameter]) -> None:
        super().__init__(GLOBAL + "requires_grad", nn.Module(), key="")
        self.parameters = parameters

    def get(self) -> torch.Tensor:
        return torch.tensor([each.requires_grad for each in self.parameters], dtype=torch.uint8)

    def set(self, value: torch.Tensor) -> None:
        for parameter, flag in zip(self.parameters, value.tolist()):
            parameter.requires_grad_(bool(flag))


class Switches(Variable):
    """The Boolean attributes of the user's layers, and the mode in which hooks have left each
    layer."""

    in_place = persistent = False

    def __init__(self, model: nn.Module, own: list[nn.Module]) -> None:
        super().__init__(GLOBAL + "switches", model, key="")
        self.layers = list(model.modules())[1:]
        attributes = ((vars(each), key) for each in own for key in vars(each))
        # Attributes with a leading underscore are mostly PyTorch's and Lightning's.
        self.places = [
            (a, key)
            for a, key in attributes
            if type(a[key]) is bool and key != "training" and key[0] != "_"
        ]
        self.capture_modes()

    def capture_modes(self) -> None:
        """Records which layers are in training mode."""
        self.modes = [each.training for each in self.layers]

    def apply_modes(self) -> None:
        """Restores the recorded mode of each layer, if the model as a whole is in training mode."""
        for layer, mode in zip(self.layers, self.modes) if self.module.training else ():
            layer.training = mode

    def get(self) -> torch.Tensor:
        return torch.tensor(
            [*self.modes, *(bool(owner.get(key)) for owner, key in self.places), 0],
            dtype=torch.uint8,
        )

    def set(self, value: torch.Tensor) -> None:
        flags = list(map(bool, value.tolist()))
        if flags[: len(self.modes)] != self.modes:
            self.modes = flags[: len(self.modes)]
            self.apply_modes()
        for (owner, key), flag in zip(self.places, flags[len(self.modes) :]):
            if type(owner.get(key)) is bool:
                owner[key] = flag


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
            raise LockstepError(
                f"'{self.name}' has grown beyond {self.capacity} bytes", "keep its size constant"
            )
        return torch.frombuffer(bytearray(data.ljust(self.capacity, b"\0")), dtype=torch.uint8)

    def set(self, value: torch.Tensor) -> None:
        data = bytes(value.tolist())
        length = int.from_bytes(data[:8], "little")
        try:
            state = torch.load(
                io.BytesIO(data[8 : 8 + length]), map_location=on_own_device, weights_only=True
            )
        except pickle.UnpicklingError:
            hint = "return only tensors, numbers, strings, lists and dicts from get_extra_state()"
            raise LockstepError(
                f"'{self.name}' holds objects that cannot be loaded safely", hint
            ) from None
        self.module.set_extra_state(state)

    def set_words(self, words: torch.Tensor) -> None:
        self.set(words.round().to(torch.int16).view(torch.uint8))


def on_own_device(storage: Any, location: str) -> Any:
    """A map_location for torch.load(), which puts what rank 0 had on its GPU on this rank's GPU."""
    return (
        storage.cuda() if location.startswith("cuda") and torch.cuda.is_initialized() else storage
    )


def typed_view(words: torch.Tensor, like: torch.Tensor) -> torch.Tensor:
    """Views the start of 16-bit words as a tensor with the type and shape of `like`."""
    return words.view(torch.uint8)[: like.nbytes].view(like.dtype).view(like.shape)


def variables_of(model: nn.Module) -> Iterator[Variable]:
    """Yields all variables of a model, including trainable parameters. A tied tensor appears once,
    under its first name."""
    seen: set[Any] = set()
    for path, module in model.named_modules():
        prefix = path + "." if path else ""
        for key, tensor in (*own_parameters(module).items(), *own_buffers(module).items()):
            if (tensor is None and key in own_buffers(module)) or (
                tensor is not None and tensor not in seen
            ):
                seen.add(tensor)
                yield Variable(prefix + key, module, key)
        if isinstance(module, torch.jit.ScriptModule):
            continue
        if type(module).get_extra_state is not nn.Module.get_extra_state:
            yield ExtraState(prefix + EXTRA_STATE, module, key="")
        yield from (
            Counter(prefix + key, module, key)
            for key, value in vars(module).items()
            if is_number(value)
        )


def is_number(value: Any) -> bool:
    return type(value) is float or (type(value) is int and abs(value) < 2**53)
