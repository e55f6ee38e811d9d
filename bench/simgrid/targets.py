#!/usr/bin/env python3
"""Compares Lockstep's all-reduce algorithms and its forecast with SimGrid, and checks the targets.

Prints the table of docs/benchmarks/simulation.md, and exits with 1 if a target is missed.
"""

import argparse
import concurrent.futures
import dataclasses
import itertools
import json
import os
import pathlib
import sys
from collections.abc import Iterator

from simulate import FAT_TREE, FLAT, Network, Result, build, simulate

KIB, MIB = 1 << 10, 1 << 20
NODES = [*range(2, 18), 24, 32, 48, 96, 128, 256, 768, 1024]
SIZES = [4 * KIB, 32 * KIB, 256 * KIB, 4 * MIB, 64 * MIB]
DEFAULT = "hierarchical"
OTHERS = [
    *("ring", "double_tree", "torus2d", "halving_doubling", "swing"),
    *("recursive_doubling", "bruck", "one_shot", "two_shot"),
]
LIBRARIES = {"ompi": "Open MPI", "mpich": "MPICH"}
TOLERANCE = 1.1
FORECAST_TOLERANCE = 0.15
# Simulations of many nodes are slow. There, an algorithm runs only if its forecast comes close to
# that of the default. If it sends too many messages even so, its forecast competes instead.
FEW_NODES = 17
CLOSE = 1.3
MOST_MESSAGES_PER_RANK = 260
Case = tuple[str, int, int]  # network, nodes, bytes


def measure(directory: pathlib.Path, network: Network, nodes: int) -> list[Result]:
    """Returns the results of all sizes. One that was not simulated is named NAME+forecast."""
    cases = list(itertools.product(SIZES, [DEFAULT, *OTHERS]))
    results = []
    if nodes > FEW_NODES:
        forecasts = simulate(
            directory, network, nodes, [(size, f"{name}+forecast") for size, name in cases]
        )
        limit = {
            each.bytes: CLOSE * each.forecast_s
            for each in forecasts
            if each.algorithm.startswith(DEFAULT)
        }
        chosen = []
        for (size, name), each in zip(cases, forecasts):
            is_close = each.forecast_s < limit[size]
            if name == DEFAULT or (is_close and each.messages <= MOST_MESSAGES_PER_RANK):
                chosen.append((size, name))
            else:
                results.append(dataclasses.replace(each, seconds=each.forecast_s))
        cases = chosen
    results += simulate(directory, network, nodes, cases)
    for library in LIBRARIES:
        # A library's first call also sets up its communicators, so it is not counted.
        cases = [(size, "mpi") for size in (SIZES[0], *SIZES)]
        results += simulate(directory, network, nodes, cases, library)[1:]
    return results


def measure_sums(directory: pathlib.Path, nodes: int) -> list[Result]:
    """Returns runs with real values, of a prime number of elements, a small and a large one."""
    names = DEFAULT, "double_tree", "halving_doubling", "swing", "recursive_doubling", "bruck"
    cases = [(4 * 61, f"{name}+check") for name in names]
    cases += [(4 * 20011, f"{name}+check") for name in (DEFAULT, "torus2d")]
    return simulate(directory, FLAT, nodes, cases)


def measure_compression(directory: pathlib.Path, network: Network) -> list[Result]:
    slow = dataclasses.replace(network, name=f"{network.name}, 10 Gbit/s", bytes_per_s=1.25e9)
    return simulate(directory, slow, 1024, [(64 * MIB, DEFAULT), (64 * MIB, f"{DEFAULT}+int8")])


def times_by_case(results: list[Result]) -> dict[Case, dict[str, float]]:
    times: dict[Case, dict[str, float]] = {}
    for each in results:
        times.setdefault((each.network, each.nodes, each.bytes), {})[each.algorithm] = each.seconds
    return times


def best_own(times: dict[str, float]) -> float:
    return min(seconds for name, seconds in times.items() if name not in LIBRARIES)


def targets(
    results: list[Result], sums: list[Result], compressed: list[Result]
) -> Iterator[tuple[bool, str]]:
    """Yields whether each target is met, and what was measured."""
    cases = times_by_case(results).values()
    close = sum(each[DEFAULT] <= TOLERANCE * best_own(each) for each in cases)
    worst = max(each[DEFAULT] / best_own(each) for each in cases)
    yield (
        close >= 0.9 * len(cases),
        f"within 10 % of our best algorithm in {close} of {len(cases)} cases; at worst {worst:.2f}",
    )
    worst = max(each[DEFAULT] / each[library] for each in cases for library in LIBRARIES)
    yield worst <= TOLERANCE, f"at worst {worst:.2f} times the time of an MPI library"
    compared = [each for each in results if each.algorithm in (DEFAULT, *OTHERS)]
    close = sum(abs(each.forecast_s / each.seconds - 1) <= FORECAST_TOLERANCE for each in compared)
    yield close >= 0.9 * len(compared), f"forecast within 15 % in {close} of {len(compared)} runs"
    wrong = sum(each.wrong for each in sums)
    yield wrong == 0, f"{wrong} wrong sums in {len(sums)} runs on 1,000 and 1,024 ranks"
    for exact, int8 in zip(compressed[::2], compressed[1::2]):
        yield (
            int8.seconds < exact.seconds / 3,
            f"{exact.network}: {1e3 * int8.seconds:.1f} ms with int8, "
            f"{1e3 * exact.seconds:.1f} ms without",
        )


