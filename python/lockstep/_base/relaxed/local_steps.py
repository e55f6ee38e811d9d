"""Decides when the groups synchronise: at the end of a period, before an evaluation, and at a stop.

Each of these happens only if all ranks reach it, so a script that skips a step on some ranks, or
evaluates on one, cannot hang. Equal weights in an evaluation give all ranks the same metrics, and
so the same decisions about early stopping and the learning rate.
"""

from __future__ import annotations

import contextlib
import functools
import time
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook
from torch.optim import Optimizer

from .. import stop, torch_private
from .barrier import OptionalBarrier
from .links import Links
from .outer import OuterOptimizer
from .rule import Rule

# A module with a smaller share of the trained values is not the model, but a layer such as a frozen
# batch norm, which a script may put into evaluation mode in every step.
MODEL_SHARE = 0.1
# After this many averages, a script that has evaluated in most steps gets a warning.
FREQUENT_AVERAGES = 16

_instances: list[weakref.ref[LocalSteps]] = []
stored_states: list[Mapping[str, Any]] = []  # from `lockstep run`, for the next new instances


class Offer(NamedTuple):
    """What a rank brings to the barrier."""

    layout: tuple[str, int]
    ends_period: bool
    averages_state: bool
    has_loaded: bool  # the script has loaded weights since the last step
    restarts: bool  # the script has trained on from loaded weights


class Cycle:
    """Finds the iterations of a script that may have several optimizers.

    An iteration ends when an optimizer steps again. The groups synchronise after the optimizer that
    has ended the previous iteration.
    """

    def __init__(self) -> None:
        self.stepped: list[int] = []  # the id() of each optimizer of this iteration
        self.last = 0

    def begins_with(self, optimizer: Optimizer) -> bool:
        """Records a step, and returns whether it is the first of an iteration."""
        if id(optimizer) in self.stepped:
            self.last = self.stepped[-1]
            self.stepped = []
        self.stepped.append(id(optimizer))
        return len(self.stepped) == 1

    def ends_with(self, optimizer: Optimizer) -> bool:
        return self.last in (0, id(optimizer))


@contextlib.contextmanager
def _without_autograd() -> Iterator[None]:
    with torch.inference_mode(False), torch.no_grad(), torch_private.without_autocast():
        yield


