"""What `lockstep run` does about errors, hangs, stop signals and replicas that differ."""

import re
import signal
import socket
import time
from pathlib import Path

import pytest
from scripted import DDP_SCRIPT

HOST = socket.gethostname()
BACKENDS = pytest.mark.parametrize("backend", ["lockstep", "gloo"])
# Ranks may start at any pace, so a script gets a long deadline, and shortens it once all ranks are
# at the planted fault.
DEADLINE = "--set", "run.deadline_s=3600"
SHORTEN = """
import gc
from lockstep._run.supervision.hangs import Hangs
[hangs] = [each for each in gc.get_objects() if type(each) is Hangs]

def shorten_deadline(seconds):
    assert hangs.deadline_s == 3600
    dist.barrier()
    hangs.deadline_s, hangs.armed_at = seconds, 0
    while not hangs.armed_at:  # until the timer for stack dumps has it too
        time.sleep(0.01)
"""


def ended(scripts):
    outcome = scripts.read("outcome.json")
    return outcome["status"], outcome["exit_code"]


@pytest.mark.basic
@BACKENDS
def test_exception_gives_one_traceback_with_its_rank(scripts, backend):
    scripts.write(
        DDP_SCRIPT,
        """
        try:
            for index in range(9):
                step()
                assert (rank, index) != (1, 3), "a bad batch"
        finally:
            dist.destroy_process_group()  # Gloo's other ranks fail too
        """,
    )
    scripts.run("--cpu-backend", backend, ranks=3, status=2)
    assert scripts.log.count("Traceback") == 1 and "_run/" not in scripts.log
    assert f"script error [rank 1 on {HOST}]: AssertionError: a bad batch" in scripts.log
    assert (
        ended(scripts) == ("failed", 2) and "a bad batch" in scripts.read("outcome.json")["error"]
    )


def test_exception_on_the_rank_that_serves_the_store_is_not_followed_by_stack_traces(scripts):
    scripts.write(
        DDP_SCRIPT, "time.sleep(0.5)", "assert rank == 1, 'a bad batch'", "time.sleep(3600)"
    )
    assert "a bad batch" in scripts.run(ranks=2, status=2) and "TCPStore" not in scripts.log


def test_exception_on_all_ranks_is_reported_once(scripts):
    scripts.write("def broken(:")
    assert scripts.run(ranks=3, status=2).count("lockstep: script error") == 1


def test_exit_status_of_one_rank_ends_the_job(scripts):
    scripts.write(DDP_SCRIPT, "if rank == 1: sys.exit(9)", "step()")
    assert "the script exited with status 9" in scripts.run(ranks=2, status=9)
    assert ended(scripts) == ("failed", 9)
    assert scripts.read("outcome.json")["script_exit"]


def test_lost_rank_is_a_communication_error(scripts):
    scripts.write(
        DDP_SCRIPT,
        "step()",
        "if rank == 0: os.kill(os.getpid(), signal.SIGKILL)",
        "time.sleep(3600)",
    )
    # As in a Slurm job, the launcher does not see the loss.
    wrapper = scripts.path / "python"
    wrapper.write_text(
        f'#!/bin/sh\n"{scripts.python}" "$@"\ncode=$?\n[ $code != 137 ] || sleep 3600\nexit $code\n'
    )
    wrapper.chmod(0o700)
    scripts.python = wrapper
    scripts.run(ranks=3, status=4)
    assert ended(scripts) == ("failed", 4) and scripts.read("outcome.json")["failed_host"] == HOST


@pytest.mark.basic
@BACKENDS
def test_hang_report_names_the_absent_rank_and_each_line(scripts, backend):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "step(); shorten_deadline(4)",
        "while rank == 1: time.sleep(0.01)",
        "dist.all_reduce(torch.ones(9))",
    )
    scripts.run("--cpu-backend", backend, *DEADLINE, ranks=3, status=4)
    assert re.search(
        rf"rank 1 on {HOST} did not arrive, after step 1, at .*train.py:\d+: while rank == 1",
        scripts.log,
    )
    assert re.search(rf"ranks 0, 2 on {HOST}, after step 1, at .*train.py:\d+: ", scripts.log)
    assert scripts.log.count("communication error") == 1 and ended(scripts) == ("failed", 4)


def test_absent_rank_leaves_the_report_to_those_that_wait(scripts):
    # Rank 1 reaches its deadline first, when the others have been blocked for more than half of
    # theirs.
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "step(); shorten_deadline(6)",
        "time.sleep(3600 if rank == 1 else 2)",
        "dist.all_reduce(torch.ones(9))",
    )
    assert f"rank 1 on {HOST} did not arrive" in scripts.run(*DEADLINE, ranks=3, status=4)
    assert not scripts.warnings()


