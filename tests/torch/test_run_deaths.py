"""Jobs that run out of memory or disk space, and their restarts with -n.

tests/cluster/real_limits.py has the cases that need the kernel's own limits.
"""

import re
import sys

import pytest
import torch
from harness import hashes

RESUMING = """
import os, signal, sys, time, lockstep, torch
torch.manual_seed(0)
model = torch.nn.Linear(4, 1)
optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
step, kept, launch = 0, [], int(os.environ["TORCHELASTIC_RESTART_COUNT"])
if os.path.exists("out/last.pt"):
    step, weights = torch.load("out/last.pt").values()
    model.load_state_dict(weights)

def train():
    global step
    optimizer.zero_grad()
    (model(torch.ones(4)) - step % 7).square().sum().backward()
    optimizer.step()
    step += 1

def save():
    os.makedirs("out", exist_ok=True)
    torch.save(dict(step=step, model=model.state_dict()), "out/last.pt")
"""
# With the argument `leak`, a step takes 20 ms and keeps 1 MiB.
LOOP = """
while step < 300:
    train()
    if "leak" in sys.argv:
        kept.append(torch.ones(1 << 18))
        time.sleep(0.02)
    if {stops}:
        break
save()
"""
KILLS_WORKER = """
class Data(torch.utils.data.Dataset):
    def __len__(self):
        return 40
    def __getitem__(self, index):
        if index == 20 and launch == 0:
            os.kill(os.getpid(), signal.SIGKILL)
        return index
for _ in torch.utils.data.DataLoader(Data(), num_workers=1):
    train()
"""


def limit_above(usage, mib):
    """Returns the setting for a memory limit `mib` MiB above the peak in `usage`. The limit is
    relative because the interpreter is a fork of the test's process, whose size varies."""
    return f"run.memory_gib={usage['peak_bytes'] / 2**30 + mib / 1024:.3f}"


def limit_for(scripts, stops):
    """Runs the script without its leak. Returns a limit of 200 MiB more, and the final weights."""
    scripts.write(RESUMING, LOOP.format(stops=stops))
    scripts.run()
    assert not scripts.warnings()
    assert re.search(
        r"used [\d.]+ of \d+ cores, .* of memory, \dm\d\ds\nlockstep: cost 0 GPU-hours", scripts.log
    )
    weights = torch.load(scripts.path / "out/last.pt")["model"]
    (scripts.path / "out/last.pt").unlink()
    return limit_above(scripts.read(".usage/node-0.json"), 200), weights


def test_a_leaking_script_is_warned_and_restarted_before_its_limit(scripts, lockstep):
    limit, weights = limit_for(scripts, stops="lockstep.should_stop()")
    log = scripts.run(
        "-n", 1, "--max-restarts", 20, "--checkpoints", "out", "--set", limit, "train.py", "leak"
    )
    rate = re.search(
        r"grows by .* \(([\d.]+) (.)iB per step\), mostly in the ranks.* will reach the limit", log
    )
    assert float(rate[1]) / (1024 if rate[2] == "K" else 1) == pytest.approx(1, rel=0.35)
    assert "stopped by the memory limit" in log and "restart 1 of 20" in log
    assert len(re.findall(r"used .* in \d+ launches", log)) == log.count("GPU-hours") == 1
    torch.testing.assert_close(
        torch.load(scripts.path / "out/last.pt")["model"], weights, rtol=0, atol=0
    )
    assert re.search(r"Memory +[\d.]+ .iB of [\d.]+ .iB, peak", lockstep("watch", "run", "--once"))
    assert "GPU-hours" in lockstep("report", "run")
    assert "Host memory" in (scripts.path / "run/report.html").read_text()


@pytest.mark.parametrize("case", ["cannot save", "turned off"])
def test_a_script_is_not_stopped_if_that_cannot_help(scripts, case):
    limit, _ = limit_for(
        scripts, stops="False" if case == "cannot save" else "lockstep.should_stop()"
    )
    settings = ["--set", limit, "--set", f"run.memory_stop={str(case == 'cannot save').lower()}"]
    log = scripts.run("--max-restarts", 1, *settings, "train.py", "leak")
    assert log.count("The run is not stopped, because") == 1 and "restart 1" not in log


PROMISES = {
    "handler": "signal.signal(signal.SIGTERM, lambda *_: asked.append(1))",
    "earlier_save": "train(); save()",
}


