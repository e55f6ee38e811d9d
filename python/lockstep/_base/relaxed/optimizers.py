"""Finds the parameters that a script's optimizers update, and their other copies of the weights.

A *master* is a tensor that equals a parameter, up to the parameter's precision. It may be in the
optimizer's state, in an attribute, or in its parameter groups in place of the parameter, and it may
be a part of a flat tensor. It moves with the parameter at each synchronisation. Other copies hold
earlier weights, as in Lookahead. Their meaning is unknown, so the groups average the whole state.
"""

from __future__ import annotations

import collections
import contextlib
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
from torch.optim import Optimizer
from torch.utils.weak import WeakIdKeyDictionary

from ..drift import is_comparable
from ..search import Search
from ..stepping import parameters_of

FIRST_MOMENTS = ("momentum_buffer", "exp_avg")  # their keys in the optimizers of torch.optim
MOMENTS = (*FIRST_MOMENTS, "exp_avg_sq")


class Held(NamedTuple):
    """A parameter, and the tensor that stands for it from the element `start` on."""

    parameter: torch.Tensor
    tensor: torch.Tensor
    start: int = 0

    def part(self, whole: torch.Tensor) -> torch.Tensor:
        """Returns the parameter's part of a tensor that has the shape of `tensor`."""
        if whole.shape == self.parameter.shape:
            return whole.data
        flat = whole.data.view(-1).narrow(0, self.start, self.parameter.numel())
        return flat.view(self.parameter.shape)


@dataclass
class Survey:
    """The optimizers' tensors that have a value for each weight, by "KEY of PARAMETER"."""

    state: dict[str, torch.Tensor] = field(default_factory=dict)
    masters: dict[str, tuple[torch.Tensor, torch.Tensor]] = field(default_factory=dict)
    has_earlier_weights: bool = False

    @contextlib.contextmanager
    def moving_masters(self) -> Iterator[None]:
        """Adds the block's change of each parameter to its masters."""
        pairs = {(pair[0].device, pair[0].data_ptr()): pair for pair in self.masters.values()}
        for master, parameter in pairs.values():
            master.sub_(parameter.to(master.device))
        yield
        for master, parameter in pairs.values():
            master.add_(parameter.to(master.device))


def is_from_torch(optimizer: Optimizer) -> bool:
    """Returns whether step() is PyTorch's, which starts from the parameter and is local."""
    modules = (each.__module__ for each in type(optimizer).__mro__ if "step" in vars(each))
    return all(each.startswith(("torch.optim.", "lockstep.")) for each in modules)


def _masters_among(tensors: Iterable[Any], parameters: list[torch.Tensor]) -> list[Held]:
    """Returns the tensors that consist of copies of the parameters, in the parameters' order."""
    own = {each.untyped_storage().data_ptr() for each in parameters}
    remaining = dict(enumerate(parameters))
    found: list[Held] = []
    for tensor in tensors:
        is_dense = is_comparable(tensor) and tensor.is_floating_point()
        if not is_dense or tensor.untyped_storage().data_ptr() in own:
            continue
        is_flat = tensor.is_contiguous() and tensor.squeeze().ndim <= 1
        parts: dict[int, Held] = {}
        end = 0
        for index, each in remaining.items():
            held = Held(each, tensor, end)
            fits = end + each.numel() <= tensor.numel() and (is_flat or each.shape == tensor.shape)
            narrow = min(tensor, each, key=torch.Tensor.element_size)
            if fits and torch.equal(held.part(tensor).to(narrow), each.to(narrow)):
                parts[index] = held
                end += each.numel()
        if end == tensor.numel():
            found += parts.values()
            remaining = {index: each for index, each in remaining.items() if index not in parts}
    return found


def copies_in(root: object, parameters: list[torch.Tensor], skip: Iterable[Any] = ()) -> list[Held]:
    """Returns the copies of these parameters among the objects that `root` refers to."""
    search = Search(sys.path[0], opens=lambda kind: issubclass(kind, Optimizer))
    finds = search.find((torch.Tensor,), {"": root}, skip)
    return _masters_among({id(each.value): each.value for each in finds}.values(), parameters)


