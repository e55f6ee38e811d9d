"""The rules of this process, and the patches through which they see the script read a model."""

from __future__ import annotations

import functools
import sys
import traceback
import weakref
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from torch import nn

from .. import torch_private
from ..user_code import is_script_thread
from .barrier import IDLE, OptionalBarrier
from .local_steps import MODEL_SHARE, LocalSteps
from .states import Event, Reason

# These methods of nn.Module save, copy or convert the weights. A forward pass does not count.
READS = "state_dict", "__getstate__", "named_parameters", torch_private.CONVERT_MODULE
COMMON_CALL = "parameters", "named_parameters"  # a caller and its callee; that is not a read


def call_site() -> int:
    """Returns a number that identifies the current call, by all its callers."""
    return hash(
        tuple((frame.f_code, line) for frame, line in traceback.walk_stack(sys._getframe()))
    )


class Rules:
    """Iterates over the rules in the order of their creation."""

    def __init__(self) -> None:
        self.references: list[weakref.ref[LocalSteps]] = []
        self.kept: list[LocalSteps] = []  # another rank may save after this one has dropped them
        self.stored_states: list[Mapping[str, Any]] = []  # from `lockstep run`, for new rules
        self.is_nested = False  # a patched method is running, and may call those of submodules

    def __iter__(self) -> Iterator[LocalSteps]:
        return iter([each for reference in self.references if (each := reference()) is not None])

    def add(self, steps: LocalSteps) -> LocalSteps:
        """Registers a new rule, and returns it."""
        if not self.references:
            # A hook would be pickled with the script's model.
            for name in "train", *READS:
                setattr(nn.Module, name, self._watching(getattr(nn.Module, name)))
        self.kept = [each for each in self if len(each.optimizers.known)] + [steps]
        self.references.append(weakref.ref(steps))
        if self.stored_states:
            steps.load_state_dict(self.stored_states.pop(0))
        return steps

    def _watching(self, method: Callable[..., Any]) -> Callable[..., Any]:
        @torch_private.uncompiled
        def notify_and_call(module: nn.Module, *arguments: Any, **keywords: Any) -> Any:
            if method.__name__ == "named_parameters":
                for each in self:
                    each.before_first_read(module, call_site())
            elif method.__name__ != "train":
                # Pickling calls __getstate__() for one submodule after another.
                share = MODEL_SHARE if method.__name__ == "__getstate__" else 0
                self.before_read(module, share, call_site())
            elif False in (*arguments, *keywords.values()):
                self.before_read(module, MODEL_SHARE)
            self.is_nested = True
            try:
                return method(module, *arguments, **keywords)
            finally:
                self.is_nested = False

        @functools.wraps(method)
        def watched(module: nn.Module, *arguments: Any, **keywords: Any) -> Any:
            if torch_private.is_compiling() or self.is_nested or not is_script_thread():
                return method(module, *arguments, **keywords)
            caller = sys._getframe(1)  # overrides may stand between parameters() and this call
            while caller.f_code.co_name in ("named_parameters", "<listcomp>") and caller.f_back:
                caller = caller.f_back
            is_common = (caller.f_code.co_name, method.__name__) == COMMON_CALL
            if is_common or torch_private.dispatch_modes():
                return method(module, *arguments, **keywords)
            return notify_and_call(module, *arguments, **keywords)

        return watched

    def before_read(self, module: nn.Module, share: float, call: object = None) -> None:
        """Averages the replicas of each rule of whose values the module has more than `share`."""
        for each in self:
            if each.has_share(module, share):
                each.before_read(call)

    def before_stop(self) -> None:
        """Collective. Averages the replicas now and after every further step, so that the script's
        checkpoint holds the work of all groups."""
        for each in self:
            may_differ = each.may_differ()
            each.transition(Event.STOP)
            if may_differ:
                each.synchronise(Reason.READ)

    def join_averages(self, barrier: OptionalBarrier, timeout_s: float, once: bool = False) -> None:
        """Takes part in the synchronisations that other ranks request, until all ranks wait.

        A rank calls it before it blocks, because rank 0 may be about to save. With `once`, it
        answers a single request and returns.
        """
        own = {each.label: each for each in self if each.uses(barrier)}
        with barrier.turn() as has_turn:
            while has_turn and (once or any(each.may_differ() for each in own.values())):
                statuses = None if barrier.has_timed_out else barrier.wait(IDLE, timeout_s)
                if statuses is None:
                    for each in own.values():
                        each.miss()
                    return
                called = next((each.label for each in statuses if each != IDLE), None)
                if called in own:
                    own[called].participate(Reason.READ)
                if once or called not in own:
                    return


@functools.cache
def rules() -> Rules:
    """Returns the rules of this process."""
    return Rules()