@pytest.mark.parametrize("case", PROMISES)
def test_a_script_that_may_not_save_is_stopped_only_on_request(scripts, case):
    limit, _ = limit_for(scripts, stops="False")
    scripts.write(RESUMING, "asked = []", PROMISES[case], LOOP.format(stops="asked"))
    options = "--max-restarts", 1, "--checkpoints", "out", "--set", limit
    log = scripts.run(*options, "train.py", "leak")
    assert "not known to save on a stop" in log and "stopped by" not in log
    (scripts.path / "out/last.pt").unlink()
    log = scripts.run(*options, "--set", "run.memory_stop=true", "train.py", "leak", status=None)
    assert "stopped by the memory limit" in log


# This script prints what a memory stop would save, with and without the option that saves on
# SIGTERM.
WOULD_SAVE = """
import gc, torch
from lockstep._run.supervision import usage
[watch] = [each for each in gc.get_objects() if type(each) is usage.Usage]

def forward(x):
    print("would save:", watch._saves() == usage.CURRENT_STEP)
    return weight(x).sum()

weight = torch.nn.Linear(4, 1)
rows = [{"x": torch.ones(4)}] * 3
"""
FRAMEWORKS = {
    "lightning": """
        import lightning as L
        class Module(L.LightningModule):
            def training_step(self, batch):
                return forward(**batch)
            def configure_optimizers(self):
                return torch.optim.SGD(weight.parameters(), 0.1)
        for saves in False, True, False:
            callback = L.pytorch.callbacks.ModelCheckpoint(save_on_exception=saves)
            options = dict(max_epochs=1, logger=False, enable_progress_bar=False, accelerator="cpu")
            trainer = L.Trainer(callbacks=[callback], **options)
            trainer.fit(Module(), torch.utils.data.DataLoader(rows))
        """,
    "trainer": """
        from transformers import Trainer, TrainingArguments
        class Net(torch.nn.Sequential):
            def forward(self, x):
                return {"loss": forward(x)}
        for saves in False, True, False:
            options = dict(per_device_train_batch_size=1, max_steps=3, use_cpu=True, report_to=[])
            arguments = TrainingArguments("out", enable_jit_checkpoint=saves, **options)
            Trainer(Net(weight), arguments, train_dataset=rows).train()
        """,
}


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_a_framework_is_stopped_for_memory_only_if_it_is_set_up_to_save(scripts, framework):
    scripts.write(WOULD_SAVE, FRAMEWORKS[framework])
    answers = re.findall(r"would save: (\w+)", scripts.run())
    assert answers[2::3] == ["False", "True", "False"]  # in the last step of each trainer


