"""Names the settings with which this script would send less, for the verdict `communication`."""

from __future__ import annotations

from typing import Any

from ..._base.relaxed import local_steps
from ..distributed import sharding
from ..distributed.compression import Context


def _for_fsdp(context: Context, parameters: list[Any]) -> list[str]:
    """Returns the advice for a model whose parameters are sharded."""
    nodes = context.nodes()
    per_node = sharding.ranks_per_node(nodes)
    advice = []
    crosses_nodes = all(each.device_mesh.shape == (len(nodes),) for each in parameters)
    if crosses_nodes and 0 < per_node < len(nodes) and not context.options.shards_within_nodes:
        advice.append(
            f"--set {sharding.SETTING}=true keeps the weights off the network, if they fit: "
            f"{sharding.memory_text(parameters, per_node, len(nodes))}"
        )
    if not context.options.compressor:
        advice.append("--set compress.name=int8 sends smaller gradients")
    return advice


def sending_less(context: Context, parameters: list[Any], has_plain_ddp: bool) -> str:
    """Returns clauses for the remedy, or an empty string if none applies.

    `parameters` are those of the optimizer. On CPUs, the verdict adds a measured compressor for
    DDP.
    """
    advice = []
    compresses = bool(context.options.compressor)
    if rules := local_steps.instances():
        period = rules[0].rule.period
        advice.append(
            f"--set sync.period={4 * period} synchronises less often, at a cost in accuracy"
        )
        if not compresses:
            advice.append("--set compress.name=int4 sends an eighth of the deltas' bytes")
    elif has_plain_ddp:
        if parameters[0].is_cuda and not compresses:
            advice.append("--set compress.name=auto compresses if that is faster")
        nodes = len(set(context.nodes()))
        if nodes > 1 and sharding.ranks_per_node(context.nodes()):
            groups = "" if nodes == 2 else f" --set sync.hybrid.groups={nodes}"
            advice.append(
                f"--set preset=across_sites{groups} uses the network only every 8 steps, but can "
                "cost accuracy"
            )
    elif sharded := [each for each in parameters if hasattr(each, "device_mesh")]:
        advice = _for_fsdp(context, sharded)
    return "; ".join(advice)
