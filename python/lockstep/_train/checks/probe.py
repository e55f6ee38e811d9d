"""Trial passes before training. They find the order of the gradients and what else a forward pass
changes.

All ranks run them on the same two microbatches, and so reach the same result. Their effects are
undone, except for a data-dependent initialisation.
"""

from __future__ import annotations

import fnmatch
from collections.abc import Callable
from dataclasses import dataclass
from typing import cast

import torch
from torch import nn

from ..._base.library import LockstepError
from ..._base.messages import listing, note, warn
from ..._base.nested import on_one_device, same
from ..._base.swallowed import swallowed
from ..autograd import denominators, nodes_of, on_gradients
from ..gradients import backward_in_loss
from ..model import is_dense
from ..objective import Loss
from ..runner import Runner
from ..state.buffers import StatePlan, unsupported_by_rule
from ..state.user_objects import UserObjects
from ..state.variables import Counter, ExtraState, Global, Variable

# elements; a buffer up to this size is saved even if the trial passes do not change it
SMALL = 1024
Snapshot = dict[Variable, torch.Tensor]


def snapshot(variables: list[Variable]) -> Snapshot:
    """Parameters are copied to the host, so that the trial passes need no more GPU memory than
    training."""

    def copy(value: torch.Tensor) -> torch.Tensor:
        return value.detach().to(
            "cpu" if isinstance(value, nn.Parameter) else value.device, copy=True
        )

    return {each: None if (value := each.get()) is None else copy(value) for each in variables}


def restore(saved: Snapshot, only: list[Variable] | None = None) -> None:
    for variable in saved if only is None else only:
        value, current = saved[variable], variable.get()
        if (
            value is not None
            and current is not None
            and value.shape == current.shape
            and not same(value, current)
        ):
            variable.set(value)


def nearly_same(first: torch.Tensor, second: torch.Tensor) -> bool:
    first, second = on_one_device(first, second)
    return bool(torch.equal(first, second) or torch.allclose(first, second, equal_nan=True))


@dataclass
class Initialisation:
    """What the first pass has set once and for all, including some trainable parameters."""

    weights: list[Variable]
    kept: list[Variable]  # all that it has set
    start: Snapshot  # of all variables, before that pass
    flags: dict[tuple[nn.Module, str], bool]  # likewise

    def repeat(self, forward: Callable[[], None]) -> bool:
        """With another pass. Changes nothing if that fails, or if the model remembers the first one
        elsewhere."""
        current, flags = (
            snapshot(list(self.start)),
            {place: getattr(*place) for place in self.flags},
        )
        restore(self.start)
        set_flags(self.flags)
        done = False
        with swallowed():
            forward()
            done = not any(same(self.start[each], each.get()) for each in self.weights)
        restore(current, [each for each in current if not (done and each in self.kept)])
        set_flags(flags)
        return done


def set_flags(flags: dict[tuple[nn.Module, str], bool]) -> None:
    for (module, key), value in flags.items():
        vars(module)[key] = value


