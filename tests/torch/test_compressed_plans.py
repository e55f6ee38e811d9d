"""Compressed gradients follow the named algorithm, by Open MPI's own traffic counts and by a NumPy
simulation that shares no code with Lockstep."""

import shutil
import subprocess
import sys
from pathlib import Path

import numpy
import pytest
from conftest import PROGRAM, launch
from exchange_ranks import gradient

RANKS = pytest.mark.parametrize("ranks", [3, 4, 7])
BLOCK = 256
SHARES = {"bf16": 0.5, "fp16": 0.5, "natural": 0.25}
SHARES |= {"int8": 258 / 1024, "qsgd": 258 / 1024, "int4": 130 / 1024}
ALGORITHMS = "ring tree halving_doubling recursive_doubling swing torus2d hierarchical".split()
ALGORITHMS += ["bruck", "one_shot", "two_shot"]


def exchange(path, ranks, values, steps, *settings, env=None):
    """Returns the sums of each step, which must have the same bits on all ranks."""
    program = Path(__file__).with_name("exchange_ranks.py")
    library = PROGRAM.parent / "lib/liblockstep.so"
    launch([sys.executable, program, library, values, steps, *settings], path, ranks, env=env)
    first, *others = (numpy.load(path / f"sums.{rank}.npy") for rank in range(ranks))
    assert all(first.tobytes() == each.tobytes() for each in others)
    return first


def monitored_bytes(path, ranks, *settings):
    """Returns the bytes that each rank has sent to each other one, as Open MPI counts them."""
    options = {"enable": "2", "enable_output": "3", "filename": str(path / "traffic")}
    env = {f"OMPI_MCA_pml_monitoring_{key}": value for key, value in options.items()}
    env["OMPI_MCA_pml"] = "ob1,monitoring"
    exchange(path, ranks, 3 * 7 * 64 * BLOCK, 1, *settings, env=env)
    sent = numpy.zeros((ranks, ranks))
    for rank in range(ranks):
        for line in (path / f"traffic.{rank}.prof").read_text().splitlines():
            if line.startswith("E\t"):  # point-to-point messages of the application
                _, sender, receiver, amount = line.split()[:4]
                sent[int(sender), int(receiver)] = int(amount)
    return sent


def has_monitoring():
    info = shutil.which("ompi_info")
    return info and "pml: monitoring" in subprocess.check_output([info], text=True)


@RANKS
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_payloads_take_the_way_of_the_uncompressed_values(tmp_path, algorithm, ranks):
    if not has_monitoring():
        pytest.skip("the MPI library has no pml_monitoring")
    exact = monitored_bytes(tmp_path, ranks, f"allreduce.name={algorithm}")
    control_bytes = 2000
    if algorithm == "ring":
        to_next = numpy.roll(numpy.eye(ranks), 1, axis=1) * 2 * (ranks - 1) / ranks
        assert exact == pytest.approx(to_next * 4 * 3 * 7 * 64 * BLOCK, abs=control_bytes)
    for name, share in SHARES.items():
        settings = f"allreduce.name={algorithm}", f"compress.name={name}"
        if name == "int4":  # the first steps of the normalised format send 8 bits
            settings += ("compress.int4.normalise=false",)
        sent = monitored_bytes(tmp_path, ranks, *settings)
        assert sent == pytest.approx(share * exact, abs=control_bytes), name


def to_bfloat16(values, carry):
    """Returns the upper 16 bits of each value, after adding `carry` to its bits."""
    return ((values.view(numpy.uint32) + carry) & numpy.uint32(0xFFFF0000)).view(numpy.float32)


def rounded(name, values):
    if name == "fp16":
        return values.astype(numpy.float16).astype(numpy.float32)
    if name == "bf16":
        return to_bfloat16(values, 0x7FFF + ((values.view(numpy.uint32) >> 16) & 1))
    blocks = values.reshape(-1, BLOCK)
    scales = to_bfloat16(numpy.abs(blocks).max(axis=1, keepdims=True) / numpy.float32(127), 0xFFFF)
    return (numpy.rint(blocks * (1 / scales)) * scales).ravel()