class LocalSteps:
    """Applies a rule to the parameters of a script's optimizers. It runs on the training thread."""

    def __init__(
        self,
        rule: Rule,
        links: Links,
        barrier: OptionalBarrier,
        label: str,
        compresses: bool,
        warn: Callable[[str], None],
    ) -> None:
        """`label` distinguishes the instances that share a barrier."""
        self.rule = rule
        self.links = links
        self.barrier = barrier
        self.label = label
        self.compresses = compresses
        self.warn = warn
        self.outer = OuterOptimizer(rule)
        self.cycle = Cycle()
        self.steps = 0
        self.steps_in_period = 0
        self.outer_steps = 0
        self.averages = 0
        self.first_step_at = 0.0
        self.outer_s = 0.0  # the host's time in outer steps
        self.steps_apart = 0  # the steps since the replicas were last equal
        self.is_stopping = False
        self.has_warned = False
        self.is_busy = False  # a signal handler must not synchronise in the middle of that
        self.evaluated_at: object = None  # the barrier's position at the last evaluation
        self.updated: set[int] = set()  # the id() of each parameter with a step in this period
        self.before_load: list[list[int]] | None = None  # checksums of the overwritten weights
        self.restarts = False
        self.forward_hook: Any = None
        self.step_without_gradients = -2  # the last step that such a forward pass has followed
        _instances.append(weakref.ref(self))
        _install()
        if stored_states:
            self.load_state_dict(stored_states.pop(0))

    def before_step(self, optimizer: Optimizer, names: Mapping[int, str]) -> None:
        """Follows the trainable parameters of the optimizer whose id() is in `names`."""
        if self.before_load is not None:
            # A script may load a moving average for an evaluation, and its own weights afterwards.
            self.restarts |= self.before_load != self.outer.checksums()
            self.before_load = None
        for group in optimizer.param_groups:
            for each in group["params"]:
                if id(each) not in self.updated and id(each) in names and each.requires_grad:
                    self._follow(names[id(each)], each, optimizer)

    def _follow(self, name: str, parameter: torch.Tensor, optimizer: Optimizer) -> None:
        if id(parameter) in self.outer.entries:
            self.outer.entries[id(parameter)].optimizer = weakref.ref(optimizer)
        elif parameter.numel():
            with _without_autograd():
                self.outer.add(name, parameter, optimizer)
        self.updated.add(id(parameter))

    def after_step(self, optimizer: Optimizer) -> None:
        """Counts the step, and synchronises if the period is over or the job is stopping."""
        if self.cycle.begins_with(optimizer):
            self.steps += 1
            self.steps_in_period += 1
            self.steps_apart += 1
        if self.steps == 1:
            self.first_step_at = time.monotonic()
            self.steps_in_period = self.steps_in_period if self.outer.restored else 1
        self.steps_apart = max(self.steps_apart, 1)
        ends_period = self.steps_in_period >= self.rule.period
        if self.cycle.ends_with(optimizer) and (ends_period or self.is_stopping):
            self.synchronise(ends_period)
        if self.barrier.has_timed_out and not self.has_warned:
            self.has_warned = True
            self.warn(
                "a rank has waited in vain for the others to synchronise, so from now on each "
                "group evaluates its own replica; call barrier() after work that only some ranks "
                "do"
            )
        self._expect_forward()

    def synchronise(self, ends_period: bool = False) -> None:
        """Makes the replicas equal if all ranks come here: with an outer step if the period has
        ended on any of them, and otherwise by averaging."""
        if self.is_busy or not (self.steps_apart and self.links.is_open()):
            return
        self.is_busy = True
        try:
            with _without_autograd():
                self._synchronise(ends_period)
        finally:
            self.is_busy = False

    def _synchronise(self, ends_period: bool) -> None:
        if ends_period:
            # A parameter without a step in a whole period is equal on all ranks, and may be gone.
            entries = self.outer.entries.items()
            self.outer.entries = {key: each for key, each in entries if key in self.updated}
        own = Offer(
            layout=(self.label, self.outer.layout()),
            ends_period=ends_period,
            averages_state=self.outer.is_state_due(self.compresses),
            has_loaded=self.before_load is not None,
            restarts=self.restarts,
        )
        offers = self.barrier.wait(own) if self.outer.entries else None
        # If only some ranks have loaded weights, averaging would spoil these.
        if offers is None or len({(each.layout, each.has_loaded) for each in offers}) > 1:
            return
        if any(each.ends_period for each in offers):
            self._end_period(offers)
        else:
            self.outer.average(self.links)
            self.averages += 1
        self.links.share_buffers(self.outer.device)
        self.steps_apart = 0

    def _end_period(self, offers: list[Offer]) -> None:
        began = time.monotonic()
        if any(each.restarts for each in offers):
            # The delta would contain the jump to the loaded weights, and momentum would repeat it.
            self.outer.restart(self.links)
        else:
            self.outer.step(self.links, any(each.averages_state for each in offers))
        self.outer_steps += 1
        self.outer_s += time.monotonic() - began
        self.steps_in_period = 0
        self.restarts = False
        self.updated = set()

    def state_dict(self) -> dict[str, Any]:
        """Returns the outer state. It belongs to the current weights, which must be
        synchronised."""
        return {"steps_in_period": self.steps_in_period, "parameters": self.outer.state_dict()}

    def load_state_dict(self, state: Mapping[str, Any]) -> None:
        """Continues from the result of state_dict(), if the next step begins from its weights."""
        self.outer = OuterOptimizer(self.rule)
        self.outer.saved = dict(state["parameters"])
        self.steps = self.steps_apart = 0
        self.steps_in_period = state["steps_in_period"]
        self.updated = set()
        self.before_load = None

    def outer_share(self) -> float:
        """Returns the share of the training time that the host has spent in outer steps."""
        return self.outer_s / (time.monotonic() - self.first_step_at)

    def has_optimizer(self) -> bool:
        """Returns whether the script still has an optimizer whose parameters the rule follows."""
        return any(each.optimizer() is not None for each in self.outer.entries.values())

    def is_model(self, module: nn.Module) -> bool:
        """Returns whether the module has a large share of the parameters that the rule follows."""
        entries = self.outer.entries
        own = sum(each.numel() for each in module.parameters() if id(each) in entries)
        return own > 0 and own >= MODEL_SHARE * sum(
            each.anchor.numel() for each in entries.values()
        )

    def before_evaluation(self, module: nn.Module) -> None:
        """Averages the replicas if the module is the model, and all ranks evaluate it."""
        if not self.steps_apart or self.barrier.has_timed_out or not self.is_model(module):
            return
        # If the other ranks have not come for the model, they will not come for its submodules.
        position = self.steps, self.barrier.position()
        if position == self.evaluated_at:
            return
        self.evaluated_at = position
        self.synchronise()
        if self.steps_apart == 0 and self.averages == FREQUENT_AVERAGES > self.steps / 2:
            self.warn(
                f"{self.rule.name} saves little, because the script evaluates after most steps, "
                "and each evaluation averages the replicas"
            )

    def before_load_state(self, module: nn.Module) -> None:
        """Remembers the weights that load_state_dict() is about to overwrite."""
        if self.before_load is None and self.is_model(module):
            self.before_load = self.outer.checksums()

    def _expect_forward(self) -> None:
        """Watches the next forward pass, which may be an evaluation without Module.eval().

        A global hook slows down every module and would recompile graphs. So it lasts for one pass,
        and is not used in a script with compiled code. Under DDP, that may first exist in step 2.
        """
        is_needed = self.forward_hook is None and self.steps_apart and self.steps > 1
        if is_needed and torch_private.compiled_wrapper_class() is None:
            self.forward_hook = register_module_forward_pre_hook(self._before_forward)

    def _before_forward(self, module: nn.Module, arguments: object) -> None:
        if torch_private.is_compiling() or self.forward_hook is None:
            return
        has_gradients = torch.is_grad_enabled()
        if not (has_gradients or self.is_model(module)):
            return
        self.forward_hook.remove()
        self.forward_hook = None
        if not has_gradients:
            # A pass without gradients in every step is part of the training, as in a GAN.
            is_evaluation = self.step_without_gradients != self.steps - 1
            self.step_without_gradients = self.steps
            if is_evaluation:
                self.before_evaluation(module)


