"""What `lockstep run` does about faults of GPUs, NCCL and hosts, with PyTorch's real NCCL backend
and watchdog."""

import pickle
import re
import shutil
import socket
import sys
from pathlib import Path

import pytest
import torch
import torch.distributed.fsdp  # noqa: F401  (for the fork server)
from conftest import require_on_time, with_growing_margin

HOST = socket.gethostname()
PLANTED = Path(__file__).with_name("planted.py")
WRAPPERS = pytest.mark.parametrize("wrap", ["ddp", "fsdp"])
DEADLINE = "--set", "run.deadline_s=3600"  # the script shortens it
STUCK = rf"rank 2 on {HOST} did not arrive \(GPU stuck in a kernel\), after step"


def fail(scripts, *arguments, options=(), status=4):
    """Returns the outcome of a first launch on four ranks."""
    (scripts.path / "saved.pt").unlink(missing_ok=True)
    shutil.rmtree(scripts.path / "run", ignore_errors=True)
    for mark in scripts.path.glob("stepped-*"):
        mark.unlink()
    scripts.run("-n", 4, *options, PLANTED, *arguments, status=status)
    return scripts.read("outcome.json")


def hang(scripts, limit_s, *arguments, options=()):
    """Like fail(), for a hang that the ranks investigate after `limit_s`."""
    outcome = fail(scripts, *arguments, options=options)
    require_on_time("did not answer" not in scripts.log, "a rank has answered too late")
    # A host counts as waiting once it has been blocked for half of the limit.
    began = (scripts.path / "planted").stat().st_mtime
    steps_s = [mark.stat().st_mtime - began for mark in scripts.path.glob("stepped-*")]
    # Later steps do not count, because the timeout of the group releases the hosts.
    ahead_s = max((each for each in steps_s if each < limit_s), default=0)
    require_on_time(ahead_s < 0.4 * limit_s, f"the hosts ran ahead for {ahead_s:.1f} s")
    return outcome


def blamed(text):
    return re.findall(r"(ranks? [-\d, ]+) on \S+ did not arrive", text)


@WRAPPERS
@pytest.mark.parametrize("readers", ["0", "0123", "none"])
def test_a_stuck_gpu_is_found_whichever_hosts_wait_for_it(scripts, wrap, readers):
    def attempt(factor):
        options = "--wrap", wrap, "--readers", readers, "--deadline-s", 4 * factor
        outcome = hang(scripts, 4 * factor, "--fault", "stuck_gpu", *options, options=DEADLINE)
        assert re.search(STUCK, outcome["error"]) and blamed(scripts.log) == ["rank 2"], scripts.log
        assert outcome["failed_host"] == HOST and "Xid" in outcome["hint"]

    with_growing_margin(attempt)
    trace = pickle.loads((scripts.path / "run/flight-records/nccl_trace_rank_0").read_bytes())
    assert any(each["state"] != "completed" for each in trace["entries"])


@WRAPPERS
def test_a_stuck_host_is_not_taken_for_a_stuck_gpu(scripts, wrap):
    def attempt(factor):
        options = "--wrap", wrap, "--readers", "0", "--deadline-s", 4 * factor
        outcome = hang(scripts, 4 * factor, "--fault", "stuck_host", *options, options=DEADLINE)
        assert re.search(
            rf"rank 2 on {HOST} did not arrive, after step 5, at .*time.sleep", outcome["error"]
        )
        assert blamed(scripts.log) == ["rank 2"] and not outcome.get("failed_host"), scripts.log

    with_growing_margin(attempt)


@WRAPPERS
def test_a_stuck_network_blames_no_rank(scripts, wrap):
    def attempt(factor):
        options = "--wrap", wrap, "--readers", "0", "--deadline-s", 4 * factor
        outcome = hang(scripts, 4 * factor, "--fault", "stuck_network", *options, options=DEADLINE)
        assert (
            "check the links between" in outcome["hint"]
            and not blamed(scripts.log)
            and not outcome.get("failed_host")
        )

    with_growing_margin(attempt)


def test_gpus_in_different_collectives_are_a_deadlock(scripts):
    outcome = fail(scripts, "--fault", "own_collective", "--deadline-s", 6, options=DEADLINE)
    assert "this is a deadlock" in outcome["hint"], scripts.log
    assert not blamed(scripts.log) and not outcome.get("failed_host")


def test_without_marks_a_rank_that_waits_for_its_gpu_is_not_blamed(scripts):
    def attempt(factor):
        options = "--readers", "0", "--deadline-s", 4 * factor
        outcome = hang(
            scripts,
            4 * factor,
            "--fault",
            "stuck_gpu",
            *options,
            options=(*DEADLINE, "--measure", "off"),
        )
        assert "check the GPUs and the links" in outcome["hint"] and not blamed(scripts.log), (
            scripts.log
        )

    with_growing_margin(attempt)