def table(results: list[Result]) -> str:
    """Returns the times of 4 MiB in Markdown."""
    times = times_by_case(results)
    columns = [DEFAULT, "halving_doubling", "ring", "double_tree", *LIBRARIES]
    heads = [LIBRARIES.get(name, f"`{name}`") for name in columns]
    lines = ["| network | nodes | " + " | ".join(heads) + " |", "|---|" + "--:|" * (len(heads) + 1)]
    for network, nodes in itertools.product((FLAT, FAT_TREE), (3, 6, 12, 96, 768, 1024)):
        row = times[network.name, nodes, 4 * MIB]
        cells = [
            f"{1e6 * row[name]:,.0f}" if name in row else f"({1e6 * row[f'{name}+forecast']:,.0f})"
            for name in columns
        ]
        lines.append(f"| {network.name} | {nodes:,} | " + " | ".join(cells) + " |")
    return "\n".join(lines)


def draw(results: list[Result], file: pathlib.Path) -> None:
    """Draws the time against the number of nodes, for three sizes on the fat tree."""
    import matplotlib.pyplot as plt
    from matplotlib.ticker import LogLocator

    plt.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": "simgrid", "font.size": 9})
    figure, panels = plt.subplots(1, 3, figsize=(9, 3.4), layout="constrained")
    times = times_by_case(results)
    sizes = {"4 KiB": 4 * KIB, "256 KiB": 256 * KIB, "64 MiB": 64 * MIB}
    for axes, (title, size) in zip(panels, sizes.items()):
        rows = [times[FAT_TREE.name, nodes, size] for nodes in NODES]
        lines = {"Lockstep's default": [each[DEFAULT] for each in rows]}
        lines |= {label: [each[name] for each in rows] for name, label in LIBRARIES.items()}
        for (label, seconds), marker in zip(lines.items(), "os^"):
            axes.loglog(NODES, [1e6 * each for each in seconds], marker + "-", ms=3, label=label)
        axes.set(title=title, xlabel="nodes", ylabel="simulated time (µs)")
        axes.yaxis.set_major_locator(LogLocator(subs=(1, 2, 5)))
        axes.yaxis.set_major_formatter("{x:,.0f}")
        axes.minorticks_off()
        axes.set_xticks([2, 8, 32, 128, 1024], ["2", "8", "32", "128", "1,024"])
    figure.suptitle("All-reduce on a 4:1 fat tree at 100 Gbit/s, simulated with SimGrid")
    handles, labels = panels[0].get_legend_handles_labels()
    figure.legend(handles, labels, loc="outside lower center", ncols=3, frameon=False)
    figure.savefig(file, metadata={"Date": None, "Creator": None})


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("core", type=pathlib.Path, help="liblockstep_core.a of a build")
    parser.add_argument("output", type=pathlib.Path, help="directory for the program and results")
    parser.add_argument("--figure", type=pathlib.Path, help="also draw this SVG file")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    arguments = parser.parse_args()
    directory = arguments.output.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    build(arguments.core.resolve(), directory)
    with concurrent.futures.ThreadPoolExecutor(arguments.jobs) as pool:
        jobs = [
            [
                pool.submit(measure, directory, network, nodes)
                for nodes, network in itertools.product(NODES, (FLAT, FAT_TREE))
            ],
            [pool.submit(measure_sums, directory, nodes) for nodes in (1000, 1024)],
            [pool.submit(measure_compression, directory, each) for each in (FLAT, FAT_TREE)],
        ]
    results, sums, compressed = ([row for job in kind for row in job.result()] for kind in jobs)
    rows = [dataclasses.asdict(each) for each in (*results, *sums, *compressed)]
    (directory / "results.json").write_text(json.dumps(rows))
    print(table(results))
    verdicts = list(targets(results, sums, compressed))
    for is_met, text in verdicts:
        print("ok    " if is_met else "MISSED", text)
    if arguments.figure:
        draw(results, arguments.figure)
    return 0 if all(is_met for is_met, _ in verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