def ring(ranks):
    """Returns, for each chunk, its root and the children of each rank."""
    chains = [[(chunk + hop) % ranks for hop in range(ranks)] for chunk in range(ranks)]
    return [(chain[-1], {b: [a] for a, b in zip(chain, chain[1:])}) for chain in chains]


def double_tree(ranks):
    """Returns the same for the two trees of NCCL 2.4, whose first has the odd ranks as leaves."""
    children = {}
    for rank in range(1, ranks):
        bit = rank & -rank
        parent = (rank ^ bit) | (bit << 1)
        children.setdefault(parent if parent < ranks else rank ^ bit, []).append(rank)
    second = [(rank + 1) % ranks if ranks % 2 else ranks - 1 - rank for rank in range(ranks)]
    relabelled = {second[a]: [second[b] for b in below] for a, below in children.items()}
    return [(0, children), (second[0], relabelled)]


def simulate(trees, name, ranks, values, steps, feedback):
    """Returns the sums if each rank adds what its children send, and rounds what it sends on."""
    residuals = numpy.zeros((ranks, values), numpy.float32)
    share = numpy.float32(1) / numpy.float32(ranks)
    grain = BLOCK if name == "int8" else 64  # chunks start at its multiples
    chunks = numpy.array_split(numpy.arange(values).reshape(-1, grain), len(trees))

    def sent_by(rank, children, own, chunk):
        total = own[rank, chunk]
        for child in children.get(rank, []):
            total = total + sent_by(child, children, own, chunk)
        residuals[rank, chunk] = total - rounded(name, total)
        return rounded(name, total)

    sums = []
    for step in range(steps):
        own = numpy.stack([gradient(rank, step, values) for rank in range(ranks)])
        if feedback:
            own = own * (share * numpy.float32(ranks)) + residuals
        parts = [sent_by(*tree, own, chunk.ravel()) for tree, chunk in zip(trees, chunks)]
        sums.append(numpy.concatenate(parts) * share * (1 / share if feedback else ranks))
    return numpy.stack(sums)


@RANKS
@pytest.mark.parametrize("name, feedback", [("int8", True), ("bf16", False), ("fp16", True)])
def test_ring_and_tree_give_the_values_of_a_numpy_simulation(tmp_path, name, feedback, ranks):
    values, steps = 37 * BLOCK, 3
    settings = f"compress.name={name}", f"compress.{name}.feedback={str(feedback).lower()}"
    results = []
    for algorithm, trees in ("ring", ring(ranks)), ("tree", double_tree(ranks)):
        seen = exchange(tmp_path, ranks, values, steps, f"allreduce.name={algorithm}", *settings)
        expected = simulate(trees, name, ranks, values, steps, feedback)
        assert numpy.array_equal(seen, expected), algorithm
        results.append(seen)
    assert not numpy.array_equal(*results)


@pytest.mark.parametrize("algorithm", ["ring", "tree"])
def test_a_run_names_its_pattern_reports_its_share_and_resumes_exactly(project, algorithm):
    settings = f"allreduce.name={algorithm}", "compress.name=int4", "compress.min_elements=1"
    whole = project.train(*settings, run="whole", ranks=3)
    assert algorithm in whole["compression_pattern"] and "traffic  compressed" in project.log
    assert f"sends {100 * whole['compressed_share']:.3g} % of the bytes" in project.log
    project.train(*settings, "train.steps=9", ranks=3)
    assert project.resume("train.steps=20", ranks=3)["parameter_hash"] == whole["parameter_hash"]


def test_a_format_that_cannot_follow_the_algorithm_names_its_own_pattern(project):
    summary = project.train("allreduce.name=ring", "compress.name=topk", ranks=2)
    assert summary["compression_pattern"] == "all-gather"
    assert "topk cannot follow the ring all-reduce" in project.log