class Probe:
    """Runs the trial passes when it is created. `forward(i)` computes the training loss of example
    i."""

    def __init__(
        self,
        runner: Runner,
        variables: list[Variable],
        objects: UserObjects,
        stored: dict[nn.Parameter, str],
        forward: Callable[[int], Loss],
        hooked: bool,
    ) -> None:
        """`hooked`: code between the passes may change the module, which these passes would not
        show."""
        self.model, self.settings = runner.model, runner.settings
        self.objects = objects
        self.stored = stored  # the parameters that the trainer will own
        self.forward = forward
        self.rules = [rule.rpartition("=")[::2] for rule in self.settings.buffers]
        self.weights = [each for each in variables if each.in_place and each.get() in stored]
        self.others = [each for each in variables if not (each.in_place and each.get() in stored)]
        self.frozen = {
            each for each in self.others if each.in_place and isinstance(each.get(), nn.Parameter)
        }
        # An EMA teacher is about as large as its student. A frozen base model may be too large to
        # copy.
        self.affordable = sum(each.get().numel() for each in self.frozen) <= 2 * sum(
            each.numel() for each in stored
        )
        self.fired: list[nn.Parameter] = []
        self.sparse: list[nn.Parameter] = []  # those with a sparse gradient
        self.plan = StatePlan()
        self.initialisation: Initialisation | None = None
        # those that training can read, which torch.compile may hide
        self.denominators: set[str] = set()
        # a second pass on the same example changes them again
        self.accumulating: set[Variable] = set()
        self._run()
        if hooked and not self.settings.delayed:
            self._track_for_hooks()
        tracked = set(self.plan.variables)
        untracked = [
            each for each in self.others if each not in tracked and not isinstance(each, Global)
        ]
        self.constants = [each for each in untracked if each.persistent and each.get() is not None]
        accounted = {*self.constants, *self.caches}
        self.unsaved = [each for each in untracked if each not in accounted]

    def _track_for_hooks(self) -> None:
        """Frozen parameters may be an average of the weights, and the numbers of the user's layers
        schedules."""
        tracked = set(self.plan.variables)
        for each in (
            each for each in self.others if each not in tracked and not isinstance(each, Global)
        ):
            if (
                each in self.frozen
                and self.affordable
                and each.get().is_floating_point()
                and is_dense(each.get())
            ):
                self.plan.averaged[each] = 1
            elif isinstance(each, Counter) and self.objects.is_users(each.module):
                self.plan.exact.append(each)

    def _check_rules(self, variables: list[Variable]) -> None:
        for pattern, kind in self.rules:
            if kind not in ("mean", "first") or not fnmatch.filter(
                (each.label for each in variables), pattern
            ):
                message = (
                    f"model.torch.buffers: '{pattern}={kind}' is malformed or matches no buffer"
                )
                raise LockstepError(message, 'use "pattern=mean" or "pattern=first"')

    def _rule_for(self, variable: Variable) -> str:
        return next(
            (kind for pattern, kind in self.rules if fnmatch.fnmatchcase(variable.label, pattern)),
            "",
        )

    def matters(self, variable: Variable) -> bool:
        """Whether it may affect training, rather than hold a value for the log, and the user has
        not set its rule."""
        if variable in self.frozen or isinstance(variable, ExtraState) or self._rule_for(variable):
            return False
        if isinstance(variable, Global) and not isinstance(variable.value, int):
            # such as a time or a running loss
            return False
        return not variable.get().is_complex() and (
            variable.persistent or variable in self.accumulating
        )

    def _run(self) -> None:
        affordable = self.affordable
        watched = [
            each
            for each in self.others
            if affordable or each not in self.frozen or self._rule_for(each)
        ]
        watched = [
            each
            for each in watched
            if getattr(each.get(), "layout", torch.strided) == torch.strided
        ]
        start = snapshot(watched + self.weights)
        flags = self._flags()
        self.loss = self._backward()
        watched = [
            each
            for each in watched
            if not isinstance(each, Counter) or type(each.value) in (int, float)
        ]
        created = self.objects.new_numbers(created=True)
        self._check_rules([*self.others, *created])
        self.initialises = flags != self._flags() or not all(
            same(start[each], each.get()) for each in self.weights
        )
        weights = snapshot(self.weights) if self.initialises else start
        watched += created
        first = snapshot(watched)
        if perturb := bool(self.frozen) and affordable:
            # only such a pass can show that forward modifies weights
            self._trial(1, [], weights, perturb=False)
            restore(first, watched)
        repeated_loss, repeated = self._trial(0, watched, weights, perturb)
        restore(first, watched)
        _, varied = self._trial(1, watched, weights, perturb)
        start.update({each: value_before(first[each], repeated[each]) for each in created})
        # deleted again, or a number of the dataset
        gone = {each for each in created if each.value is None}
        undone = []
        for each in watched:
            if each not in gone and self._classify(
                each, start[each], first[each], repeated[each], varied[each]
            ):
                if not (self.initialises and same(first[each], repeated[each])):
                    undone.append(each)
        self.caches = {
            each for each in watched if not each.persistent and not same(first[each], varied[each])
        }
        steady = [each for each in watched if not each.persistent and each not in self.caches]
        self._track_schedules(
            [each for each in steady if first[each] is not None and same(start[each], first[each])]
        )
        restore(first, self.plan.variables)
        before = self.objects.stamps()
        again, _ = self._trial(0, [], weights, perturb)
        self.repeatable = torch.allclose(repeated_loss, again, rtol=1e-4, equal_nan=True)
        restore(first, self.plan.variables)
        after = before if self.repeatable else self.objects.stamps()
        self.suspects = [path for path, stamp in before.items() if after.get(path) != stamp]
        restore(start, undone)
        if changed := [
            each
            for each in self.weights
            if self.initialises and not same(start[each], weights[each])
        ]:
            kept = [
                each
                for each in watched
                if each not in undone and not same(start[each], first[each])
            ]
            self.initialisation = Initialisation(changed, changed + kept, start, flags)

    def _track_schedules(self, unchanged: list[Variable]) -> None:
        """A module with a step counter may change its other numbers and non-persistent buffers only
        later."""
        clocked = {
            each.module
            for each in self.plan.exact
            if each not in self.plan.idle and not each.is_batch_norm
        }
        untracked = [
            each
            for each in unchanged
            if each not in self.plan.exact and each not in self.plan.averaged
        ]
        small = [each for each in untracked if 0 < each.get().numel() <= SMALL]
        self.plan.exact += [each for each in small if each.module in clocked]

    def _flags(self) -> dict[tuple[nn.Module, str], bool]:
        modules = self.model.modules()
        return {
            (each, key): value
            for each in modules
            for key, value in vars(each).items()
            if isinstance(value, bool)
        }

    def _backward(self) -> Loss:
        def record(parameter: nn.Parameter) -> None:
            self.fired.append(parameter)
            if parameter.grad is not None and parameter.grad.is_sparse:
                self.sparse.append(parameter)
            parameter.grad = None

        with on_gradients(self.stored, record):
            loss = self.forward(0)
            if self.fired:
                raise backward_in_loss()
            if loss.mean.requires_grad:
                self._warn_of_outsiders(loss.mean)
                self.denominators = set(denominators(loss.mean))
                loss.mean.backward()
        if not self.fired and loss.labels != 0:
            hint = "compute it from the model's output, without detach(), item() or no_grad()"
            raise LockstepError("the loss depends on no trainable parameter", hint)
        return Loss(loss.mean.detach(), loss.labels)

    def _warn_of_outsiders(self, loss: torch.Tensor) -> None:
        leaves = (getattr(node, "variable", None) for node in nodes_of(loss))
        if any(
            isinstance(each, nn.Parameter) and each.numel() and each not in self.stored
            for each in leaves
        ):
            problem = "the loss uses parameters that are not registered in the module from model()"
            note(f"{problem}: they are neither trained nor saved")

    def _trial(
        self, example: int, watched: list[Variable], weights: Snapshot, perturb: bool
    ) -> tuple[torch.Tensor, Snapshot]:
        """Perturbing the weights reveals frozen parameters that follow them."""
        if perturb:
            for parameter in self.stored:
                parameter.data.mul_(0.75).add_(0.01)
        loss = self.forward(example).mean.detach()
        if perturb:
            restore(weights, self.weights)
        elif modified := [
            each.name for each in self.weights if not nearly_same(weights[each], each.get())
        ]:
            message = f"the forward pass modifies {listing(modified)}, so replicas would diverge"
            raise LockstepError(message, "use torch.nn.utils.parametrize, or make it a buffer")
        return loss, snapshot(watched)

    def _classify(
        self,
        variable: Variable,
        start: torch.Tensor,
        first: torch.Tensor,
        repeated: torch.Tensor,
        varied: torch.Tensor,
    ) -> bool:
        """Adds it to the plan, given its values before and after one pass, and after a second one
        on either example."""
        if first is None or first.numel() == 0 or first.layout != torch.strided:
            return False
        if any(other is None or other.shape != first.shape for other in (repeated, varied)):
            if variable.persistent:
                hint = (
                    "give it a fixed shape, or register it with persistent=False if it is a cache"
                )
                raise LockstepError(
                    f"the buffer '{variable.name}' changes its shape in the forward pass", hint
                )
            return False
        rule = self._rule_for(variable)
        follows_data = not same(repeated, varied)
        moves = not same(first, repeated) or (follows_data and variable.persistent)
        if not same(first, repeated):
            self.accumulating.add(variable)
        unsupported = self.settings.delayed or (self.settings.local_steps and follows_data)
        if isinstance(variable, Global) and moves and unsupported:
            warn(
                f"'{variable.label}' changes in each pass, and sync.name '{self.settings.rule}' "
                "cannot save it"
            )
            return False
        if variable.is_batch_norm and first.is_floating_point() and rule != "first":
            self.plan.averaged[variable] = cast(float, variable.module.momentum) or 1
        elif variable.in_place and (
            rule == "mean"
            or (moves and not rule and is_statistic(start, first, varied, follows_data))
        ):
            if not first.is_floating_point():
                raise LockstepError(
                    f"'{variable.name}' has type {first.dtype} and cannot be averaged",
                    "use 'first'",
                )
            self.plan.averaged[variable] = 1
        elif moves or rule or variable.is_batch_norm:
            # Only a cumulative average reads the counter of a batch norm.
            unread = (
                variable.is_batch_norm
                and not first.is_floating_point()
                and variable.module.momentum is not None
            )
            if not unread and unsupported:
                raise unsupported_by_rule(variable, self.settings.rule)
            self.plan.exact.append(variable)
        elif variable.persistent and (
            not same(start, first)
            or isinstance(variable, ExtraState)
            or (first.numel() <= SMALL and variable not in self.frozen)
        ):
            self.plan.exact.append(variable)
            self.plan.idle.append(variable)
        else:
            return False
        return True