def instances() -> list[LocalSteps]:
    """Returns the rules that this process applies, in the order of their creation."""
    return [each for reference in _instances if (each := reference()) is not None]


def before_stop() -> None:
    """Collective. Averages the replicas now and after every further step, so that the script's
    checkpoint holds the work of all groups."""
    for each in instances():
        each.is_stopping = True
        each.synchronise()


@functools.cache
def _install() -> None:
    """Patches the methods of nn.Module. A hook would be pickled with the script's model."""
    train, load = nn.Module.train, nn.Module.load_state_dict

    @torch_private.uncompiled
    def notify(event: Callable[[LocalSteps, nn.Module], None], module: nn.Module) -> None:
        for each in instances():
            event(each, module)

    @functools.wraps(train)
    def watched_train(self: nn.Module, mode: bool = True) -> Any:
        if mode is False and not torch_private.is_compiling():
            notify(LocalSteps.before_evaluation, self)
        return train(self, mode)

    @functools.wraps(load)
    def watched_load(self: nn.Module, *arguments: Any, **keywords: Any) -> Any:
        notify(LocalSteps.before_load_state, self)
        return load(self, *arguments, **keywords)

    nn.Module.train = watched_train  # type: ignore[method-assign]
    nn.Module.load_state_dict = watched_load  # type: ignore[method-assign]
    stop.before_stop = before_stop