def test_a_leaking_model_file_is_restarted_with_the_same_result(project):
    project.write("""
        import ctypes, time
        libc = ctypes.CDLL(None)
        libc.malloc.restype = ctypes.c_void_p
        def loss(model, batch):
            if "LEAK" in os.environ:  # in a library, because a checkpoint would include a list of the file
                ctypes.memset(libc.malloc(1 << 20), 1, 1 << 20)
                time.sleep(0.02)
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    whole = project.train("train.steps=300", run="whole")
    limit = limit_above(project.read("whole/.usage/node-0.json"), 200)
    settings = ["--set", "train.steps=300", "--set", limit]
    log = project("train", "net.yaml", "--max-restarts", 9, *settings, env={"LEAK": "1"})
    assert "asked to stop by the memory limit" in log and "restart 1 of 9" in log
    assert hashes(project.read("runs/net-1/summary.json")) == hashes(whole)
    assert re.search(r"\nused +.* launches\ncost +0 GPU-hours", log)


def test_a_killed_worker_counts_as_a_killed_rank(scripts):
    scripts.write(RESUMING, KILLS_WORKER)
    log = scripts.run(status=137)
    assert re.search("hint: .*memory.* The last sample on", log)


def test_a_broken_connection_before_the_signal_still_counts_as_a_killed_worker(scripts):
    scripts.write("""
        import os, signal, threading, torch
        batches = iter(torch.utils.data.DataLoader(range(99), num_workers=1))
        threading.Timer(0.2, os.kill, (batches._workers[0].pid, signal.SIGKILL)).start()
        raise ConnectionResetError
    """)
    assert "is killed by signal" in scripts.run(status=137)


@pytest.mark.parametrize(
    "order", ["kill()", "threading.Timer(0.2, kill).start(); batches._data_queue.get = broken"]
)
def test_a_killed_worker_is_noticed_without_the_signal_handler_of_pytorch(scripts, order):
    scripts.write(f"""
        import os, signal, threading, torch
        batches = iter(torch.utils.data.DataLoader(range(99), num_workers=1))
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        def kill(): os.kill(batches._workers[0].pid, signal.SIGKILL)
        def broken(timeout): raise EOFError
        {order}
        list(batches)
    """)
    assert re.search("hint: .*memory", scripts.run(status=137))


def test_a_broken_connection_of_a_living_worker_is_an_error_of_the_script(scripts):
    scripts.write("""
        import torch
        def broken(batch): raise EOFError
        list(torch.utils.data.DataLoader(range(99), num_workers=1, collate_fn=broken))
    """)
    assert "is killed by signal" not in scripts.run(status=2)


def test_a_killed_worker_of_a_model_file_causes_a_restart(project):
    project.write("""
        import signal
        class Data(torch.utils.data.TensorDataset):
            def __getitem__(self, index):
                if index == 60 and os.environ["LOCKSTEP_RELAUNCH"] == "0" and "reads" in os.listdir():
                    os.kill(os.getpid(), signal.SIGKILL)
                return super().__getitem__(index)
        def dataset(split):
            return Data(*pairs(split))
        def loss(model, batch):
            open("reads", "w").close()
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    log = project("train", "net.yaml", "--max-restarts", 1, "--set", "model.torch.workers=1")
    assert re.search("killed by SIGKILL\n  hint: .*The last sample on .*model.torch.workers", log)
    assert "restart 1 of 1" in log and project.read("runs/net-1/summary.json")["steps"] == 20


@pytest.mark.parametrize(
    "ending, status, launches",
    [("raise ValueError", 2, 3), ("sys.exit(75)", 75, 1), ("sys.exit(3 * (launch == 0))", 0, 2)],
)
def test_max_restarts_limits_all_restarts_as_under_torchrun(scripts, ending, status, launches):
    scripts.write(
        RESUMING,
        "train(); save(); print('launch', launch, os.environ['TORCHELASTIC_MAX_RESTARTS'])",
        ending,
    )
    log = scripts.run("--max_restarts=2", "--checkpoints", "out", status=status)
    assert re.findall(r"^launch (\d) 2$", log, re.MULTILINE) == [
        str(each) for each in range(launches)
    ]


@pytest.mark.parametrize("call", ["save()", "open('out/last.pt', 'wb', buffering=0).write(b'1')"])
def test_a_failed_save_names_the_full_disk(scripts, call):
    scripts.write(
        RESUMING, "train(); os.mkdir('out'); os.symlink('/dev/full', 'out/last.pt')", call
    )
    log = scripts.run("--checkpoints", "out", status=2)
    expected = (
        "no disk space is left on /dev/full, to which 'out/last.pt' leads"
        if call == "save()"
        else "disk space"
    )
    assert re.search("hint: .*" + expected, log)


def test_an_exceeded_quota_is_named_through_the_error_of_a_framework(scripts):
    scripts.write(
        "import errno, os",
        "raise ValueError from OSError(errno.EDQUOT, os.strerror(errno.EDQUOT), 'a.pt')",
    )
    assert re.search(
        r"hint: your disk quota is exceeded on the file system /.*, which holds 'a.pt'",
        scripts.run(status=2),
    )


def test_another_failed_save_does_not_blame_the_disk(scripts):
    scripts.write(RESUMING, "torch.save(1, 'missing/last.pt')")
    assert "disk" not in scripts.run(status=2).replace(str(scripts.path), "")


def test_a_lost_rank_is_named_if_the_scripts_own_error_comes_first(scripts):
    scripts.python = sys.executable  # the launcher must see the signal
    scripts.write(
        """
        import os, signal, threading, time, torch.distributed as dist
        from lockstep._run.launcher import Launcher
        fail = Launcher.fail
        def fail_on_main_thread(*arguments):
            if threading.current_thread() is not threading.main_thread():
                time.sleep(600)
            fail(*arguments)
        Launcher.fail = fail_on_main_thread
        dist.init_process_group("gloo")
        dist.barrier()
        if dist.get_rank() == 1:
            os.kill(os.getpid(), signal.SIGKILL)
        dist.barrier()
        """
    )
    scripts.run("-n", 2, "--cpu-backend=gloo", status=137)
    outcome = scripts.read("outcome.json")
    assert outcome["error"].startswith("rank 1 was lost"), scripts.log
    assert "Traceback" in outcome["error"] and "out-of-memory" in outcome["hint"]
