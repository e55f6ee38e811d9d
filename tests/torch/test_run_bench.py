"""`lockstep bench training`. Each row is a real launch, so the tests select few rows and steps."""

import importlib
import json
import os
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest
import torch
from conftest import HUNG_S, PREFIX, PROGRAM, require_on_time, with_growing_margin

FEW_STEPS = "--warmup=10", "--steps=4", f"--timeout={HUNG_S}"
# Runs `fault` in the last rank of one row, when that has completed two steps.
FAULT = """
import os, signal, time
arguments = open("/proc/self/cmdline").read()
if os.environ.get("RANK") == "1" and "/{row}" in arguments:
    from torch.optim.optimizer import register_optimizer_step_post_hook
    steps = []
    def fault(optimizer, *_):
        steps.append(0)
        if len(steps) == 3:
            open("{directory}/faulty", "w").write(str(os.getpid()))
            {fault}
    register_optimizer_step_post_hook(fault)
"""


def module(name):
    return importlib.import_module(f"lockstep._run.bench.{name}")


@pytest.fixture(autouse=True)
def package(monkeypatch, tmp_path):
    monkeypatch.syspath_prepend(PREFIX / "share/lockstep/python")
    monkeypatch.setenv("TMPDIR", str(tmp_path))


@pytest.fixture
def bench(lockstep, tmp_path):
    """Returns the output of the command, and the rows of its JSON file by their names."""

    def run(*arguments, **options):
        said = lockstep("bench", "training", "--json=out.json", *FEW_STEPS, *arguments, **options)
        rows = json.loads((tmp_path / "out.json").read_text())["rows"]
        return said, {f"{row['style']}:{row['variant']}": row for row in rows}

    return run


def with_fault(directory, row, fault):
    """Returns the variables with which Python loads FAULT."""
    text = FAULT.format(row=row, fault=fault, directory=directory)
    (directory / "sitecustomize.py").write_text(text)
    return {"PYTHONPATH": str(directory)}


def is_faulty_rank_alive(directory):
    return Path("/proc", (directory / "faulty").read_text()).exists()


def test_lossless_has_the_bits_of_torchrun_and_fewer_bytes(bench, tmp_path):
    if torch.__version__ < "2.6":
        pytest.skip("FSDP2 needs PyTorch 2.6")
    said, rows = bench("--rows=fsdp2:lossless")
    plain, lossless = rows.values()
    assert list(rows) == ["fsdp2:torchrun", "fsdp2:lossless"]
    assert lossless["has_torchrun_bits"] and lossless["loss"] == plain["loss"] < 6
    assert lossless["sends_weight_changes"] and not plain["sends_weight_changes"]
    assert lossless["bytes_counted_by"] == plain["bytes_counted_by"] == "sockets"
    assert lossless["bytes_per_step"] < 0.9 * plain["bytes_per_step"]
    assert "| same " in said and "Count sockets: " in said and "2 of 2 rows passed" in said
    assert not list(tmp_path.glob("lockstep-bench-*"))
    # The file of an earlier command may be replaced, so only the rows are wrong here.
    assert "selects no row" in bench("--rows=none", status=2)[0]


def test_bytes_are_those_of_each_format(bench):
    _, rows = bench("--rows=ddp,ddp:int8,own:int8")
    sizes = {name: row["bytes_per_step"] / row["parameters"] for name, row in rows.items()}
    for name in "ddp:torchrun", "ddp:lossless", "own:torchrun":
        assert sizes[name] == pytest.approx(4, rel=0.03)
    assert sizes["ddp:bf16-hook"] == pytest.approx(2, rel=0.03)
    assert 1 < sizes["ddp:int8"] < 2 and 1 < sizes["own:int8"] < 2.5
    assert rows["ddp:lossless"]["has_torchrun_bits"]
    assert rows["ddp:bf16-hook"]["weights_hash"] != rows["ddp:torchrun"]["weights_hash"]
    assert rows["ddp:auto"]["levels"]
    for row in rows.values():
        assert row["loss"] == pytest.approx(rows["ddp:torchrun"]["loss"], abs=0.05)


def test_zero3_keeps_its_bits(bench):
    if find_spec("deepspeed") is None:
        said, rows = bench("--rows=zero3,own:torchrun")
        assert "zero3 is skipped: DeepSpeed is not installed" in said
        assert list(rows) == ["own:torchrun"]
    else:
        _, rows = bench("--rows=zero3:lossless")
        assert rows["zero3:lossless"]["has_torchrun_bits"]
        assert rows["zero3:lossless"]["sends_weight_changes"]


@pytest.mark.parametrize(
    "fault, reason",
    [
        ("raise MemoryError('no room')", "MemoryError: no room"),
        ("os.kill(os.getpid(), signal.SIGKILL)", "Signal 9 (SIGKILL)"),
    ],
    ids=["error", "kill"],
)
def test_failed_row_prints_its_reason_and_the_next_runs(bench, tmp_path, fault, reason):
    env = with_fault(tmp_path, "ddp-torchrun", fault)
    said, rows = bench("--rows=ddp:bf16-hook", env=env, status=77)
    assert f"  failed: {reason}" in said and "1 of 2 rows passed" in said
    assert rows["ddp:bf16-hook"]["loss"] and rows["ddp:bf16-hook"]["speedup"] is None
    (logs,) = tmp_path.glob("lockstep-bench-*")
    assert str(logs) in said and reason in (logs / "ddp-torchrun/node-1.log").read_text()


def test_other_bits_on_one_rank_fail_the_exact_row(bench, tmp_path):
    env = with_fault(tmp_path, "own-lossless", "optimizer.param_groups[0]['lr'] *= 1.001")
    said, rows = bench("--rows=own:lossless", env=env, status=77)
    assert rows["own:lossless"]["has_torchrun_bits"] is False and "| DIFFER " in said


