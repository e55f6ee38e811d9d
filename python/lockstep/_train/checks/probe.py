"""Trial passes before training. They find the order of the gradients and what else a forward pass
changes.

All ranks run them on the same two microbatches, and so reach the same result. Their effects are
undone, except for a data-dependent initialisation.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from ..._base.library import LockstepError
from ..._base.messages import listing, note
from ..._base.nested import on_one_device, same
from ..._base.swallowed import swallowed
from ..autograd import denominators, nodes_of, on_gradients
from ..gradients import backward_in_loss
from ..model import is_dense
from ..objective import Loss
from ..runner import Runner
from ..state.user_objects import UserObjects
from ..state.variables import Counter, ExtraState, Global, Variable
from .classification import SMALL, Classifier, History

Snapshot = dict[Variable, torch.Tensor]
Flags = dict[tuple[nn.Module, str], bool]  # the boolean attributes of modules, by module and name


def snapshot(variables: list[Variable]) -> Snapshot:
    """Returns a copy of each variable's value, or None for a variable that has no value.

    Parameters are copied to the host, so that the trial passes need no more GPU memory than
    training.
    """

    def copy(value: torch.Tensor | None) -> Any:
        if value is None:
            return None
        device = "cpu" if isinstance(value, nn.Parameter) else value.device
        return value.detach().to(device, copy=True)

    return {each: copy(each.get()) for each in variables}


def restore(saved: Snapshot, only: list[Variable] | None = None) -> None:
    """Sets all variables of a snapshot, or those in `only`, to their saved values if the shapes
    match."""
    for variable in saved if only is None else only:
        value, current = saved[variable], variable.get()
        fits = value is not None and current is not None and value.shape == current.shape
        if fits and not same(value, current):
            variable.set(value)


def nearly_same(first: torch.Tensor, second: torch.Tensor) -> bool:
    first, second = on_one_device(first, second)
    return bool(torch.equal(first, second) or torch.allclose(first, second, equal_nan=True))


@dataclass
class Initialisation:
    """A data-dependent initialisation, as in ActNorm: what the first pass has set once and for
    all."""

    weights: list[Variable]  # the trainable parameters that the pass has set
    kept: list[Variable]  # all variables that the pass has set, including `weights`
    start: Snapshot  # the values of all variables before the pass
    flags: Flags  # before the pass

    def repeat(self, forward: Callable[[], None]) -> bool:
        """Undoes the initialisation, and repeats it with `forward`. Returns whether that has
        worked.

        Nothing changes if `forward` fails, or if the model does not initialise itself a second
        time.
        """
        current = snapshot(list(self.start))
        flags = {place: getattr(*place) for place in self.flags}
        restore(self.start)
        set_flags(self.flags)
        done = False
        with swallowed():
            forward()
            done = not any(same(self.start[each], each.get()) for each in self.weights)
        restore(current, [each for each in current if not (done and each in self.kept)])
        set_flags(flags)
        return done


def set_flags(flags: Flags) -> None:
    for (module, key), value in flags.items():
        vars(module)[key] = value


class Probe:
    """Runs the trial passes when it is created. Its attributes are their results."""

    def __init__(
        self,
        runner: Runner,
        variables: list[Variable],
        objects: UserObjects,
        stored: dict[nn.Parameter, str],
        forward: Callable[[int], Loss],
        hooked: bool,
    ) -> None:
        """`forward(i)` computes the training loss of example i, which is 0 or 1.

        `hooked` says that code between the passes of a run may change the module, which the trial
        passes would not show.
        """
        self.model = runner.model
        self.objects = objects
        self.stored = stored  # the parameters that the trainer will own, with their names
        self.forward = forward
        self.weights: list[Variable] = []  # the variables of the stored parameters
        self.others: list[Variable] = []
        for each in variables:
            is_stored = each.in_place and each.get() in stored
            (self.weights if is_stored else self.others).append(each)
        self.frozen = {
            each for each in self.others if each.in_place and isinstance(each.get(), nn.Parameter)
        }
        # Frozen parameters are watched only up to about the size of an EMA teacher. A frozen base
        # model may be too large to copy.
        frozen_size = sum(each.get().numel() for each in self.frozen)
        self.watches_frozen = frozen_size <= 2 * sum(each.numel() for each in stored)
        self.fired: list[nn.Parameter] = []  # in the order in which their gradients became ready
        self.sparse: list[nn.Parameter] = []  # the parameters with a sparse gradient
        self.classifier = Classifier(runner.settings)
        self.plan = self.classifier.plan
        self.initialisation: Initialisation | None = None
        # These divisors of the loss are visible in its autograd graph. torch.compile may hide
        # others.
        self.denominators: set[str] = set()
        self._run()
        if hooked and not runner.settings.delayed:
            self._track_for_hooks()
        self._sort_untracked()

    def _untracked(self) -> list[Variable]:
        """Returns the variables of the model that are neither trained nor in the plan."""
        tracked = set(self.plan.variables)
        return [
            each for each in self.others if each not in tracked and not isinstance(each, Global)
        ]

    def _sort_untracked(self) -> None:
        """Sets `constants`, the persistent untracked variables, and `unsaved`, the others except
        caches."""
        untracked = self._untracked()
        self.constants = [each for each in untracked if each.persistent and each.get() is not None]
        accounted = {*self.constants, *self.caches}
        self.unsaved = [each for each in untracked if each not in accounted]

    def _track_for_hooks(self) -> None:
        """Adds the variables that a hook is likely to change to the plan.

        A frozen parameter may be a moving average, and a number in a user's layer may follow a
        schedule.
        """
        for each in self._untracked():
            is_watched = each in self.frozen and self.watches_frozen
            if is_watched and each.get().is_floating_point() and is_dense(each.get()):
                self.plan.averaged[each] = 1
            elif isinstance(each, Counter) and self.objects.is_users(each.module):
                self.plan.exact.append(each)

    def matters(self, variable: Variable) -> bool:
        """Returns whether the split check should compare the variable.

        It should if the variable may affect training, and the user has set no rule for it.
        """
        has_rule = self.classifier.rule_for(variable)
        if has_rule or variable in self.frozen or isinstance(variable, ExtraState):
            return False
        if isinstance(variable, Global) and not isinstance(variable.value, int):
            return False  # a global float is usually a time or a running loss for the log
        carries_state = variable.persistent or variable in self.classifier.accumulating
        return carries_state and not variable.get().is_complex()

    def _can_watch(self, variable: Variable) -> bool:
        """Returns whether the trial passes can keep copies of the variable."""
        is_too_large = variable in self.frozen and not self.watches_frozen
        if is_too_large and not self.classifier.rule_for(variable):
            return False
        return getattr(variable.get(), "layout", torch.strided) == torch.strided

    def _run(self) -> None:
        """Runs the first pass with a backward pass, and then several second passes from the same
        state."""
        watched = list(filter(self._can_watch, self.others))
        start = snapshot(watched + self.weights)
        flags = self._flags()
        self.loss = self._backward()
        watched = [each for each in watched if not _is_replaced_counter(each)]
        created = self.objects.new_numbers(created=True)
        self.classifier.check_rules([*self.others, *created])
        self.initialises = flags != self._flags() or not all(
            same(start[each], each.get()) for each in self.weights
        )
        weights = snapshot(self.weights) if self.initialises else start
        watched += created
        first = snapshot(watched)

        perturb = bool(self.frozen) and self.watches_frozen
        if perturb:
            # Only a pass with unperturbed weights can show that forward() modifies them.
            self._trial(1, [], weights, perturb=False)
            restore(first, watched)
        repeated_loss, repeated = self._trial(0, watched, weights, perturb)
        restore(first, watched)
        _, varied = self._trial(1, watched, weights, perturb)
        start.update({each: value_before(first[each], repeated[each]) for each in created})
        histories = {
            each: History(start[each], first[each], repeated[each], varied[each])
            for each in watched
        }

        undone = self._classify(histories, created)
        self._sort_non_persistent(histories)
        self._test_repeatability(
            first, repeated_loss, lambda: self._trial(0, [], weights, perturb)[0]
        )
        restore(start, undone)
        if self.initialises:
            lasting = {each: value for each, value in first.items() if each not in undone}
            self._find_initialisation(start, flags, weights, lasting)

    def _classify(
        self, histories: dict[Variable, History], created: list[Global]
    ) -> list[Variable]:
        """Fills in the plan, and returns the variables that must be reset to their values before
        the passes.

        `created` are the Python numbers that did not exist before the first pass.
        """
        # A created number has no value if it was deleted again, or if it belongs to the dataset.
        gone = {each for each in created if each.value is None}
        undone = []
        for variable, history in histories.items():
            if variable in gone or not self.classifier.add(
                variable, history, variable in self.frozen
            ):
                continue
            is_initialised_once = self.initialises and not history.accumulates
            if not is_initialised_once:
                undone.append(variable)
        return undone

    def _sort_non_persistent(self, histories: dict[Variable, History]) -> None:
        """Sets `caches` to the non-persistent variables that a pass changes, and tracks likely
        schedules."""
        self.caches: set[Variable] = set()
        unchanged = []
        for variable, history in histories.items():
            if variable.persistent:
                continue
            if not same(history.first, history.varied):
                self.caches.add(variable)
            elif history.first is not None and same(history.start, history.first):
                unchanged.append(variable)
        self._track_schedules(unchanged)

    def _test_repeatability(
        self, first: Snapshot, expected: torch.Tensor, second_pass: Callable[[], torch.Tensor]
    ) -> None:
        """Tests whether the variables in the plan determine the loss, as a resume requires.

        It restores only those to `first`, and compares the loss of `second_pass` with `expected`.
        This sets `repeatable`, and `suspects`, which are the user's other objects that the pass
        changes.
        """
        restore(first, self.plan.variables)
        before = self.objects.stamps()
        self.repeatable = torch.allclose(expected, second_pass(), rtol=1e-4, equal_nan=True)
        restore(first, self.plan.variables)
        after = before if self.repeatable else self.objects.stamps()
        self.suspects = [path for path, stamp in before.items() if after.get(path) != stamp]

    def _find_initialisation(
        self, start: Snapshot, flags: Flags, weights: Snapshot, lasting: Snapshot
    ) -> None:
        """Sets `initialisation` if the first pass has changed trainable parameters.

        `start` and `flags` are from before that pass. `weights` and `lasting`, the other variables
        that are not reset, are from after it.
        """
        if changed := [each for each in self.weights if not same(start[each], weights[each])]:
            kept = [each for each, value in lasting.items() if not same(start[each], value)]
            self.initialisation = Initialisation(changed, changed + kept, start, flags)

    def _track_schedules(self, unchanged: list[Variable]) -> None:
        """Adds the small variables among `unchanged` to the plan if their module has a step
        counter.

        Such a module may change its numbers and non-persistent buffers only in a later step.
        """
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

    def _flags(self) -> Flags:
        """Returns the boolean attributes of all modules, with which a layer may mark itself as
        initialised."""
        return {
            (each, key): value
            for each in self.model.modules()
            for key, value in vars(each).items()
            if isinstance(value, bool)
        }

    def _backward(self) -> Loss:
        """Runs a forward and a backward pass, records the order of the gradients, and returns the
        loss."""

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
        """Logs a note if the loss depends on parameters that the trainer does not own."""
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
        """Runs a forward pass on an example, and returns the loss and a snapshot of `watched`.

        `weights` has the current parameters. With `perturb`, the pass runs with other values, which
        reveals frozen parameters that follow the weights. Without it, the pass must not change
        them.
        """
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


def _is_replaced_counter(variable: Variable) -> bool:
    """Returns whether a pass has replaced a module's Python number with a value of another type."""
    return isinstance(variable, Counter) and type(variable.value) not in (int, float)


def value_before(first: torch.Tensor, second: torch.Tensor) -> torch.Tensor:
    """Returns the initial value for a Python number that the first pass has created.

    The arguments hold the number after one and after two passes, each followed by whether it is an
    integer. An integer counter or a sum that starts at 0 is extrapolated backwards, and any other
    number keeps its first value. It is not deleted, because the code that creates it may run only
    once.
    """
    number, is_integer = first.tolist()
    before = 2 * number - second[0].item()
    return first.new_tensor([before, is_integer]) if is_integer or before == 0 else first