@pytest.mark.parametrize("fault", ["stuck_gpu", "stuck_host"])
def test_the_timeout_of_the_group_ends_the_job_with_the_same_report(scripts, fault):
    def attempt(factor):
        outcome = hang(scripts, 4 * factor, "--fault", fault, "--timeout-s", 8 * factor)
        assert blamed(outcome["error"]) == ["rank 2"] and "out-of-memory" not in scripts.log, (
            scripts.log
        )
        assert outcome.get("failed_host", "") == (HOST if fault == "stuck_gpu" else "")
        assert f"has waited for other ranks for {4 * factor} s" in scripts.warnings()[0]

    with_growing_margin(attempt)


@WRAPPERS
@pytest.mark.parametrize("fault", ["network_error", "late_network_error"])
def test_a_network_error_is_a_communication_error_of_its_rank(scripts, wrap, fault):
    outcome = fail(scripts, "--fault", fault, "--wrap", wrap)
    assert f"communication error [rank 2 on {HOST}]" in outcome["reason"], scripts.log
    assert "NCCL" in outcome["error"]


@WRAPPERS
def test_a_lost_rank_is_named(scripts, wrap):
    scripts.python = sys.executable  # the launcher must see the signal
    outcome = fail(scripts, "--fault", "lost_rank", "--wrap", wrap, status=137)
    assert "rank 2 was lost" in outcome["error"] and (
        outcome["exit_code"],
        outcome["failed_host"],
    ) == (4, HOST)


@WRAPPERS
def test_a_stop_signal_ends_all_ranks_after_one_step(scripts, wrap):
    outcome = fail(scripts, "--fault", "stop_signal", "--wrap", wrap, status=75)
    assert (outcome["status"], outcome["reason"]) == ("stopped", "SIGUSR1") and outcome["step"] >= 6


@WRAPPERS
@pytest.mark.parametrize(
    "fault", ["stuck_gpu", "stuck_host", "network_error", "lost_rank", "stop_signal"]
)
def test_a_relaunch_ends_with_the_weights_of_an_undisturbed_run(scripts, wrap, fault):
    """--max-restarts and a Slurm job share their rules. After a stop signal, the job is requeued
    instead."""
    scripts.torchrun(PLANTED, "--device", "cpu", ranks=4, env={"CUDA_VISIBLE_DEVICES": "-1"})
    expected = torch.load(scripts.path / "final.pt")
    for name in "saved.pt", "final.pt":
        (scripts.path / name).unlink()
    command = (
        "-n",
        4,
        "--max-restarts",
        1,
        *DEADLINE,
        PLANTED,
        "--wrap",
        wrap,
        "--fault",
        fault,
        "--deadline-s",
        8,
    )
    if fault == "stop_signal":
        assert "restart 1" not in scripts.run(*command, status=75)
    assert ("restart 1 of 1" in scripts.run(*command)) == (fault != "stop_signal")
    torch.testing.assert_close(torch.load(scripts.path / "final.pt"), expected)
    assert scripts.read("summary.json")["steps"] == 6


@pytest.mark.parametrize(
    "fault, status",
    [
        ("nccl_init=gpu.SYSTEM_ERROR", 4),
        ("nccl_init=gpu.INVALID_USAGE", 2),
        ("nccl_call=gpu.INTERNAL_ERROR", 4),
    ]
    + [("nccl_call=gpu.INVALID_ARGUMENT", 2), ("fault=214", 77), ("fault=700", 5)],
)
def test_only_errors_that_a_retry_may_cure_are_communication_errors(scripts, fault, status):
    scripts.write(
        "import simulated_gpu as gpu, torch, torch.distributed as dist",
        'x = torch.ones(2, device="cuda")',
        f"gpu.configure({fault})",
        "x.sum().item()",
        'dist.init_process_group("nccl")',
        "dist.all_reduce(x)",
    )
    scripts.run(status=status)


def test_two_ranks_on_one_gpu_are_an_error_of_the_script(scripts):
    scripts.write(
        "import torch, torch.distributed as dist",
        'dist.init_process_group("nccl", device_id=torch.device("cuda", 0))',
        'dist.all_reduce(torch.ones(2, device="cuda"))',
    )
    assert "invalid usage" in scripts.run("-n", 2, status=2)


def test_the_replays_of_a_whole_step_are_steps_and_can_be_stopped(scripts):
    scripts.write(
        """
        import os, signal, torch
        model = torch.nn.Linear(4, 4, device="cuda")
        optimizer = torch.optim.AdamW(model.parameters(), capturable=True)
        x, side, graph, other = torch.ones(2, 4, device="cuda"), torch.cuda.Stream(), torch.cuda.CUDAGraph(), torch.cuda.CUDAGraph()

        def step():
            model(x).sum().backward()
            optimizer.step()
            optimizer.zero_grad()

        side.wait_stream(torch.cuda.current_stream())
        with torch.cuda.stream(side):
            step(), step(), step()
        with torch.cuda.graph(graph):
            step()
        with torch.cuda.graph(other):
            x.mul_(1)
        try:
            for replay in range(1, 30_000):
                other.replay(), graph.replay()
                if replay == 5:
                    os.kill(os.getpid(), signal.SIGUSR1)
        finally:
            print("the optimizer has made", int(optimizer.state[model.bias]["step"]), "steps")
        """
    )
    scripts.run(status=75)
    steps = scripts.read("summary.json")["steps"]
    assert steps > 8 and f"the optimizer has made {steps} steps" in scripts.log
