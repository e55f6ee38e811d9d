"""What `lockstep run` replaces is declared, can be turned off, and leaves the script's own
mechanisms alone."""

import json
import sys

import pytest
from scripted import DDP_SCRIPT

# This script lists the attributes of PyTorch and Python whose code is Lockstep's, without using the
# table of patches.
OBSERVING = """
import functools, json, lockstep
from torch.utils.data import DataLoader
for _ in DataLoader(range(3)):
    step()
home, found = os.path.dirname(os.path.realpath(lockstep.__file__)), {}
is_at_home = functools.cache(lambda file: os.path.realpath(file).startswith(home))

def is_ours(value):
    while value is not None:
        code = getattr(getattr(value, "__func__", value), "__code__", None)
        if code is not None and is_at_home(code.co_filename):
            return True
        value = vars(value).get("__wrapped__") if callable(value) and hasattr(value, "__dict__") else None
    return False

for name, module in list(sys.modules.items()) if rank == 0 else ():
    if name.partition(".")[0] in ("torch", "signal", "os", "warnings", "faulthandler", "threading", "safetensors"):
        classes = [each for each in vars(module).values() if issubclass(type(each), type)]
        for owner in module, *classes:
            for key, value in list(vars(owner).items()):
                if type(value).__name__ in ("function", "method") and is_ours(value):
                    found[id(value)] = key
from lockstep._run import patches
declared = lambda table: sorted({name.rpartition(".")[2] for patch in table for name in patch.names})
if rank == 0:
    json.dump([sorted(set(found.values())), declared(patches.SUPERVISING), declared(patches.MEASURING)], open("found", "w"))
"""


def test_all_patches_are_declared_and_those_that_measure_can_be_turned_off(scripts):
    scripts.write(DDP_SCRIPT, OBSERVING)
    scripts.run(ranks=2)
    found, supervising, measuring = map(set, json.loads((scripts.path / "found").read_text()))
    assert {"save", "signal", "backward", "train", "wait"} <= found <= supervising | measuring
    assert "final_train_loss" in scripts.read("summary.json")
    scripts.run("--measure", "off", ranks=2)
    assert (
        {"save", "signal"}
        <= set(json.loads((scripts.path / "found").read_text())[0])
        <= supervising
    )
    summary = scripts.read("summary.json")
    assert summary["steps"] == 3 and "step_ms" in summary and "final_train_loss" not in summary
    assert scripts.read("status.json")["step"] == 3 and not scripts.warnings()


BREAKS = {
    "the verdict": "from lockstep._run.timing.timeline import Timeline; Timeline.end_step = fail",
    "the loss": "from lockstep._run.progress import loss; loss._scalar = fail",
    "the samples per second": (
        "from lockstep._run.progress import samples; samples.batch_epoch = fail"
    ),
    "the script's saves": (
        "from lockstep._run.restart.finder import Finder; Finder.candidates = fail"
    ),
}


@pytest.mark.parametrize("broken", BREAKS)
def test_a_failed_measurement_does_not_end_the_others(scripts, broken):
    scripts.write(
        "def fail(*_): raise RuntimeError('planted')",
        BREAKS[broken],
        """
        import os, torch
        weight = torch.nn.Parameter(torch.ones(1))
        optimizer = torch.optim.SGD([weight], 0.1)
        for x in torch.utils.data.DataLoader(torch.ones(40), 4):
            (weight * x).sum().backward()
            optimizer.step()
        torch.save({"weight": weight, "optimizer": optimizer.state_dict()}, "last.pt")
        """,
    )
    scripts.run()
    (warning,) = scripts.warnings()
    assert broken in warning and "planted" in warning
    summary = scripts.read("summary.json")
    assert ("final_train_loss" in summary) == (broken != "the loss")
    assert ("samples" in summary) == (broken != "the samples per second")
    assert scripts.read(".saves.json")["progress"] == (broken != "the script's saves")


def test_destroyed_process_groups_leave_no_threads_or_descriptors(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        held = lambda: len(os.listdir("/proc/self/task")) + len(os.listdir("/proc/self/fd"))
        kept = []
        for index in range(12):
            group = dist.new_group([0, 1])
            dist.all_reduce(total := torch.tensor([index]), group=group, async_op=index % 2 == 0)
            dist.barrier(group)
            assert total == 2 * index
            dist.destroy_process_group(group)
            kept += [group] * (rank == 0 and index == 0)  # only one rank has dropped this one
            del group
            before = held() if index == 3 else locals().get("before")
        assert held() - before < 12, held() - before  # each group had 16
        """,
    )
    scripts.run(ranks=2)


def test_the_watchdog_of_the_script_fires(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        import faulthandler, gc
        (hangs,) = [each for each in gc.get_objects() if type(each).__name__ == "Hangs"]
        faulthandler.dump_traceback_later(1.5, file=(file := open(f"dump.{rank}", "w")))
        hangs.armed_at = -1e9  # Lockstep sets its own timer again, as it does every 40 s
        for _ in range(600):
            if not os.stat(file.name).st_size:
                time.sleep(0.1)
        faulthandler.cancel_dump_traceback_later()  # waits for the dump, which reads this thread's frames without the GIL
        """,
    )
    scripts.run(ranks=2)
    assert all("Timeout" in (scripts.path / f"dump.{rank}").read_text() for rank in (0, 1))


WORKERS_SCRIPT = """
import multiprocessing, os, signal, subprocess, sys, time, torch, lockstep

class Rows(torch.utils.data.Dataset):
    __len__ = lambda self: 4000
    def __getitem__(self, index):
        if index == 0:  # a dataset can still terminate the programs that it starts
            (program := subprocess.Popen(["sleep", "999"])).terminate()
            assert program.wait() == -signal.SIGTERM
        return torch.ones(4), os.getpid(), os.getppid()

if __name__ == "__main__":
    model = torch.nn.Linear(4, 4)
    optimizer = torch.optim.SGD(model.parameters(), 0.01)
    loader = torch.utils.data.DataLoader(Rows(), num_workers=1, multiprocessing_context=sys.argv[1], persistent_workers=True)
    for step, (x, worker, parent) in enumerate(loader, 1):
        if step == 2:
            for process in {int(worker), int(parent), os.getpid()}:
                subprocess.run(["sh", "-c", f"kill -TERM {process}"], check=True)
        model(x).sum().backward()
        optimizer.step()
        if lockstep.should_stop() and step > 9:  # these steps have needed the worker after the signal
            print("saved step", step)
            break
"""


@pytest.mark.parametrize("context", ["fork", "spawn", "forkserver"])
def test_sigterm_to_all_processes_lets_the_script_save(scripts, context):
    scripts.python = scripts.python if context == "fork" else sys.executable
    scripts.write(WORKERS_SCRIPT)
    assert "saved step 10" in scripts.run("train.py", context, status=75)
