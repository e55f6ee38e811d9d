"""The closure for optimizers such as L-BFGS and SAM. It computes the loss and the gradients of the
global batch again."""

from __future__ import annotations

import copy
import inspect
import re
import traceback
from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .._base import collectives
from .replica import Replica
from .state.optimizer_objects import is_foreign


def needs_closure(optimizer: Any) -> bool | None:
    """Returns whether step() requires a closure, or None if only a call can show it.

    SAM, for example, is commonly declared as step(closure=None), but raises without a closure.
    """
    parameters = inspect.signature(type(optimizer).step).parameters
    closure = parameters.get("closure")
    if closure and closure.default is closure.empty:
        return True
    return None if is_foreign(optimizer) and len(parameters) > 1 else False


def steps_without_closure(
    optimizer: Any, parameters: list[nn.Parameter], attach: Callable[[], object]
) -> bool:
    """Calls step() without a closure, and returns whether that has worked.

    If it fails for lack of a closure, this restores the weights and calls `attach`, which restores
    the gradients.
    """
    weights = {each: each.detach().to("cpu", copy=True) for each in parameters}
    try:
        optimizer.step()
    except Exception as error:
        line = traceback.extract_tb(error.__traceback__)[-1].line  # a bare assert has no message
        if not re.search(
            r"closure|'NoneType' object is not callable", f"{error!r} {line}", re.IGNORECASE
        ):
            raise
        for parameter, value in weights.items():
            parameter.data.copy_(value)
        attach()
        return False
    return True


def reevaluate(replica: Replica, flat: torch.Tensor, views: list[torch.Tensor]) -> torch.Tensor:
    """Collective. Repeats the step's microbatches at the current weights, and returns their mean
    loss.

    The clipped gradients replace those in `flat`, whose parts are `views`. Changes of buffers are
    discarded.
    """
    totals = flat.new_zeros(2)  # the sums of the weighted losses and of the weights
    flat.zero_()
    with replica.collectives.active():
        for batch, position in replica.kept or ():
            with torch.no_grad():
                replica.state.load()
            loss = replica.eager_loss(copy.deepcopy(batch), position)
            if (weight := 1.0 if loss.labels is None else loss.labels) == 0:
                continue
            active = {
                each: view
                for each, view in zip(replica.parameters.trainable, views)
                if each.requires_grad
            }
            gradients = torch.autograd.grad(loss.mean, list(active), allow_unused=True)
            for view, gradient in zip(active.values(), gradients):
                if gradient is not None:
                    view.add_(gradient, alpha=weight)
            totals += weight * torch.stack([loss.mean.detach(), flat.new_ones(())])
    with torch.no_grad():
        replica.state.load()
    if replica.settings.ranks > 1:
        with replica.collectives.between_passes():
            for each in flat, totals:
                collectives.sum_in_place(each)
    flat.div_(totals[1].clamp_(min=1e-30))
    if replica.settings.clip_norm:
        flat.mul_((replica.settings.clip_norm / (flat.norm() + 1e-6)).clamp(max=1))
    return totals[0] / totals[1]
