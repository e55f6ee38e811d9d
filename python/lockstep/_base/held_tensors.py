"""Finds the tensors that the user's code holds in its own variables, where no state_dict() has
them."""

from __future__ import annotations

import collections
import itertools
import re
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Any

import torch
from torch import nn

from .search import CONTAINERS, LONG, Find, Search
from .swallowed import swallowed

CLOSED_PACKAGES = ("torch", "lockstep", "logging")
MOST_ENTRIES = 4096  # a container with more entries probably holds samples
REGISTRY = re.compile(r"\._(modules|buffers)\b")  # the dictionaries of an nn.Module
SAMPLED_ELEMENTS = 64  # about this many elements of each tensor are compared
# Two random vectors with this many elements reach this cosine with a probability of about 1e-4.
FEWEST_ELEMENTS, LEAST_COSINE = 16, 0.8


def _is_searched(kind: type) -> bool:
    """Returns whether the search looks at the attributes of objects of this class."""
    return (
        issubclass(kind, nn.Module) or str(kind.__module__).partition(".")[0] not in CLOSED_PACKAGES
    )


def _entries(value: Any) -> list[Any]:
    """Returns the first entries of a container, without running any code of its class."""
    for kind in CONTAINERS:
        if issubclass(type(value), kind):
            entries = dict.values(value) if kind is dict else vars(kind)["__iter__"](value)
            return list(itertools.islice(entries, MOST_ENTRIES + 1))
    return []


def held_tensors(
    home: str, roots: Mapping[str, Any], skip: Iterable[Any] = ()
) -> Iterator[tuple[Find, list[torch.Tensor]]]:
    """Yields each find with its tensors: a tensor by itself, or the entries of a container.

    Containers are read here, because the search skips the entries of long ones.
    """
    for find in Search(home, opens=_is_searched).find((torch.Tensor, *CONTAINERS), roots, skip):
        if issubclass(type(find.value), torch.Tensor):
            is_entry = find.parent is not None and issubclass(type(find.parent.value), CONTAINERS)
            values = [] if is_entry else [find.value]
        else:
            values = _entries(find.value)
            if len(values) > LONG or issubclass(type(find.value), collections.deque):
                values += [field for each in values for field in _entries(each)[:LONG]]
        if tensors := [each for each in values if issubclass(type(each), torch.Tensor)]:
            yield find, tensors


def name_of(find: Find) -> str:
    """Returns the path of a find as the user would write it, without nn.Module's internal dicts."""
    return REGISTRY.sub("", find.path)


def _sample(tensor: torch.Tensor) -> torch.Tensor:
    """Returns a float64 copy of some evenly spaced elements, on the host."""
    return (
        tensor.detach()
        .reshape(-1)[:: tensor.numel() // SAMPLED_ELEMENTS | 1]
        .to("cpu", torch.float64, copy=True)
    )


def _resembles(one: torch.Tensor, other: torch.Tensor) -> bool:
    """Returns whether the sampled elements of two tensors point in nearly the same direction."""
    return bool(torch.cosine_similarity(_sample(one), _sample(other), dim=0) > LEAST_COSINE)


def _weights_by_shape(model: nn.Module) -> dict[torch.Size, list[nn.Parameter]]:
    """Returns the trainable matrices and filters that are large enough to recognise in a copy."""
    weights = collections.defaultdict(list)
    for each in model.parameters():
        if each.requires_grad and each.ndim > 1 and each.numel() >= FEWEST_ELEMENTS:
            weights[each.shape].append(each)
    return weights


def _may_be_copy(tensor: torch.Tensor, shapes: Container[torch.Size], registered: set[int]) -> bool:
    """Returns whether a tensor has one of the weights' shapes, is not an activation, and does not
    start at one of the `registered` addresses."""
    if tensor.shape not in shapes or not tensor.is_floating_point():
        return False
    return tensor.grad_fn is None and tensor.data_ptr() not in registered


def _needs_no_saving(find: Find, layer: nn.Module | None) -> bool:
    """Returns whether a resume restores the find anyway. `layer` has it as an attribute, if any.

    Optimizers save their own state. Weight normalisation and pruning compute a weight again in
    each pass, and keep it as a tensor attribute of a layer, or in the list of a recurrent layer.
    """
    if any(issubclass(type(each.value), torch.optim.Optimizer) for each in find.route()):
        return True
    is_tensor_attribute = layer is not None and isinstance(find.value, torch.Tensor)
    return is_tensor_attribute or isinstance(layer, nn.RNNBase)


def weight_copies(home: str, model: nn.Module, roots: Mapping[str, Any]) -> dict[str, torch.Tensor]:
    """Finds copies of the trainable weights that the model does not register, such as a moving
    average in a dict. Returns some elements of each copy, by its name.

    It searches `roots`, the model and its Lightning callbacks.
    """
    weights = _weights_by_shape(model)
    registered = set()
    for tensor in itertools.chain(model.parameters(), model.buffers()):
        with swallowed(RuntimeError, ValueError):  # a sparse or lazy tensor has no address
            registered.add(tensor.data_ptr())
    trainer = vars(model).get("_trainer")
    callbacks = {type(each).__name__: each for each in getattr(trainer, "callbacks", ())}
    layers = {id(vars(each)): each for each in model.modules()}
    copies = {}
    for find, tensors in held_tensors(home, {"self": model, **callbacks, **roots}, [trainer]):
        if _needs_no_saving(find, layers.get(id(find.holder))):
            continue
        with swallowed(RuntimeError, ValueError):
            shaped = [each for each in tensors if _may_be_copy(each, weights, registered)]
            if shaped and any(_resembles(shaped[0], weight) for weight in weights[shaped[0].shape]):
                name = name_of(find).removesuffix("._parameters")
                copies[name] = torch.cat(list(map(_sample, shaped)))
    return copies
