"""Scripts whose ranks meet through PyTorch's store, on this machine. tests/cluster/hosts.py has the
cases that need separate hosts."""

import os
import pickle
import re
import shutil
import socket
import sys
import textwrap
import time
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


def test_own_sums_shrink_without_mpi(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        torch.manual_seed(0)
        net = torch.nn.Linear(256, 256, bias=False)
        optimizer = torch.optim.AdamW(net.parameters())
        for step in range(30):
            optimizer.zero_grad()
            net(torch.randn(8, 256)).square().mean().backward()
            dist.all_reduce(net.weight.grad)
            optimizer.step()
        """
    )
    output = on_platform(scripts, "--set=compress.name=int4", "train.py", ranks=2)
    assert 12 < float(re.findall(r"sends ([\d.]+) % of the bytes", output)[-1]) < 15, output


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


def test_a_restart_frees_the_port_without_disturbing_the_store(tmp_path):
    """A store's thread aborts the process if its descriptors are closed before the exec."""
    agent = """
    import os, socket, sys, types, torch.distributed as dist
    from lockstep._run.hosts.agent import Agent

    port = int(sys.argv[1])
    if os.environ.get("LOCKSTEP_RELAUNCH") == "1":
        socket.create_server(("", port))
        sys.exit(75)

    def use_store_and_exec(*arguments, execv=os.execv):
        store.set("key", "value")
        assert store.get("key") == b"value"
        execv(*arguments)

    store, os.execv = dist.TCPStore("127.0.0.1", port, is_master=True), use_store_and_exec
    options = dict(torchrun=[], command=[], max_restarts=1)
    Agent(types.SimpleNamespace(agent=options))._restart(1)
    """
    (tmp_path / "agent.py").write_text(textwrap.dedent(agent))
    variables = dict(PYTHONPATH=str(PROGRAM.parent / "share/lockstep/python"), TMPDIR=str(tmp_path))
    launch([sys.executable, "agent.py", str(free_port())], tmp_path, status=75, env=variables)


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


def on_disks(scripts, disks, *arguments, status=0):
    """Starts one rank in each directory, which stands for the disk of its host."""
    common = dict(WORLD_SIZE=str(len(disks)), MASTER_ADDR="127.0.0.1", MASTER_PORT=str(free_port()))
    words = [PROGRAM, "run", "--python", scripts.python, *arguments]

    def run(rank):
        (disk := scripts.path / disks[rank]).mkdir(exist_ok=True)
        variables = {**common, "RANK": str(rank), "GROUP_RANK": disks[rank]}
        return launch(words, disk, status=status, env=variables)

    with ThreadPoolExecutor(len(disks)) as pool:
        return "".join(pool.map(run, range(len(disks))))


RESUMING = "--checkpoints=ckpt", "--on-restart={checkpoint}"
SAVES_A_DIRECTORY = """
    done = torch.load(f"{sys.argv[1]}/state.pt")["step"] if sys.argv[1:] else 0
    print(f"begins at step {done}.")
    step()
    if rank == 0:
        os.makedirs(folder := f"ckpt/step-{done + 1}", mode=0o750)
        state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=done + 1)
        torch.save(state, f"{folder}/state.pt")
        os.close(os.open(f"{folder}/empty.yaml", os.O_CREAT, 0o600))
"""


@pytest.mark.basic
def test_copies_keep_times_and_modes_and_only_outdated_copies_go(scripts):
    scripts.write(DDP_SCRIPT, SAVES_A_DIRECTORY)
    a, b, c = (scripts.path / disk / "ckpt" for disk in "abc")
    on_disks(scripts, "ab", *RESUMING, "../train.py")
    log = on_disks(scripts, "cbba", *RESUMING, "../train.py")
    assert log.count("begins at step 1.") == 4 and "the latest checkpoint is ckpt/step-1" in log
    for copy in b, c:
        for name in "step-1", "step-1/state.pt", "step-1/empty.yaml":
            ours, theirs = (copy / name).stat(), (a / name).stat()
            assert (ours.st_mode, ours.st_mtime_ns) == (theirs.st_mode, theirs.st_mtime_ns)
    (b / "step-1/notes.txt").write_text("the user's")
    assert on_disks(scripts, "abc", *RESUMING, "../train.py").count("begins at step 2.") == 3
    assert sorted(os.listdir(a)) == ["step-1", "step-2", "step-3"] and os.listdir(c) == ["step-2"]
    assert os.listdir(b / "step-1") == ["notes.txt"]


@pytest.mark.parametrize("name", ["SIGTERM", "SIGUSR1"])
def test_a_stop_copies_the_checkpoint_so_that_its_host_can_be_replaced(scripts, name):
    stop = f"""
    import lockstep
    if not (done or lockstep.should_stop()) and rank == 0:
        os.kill(os.getpid(), signal.{name})
    while not (done or lockstep.should_stop()):
        time.sleep(0.05)
    """
    scripts.write(DDP_SCRIPT, SAVES_A_DIRECTORY, stop)
    options = "--start-from=scratch", *RESUMING, "../train.py"
    on_disks(scripts, "ab", *options, status=75)
    (run,) = (scripts.path / "b/runs").iterdir()
    log = on_disks(scripts, "bc", f"--run-dir={run.relative_to(scripts.path / 'b')}", *options)
    assert log.count("begins at step 1.") == 2 and "warning: resuming" not in log


def test_different_runs_stop_the_job_until_start_from_decides(scripts):
    scripts.write(DDP_SCRIPT, SAVES_A_DIRECTORY)
    for disk in "abb":
        on_disks(scripts, disk, *RESUMING, "../train.py")
    log = on_disks(scripts, "ab", *RESUMING, "../train.py", status=6)
    assert "different runs: ckpt/step-2 on" in log and "ckpt/step-1 on" in log
    assert "--start-from" in log and "begins" not in log
    command = "--run-dir=run", "--start-from=ckpt/step-2", *RESUMING, "../train.py"
    assert on_disks(scripts, "ab", *command).count("begins at step 2.") == 2
    # Another first host does not apply the option again.
    assert on_disks(scripts, "cba", *command).count("begins at step 3.") == 3


def test_copies_of_release_0_8_resume_and_are_replaced(scripts):
    scripts.write(DDP_SCRIPT, SAVES_A_DIRECTORY)
    on_disks(scripts, "a", *RESUMING, "../train.py")
    old = shutil.copytree(scripts.path / "a/ckpt/step-1", scripts.path / "b/ckpt/step-1")
    for file in old.iterdir():
        os.utime(file, ns=(10**18, 10**18))
    assert on_disks(scripts, "cb", *RESUMING, "../train.py").count("begins at step 1.") == 2
    assert on_disks(scripts, "cb", *RESUMING, "../train.py").count("begins at step 2.") == 2
    assert os.listdir(old.parent) == ["step-2"]


def test_overwritten_shards_are_never_mixed_with_outdated_copies(scripts):
    shards = """
    done = torch.load(f"{sys.argv[1]}/rank-{rank}.pt")["step"] if sys.argv[1:] else 0
    print(f"begins at step {done}.")
    step()
    os.makedirs("ckpt/last", exist_ok=True)
    state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=done + 1)
    torch.save(state, f"ckpt/last/rank-{rank}.pt")
    """
    scripts.write(DDP_SCRIPT, shards)
    command = "--run-dir=run", "--checkpoints=ckpt/la[s]t", RESUMING[1], "../train.py"
    for done, disks in enumerate(["ab", "ab", "ba", "ab"]):
        assert on_disks(scripts, disks, *command).count(f"begins at step {done}.") == 2
    # The normal end has put both shards of step 4 into the first run directory.
    assert on_disks(scripts, "ac", *command).count("begins at step 4.") == 2


@pytest.mark.slow
@pytest.mark.parametrize("pointer", ["link", "text"])
def test_a_script_finds_the_earlier_save_to_which_latest_still_points(scripts, pointer):
    follows = """
    read = os.readlink if sys.argv[1] == "link" else lambda path: open(path).read()
    if os.path.lexists("ckpt/latest"):
        state = torch.load(f"ckpt/{read('ckpt/latest')}/rank-{rank}.pt")
        print(f"begins at step {state['step']}.")
        sys.exit()
    for done in range(1, 12):
        step(), time.sleep(0.02)
        if done % 4 == 0:
            os.makedirs(folder := f"ckpt/step-{done}")
            state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=done)
            torch.save(state, f"{folder}/rank-{rank}.pt")
        if (done, rank, sys.argv[1]) == (4, 0, "link"):
            os.symlink("step-4", "ckpt/latest")
        elif (done, rank) == (4, 0):
            print("step-4", end="", file=open("ckpt/latest", "w"), flush=True)
    """
    scripts.write(DDP_SCRIPT, follows)
    command = "--checkpoints=ckpt", "../train.py", pointer
    on_disks(scripts, "ab", *command)
    assert on_disks(scripts, "ba", *command).count("begins at step 4.") == 2


OWN_FILE_UNDER_ONE_NAME = """
    state = torch.load(f"{sys.argv[1]}/shard.pt") if sys.argv[1:] else dict(step=0, writer=rank)
    print(f"rank {rank} begins at step {state['step']} of writer {state['writer']}.")
    step()
    done = state["step"] + 1
    os.makedirs(folder := f"ckpt/step-{done}")
    state = dict(model=net.state_dict(), optimizer=optimizer.state_dict(), step=done, writer=rank)
    torch.save(state, f"{folder}/shard.pt")
    os.utime(f"{folder}/shard.pt", (1e9, 1e9))
"""


def test_each_rank_gets_its_own_file_back_or_the_job_stops(scripts):
    scripts.write(DDP_SCRIPT, OWN_FILE_UNDER_ONE_NAME)
    log = on_disks(scripts, "ab", *RESUMING, "../train.py")
    assert "the last checkpoint is complete in" in log and "a/ckpt/step-1; other hosts'" in log
    log = on_disks(scripts, "ac", *RESUMING, "../train.py")
    assert "rank 1 begins at step 1 of writer 1." in log
    # Nothing shows which of the two files a third rank should read.
    log = on_disks(scripts, "acd", *RESUMING, "../train.py", status=6)
    assert "d/ckpt/step-2/shard.pt" in log and "begins" not in log
    assert "--start-from ckpt/step-2" in log
    log = on_disks(scripts, "acd", "--start-from=ckpt/step-2", *RESUMING, "../train.py")
    assert "rank 1 begins at step 2 of writer 1." in log and "rank 2 begins at step 2" in log


@pytest.mark.slow
def test_different_files_of_unknown_origin_are_not_combined(scripts):
    scripts.write("print('begins')")
    for disk, versions in ("a", b"no"), ("b", b"on"):  # each has an old copy of the other's shard
        (folder := scripts.path / disk / "ckpt/last").mkdir(parents=True)
        (folder / ".metadata").write_text("__0_0.distcp __1_0.distcp")
        for rank, version in enumerate(versions):
            (folder / f"__{rank}_0.distcp").write_bytes(bytes([version]) * 5000)
    log = on_disks(scripts, "ab", *RESUMING, "../train.py", status=6)
    assert "nothing shows which host's version" in log and "__1_0.distcp" in log
    assert "begins" not in log


@pytest.mark.slow
def test_a_second_job_in_the_same_place_is_refused(scripts):
    scripts.write(
        """
        import os, time
        open("../started", "w").close()
        while not os.path.exists("../refused"):
            time.sleep(0.05)
        """
    )
    with ThreadPoolExecutor() as pool:
        first = pool.submit(on_disks, scripts, "ab", *RESUMING, "../train.py")
        try:
            while not (first.done() or (scripts.path / "started").exists()):
                time.sleep(0.05)
            log = on_disks(scripts, "ab", *RESUMING, "../train.py", status=6)
        finally:
            (scripts.path / "refused").touch()
        first.result()
    assert "another job is saving to" in log and "--checkpoints" in log


@pytest.mark.slow
def test_names_need_not_be_utf8_and_removing_the_place_begins_anew(scripts):
    odd = """
    if rank == 0:
        open(os.fsencode(folder) + b"/\\xff\\xc3\\xa9.txt", "w").close()
    """
    scripts.write(DDP_SCRIPT, SAVES_A_DIRECTORY, odd)
    on_disks(scripts, "ab", *RESUMING, "../train.py")
    assert on_disks(scripts, "ab", *RESUMING, "../train.py").count("begins at step 1.") == 2
    assert b"\xff\xc3\xa9.txt" in os.listdir(os.fsencode(scripts.path / "b/ckpt/step-1"))
    for disk in "ab":
        shutil.rmtree(scripts.path / disk / "ckpt")
    assert on_disks(scripts, "ab", *RESUMING, "../train.py").count("begins at step 0.") == 2


@pytest.mark.parametrize("disks", ["aaab", "abb", "abc"])
def test_groups_are_hosts_and_count_by_their_ranks(scripts, disks):
    """With period 1 and plain SGD, the rule is DDP, unless it weights the groups wrongly."""
    scripts.write(DDP_SCRIPT, TRAIN_AND_SAVE)
    on_disks(scripts, disks, "../train.py", "../plain")
    rule = "--set=sync.name=hybrid", "--set=sync.period=1", "--set=sync.hybrid.rate=0.9999999"
    log = on_disks(scripts, disks, *rule, "../train.py", "../rule")
    assert {"aaab": "of 3 + 1 ranks", "abb": "of 1 + 2 ranks", "abc": "each rank"}[disks] in log
    ours, theirs = (scripts.saved(name, len(disks)) for name in ("rule", "plain"))
    torch.testing.assert_close(ours, theirs, rtol=0, atol=1e-6)


@pytest.mark.parametrize("route", ["ddp", "own"])
def test_unequal_hosts_end_with_equal_weights_under_auto(scripts, route):
    own = "import lockstep; lockstep.init(); model = net\n"
    own += "optimizer = lockstep.DistributedOptimizer(optimizer, net.named_parameters())"
    start = DDP_SCRIPT if route == "ddp" else DDP_SCRIPT.replace("DDP(net)", "net") + own
    scripts.write(start, TRAIN_AND_SAVE.replace("range(6)", "range(40)"))
    for compressor in "int4", "auto":
        settings = "--set=preset=across_sites", f"--set=compress.name={compressor}"
        on_disks(scripts, "aab", *settings, "../train.py", "../out")
        first, *others = scripts.saved("out", 3)
        torch.testing.assert_close(others, [first] * 2, rtol=0, atol=0)


def test_different_checkpoint_options_are_rejected(scripts):
    scripts.write("")
    log = on_platform(scripts, "train.py", ranks=2, last=["--checkpoints=ckpt"], status=2)
    assert log.count("the use of --checkpoints is False for rank 0") == 2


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
