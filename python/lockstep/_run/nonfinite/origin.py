"""Finds the step and the rank in which NaN or Inf began, from the findings of all ranks."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import NamedTuple

from ..supervision.positions import ranks_on_hosts
from .observations import GRADIENT, LOSS, Findings

MOST_INDICES = 64  # in the log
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
    """Of one rank."""

    findings: Findings  # without its suspects
    suspects: list[Suspect]


class Origin(NamedTuple):
    """The fields of `nonfinite` in summary.json, and the report."""

    step: int
    ranks: list[int]  # empty if that is unknown
    indices: list[object] | None
    unsafe_step: int  # a checkpoint that was saved after this step may be affected
    text: str
    hint: str


def _listed(indices: list[object]) -> str:
    more = f" and {len(indices) - MOST_INDICES} more" if len(indices) > MOST_INDICES else ""
    return ", ".join(map(str, indices[:MOST_INDICES])) + more


def _batch(rank: int, suspect: Suspect) -> str:
    if suspect.indices is None:
        return ""
    text = f"\n  the batch of rank {rank} had the dataset indices {_listed(suspect.indices)}"
    if suspect.previous_indices is not None:
        text += f"\n  or, if the script loads one batch ahead, {_listed(suspect.previous_indices)}"
    return text


def _where(ranks: list[int], hosts: Sequence[str]) -> str:
    return "all ranks" if len(ranks) == len(hosts) > 1 else ranks_on_hosts(ranks, hosts)


def find(everyone: list[Contribution], hosts: Sequence[str]) -> Origin:
    """At least one rank has found bad weights."""
    bad_steps = {
        rank: each.findings.bad_step
        for rank, each in enumerate(everyone)
        if each.findings.bad_step is not None
    }
    suspects = [(rank, each) for rank, own in enumerate(everyone) for each in own.suspects]
    step = min(
        itertools.chain(
            bad_steps.values(), (each.step for _, each in suspects if not each.is_cleared)
        )
    )
    at_step = [(rank, each) for rank, each in suspects if each.step == step]
    if not at_step:
        return _without_suspect(
            step, [rank for rank, each in bad_steps.items() if each == step], everyone, hosts
        )
    kind = LOSS if any(each.kind == LOSS for _, each in at_step) else GRADIENT
    # an earlier pass may have been skipped
    last = {rank: each for rank, each in at_step if each.kind == kind}
    ranks = sorted(last)
    text = (
        f"the weights became NaN or Inf in step {step}, which began in the {kind} of "
        f"{_where(ranks, hosts)}"
    )
    hint = ALL_RANKS_HINT if len(ranks) == len(hosts) > 1 and kind == LOSS else HINTS[kind]
    # A bad loss may be the result of the previous update, unless the weights were checked after
    # that.
    is_proven = kind == GRADIENT or max(each.findings.finite_step for each in everyone) == step - 1
    text += _batch(ranks[0], last[ranks[0]])
    return Origin(step, ranks, last[ranks[0]].indices, step if is_proven else step - 1, text, hint)


def _without_suspect(
    step: int, ranks: list[int], everyone: list[Contribution], hosts: Sequence[str]
) -> Origin:
    findings = everyone[ranks[0]].findings
    share = f"{findings.bad_tensors} of {findings.tensors} parameter tensors"
    if step == 0:
        hint = (
            "the script has probably loaded a checkpoint that holds such values; name an earlier "
            "one with --start-from"
        )
        return Origin(
            0, ranks, None, 1, f"the weights are NaN or Inf before step 1, in {share}", hint
        )
    # If the next loss is the first that shows them, they were still finite one step earlier.
    shows_next = any(each.step == step + 1 for each in everyone[ranks[0]].suspects)
    if not shows_next and findings.finite_step < step - 1:
        first = max(findings.finite_step + 1, 1)
        text = f"the weights became NaN or Inf between steps {first} and {step}, in {share}"
        return Origin(step, [], None, first, text, ALL_RANKS_HINT)
    # An update is the same on all replicas, and its overflow would hardly spare all shards but one.
    if shows_next and len(ranks) == 1 < len(hosts) and not findings.on_gpu:
        text = (
            f"the weights of only {_where(ranks, hosts)} became NaN or Inf between steps {step} "
            f"and {step + 1}"
        )
        return Origin(step + 1, ranks, None, step, f"{text}, in {share}", ONE_REPLICA_HINT)
    text = (
        f"the weights became NaN or Inf in the update of step {step}, in {share}, although its "
        "loss was finite"
    )
    return Origin(step, [], None, step, text, ALL_RANKS_HINT)
