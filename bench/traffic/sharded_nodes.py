#!/usr/bin/env python3
"""Calculates the step of a fully sharded model on nodes with eight GPUs. Nothing runs on a GPU.

  lockstep run bench/traffic/sharded_nodes.py

The bytes and the pieces are counted with Lockstep's own layout and codec. The times below are
assumptions, and the options change the model.
"""

from __future__ import annotations

import argparse
import math

import torch

from lockstep._run.calls.copies import CODE_SLACK, HEADER_BYTES, Copies, Layout, Part
from lockstep._run.calls.delivery import STAGE_BYTES, Keepers

GPUS, LINK_EFFICIENCY = 8, 0.9
PIECE_S = 0.0005  # four host functions, five kernels and two batches of NCCL, in sequence
MARGIN = 1.125  # of a message, as in comm/copies/capacities.cpp
INT4_BYTES = 130 / 256  # per gradient


def code_share(rate: float) -> float:
    """Returns the size of the code for one update of bf16 weights, as a share of theirs."""
    masters = 0.02 * torch.randn(1 << 20)
    moved = masters + rate * torch.randn_like(masters) / 3  # the usual size of Adam's updates
    header, code = (
        torch.zeros(size, dtype=torch.uint8)
        for size in (HEADER_BYTES, 2 * masters.nbytes + CODE_SLACK)
    )
    copies = Copies(0, 1 << 30)
    for step, values in enumerate([masters, masters, moved]):
        own = values.bfloat16().view(torch.uint8)
        copies.send(Part(own, header, code), Layout.BF16, step, step)
    copies.close()
    return int(header.view(torch.int64)[1]) / len(own)


def step_s(forward_s: list[float], backward_s: list[float], compute_s: float) -> float:
    """Returns the time of microbatches whose transfers overlap with their passes."""
    return sum(max(each, compute_s / 3) for each in forward_s) + sum(
        max(each, 2 * compute_s / 3) for each in backward_s
    )


def cells(args: argparse.Namespace, nodes: int, gbit: float, share: float) -> tuple[float, float]:
    """Returns the step under NCCL's ring, and with the differences and int4."""
    ranks, passes, link = GPUS * nodes, args.microbatches, LINK_EFFICIENCY * gbit * 1e9 / 8
    weights = 2e9 * args.billions
    ring_s = weights * (1 - 1 / ranks) / link
    nccl = step_s([ring_s] * passes, [2 * ring_s] * passes, args.compute)
    keepers = Keepers(0, [str(rank // GPUS) for rank in range(ranks)])
    leaving = GPUS * len(keepers.own) / ranks  # the share of the model that leaves a node
    pieces_s = args.layers * math.ceil(weights / args.layers / STAGE_BYTES["cuda"]) * PIECE_S
    changed_s = pieces_s + leaving * weights * share * MARGIN / link
    summed_s = pieces_s + leaving * weights / 2 * INT4_BYTES / link
    others = [pieces_s] * (passes - 1)
    return nccl, step_s([changed_s, *others], [*others, summed_s], args.compute)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--billions", type=float, default=8, help="of parameters, in bf16")
    parser.add_argument("--layers", type=int, default=33, help="the gathers of one pass")
    parser.add_argument("--compute", type=float, default=1, help="the seconds of one microbatch")
    parser.add_argument("--microbatches", type=int, default=1, help="with deferred sums")
    parser.add_argument("--rate", type=float, default=3e-4, help="the learning rate")
    args = parser.parse_args()
    torch.manual_seed(0)
    share = code_share(args.rate)
    print(f"calculated, with {16 * share:.2f} bits per difference")
    print("| Nodes | NCCL at 10 Gbit/s | 25 | 100 | Lockstep at 10 Gbit/s | 25 | 100 |")
    for nodes in 2, 4, 8, 32:
        nccl, own = zip(*(cells(args, nodes, gbit, share) for gbit in (10, 25, 100)))
        print(f"| {nodes} | {' | '.join(f'{each:.1f}' for each in (*nccl, *own))} |")


if __name__ == "__main__":
    main()