class Optimizers:
    """What the optimizers of a script hold. It keeps none of them alive."""

    def __init__(self) -> None:
        self.names: Any = WeakIdKeyDictionary()  # of the models' parameters
        self.in_groups: Any = WeakIdKeyDictionary()  # (parameter, start) pairs of a master
        self.elsewhere: Any = WeakIdKeyDictionary()  # the masters outside an optimizer's state
        self.known: Any = WeakIdKeyDictionary()  # whether each has stepped in this period

    def held(self, optimizer: Optimizer) -> list[Held]:
        """Returns the models' parameters that the optimizer updates, itself or through a master."""
        found = []
        for each in parameters_of(optimizer):
            pairs = [(each, 0)] if each in self.names else self.in_groups.get(each, ())
            found += [Held(parameter, each, start) for parameter, start in pairs]
        return [each for each in found if each.parameter.numel()]

    def hold(self, optimizers: list[Optimizer], parameters: list[torch.Tensor]) -> bool:
        """Returns whether any of the optimizers updates any of these parameters."""
        own = set(map(id, parameters))
        return any(id(held.parameter) in own for each in optimizers for held in self.held(each))

    def trained(self, optimizer: Optimizer) -> list[Held]:
        """Returns those that a step may update. A GAN may freeze them after the backward pass."""
        held = self.held(optimizer)
        return [each for each in held if each.tensor.requires_grad or each.tensor.grad is not None]

    def adopt(self, optimizer: Optimizer, parameters: list[torch.Tensor]) -> None:
        """Looks for masters of these parameters in the optimizer's groups."""
        foreign = [each for each in parameters_of(optimizer) if each not in self.names]
        foreign = [each for each in foreign if each not in self.in_groups]
        masters = _masters_among(foreign, parameters)
        # The zero bias of another model would match too, but not all of that model.
        if len({id(each.tensor) for each in masters}) == len(foreign):
            for each in masters:
                self.in_groups.setdefault(each.tensor, []).append((each.parameter, each.start))

    def search(self, optimizer: Optimizer, parameters: list[torch.Tensor]) -> None:
        """Looks once for masters in all that the optimizer refers to. Call it after a step."""
        if optimizer not in self.elsewhere and not is_from_torch(optimizer):
            self.elsewhere[optimizer] = copies_in(optimizer, parameters, [optimizer.state])

    def _tensors(self, optimizer: Optimizer) -> Iterator[tuple[str, torch.Tensor, torch.Tensor]]:
        """Yields a key, a parameter, and a tensor of the parameter's shape."""
        for held in (each for each in self.held(optimizer) if not each.parameter.is_complex()):
            for key, each in optimizer.state.get(held.tensor, {}).items():
                is_float = isinstance(each, torch.Tensor) and each.is_floating_point()
                if is_float and each.shape == held.tensor.shape and key != "step":
                    yield str(key), held.parameter, held.part(each)
            if held.tensor is not held.parameter:
                yield "the master", held.parameter, held.part(held.tensor)
        for held in self.elsewhere.get(optimizer, ()):
            yield "the copy", held.parameter, held.part(held.tensor)

    def survey(self, anchors: Mapping[int, torch.Tensor]) -> Survey:
        """Classifies the tensors of the parameters that have an anchor, which is given by id()."""
        survey = Survey()
        for optimizer in [each for each, has_stepped in self.known.items() if has_stepped]:
            by_key = collections.defaultdict(list)
            for key, parameter, tensor in self._tensors(optimizer):
                if id(parameter) in anchors and tensor.data_ptr() != parameter.data_ptr():
                    by_key[key].append((tensor, parameter))
            for key, pairs in by_key.items():
                named = {f"{key} of {self.names[pair[1]]}": pair for pair in pairs}
                if not (key in MOMENTS and is_from_torch(optimizer)):
                    rows = [_distances(*pair, anchors[id(pair[1])]) for pair in pairs]
                    to_weights, to_anchor, size = torch.stack(rows).norm(dim=0).tolist()
                    if to_weights == 0:
                        survey.masters.update(named)
                        continue
                    survey.has_earlier_weights |= to_weights < size / 2 or to_anchor == 0
                survey.state.update({name: pair[0] for name, pair in named.items()})
        return survey


def _distances(tensor: torch.Tensor, parameter: torch.Tensor, anchor: torch.Tensor) -> torch.Tensor:
    """Returns the tensor's distances from the weights and the anchor, and the weights' norm."""
    rounded = tensor.to(parameter)
    differences = rounded - parameter, rounded - anchor.to(parameter), parameter
    return torch.stack([each.float().norm() for each in differences]).cpu()
