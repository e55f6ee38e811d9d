"""At a synchronisation point, the ranks compare their findings, and then make an outer step,
average the replicas, or fall back to DDP. All ranks decide from the same statuses."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

import torch

from .. import torch_private
from ..drift import checksums, elements_of, real
from ..messages import current_line, training_step
from .barrier import IDLE, OptionalBarrier
from .checks import REPLACED, Checks, Findings, copying, would_spoil_edits
from .links import Links
from .optimizers import Optimizers, Survey
from .outer import OuterOptimizer
from .rule import Rule
from .states import TRANSITIONS, Event, Reason, State

# A script gets a warning if one line causes this many averages, as often as outer steps occur.
FREQUENT_AVERAGES = 3
STILL_POSSIBLE = "to send less, set compress.name without a rule"


class Status(NamedTuple):
    """What a rank sends to the others at a synchronisation point."""

    label: str
    reason: Reason
    line: str  # of the script's read, if this rank has made one
    has_stepped: bool  # since the last backward pass
    may_differ: bool
    findings: Findings
    followed: list[str]  # the parameters with an anchor
    pending: list[str]  # those with a step since the last synchronisation
    state: list[str]  # the optimizers' tensors
    averages_state: bool


@contextlib.contextmanager
def without_autograd() -> Iterator[None]:
    with torch.inference_mode(False), torch.no_grad(), torch_private.without_autocast():
        yield


@dataclass(eq=False)
class Synchroniser:
    """The part of a rule on which all ranks agree."""

    rule: Rule
    links: Links
    barrier: OptionalBarrier
    label: str  # distinguishes the instances that share a barrier
    compresses: bool
    warn: Callable[[str], None]  # prints each text once

    def __post_init__(self) -> None:
        self.state = State.EQUAL
        self.optimizers = Optimizers()
        self.violation = ""  # why the rule has fallen back
        self.steps = self.outer_steps = self.averages = 0
        self.passes = 0  # backward passes that have averaged gradients within the group
        self.passes_at_step = 0
        self.first_step_at = 0.0
        self.outer_s = 0.0  # the host's time in outer steps
        self.reset()

    def reset(self) -> None:
        """Forgets the outer state and the fingerprints."""
        self.outer = OuterOptimizer(self.rule)
        self.checks = Checks()
        self.pending: set[str] = set()
        self.averaged_at: dict[str, list[int]] = {}  # the last steps at which each line averaged
        self.steps_in_period = 0
        self.steps_apart = 0  # the steps since the script could last read equal replicas
        self.steps_missed = 0  # those that a read after the last step has had to do without
        self.refused_at: object = None  # the place() to which a rank has not come

    def transition(self, event: Event) -> None:
        self.state = TRANSITIONS.get((self.state, event), self.state)

    @property
    def is_local(self) -> bool:
        """Returns whether the groups keep their gradients to themselves."""
        return self.state not in (State.FALLING_BACK, State.SYNCHRONOUS)

    def may_differ(self) -> bool:
        """Returns whether this replica may differ from the others. It can wait for a GPU."""
        if self.state is State.EQUAL:
            return self.checks.is_edited()
        return self.state is not State.SYNCHRONOUS

    def uses(self, barrier: OptionalBarrier) -> bool:
        return barrier is self.barrier and self.links.is_open()

    def synchronise(self, reason: Reason) -> None:
        """Synchronises if all ranks come. A nested call, from a signal handler, does nothing."""
        with self.barrier.turn() as has_turn:
            if has_turn and self.links.is_open():
                self.participate(reason, current_line() if reason is Reason.READ else "")

    @without_autograd()
    def participate(self, reason: Reason, line: str = "") -> None:
        """Like synchronise(), for a caller that has the barrier's turn."""
        began = time.monotonic()
        survey = self.optimizers.survey({key: e.anchor for key, e in self.outer.entries.items()})
        self.outer.always_averages_state |= survey.has_earlier_weights and reason is Reason.PERIOD
        own = self._status(reason, line, survey)
        timeout_s = 0 if reason is Reason.READ else self.links.timeout_s
        statuses = self.barrier.wait(own, timeout_s)
        if statuses is not None and IDLE in statuses:  # those ranks now know that they are needed
            statuses = self.barrier.wait(own, timeout_s)
        checks, before = self.checks, self.checks.fingerprint()  # a fallback replaces the checks
        if statuses is None or not self._are_in_step(statuses):
            self.miss()
            if reason is Reason.READ:
                self.steps_missed = self.steps_apart
        elif self._decide(statuses, survey):
            self.links.share_buffers()
            checks.after_synchronisation(before)
            self.transition(Event.SYNCHRONISED)
            self.pending = set()
            # The script may discard the average of replaced weights, and restore its own.
            is_replaced = max(own.findings.changed_share.values(), default=0) > REPLACED
            if not is_replaced or own.findings.edits_in_steps:
                self.steps_apart = 0
        if reason is Reason.PERIOD:
            self.outer_s += time.monotonic() - began

    def _status(self, reason: Reason, line: str, survey: Survey) -> Status:
        """Returns what this rank reports at a synchronisation point, after running its checks."""
        follows_step = reason in (Reason.PERIOD, Reason.STEP)
        findings = self.checks.findings(reason is not Reason.READ, follows_step)
        return Status(
            label=self.label,
            reason=reason,
            line=line,
            has_stepped=self.passes == self.passes_at_step,
            may_differ=self.may_differ(),
            findings=findings._replace(violation=findings.violation or self.links.violation),
            followed=list(self.outer.parameters()),
            pending=sorted(self.pending),
            state=list(survey.state),
            averages_state=self.outer.is_state_due(self.compresses, len(survey.state)),
        )

    def _are_in_step(self, statuses: list[Any]) -> bool:
        """Returns whether all ranks have come for this rule, and each group after the same step."""
        return IDLE not in statuses and all(
            statuses[rank].label == self.label
            and statuses[rank].has_stepped == statuses[group[0]].has_stepped
            for group in self.links.partition
            for rank in group
        )

    def place(self) -> object:
        """Returns a value that changes with each step and each collective of this rank."""
        return self.steps, self.barrier.position()

    def miss(self) -> None:
        """Notes that a rank has not come, so that this one does not wait for it again."""
        self.refused_at = self.place()
        if self.state is State.EQUAL:
            self.checks.seen = self.checks.fingerprint()  # only this rank has changed its weights
        if self.barrier.has_timed_out:
            self.warn(
                "a rank has timed out waiting for the others, so from now on each group evaluates "
                "and saves its own replica; call barrier() after work that only some ranks do"
            )

    def _decide(self, statuses: list[Status], survey: Survey) -> bool:
        """Collective. Acts on the statuses, and returns whether the replicas are now equal."""
        reasons = {each.reason for each in statuses}
        findings = [each.findings for each in statuses]
        if would_spoil_edits(findings) and Reason.AUDIT not in reasons:
            self.warn(
                "each group keeps its own replica while the script has pruned the weights, or has "
                "changed them on only some ranks; call eval() before such a change"
            )
            return False
        if self.is_local and (violation := self._violation(findings, reasons)):
            self.transition(Event.VIOLATION)
            self.violation = f"after step {training_step(self.steps)}, because {violation}"
            self.steps_in_period = 0
            self.warn(f"training continues as synchronous DDP {self.violation}; {STILL_POSSIBLE}")
            self._average(survey)
        elif Reason.AUDIT in reasons or not all(each.may_differ for each in statuses):
            return False
        elif Reason.PERIOD in reasons:
            self._end_period(statuses, survey)
        elif self._average(survey):
            self._warn_if_frequent(max(each.line for each in statuses))
        elif reasons == {Reason.STEP}:
            self.transition(Event.STAYED_EQUAL)
            if self.state is State.SYNCHRONOUS:
                self.reset()
        return True

    def _violation(self, findings: list[Findings], reasons: set[Reason]) -> str:
        """Collective. Returns why the rule cannot follow the script, or an empty string."""
        violations = [each.violation for each in findings]
        if Reason.AUDIT in reasons and any(any(e.changed_share.values()) for e in findings):
            violations.append(copying(self.barrier.wait(self.checks.hashes) or [{}]))
        return next(filter(None, violations), "")

    def _end_period(self, statuses: list[Status], survey: Survey) -> None:
        # A parameter without a step since the last synchronisation may belong to a finished model.
        pending = set().union(*(each.pending for each in statuses))
        names = [name for name in _common([each.followed for each in statuses]) if name in pending]
        with survey.moving_masters():
            if any(each.findings.has_jumped for each in statuses):
                self.outer.restart(self.links, names)
                self.checks.has_jumped = self.checks.has_jumped & False
                if self.rule.momentum:
                    self.warn(
                        "the outer momentum restarts whenever the script moves the weights far"
                    )
            else:
                self.outer.step(self.links, names)
        state = {name: survey.state[name] for name in _common([each.state for each in statuses])}
        self.outer.update_state(self.links, state, any(each.averages_state for each in statuses))
        for each in list(self.optimizers.known):
            self.optimizers.known[each] = False
        self.outer_steps += 1
        self.steps_in_period = 0

    def _average(self, survey: Survey) -> bool:
        """Collective. Averages the parameters that differ, and returns whether any did. The next
        outer step is unaffected, because the mean delta stays the same."""
        weights = {name: each for name, (each, _) in self.checks.unstepped.items()}
        weights.update(self.outer.parameters())
        with survey.moving_masters():
            has_differed = self._average_differing(weights)
        if has_differed and self.state not in (State.EQUAL, State.APART):
            masters = {name: pair[0] for name, pair in survey.masters.items()}
            self._average_differing({**survey.state, **masters})
        self.averages += has_differed
        return has_differed

    def _warn_if_frequent(self, line: str) -> None:
        """Records an average for a read at the script's `line`, and warns if those are frequent."""
        period, earlier = self.rule.period, self.averaged_at.get(line, [])
        last = self.averaged_at[line] = sorted({*earlier, self.steps})[-FREQUENT_AVERAGES:]
        is_often = len(last) == FREQUENT_AVERAGES and last[-1] - last[0] <= (len(last) - 1) * period
        if is_often and self.state is State.APART:
            self.warn(
                "the rule saves little, because each read of the model averages the replicas "
                f"without compression, as at {line}; call eval() or save more rarely, or only at "
                f"multiples of {period} steps, and omit eval() for a pass that is part of training"
            )

    def _average_differing(self, tensors: Mapping[str, torch.Tensor]) -> bool:
        """Collective. Averages those tensors that all ranks have, but with different values."""
        dense = {f"{name} {each.dtype}": real(each) for name, each in tensors.items()}
        # A weighted sample also distinguishes tensors that have the same values in another order.
        samples = (elements_of(each).float().view(torch.int32) for each in dense.values())
        weighted = (each * torch.arange(len(each), device=each.device) for each in samples)
        sums = zip(checksums(dense.values()), checksums(weighted))
        everyone = self.barrier.wait(dict(zip(dense, sums))) or [{}]
        common = _common([list(each) for each in everyone])
        names = [name for name in common if any(e[name] != everyone[0][name] for e in everyone)]
        self.links.average({name: dense[name] for name in names})
        return bool(names)


def _common(lists: list[list[str]]) -> list[str]:
    """Returns the names that all lists have, in the order of the first."""
    common = set(lists[0]).intersection(*lists)
    return [each for each in lists[0] if each in common]