def test_hung_row_is_ended(bench, tmp_path):
    env = with_fault(tmp_path, "ddp-torchrun", "time.sleep(1e6)")

    def attempt(factor):
        timeout_s = 30 * factor
        said, _ = bench("--rows=ddp:torchrun", f"--timeout={timeout_s}", env=env, status=77)
        require_on_time((tmp_path / "faulty").exists(), "the ranks have started")
        assert f"failed: no progress for {timeout_s} s after step 3" in said
        assert not is_faulty_rank_alive(tmp_path)

    with_growing_margin(attempt)


def test_signal_ends_the_ranks_and_keeps_the_known_rows(tmp_path):
    env = {**os.environ, **with_fault(tmp_path, "ddp-bf16-hook", "time.sleep(1e6)")}
    command = [PROGRAM, "bench", "training", *FEW_STEPS, "--rows=bf16-hook", "--json=out.json"]
    with subprocess.Popen(command, cwd=tmp_path, env=env) as process:
        while process.poll() is None and not (tmp_path / "faulty").exists():
            time.sleep(0.1)
        process.terminate()
    assert process.returncode == 128 + signal.SIGTERM and not is_faulty_rank_alive(tmp_path)
    (row,) = json.loads((tmp_path / "out.json").read_text())["rows"]
    assert row["variant"] == "torchrun" and row["loss"]


@pytest.fixture
def on_two_hosts(lockstep):
    """Returns the output of each host. The second one may get further arguments."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = "bench", "training", "--nnodes=2", "--master-addr=127.0.0.1", f"--master-port={port}"

    def run(*arguments, second=(), **options):
        with ThreadPoolExecutor() as pool:
            hosts = [
                pool.submit(lockstep, *command, *FEW_STEPS, *arguments, *own, **options)
                for own in (["--node-rank=0"], ["--node-rank=1", *second])
            ]
        return [each.result() for each in hosts]

    return run


def test_first_host_reports_the_failure_of_another(on_two_hosts, tmp_path):
    env = with_fault(tmp_path, "ddp-torchrun", "raise MemoryError('no room')")
    first, second = on_two_hosts("--rows=ddp:int8", env=env, status=77)
    assert "2 ranks on 2 host(s)" in first and "host 1: MemoryError: no room" in first
    assert "1 of 2 rows passed" in first and "|" not in second


def test_hosts_with_different_options_are_rejected(on_two_hosts):
    for said in on_two_hosts(second=["--steps=5"], status=2):
        assert "the hosts differ: steps is 4 on host 0, but 5 on host 1" in said


@pytest.mark.parametrize(
    "arguments, problem",
    [
        ("--rows own:bf16-hook", "'own:bf16-hook' selects no row"),
        ("--steps 0", "--steps must be at least 1"),
        ("--timeout 0", "--timeout must be positive"),
        ("--model larg", "'large'"),
        ("-n many", "'many' is not a number of ranks"),
        ("--nnodes 2", "--nnodes needs the address of the first host"),
        ("--node-rank 1", "--node-rank must be less than --nnodes"),
        ("--rows fsdp:lossless", "did you mean fsdp2:lossless?"),
        ("--json missing/out.json", "cannot write 'missing/out.json'"),
    ],
)
def test_bad_option_is_rejected(lockstep, arguments, problem):
    assert problem in lockstep("bench", "training", *arguments.split(), status=2)


def test_rows_come_in_order_with_their_baselines():
    def names(*selectors):
        return " ".join(row.name for row in module("rows").select(selectors))

    assert names("own:int4", "bf16-hook") == "ddp:torchrun ddp:bf16-hook own:torchrun own:int4"
    assert names("fsdp2") == "fsdp2:torchrun fsdp2:auto fsdp2:lossless"
    assert names() == names("zero3", "own", "fsdp2", "ddp")


def test_ranks_share_only_a_single_gpu():
    def plan(hosts, gpus, ranks=0):
        request = SimpleNamespace(hosts=hosts, ranks_per_host=ranks)
        layout = module("layout").plan_layout(request, gpus)
        return layout.nodes, layout.ranks_per_node, layout.variables_of(1).get("NCCL_HOSTID")

    assert plan(hosts=1, gpus=1) == (2, 1, "node-1")
    assert plan(hosts=1, gpus=8) == (1, 8, None)
    assert plan(hosts=3, gpus=1) == (3, 1, None)
    assert plan(hosts=1, gpus=0, ranks=3) == (3, 1, None)
    with pytest.raises(RuntimeError, match="too many for 2 GPU"):
        plan(hosts=1, gpus=2, ranks=3)
    with pytest.raises(RuntimeError, match="no communication"):
        plan(hosts=1, gpus=8, ranks=1)


def test_lost_connection_is_the_cause_only_if_there_is_no_other():
    find_cause = module("launch").find_cause
    lost = "RuntimeError: Connection closed by peer"
    assert find_cause(f"[rank0]: {lost}\n[rank1]: KeyError: 3\n") == "KeyError: 3"
    assert find_cause(f"[rank0]: {lost}\nerrors.ChildFailedError: x\n") == lost


def test_levels_are_those_of_the_timed_steps():
    history = [(1, "none"), (9, "int8"), (41, "int4")]
    assert module("results").levels_after(40, history) == ["int4"]
    assert module("results").levels_after(39, history) == ["int8", "int4"]


def test_large_model_has_over_50_million_parameters():
    model = module("workload.model")
    with torch.device("meta"):
        parameters = model.Transformer(model.SIZES["large"]).parameters()
    assert round(sum(each.numel() for each in parameters), -5) == 55_300_000
