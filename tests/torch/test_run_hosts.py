"""Scripts whose ranks meet through PyTorch's store, on this machine. tests/cluster/hosts.py has the
cases that need separate hosts."""

import os
import pickle
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import torch
from conftest import PROGRAM, launch
from scripted import DDP_SCRIPT

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep import LockstepError  # noqa: E402
from lockstep._base.audit.levels import Findings  # noqa: E402
from lockstep._run.hosts import plain_data  # noqa: E402

TRAIN_AND_SAVE = """
    for _ in range(6):
        step()
    torch.save(net.state_dict(), f"{sys.argv[1]}.{rank}")
    dist.destroy_process_group()
"""
WITHOUT_MPI = """
    import ctypes
    started = ctypes.c_int()
    sys.modules["lockstep._base.library"].library().MPI_Initialized(ctypes.byref(started))
    assert not started.value
"""


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def together(scripts, commands, status=0):
    """Runs pairs of arguments and variables at the same time, and returns their outputs."""

    def run(command):
        words = [PROGRAM, "run", "--python", scripts.python, *command[0]]
        return launch(words, scripts.path, status=status, env=command[1])

    with ThreadPoolExecutor(len(commands)) as pool:
        return list(pool.map(run, commands))


def on_platform(scripts, *arguments, ranks=3, last=(), status=0):
    """Starts each rank by itself. The last one gets further options."""
    common = dict(WORLD_SIZE=str(ranks), MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free_port()))
    commands = [
        ([*(last if rank == ranks - 1 else ()), *arguments], {**common, "RANK": str(rank)})
        for rank in range(ranks)
    ]
    return "".join(together(scripts, commands, status))


def are_equal(scripts, first, second, ranks):
    pairs = zip(scripts.saved(first, ranks), scripts.saved(second, ranks))
    return all(torch.equal(ours[name], theirs[name]) for ours, theirs in pairs for name in ours)


def test_a_platforms_ranks_give_torchruns_weights(scripts):
    scripts.write(DDP_SCRIPT, TRAIN_AND_SAVE)
    scripts.torchrun("train.py", "theirs", ranks=3)
    scripts.write(DDP_SCRIPT, WITHOUT_MPI, TRAIN_AND_SAVE)
    assert "on 3 ranks" in on_platform(scripts, "train.py", "ours")
    assert are_equal(scripts, "ours", "theirs", 3)


@pytest.mark.parametrize("setting", ["compress.name=int4", "sync.name=local_sgd"])
def test_a_setting_gives_the_weights_of_mpi(scripts, setting):
    scripts.write(DDP_SCRIPT, TRAIN_AND_SAVE)
    scripts.run("--set", setting, "train.py", "mpi", ranks=3)
    on_platform(scripts, "--set", setting, "train.py", "store")
    on_platform(scripts, "train.py", "plain")
    assert are_equal(scripts, "store", "mpi", 3) and not are_equal(scripts, "store", "plain", 3)


def test_torchrun_starts_the_module(scripts):
    scripts.write(DDP_SCRIPT, WITHOUT_MPI, TRAIN_AND_SAVE)
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node=2"]
    torchrun += [f"--master-port={free_port()}", "-m", "lockstep", "run"]
    log = launch([*torchrun, "--set", "compress.name=int8", "train.py", "out"], scripts.path)
    assert "on 2 ranks" in log and "int8 sends" in log


def test_agents_restart_all_ranks_in_the_same_run_directory(scripts):
    scripts.python = sys.executable  # a restart replaces the process
    scripts.write(
        DDP_SCRIPT,
        """
        if rank == 1 and os.environ["TORCHELASTIC_RESTART_COUNT"] == "0":
            os.kill(os.getpid(), signal.SIGKILL)
        """,
        TRAIN_AND_SAVE,
    )
    port = str(free_port())
    options = ["--nnodes=2", "--master-addr=127.0.0.1", "--master-port", port, "--max-restarts=1"]
    variables = dict(PET_NNODES="2", PET_NODE_RANK="1", PET_MASTER_PORT=port, PET_MAX_RESTARTS="1")
    script = ["train.py", "out"]
    first, second = together(scripts, [(options + script, {}), (script, variables)])
    assert "rank 1 was lost" in first and "killed by SIGKILL" in second
    assert "restart 1 of 1" in first and "restart 1 of 1" in second
    assert os.listdir(scripts.path / "runs") == ["train-1"]


def test_an_own_loop_connects_too(scripts):
    scripts.write(
        """
        import lockstep, torch
        lockstep.init()
        assert lockstep.allreduce(torch.tensor(lockstep.rank() + 1.0), op=lockstep.Sum) == 6
        pair = lockstep.add_process_set([2, 0])
        if lockstep.rank() != 1:
            assert lockstep.allgather_object(print, process_set=pair) == [print, print]
        """
    )
    on_platform(scripts, "train.py")


def test_different_settings_are_rejected_before_the_script(scripts):
    scripts.write("open('started', 'w')")
    log = on_platform(scripts, "train.py", last=["--set", "compress.name=int8"], status=2)
    assert log.count("compress.name is 'not set' for rank 0") == 3 and "'int8' for rank 2" in log
    assert not (scripts.path / "started").exists()


def test_the_first_host_learns_of_drifting_replicas(scripts):
    drifts = """
    optimizer.param_groups[0]["lr"] /= 1 + rank
    for _ in range(1200):
        step(), time.sleep(0.05)
        dist.broadcast(is_told := torch.tensor("drifting" in open("run/rank-0.log").read()), 0)
        if is_told:
            break
    """
    scripts.write(DDP_SCRIPT, drifts)
    common = dict(WORLD_SIZE="2", MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free_port()))
    places = [{**common, "RANK": each, "GROUP_RANK": each} for each in "01"]
    for log in together(scripts, [(["--run-dir=run", "train.py"], each) for each in places]):
        assert log.count("warning: the replicas are drifting apart") == 1


def test_a_missing_rank_is_named(scripts):
    scripts.write("")
    variables = dict(
        RANK="0", WORLD_SIZE="3", MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free_port())
    )
    log = scripts.run("--set", "run.deadline_s=1", env=variables, status=4)
    assert "ranks 1, 2 of 3 have not joined" in log


@pytest.mark.parametrize(
    "option", ["--stage-python", "--set=debug.link=1Gbit", "--set=allreduce.name=library"]
)
def test_what_needs_mpi_says_so(scripts, option):
    scripts.write("")
    assert "needs MPI" in scripts.run("--nnodes=2", "--master-addr=127.0.0.1", option, status=2)


def test_train_under_torchrun_says_that_it_needs_mpi(lockstep):
    variables = dict(RANK="0", WORLD_SIZE="2", MASTER_ADDR="127.0.0.1", TORCHELASTIC_RUN_ID="a")
    log = lockstep("bench", "allreduce", env=variables, status=4)
    assert "torchrun started 2 processes" in log and "needs MPI" in log


def test_only_data_is_loaded_from_other_hosts():
    data = [Findings(), LockstepError("a").args, {Path("a")}, range(3), b"x"]
    assert plain_data.loads(plain_data.dumps(data)) == data
    assert plain_data.loads(plain_data.dumps(torch.arange(3.0))).tolist() == [0, 1, 2]
    for code in os.getcwd, socket.socket, launch, torch.ones(1):
        with pytest.raises(LockstepError, match="another rank has sent"):
            plain_data.loads(pickle.dumps(code))