@BACKENDS
def test_rank_that_waits_in_another_group_is_not_blamed(scripts, backend):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "first, second = dist.new_group([0, 1]), dist.new_group([1, 2]); shorten_deadline(4)",
        "time.sleep([0, 1, 3600][rank])",
        "dist.all_reduce(torch.ones(9), group=second if rank == 1 else first)",
    )
    scripts.run("--cpu-backend", backend, *DEADLINE, ranks=3, status=4)
    assert re.findall(r"(ranks? [-\d, ]+) on \S+ did not arrive", scripts.log) == ["rank 2"]


def test_rank_that_holds_the_gil_is_reported_with_its_stack(scripts):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "import ctypes; shorten_deadline(4)",
        "if rank == 0: ctypes.PyDLL(None).sleep(3600)",
        "step()",
    )
    assert f"rank 0 on {HOST} did not answer" in scripts.run(*DEADLINE, ranks=2, status=4)
    assert re.search(
        r'train.py", line \d+ in <module>', (scripts.path / "run/rank-0.log").read_text()
    )


def test_rank_that_finishes_early_is_reported_before_the_deadline(scripts):
    scripts.write(DDP_SCRIPT, "for _ in range(3 + rank): step()", "dist.destroy_process_group()")
    assert f"rank 0 on {HOST} did not arrive, after step 3, has finished the script" in scripts.run(
        ranks=2, status=4
    )


def test_long_work_without_a_waiting_rank_is_no_hang(scripts):
    scripts.write(DDP_SCRIPT, SHORTEN, "step(); shorten_deadline(4)", "if rank == 0: time.sleep(8)")
    scripts.run(*DEADLINE, ranks=2)
    assert not scripts.warnings() and ended(scripts) == ("done", 0)


def test_ranks_that_stall_one_after_another_cause_one_warning(scripts):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "hangs.ends_job = False; step(); shorten_deadline(4)",
        "time.sleep(rank)",
        "time.sleep(10)",
    )
    scripts.run(*DEADLINE, ranks=2)
    assert ["made no progress" in each for each in scripts.warnings()] == [True]


@pytest.mark.parametrize("ranks, workers", [(2, 0), (1, 0), (2, 1)])
def test_deadline_ends_a_job_in_which_all_ranks_are_stuck(scripts, ranks, workers):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        "torch.utils.data._utils.MP_STATUS_CHECK_INTERVAL = 0.5  # how often a loader polls its "
        "workers",
        "collate = lambda batch: batch == [2] and (open(f'stuck-{os.getpid()}', 'w'), "
        "time.sleep(3600))",
        "step(); shorten_deadline(4)",
        "for _ in torch.utils.data.DataLoader(range(3), collate_fn=collate, "
        f"num_workers={workers}): step()",
    )
    assert "made no progress for 4 s" in scripts.run(*DEADLINE, ranks=ranks, status=4)
    assert re.search(rf"on {HOST}, after step 3, at .*train.py:\d+: ", scripts.log) and ended(
        scripts
    ) == ("failed", 4)
    stuck = [Path("/proc", each.name.partition("-")[2]) for each in scripts.path.glob("stuck-*")]
    began = time.monotonic()
    while any(map(Path.exists, stuck)):
        assert time.monotonic() - began < 60, "a worker has outlived the job"
        time.sleep(0.1)
    assert len(stuck) == ranks


def test_a_slow_loader_that_delivers_is_no_hang(scripts):
    loader = (
        "torch.utils.data.DataLoader(range(20), collate_fn=lambda _: time.sleep(0.4), "
        "num_workers=1)"
    )
    scripts.write(DDP_SCRIPT, SHORTEN, "step(); shorten_deadline(4)", f"for _ in {loader}: pass")
    assert "made no progress" not in scripts.run(*DEADLINE)


def test_timeout_of_the_script_ends_the_job_with_a_report(scripts):
    scripts.write(
        DDP_SCRIPT,
        "group = dist.new_group(timeout=__import__('datetime').timedelta(seconds=5))",
        "time.sleep(3600 * rank)",
        "dist.all_reduce(torch.ones(1), group=group)",
    )
    assert f"rank 1 on {HOST} did not arrive" in scripts.run(ranks=2, status=4)


# Only the last rank gets the signal.
SIGNALLED = """
def train(stop):
    for index in range(1, 100_000):
        step()
        if (rank, index) == (2, 3):
            os.kill(os.getpid(), signal.{})
        if stop():
            return index
"""


def saved_steps(scripts):
    return [int(each) for each in re.findall(r"saved step (\d+)", scripts.log)]


@pytest.mark.basic
def test_should_stop_is_true_at_the_same_step_on_all_ranks(scripts):
    scripts.write(
        DDP_SCRIPT,
        SIGNALLED.format("SIGUSR1"),
        "import lockstep",
        "print('saved step', train(lockstep.should_stop))",
    )
    scripts.run(ranks=3, status=75)
    assert saved_steps(scripts) == [scripts.read("outcome.json")["step"]] * 3
    assert ended(scripts) == ("stopped", 75) and scripts.read("outcome.json")["reason"] == "SIGUSR1"


