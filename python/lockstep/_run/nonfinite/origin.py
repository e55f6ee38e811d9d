"""Finds the step and the rank in which NaN or Inf began, from the findings of all ranks."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ..._base.messages import training_step
from ..supervision.positions import ranks_on_hosts
from .observations import GRADIENT, LOSS, Findings

MOST_INDICES = 64  # the log lists at most this many dataset indices
HINTS = {
    LOSS: "inspect these samples, and the loss for log(0), 0/0 or an overflow",
    GRADIENT: (
        "the loss was finite: look for sqrt(), norm() or where() at 0, with "
        "torch.autograd.detect_anomaly()"
    ),
}
ALL_RANKS_HINT = "lower the learning rate, clip the gradients, or use bf16 instead of fp16"
ONE_REPLICA_HINT = (
    "unless the script changes the weights of single ranks, suspect the memory or the GPU of that "
    "host"
)


class Suspect(NamedTuple):
    """A Pass that can be sent to other ranks."""

    step: int
    kind: str
    is_cleared: bool
    indices: list[object] | None
    previous_indices: list[object] | None  # if the script may have loaded one batch ahead


class Contribution(NamedTuple):
    """What one rank contributes to the report."""

    findings: Findings  # without its suspects
    suspects: list[Suspect]


class Origin(NamedTuple):
    """The fields of `nonfinite` in summary.json, and the report. Only the text counts steps from
    the start of the training."""

    step: int
    ranks: list[int]  # where it began; empty if unknown
    indices: list[object] | None
    unsafe_step: int  # a checkpoint that was saved after this step may be affected
    text: str
    hint: str


def _listed(indices: list[object]) -> str:
    more = f" and {len(indices) - MOST_INDICES} more" if len(indices) > MOST_INDICES else ""
    return ", ".join(map(str, indices[:MOST_INDICES])) + more


def _batch(rank: int, suspect: Suspect) -> str:
    """Returns the lines of the report that identify the batch of a pass, or "" if unknown."""
    if suspect.indices is None:
        return ""
    text = f"\n  the batch of rank {rank} had the dataset indices {_listed(suspect.indices)}"
    if suspect.previous_indices is not None:
        text += f"\n  or, if the script loads one batch ahead, {_listed(suspect.previous_indices)}"
    return text


def _where(ranks: list[int], hosts: Sequence[str]) -> str:
    return "all ranks" if len(ranks) == len(hosts) > 1 else ranks_on_hosts(ranks, hosts)


def _between(first: int, last: int) -> str:
    return f"between steps {training_step(first)} and {training_step(last)}"


def find(everyone: list[Contribution], hosts: Sequence[str]) -> Origin:
    """Returns where NaN or Inf began. At least one rank must have found bad weights."""
    bad_steps = {
        rank: each.findings.bad_step
        for rank, each in enumerate(everyone)
        if each.findings.bad_step is not None
    }
    suspects = [(rank, each) for rank, own in enumerate(everyone) for each in own.suspects]
    suspected_steps = [each.step for _, each in suspects if not each.is_cleared]
    step = min([*bad_steps.values(), *suspected_steps])
    if at_step := [(rank, each) for rank, each in suspects if each.step == step]:
        finite_step = max(each.findings.finite_step for each in everyone)
        return _from_suspects(step, at_step, finite_step, hosts)
    ranks = [rank for rank, each in bad_steps.items() if each == step]
    return _without_suspect(step, ranks, everyone, hosts)


def _from_suspects(
    step: int, suspects: list[tuple[int, Suspect]], finite_step: int, hosts: Sequence[str]
) -> Origin:
    """Returns the origin if passes of this step, each with its rank, have had NaN or Inf."""
    kind = LOSS if any(each.kind == LOSS for _, each in suspects) else GRADIENT
    # A rank's last pass counts, because the script may have discarded an earlier one.
    last = {rank: each for rank, each in suspects if each.kind == kind}
    ranks = sorted(last)
    text = (
        f"the weights became NaN or Inf in step {training_step(step)}, which began in the {kind} "
        f"of {_where(ranks, hosts)}{_batch(ranks[0], last[ranks[0]])}"
    )
    hint = ALL_RANKS_HINT if len(ranks) == len(hosts) > 1 and kind == LOSS else HINTS[kind]
    # A bad loss may come from the previous update, unless the weights were checked after that.
    is_proven = kind == GRADIENT or finite_step == step - 1
    return Origin(step, ranks, last[ranks[0]].indices, step if is_proven else step - 1, text, hint)


def _without_suspect(
    step: int, ranks: list[int], everyone: list[Contribution], hosts: Sequence[str]
) -> Origin:
    """Returns the origin if the weights of `ranks` became bad although their passes were finite."""
    findings = everyone[ranks[0]].findings
    share = f"{findings.bad_tensors} of {findings.tensors} parameter tensors"
    if step == 0:
        hint = (
            "the script has probably loaded a checkpoint that holds such values; name an earlier "
            "one with --start-from"
        )
        text = f"the weights are NaN or Inf before step {training_step(1)}, in {share}"
        return Origin(0, ranks, None, 1, text, hint)
    # If the next loss is the first that shows them, they were still finite one step earlier.
    shows_next = any(each.step == step + 1 for each in everyone[ranks[0]].suspects)
    if not shows_next and findings.finite_step < step - 1:
        first = max(findings.finite_step + 1, 1)
        text = f"the weights became NaN or Inf {_between(first, step)}, in {share}"
        return Origin(step, [], None, first, text, ALL_RANKS_HINT)
    # An update is the same on all replicas, and its overflow would hardly spare all shards but one.
    if shows_next and len(ranks) == 1 < len(hosts) and not findings.on_gpu:
        text = (
            f"the weights of only {_where(ranks, hosts)} became NaN or Inf "
            f"{_between(step, step + 1)}"
        )
        return Origin(step + 1, ranks, None, step, f"{text}, in {share}", ONE_REPLICA_HINT)
    text = (
        f"the weights became NaN or Inf in the update of step {training_step(step)}, in {share}, "
        "although its loss was finite"
    )
    return Origin(step, [], None, step, text, ALL_RANKS_HINT)
