#!/usr/bin/env python3
"""Time to a target accuracy for every synchronisation rule, with and without compression, on four emulated hosts.

  bench/time_to_target.py --program build/release/lockstep --folder DIR build/data/fashion.h5

The part `target` needs an idle machine and what tests/cluster/slow_link.sh needs; the part `tune` needs neither.
docs/benchmarks/communication.md describes the method.
"""

from sync_study import ASYNCHRONOUS, RANKS, Study, argument_parser

# Local-update rules share one period, which divides the evaluation interval.
PERIOD = "sync.period=16"
RULES = {
    "`bulk`": [],
    "`delayed`": ["sync.name=delayed"],
    "`bounded_staleness`": ["sync.name=bounded_staleness"],
    "`local_sgd`": ["sync.name=local_sgd", PERIOD],
    "`slowmo`": ["sync.name=slowmo", PERIOD],
    "`gossip`": ["sync.name=gossip", PERIOD],
    "`diloco`": ["sync.name=diloco", "sync.diloco.momentum=0.5", PERIOD],  # as slowmo; 0.9 is for long periods
    "`easgd`": ["sync.name=easgd", PERIOD],
    "`adasum`": ["sync.name=adasum", PERIOD],
    "`hybrid`": ["sync.name=hybrid", f"sync.hybrid.groups={RANKS}", PERIOD],
    "asynchronous `hybrid`": [*ASYNCHRONOUS, PERIOD],
}
# Sampling the compression error would add uncompressed all-reduces.
COMPRESSORS = {
    "": [],
    ", `int8`": ["compress.name=int8", "compress.sample_every=0"],
    ", `topk`": ["compress.name=topk", "compress.sample_every=0"],
}


def main() -> None:
    """Measures what is missing and prints the table."""
    parser = argument_parser(__doc__, ["tune", "target"])
    parser.add_argument("--mbit", default="25", help="bandwidth of each host's link in Mbit/s")
    parser.add_argument("--latency-ms", default="1", help="one-way latency")
    parser.add_argument("--step-ms", default="4", help="emulated compute time per step")
    options = parser.parse_args()
    study = Study(options)
    rows = {rule + name: RULES[rule] + COMPRESSORS[name] for rule in RULES for name in COMPRESSORS}
    link = ["--hosts", str(RANKS), "--mbit", options.mbit, "--latency-ms", options.latency_ms]
    study.time_to_target(rows, [f"debug.step_ms={options.step_ms}"], link)
    study.finish()


if __name__ == "__main__":
    main()
