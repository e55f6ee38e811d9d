"""The variable LOCKSTEP and lockstep.attach(), under launchers other than `lockstep run`.

PyTorch reads the variable at its import, so these ranks do not come from the fork server.
"""

import json
import os
import socket
import subprocess
import sys
import threading

import pytest
import torch
from conftest import PROGRAM, launch
from scripted import DDP_SCRIPT

pytestmark = pytest.mark.skipif(torch.__version__ < "2.9", reason="cannot trace gradients")
PACKAGES = PROGRAM.parent / "share/lockstep/python"
TRAIN = """
for _ in range(24):
    step()
torch.save(net.state_dict(), f"weights.{rank}")
"""
SPAWNING = """
import os, socket, sys, torch, torch.distributed as dist
from torch.distributed import init_process_group

def train(rank, port):
    init_process_group("gloo", f"tcp://127.0.0.1:{port}", rank=rank, world_size=2)
    model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(128, 128))
    optimizer = torch.optim.SGD(model.parameters(), 0.1)
    for _ in range(16):
        model(torch.randn(8, 128)).square().mean().backward()
        optimizer.step()

if __name__ == "__main__":
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    torch.multiprocessing.start_processes(train, (port,), nprocs=2, start_method=sys.argv[1])
"""


def start_ranks(directory, *variables, status=0):
    """Starts one rank per entry of `variables`, as srun would, and returns the ranks' output."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    job = dict(MASTER_ADDR="127.0.0.1", MASTER_PORT=port, WORLD_SIZE=str(len(variables)))
    paths = os.pathsep.join([str(PACKAGES), *filter(None, [os.environ.get("PYTHONPATH")])])
    ranks = [
        subprocess.Popen(
            [sys.executable, "train.py"],
            cwd=directory,
            env={**os.environ, **job, "PYTHONPATH": paths, "RANK": str(rank), **own},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        for rank, own in enumerate(variables)
    ]
    try:
        outputs = [each.communicate(timeout=600)[0] for each in ranks]
    finally:
        for each in ranks:
            each.kill()
    codes = [each.returncode for each in ranks]
    assert codes == (status if isinstance(status, list) else [status] * len(ranks)), outputs
    return outputs


def summary_in(directory, pattern="runs/train-1"):
    (path,) = directory.glob(f"{pattern}/summary.json")
    return json.loads(path.read_text())


def test_torchrun_compresses_and_ends_with_a_receipt(scripts, lockstep):
    scripts.write(
        "import signal, sys; before = sys.stdout, signal.getsignal(signal.SIGTERM)",
        DDP_SCRIPT,
        TRAIN,
        """
        assert before == (sys.stdout, signal.getsignal(signal.SIGTERM))
        assert "LOCKSTEP" not in os.environ  # a helper with a process group must not attach
        dist.destroy_process_group()
        """,
    )
    torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--nproc-per-node=3"]
    settings = "int8 compress.min_elements=1"
    log = launch([*torchrun, "train.py"], scripts.path, env={"LOCKSTEP": settings})
    first, *others = scripts.saved("weights", 3)
    assert all(torch.equal(each[name], first[name]) for each in others for name in first)
    summary = summary_in(scripts.path)
    totals = summary["totals"]
    assert (summary["status"], summary["steps"], summary["ranks"]) == ("done", 24, 3)
    assert summary["verdict"] and 0.25 < totals["steady_share"] < 0.5
    assert totals["steady_share"] < totals["sent_bytes"] / totals["exact_bytes"] < 0.7
    receipt = [each for each in log.splitlines() if each.startswith("lockstep: ")][-3:]
    share = f"{100 * totals['sent_bytes'] / totals['exact_bytes']:.3g}"
    assert f"({share} %)" in receipt[0] and "in the last 6 steps, int8 sends" in receipt[1]
    assert receipt[2].endswith("found no harm; the results are in runs/train-1")
    assert "warning" not in log
    assert share in lockstep("report", "runs/train-1")


def test_lossless_gathers_keep_the_weights(scripts):
    scripts.write(
        """
        import os, torch, torch.distributed as dist
        from torch.distributed.device_mesh import init_device_mesh
        from torch.distributed.fsdp import fully_shard
        torch.manual_seed(0)
        model = torch.nn.Linear(256, 256).bfloat16()
        fully_shard(model, mesh=init_device_mesh("cpu", (2,)))  # which creates the process group
        optimizer = torch.optim.AdamW(model.parameters(), 1e-4)
        for _ in range(24):
            optimizer.zero_grad()
            model(torch.randn(8, 256).bfloat16() + dist.get_rank()).square().mean().backward()
            optimizer.step()
        torch.save(model.weight.to_local(), f"{os.environ['NAME']}.{dist.get_rank()}")
        """
    )
    start_ranks(scripts.path, *[{"NAME": "plain"}] * 2)
    own = {"NAME": "own", "LOCKSTEP": "collectives.lossless=true"}
    log, _ = start_ranks(scripts.path, {**own, "GROUP_RANK": "0"}, {**own, "GROUP_RANK": "1"})
    assert "sends only the changes" in log and "audit" not in log
    assert all(map(torch.equal, scripts.saved("plain", 2), scripts.saved("own", 2)))
    totals = summary_in(scripts.path)["totals"]
    assert totals["sent_bytes"] < 0.9 * totals["exact_bytes"]


@pytest.mark.parametrize("method", ["spawn", "fork"])
def test_workers_of_the_script_attach_but_not_their_parent(scripts, method):
    scripts.write(SPAWNING)
    log = launch([sys.executable, "train.py", method], scripts.path, env={"LOCKSTEP": "int8"})
    assert log.count("running train on 2 ranks") == 1 and "warning" not in log
    assert summary_in(scripts.path, "runs/*")["totals"]["steady_share"] < 0.5


def test_workers_get_the_settings_of_lockstep_run(scripts):
    scripts.write(SPAWNING)
    command = [PROGRAM, "run", "--python", sys.executable, "--run-dir", "run", "train.py", "spawn"]
    log = launch(command, scripts.path, env={"LOCKSTEP": "int8", "PYTHONPATH": ""})
    assert summary_in(scripts.path, "run/ranks-*")["totals"]["steady_share"] < 0.5
    assert "warning" not in log


@pytest.mark.parametrize("lacking", [0, 1])
def test_job_is_exact_if_a_rank_lacks_the_variable(scripts, lacking):
    scripts.write(DDP_SCRIPT, TRAIN)
    scripts.torchrun("train.py", ranks=2)
    exact = scripts.saved("weights", 2)[0]
    variables = [{} if rank == lacking else {"LOCKSTEP": "int4"} for rank in range(2)]
    log = "".join(start_ranks(scripts.path, *({**e, "OMP_NUM_THREADS": "1"} for e in variables)))
    assert log.count("LOCKSTEP has reached only some of the 2 ranks") == 1
    assert all(torch.equal(scripts.saved("weights", 2)[0][name], exact[name]) for name in exact)
    assert not (scripts.path / "runs").exists()


def test_job_is_exact_if_the_ranks_have_different_settings(scripts):
    scripts.write(DDP_SCRIPT, TRAIN)
    log = "".join(start_ranks(scripts.path, {"LOCKSTEP": "int4"}, {"LOCKSTEP": "int8"}))
    assert "the job trains exactly, because the hosts differ: compress.name" in log


@pytest.mark.parametrize(
    "settings, message",
    [
        ("atuo", "auto"),
        ("compres.name=int8", "did you mean 'compress.name=int8'"),
        ("preset=across_sites", "needs `lockstep run`"),
    ],
)
def test_invalid_setting_stops_the_job_before_it_trains(scripts, settings, message):
    scripts.write(DDP_SCRIPT, TRAIN)
    (log,) = start_ranks(scripts.path, {"LOCKSTEP": settings}, status=2)
    assert "config error in LOCKSTEP" in log and message in log and "Traceback" not in log


@pytest.mark.parametrize("ending, code", [("sys.exit(3)", 3), ("raise ValueError", 1)])
def test_failing_rank_exits_with_its_own_code_while_the_other_waits(scripts, ending, code):
    scripts.write(
        DDP_SCRIPT,
        f"""
        for index in range(24):
            step()
            if index == 12 and rank == 1:
                {ending}
        """,
    )
    log, _ = start_ranks(scripts.path, *[{"LOCKSTEP": "int8"}] * 2, status=[1, code])
    assert summary_in(scripts.path)["status"] == "failed" and "the results are in" not in log


def test_script_may_create_its_group_again_and_remove_the_run_directory(scripts):
    scripts.write(
        DDP_SCRIPT,
        TRAIN,
        """
        import shutil
        del model
        dist.destroy_process_group()
        shutil.rmtree("runs", ignore_errors=True)
        dist.init_process_group("gloo", store=dist.FileStore("store", 2), rank=rank, world_size=2)
        model = DDP(net)
        """,
        TRAIN,
    )
    log, _ = start_ranks(scripts.path, *[{"LOCKSTEP": "int8"}] * 2)
    assert "in the last 12 steps" in log and log.count("running train") == 1


def test_job_trains_if_the_run_directory_cannot_be_created(scripts):
    scripts.write(DDP_SCRIPT, TRAIN, "if rank: os._exit(0)")  # and a peer leaves without a word
    (scripts.path / "runs").touch()
    own = {"LOCKSTEP": "int8", "TMPDIR": str(scripts.path)}
    log, _ = start_ranks(scripts.path, own, own)
    assert "the results are in lockstep-" in log


def test_single_process_says_that_the_variable_has_no_effect(scripts):
    scripts.write(DDP_SCRIPT, TRAIN)
    (log,) = start_ranks(scripts.path, {"LOCKSTEP": "auto"})
    assert log.count("lockstep") == log.count("trains without other ranks") == 1


@pytest.mark.parametrize("value", ["", "off"])
def test_nothing_is_loaded_without_settings(scripts, value):
    code = "import sys, torch; print([each for each in sys.modules if 'lockstep' in each])"
    output = launch([sys.executable, "-c", code], scripts.path, env={"LOCKSTEP": value})
    assert output.splitlines()[-1] == "['lockstep_autoload']"


def test_attach_serves_an_existing_group_and_reports_when_that_is_destroyed(scripts):
    head, _, rest = DDP_SCRIPT.partition("rank = ")
    ending = "dist.destroy_process_group(); os._exit(0)"  # as a worker of Ray, which is killed
    scripts.write(head, "import lockstep; lockstep.attach('int4')", "rank = " + rest, TRAIN, ending)
    assert "the results are in runs/train-1" in scripts.torchrun("train.py", ranks=2)
    assert summary_in(scripts.path)["totals"]["steady_share"] < 0.3


def test_other_commands_say_that_they_ignore_the_variable(lockstep):
    log = lockstep("scale", "--help", env={"LOCKSTEP": "auto"})
    assert "`lockstep scale` ignores the variable LOCKSTEP" in log


@pytest.mark.parametrize("settings", ["int8", "fsdp.within_nodes=true"])
def test_ranks_of_mpirun_with_different_variables_do_not_start(scripts, settings):
    scripts.write(DDP_SCRIPT, TRAIN)
    rank = [PROGRAM, "run", "--python", scripts.python, "train.py"]
    command = ["mpirun", "-n", "1", "env", f"LOCKSTEP={settings}", *rank, ":", "-n", "1", *rank]
    assert "the ranks have different settings" in launch(command, scripts.path, status=2)


@pytest.mark.parametrize("ranks", [2, 5])
def test_roll_call_has_one_result_however_late_a_rank_is(monkeypatch, ranks):
    monkeypatch.syspath_prepend(PACKAGES)
    from lockstep._run.attached.roll_call import RollCall

    def take_part(call, results):
        call.answer()
        results.append((call.is_complete(0.002), call.has_closed))

    outcomes = set()
    for delay_s in [0, 0.001, 0.003, 0.005, 0.008, 0.5] * 3 + [0] * 20:
        store, results = torch.distributed.HashStore(), []
        calls = [RollCall(store, "test", ranks) for _ in range(ranks)]
        threads = [
            threading.Timer(delay_s * (each is calls[0]), take_part, (each, results))
            for each in calls
        ]
        for each in threads:
            each.start()
        for each in threads:
            each.join()
        (is_complete,) = {each for each, _ in results}
        assert sum(has_closed for _, has_closed in results) == (not is_complete)
        outcomes.add(is_complete)
    assert outcomes == {True, False}
