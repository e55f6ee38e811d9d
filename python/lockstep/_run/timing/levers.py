"""Names the settings with which this script would send less, for the verdict `communication`."""

from __future__ import annotations

import time
from typing import Any

from ..._base.relaxed.local_steps import LocalSteps
from ..._base.relaxed.registry import rules
from ..._base.torch_private_fsdp import FSDP1_SUMS_FILE
from ..calls.callers import FSDP, ZERO, ZERO_3
from ..calls.ledger import BUFFERS, GRADIENTS, OTHER, WEIGHTS
from ..distributed import ddp, nccl_sockets, sharding
from ..distributed.context import Context
from ..distributed.groups import ranks_per_node

WORTHWHILE_SHARE = 0.1  # of the run time, as in job/bottleneck/rule.h
MILD = ("none", "bf16", "fp16", "int8")  # `auto` can send less than these
# The files from which DeepSpeed sums its gradients.
ZERO_FILES = "stage_1_and_2.py", "stage3.py", "coalesced_collectives.py"


def _auto(context: Context) -> str:
    return "LOCKSTEP=auto" if context.options.is_attached else "--set compress.name=auto"


def _try_auto(context: Context) -> str:
    return f"{_auto(context)} compresses if that is faster"


def _for_fsdp(context: Context, parameters: list[Any]) -> list[str]:
    """Returns the advice for a model whose parameters are sharded."""
    nodes = context.nodes()
    per_node = ranks_per_node(nodes)
    advice = []
    crosses_nodes = all(each.device_mesh.shape == (len(nodes),) for each in parameters)
    if crosses_nodes and 0 < per_node < len(nodes) and not context.options.shards_within_nodes:
        setting = context.options.as_typed(f"{sharding.SETTING}=true")
        advice.append(
            f"{setting} keeps the weights off the network, if they fit: "
            f"{sharding.memory_text(parameters, per_node, len(nodes))}"
        )
    if not context.options.compression.label:
        advice.append(_try_auto(context))
    return advice


def _for_rule(rule: LocalSteps, compresses: bool, is_on_gpu: bool) -> list[str]:
    """Returns the advice for a job with a rule, unless its waits are not for the outer steps."""
    # The host does not wait for an outer step on a GPU, so its time is unknown there.
    is_cheap = rule.outer_s < WORTHWHILE_SHARE * (time.monotonic() - rule.first_step_at)
    if rule.violation or not rule.outer_steps or (is_cheap and not is_on_gpu):
        return []
    advice = [
        f"--set sync.period={4 * rule.rule.period} synchronises less often, at a cost in accuracy"
    ]
    if not compresses:
        advice.append("--set compress.name=int4 sends an eighth of the deltas' bytes")
    return advice


def _for_ddp(context: Context, is_on_gpu: bool, takes_rule: bool) -> list[str]:
    """Returns the advice for DDP, with a rule only if the compressors are used up."""
    nodes, plan = len(set(context.nodes())), context.options.compression
    if plan.name in MILD:  # within a node of CPUs, the verdict adds a compressor that it has timed
        return [_try_auto(context)] if nodes > 1 or (is_on_gpu and not plan.label) else []
    advice = []
    if takes_rule and nodes > 1 and ranks_per_node(context.nodes()):
        groups = "" if nodes == 2 else f" --set sync.hybrid.groups={nodes}"
        advice.append(
            f"--set preset=across_sites{groups} exchanges the model between nodes only every 8 "
            "steps, but can cost accuracy"
        )
    return advice


def _for_largest_kind(context: Context, kind: str) -> list[str]:
    """Returns the advice if most bytes are of this `kind`, and neither DDP nor FSDP2 sums them."""
    options, has_nodes = context.options, len(set(context.nodes())) > 1
    if kind == GRADIENTS:
        return [] if options.compression.label else [_try_auto(context)]
    advice = []
    if kind in (WEIGHTS, BUFFERS) and has_nodes and not options.lossless:
        advice.append(
            f"{_auto(context)} sends only their changes, and compresses the gradients; "
            "collectives.lossless=auto alone keeps the results exact"
        )
    if kind == BUFFERS:
        advice.append("if they are constant, pass broadcast_buffers=False to DDP")
    return advice + (["call it less often, or on less data"] if kind == OTHER else [])


def _for_microbatches(context: Context, parameters: list[Any]) -> list[str]:
    """Returns how a script that sums the gradients of each microbatch can defer those sums."""
    passes, early = context.ledger.summing_passes, "all microbatches but the last"
    if passes < 2:
        return []
    sources = " ".join(each.source for each in context.ledger.entries if each.kind == GRADIENTS)
    if any(file in sources for file in ZERO_FILES):
        if context.options.compression.levels:  # the log says why it does not defer them
            return []
        remedy = f"{_auto(context)} sums them once"
    elif any(hasattr(each, "device_mesh") for each in parameters):
        remedy = f"call set_requires_gradient_sync(False) for {early}, if whole gradients fit"
    elif FSDP1_SUMS_FILE in sources:
        remedy = f"use no_sync() around {early}, if whole gradients fit"
    else:
        remedy = "sum them only after the last microbatch"
    return [f"each step sums its gradients {passes} times: {remedy}"]


def _for_style(
    context: Context, parameters: list[Any], has_plain_ddp: bool, is_on_gpu: bool
) -> list[str]:
    """Returns the advice for the way in which this script distributes its training."""
    if rule := next(iter(rules()), None):
        return _for_rule(rule, bool(context.options.compression.label), is_on_gpu)
    advice, kinds = [], [*context.ledger.by_kind()] or [GRADIENTS]
    if has_plain_ddp and kinds[0] == GRADIENTS:
        takes_rule = WEIGHTS not in kinds and not context.options.is_attached
        advice = _for_ddp(context, is_on_gpu, takes_rule)
    elif sharded := [each for each in parameters if hasattr(each, "device_mesh")]:
        advice = _for_fsdp(context, sharded)
    elif context.ledger.entries:
        advice = _for_largest_kind(context, kinds[0])
    if not ddp.sources:  # the verdict itself names no_sync() for DDP
        advice += _for_microbatches(context, parameters)
    return advice


def sending_less(context: Context, parameters: list[Any], has_plain_ddp: bool) -> str:
    """Returns clauses for the remedy, or an empty string. `parameters` are the optimizer's."""
    is_on_gpu = any(each.is_cuda for each in parameters)
    advice = _for_style(context, parameters, has_plain_ddp, is_on_gpu)
    if is_on_gpu and len(set(context.groups.hosts)) > 1:
        advice.append(nccl_sockets.ADVICE)
    return "; ".join(advice)


def traffic_text(context: Context, has_plain_ddp: bool) -> str:
    """Returns what a step sends, or an empty string if those are only DDP's gradients."""
    is_only_ddp = has_plain_ddp and [*context.ledger.by_kind()] == [GRADIENTS]
    return "" if is_only_ddp else context.ledger.text()


def can_accumulate(context: Context) -> bool:
    """Returns whether the step that is ending has had only one backward pass, and more passes
    would not send more. ZeRO and FSDP communicate in each of them."""
    ledger = context.ledger
    owners = {ledger.owners.get(each.source) for each in ledger.entries}
    is_mostly_other = next(iter(ledger.by_kind()), "") == OTHER
    return ledger.current_pass() <= 1 and not (owners & {ZERO, ZERO_3, FSDP} or is_mostly_other)