def value_before(first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    """Undoes the first pass for a number that it has created, if that is an integer counter or a
    sum from 0.

    The number is not deleted, because the code that created it may run only once.
    """
    number, is_integer = first.tolist()
    before = 2 * number - second[0].item()
    return first.new_tensor([before, is_integer]) if is_integer or before == 0 else first


def is_statistic(
    start: torch.Tensor, first: torch.Tensor, second: torch.Tensor, follows_data: bool
) -> bool:
    """False for counters, for queues, which change other elements in each pass, and for what f32
    cannot hold."""
    start = first + 1 if start is None or start.shape != first.shape else start
    if (
        first.dtype not in (torch.float32, torch.bfloat16, torch.float16)
        or not (start + second).isfinite().all()
    ):
        return False
    if not follows_data:
        return not same(second, second.round())
    shifts = any(shifted(first, second, axis) for axis in range(first.ndim))
    return bool(((start != first) & (first != second)).any()) and not shifts


def shifted(first: torch.Tensor, second: torch.Tensor, axis: int) -> bool:
    """Whether a slice from either end has moved elsewhere, as in a queue that is built with cat()
    or roll()."""
    before, after = (
        each.movedim(axis, 0).reshape(each.shape[axis], -1) for each in (first, second)
    )
    return any(
        not same(before[end], after[end])
        and before[end].any()
        and (before == before[end]).all(1).sum() == 1
        and (after == before[end]).all(1).any()
        for end in (0, -1)
    )
