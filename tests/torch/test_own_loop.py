"""The API for your own training loop. Importing PyTorch is slow, so one launch runs all of
own_loop_checks.py."""

import re
import sys
from pathlib import Path

import pytest
from conftest import DEVICE, ROOT, launch

CHECKS = Path(__file__).with_name("own_loop_checks.py")


def without_torch(code, directory, ranks=2, status=0):
    prelude = "import os, sys, time; sys.modules['torch'] = None; import lockstep as hvd\n"
    return launch([sys.executable, "-c", prelude + code], directory, ranks, status)


def run_checks(script, directory, ranks, python=sys.executable):
    output = launch([python, script, DEVICE, ROOT / "examples/own_loop/gan.py"], directory, ranks)
    assert re.findall(r"(?:passed|omitted) (\w+)", output) == re.findall(
        r"^def (check_\w+)", script.read_text(), re.M
    )


@pytest.mark.parametrize("ranks", [1, 2, 3])
def test_own_loop_matches_single_process_pytorch(ranks, tmp_path, warm_python):
    run_checks(CHECKS, tmp_path, ranks, warm_python if ranks == 3 else sys.executable)


@pytest.mark.basic
def test_sync_batch_norm_and_drifting_replicas(tmp_path, warm_python):
    run_checks(CHECKS.with_name("own_loop_replicas.py"), tmp_path, 3, warm_python)


def test_import_loads_neither_torch_nor_the_library(tmp_path):
    code = (
        "import sys, lockstep; print(*sys.modules, open('/proc/self/maps').read()); lockstep.rank()"
    )
    output = launch([sys.executable, "-c", code], tmp_path, status=1)
    assert (
        "torch" not in output.split()
        and "liblockstep" not in output
        and "lockstep.init() first" in output
    )


def test_exception_on_one_rank_ends_busy_ranks(tmp_path):
    output = without_torch(
        "hvd.init(); 1 / 0 if hvd.rank() else time.sleep(3600)", tmp_path, status=1
    )
    assert (
        output.count("Traceback") == 1
        and "rank 1 is aborting the job: uncaught ZeroDivisionError" in output
    )


def test_failure_exit_ends_busy_ranks_unless_it_is_caught(tmp_path):
    without_torch("hvd.init(); sys.exit(3) if hvd.rank() else time.sleep(3600)", tmp_path, status=3)
    without_torch(
        "hvd.init()\ntry: sys.exit(3)\nexcept SystemExit as error: assert error.code == 3", tmp_path
    )


def test_exit_on_one_rank_fails_the_next_collective(tmp_path):
    output = without_torch(
        "hvd.init(); sys.exit() if hvd.rank() else hvd.barrier()", tmp_path, status=1
    )
    assert "rank 0: barrier" in output and "rank 1: shutdown or exit" in output


def test_deadline_applies_to_collectives_but_not_to_exit(tmp_path):
    start = "hvd.init(settings={'run.deadline_s': 0.1}); "
    output = without_torch(
        start + "time.sleep(3600 * hvd.rank()); hvd.barrier()", tmp_path, status=1
    )
    assert "not all ranks reached barrier" in output
    without_torch(start + "time.sleep(0.5 * hvd.rank())", tmp_path)


def test_exception_in_forked_child_leaves_the_job_running(tmp_path):
    code = (
        "hvd.init(); os.wait() if os.fork() else hvd.barrier(); "
        "print(hvd.allgather_object(hvd.rank()))"
    )
    output = without_torch(code, tmp_path)
    assert "a forked process cannot communicate" in output and output.count("[0, 1]") == 2


@pytest.mark.parametrize("method", ["spawn", "forkserver"])
def test_spawned_worker_belongs_to_its_rank(method, tmp_path):
    (tmp_path / "loop.py").write_text(f"""import multiprocessing, sys
sys.modules["torch"] = None
import lockstep as hvd
hvd.init(settings={{"run.deadline_s": 600}})
def place():
    return hvd.rank(), hvd.size(), hvd.local_rank()
if __name__ == "__main__":
    with multiprocessing.get_context("{method}").Pool(1) as pool:
        print(hvd.allgather_object(pool.apply(place) == place()))
        try: pool.apply(hvd.barrier)
        except hvd.LockstepError as error: print(error)""")
    output = launch([sys.executable, "loop.py"], tmp_path, 3)
    assert (
        output.count("[True, True, True]")
        == output.count("a spawned process cannot communicate")
        == 3
    )


def test_mpi4py_communicator_selects_the_ranks(tmp_path):
    pytest.importorskip("mpi4py")
    code = """from mpi4py.MPI import COMM_WORLD as world
hvd.init(world.Split(world.rank % 2))
assert hvd.allgather_object(world.rank) == [[0, 2], [1]][world.rank % 2]
hvd.shutdown()
assert not hvd.is_initialized()
hvd.init()
assert hvd.size() == world.allreduce(1) == 3"""
    without_torch(code, tmp_path, ranks=3)


@pytest.mark.parametrize(
    "variables",
    [{"SLURM_STEP_NUM_TASKS": "2"}, {"TORCHELASTIC_RUN_ID": "1", "RANK": "0", "WORLD_SIZE": "2"}],
)
def test_a_launcher_that_does_not_fit_mpi_is_found_after_mpi4py_has_started_it(tmp_path, variables):
    pytest.importorskip("mpi4py")
    code = (
        "import sys; sys.modules['torch'] = None; from mpi4py import MPI; import lockstep; "
        "lockstep.init()"
    )
    log = launch([sys.executable, "-c", code], tmp_path, status=1, env=variables)
    assert ("torchrun started 2" if "RANK" in variables else "but MPI sees 1 rank(s)") in log


def test_small_and_large_gradients_leave_a_bucket_with_the_same_bits(tmp_path, warm_python):
    code = """
import torch
from lockstep._base.buckets import VALUES_PER_CALL, Bucket
for size in 7, 4 * VALUES_PER_CALL:
    for factor in 1 / 3, torch.tensor(1 / 3):
        memory, gradients = torch.randn(size), {"weight": torch.empty(size)}
        expected = memory * factor
        Bucket(gradients, [memory.data_ptr()], memory.device).unpack(gradients, factor)
        assert torch.equal(gradients["weight"], expected), size
"""
    launch([warm_python, "-c", code], tmp_path)