@pytest.mark.parametrize("start", ["lockstep.init()", "dist.init_process_group('gloo')"])
def test_should_stop_works_without_the_command(scripts, start):
    scripts.write(
        f"import os, signal, lockstep, torch.distributed as dist; {start}; step = lambda: None",
        "rank = lockstep.rank() if lockstep.is_initialized() else dist.get_rank()",
        SIGNALLED.format("SIGUSR1"),
        "print('saved step', train(lockstep.should_stop)); lockstep.shutdown()",
    )
    scripts.log = (
        scripts.mpirun(ranks=3) if "lockstep" in start else scripts.torchrun("train.py", ranks=3)
    )
    assert saved_steps(scripts) == [3] * 3


@pytest.mark.parametrize("name, delay", [("SIGUSR1", False), ("SIGTERM", True)])
def test_handler_of_the_script_gets_sigterm_at_the_same_step_on_all_ranks(scripts, name, delay):
    action = "threading.Timer(0.3 * rank, asked.set).start()" if delay else "asked.set()"
    scripts.write(
        DDP_SCRIPT,
        SIGNALLED.format(name),
        "import threading; asked = threading.Event(); signal.signal(signal.SIGTERM, lambda *_: "
        f"{action})",
        "print('saved step', train(asked.is_set))",
    )
    scripts.run(ranks=3, status=75)
    assert saved_steps(scripts) == [scripts.read("outcome.json")["step"]] * 3


@pytest.mark.parametrize("name", ["SIGUSR1", "SIGTERM"])
def test_script_without_a_handler_is_ended_between_steps(scripts, name):
    scripts.write(
        DDP_SCRIPT,
        SIGNALLED.format(name),
        "try: train(lambda: False)",
        "finally: print('cleaned up')",
    )
    assert scripts.run(ranks=3, status=75).count("cleaned up") == 3
    assert ended(scripts) == ("stopped", 75) and "Traceback" not in scripts.log


def test_stop_is_agreed_although_one_rank_has_made_more_steps(scripts):
    scripts.write(
        DDP_SCRIPT,
        "for _ in range(50 * (rank == 0)): optimizer.step()",
        SIGNALLED.format("SIGUSR1"),
        "asked = []; signal.signal(signal.SIGTERM, lambda *_: asked.append(1))",
        "print('saved step', train(lambda: asked))",
    )
    scripts.run(ranks=3, status=75)
    assert saved_steps(scripts) == saved_steps(scripts)[:1] * 3


def test_processes_of_the_script_survive_the_warning_signal(scripts):
    scripts.write("import subprocess; subprocess.run(['grep', 'SigBlk', '/proc/self/status'])")
    blocked = int(re.search(r"SigBlk:\s+(\w+)", scripts.run())[1], 16)
    assert {each for each in signal.Signals if blocked >> (each - 1) & 1} == {
        signal.SIGUSR1,
        signal.SIGUSR2,
    }


def test_files_and_exit_handlers_are_completed_after_an_exception(scripts):
    scripts.write(
        """
        import atexit, io, sys
        sys.stdout = io.TextIOWrapper(sys.stdout.buffer, encoding="utf-8", line_buffering=True)
        atexit.register(print, "tracker closed")
        log = open("loss.csv", "w")
        log.write("1,0.5")
        1 / 0
        """
    )
    assert (
        "tracker closed" in scripts.run(status=2)
        and (scripts.path / "loss.csv").read_text() == "1,0.5"
    )


def test_signal_before_the_first_step_stops_at_once(scripts):
    scripts.write(
        DDP_SCRIPT, "os.kill(os.getpid(), signal.SIGUSR1)", "time.sleep(3600)", "print('too late')"
    )
    assert "too late" not in scripts.run(ranks=2, status=75) and ended(scripts) == ("stopped", 75)


def test_pool_of_the_script_can_terminate_its_workers(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        import multiprocessing
        with multiprocessing.get_context("fork").Pool(1) as pool:
            pool.apply_async(time.sleep, [3600])
            time.sleep(0.3)
        time.sleep(0.6)
        """,
    )
    scripts.run()
    assert ended(scripts) == ("done", 0)


@pytest.mark.parametrize(
    "mistake, warning",
    [
        ("model = net", "each of the 3 ranks trains alone"),
        (
            "optimizer.param_groups[0]['lr'] *= 1 + (rank == 2) / 10",
            "'2.bias' differ between ranks 0 and 2;",
        ),
        (
            "model = net; del DDP; optimizer.register_step_post_hook(lambda *_: dist.barrier()); "
            "forget()",
            "all parameters",
        ),
    ],
)
def test_replicas_that_differ_are_reported(scripts, mistake, warning):
    scripts.write(
        DDP_SCRIPT, "from gc import collect as forget", mistake, "for _ in range(6): step()"
    )
    scripts.run(ranks=3)
    assert any(warning in each for each in scripts.warnings()), scripts.log
