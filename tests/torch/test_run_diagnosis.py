"""The phases and the verdict of a script. Its clock is virtual, so no result depends on the
machine's speed."""

import importlib
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest
import torch
from conftest import PROGRAM
from scripted import DDP_SCRIPT

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))

# A pass takes 10 ms forward and 20 ms backward, and a batch takes `load_ms`. Reading the clock
# takes a nanosecond.
VIRTUAL = """
import gc, os, torch, torch.distributed as dist
from torch import nn
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.data import DataLoader
from lockstep._run.timing import timeline

torch.set_num_threads(1)  # whether threads get a core depends on the load
now, rank = 0.0, int(os.environ["RANK"])

def spend(ms):
    global now
    now += ms / 1e3
    return now

timeline.perf_counter = lambda: spend(1e-6)

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.layers = nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4))

    def forward(self, x):
        spend(10 * len(x) / 4)
        loss = self.layers(x).square().mean()
        if loss.requires_grad:
            loss.register_hook(lambda _: spend(20 * len(x) / 4) and None)
        return {"loss": loss}

class Optimizer(torch.optim.SGD):
    def step(self, closure=None):
        loss = closure and closure()  # before the update, as in PyTorch's optimizers
        spend(1)
        super().step()
        return loss

class SlowToSave:
    def __reduce__(self):
        return int, (spend(400),)

def rows(count):
    return [{"x": each} for each in torch.randn(count, 4)]

def loader(batches, load_ms=2, size=4):
    return DataLoader(rows(batches * size), size, collate_fn=collating(load_ms))

def collating(load_ms):
    return lambda batch: spend(load_ms) and torch.utils.data.default_collate(batch)
"""
PLAIN = """
dist.init_process_group("gloo")
model = DDP(Net())
optimizer = Optimizer(model.parameters(), 0.1)

def train(batches, after_step=lambda step: None):
    for step, batch in enumerate(batches, 1):
        model(**batch)["loss"].backward()
        optimizer.step()
        optimizer.zero_grad()
        after_step(step)
"""
FRAMEWORKS = {
    "ddp": PLAIN + "train(loader(15, load_ms))",
    "fsdp2": PLAIN.replace(
        "DDP(Net())", "fsdp.fully_shard(Net(), mesh=device_mesh.init_device_mesh('cpu', (2,)))"
    ).replace("dist.init", "from torch.distributed import device_mesh, fsdp\ndist.init")
    + "train(loader(15, load_ms))",
    "accelerate": """
        from accelerate import Accelerator
        accelerator, net = Accelerator(), Net()
        model, optimizer, batches = accelerator.prepare(net, Optimizer(net.parameters(), 0.1), loader(40, load_ms))
        for _, batch in zip(range(15), batches):
            accelerator.backward(model(**batch)["loss"])
            optimizer.step()
        """,
    "lightning": """
        import lightning as L
        class Module(L.LightningModule):
            def training_step(self, batch, _):
                return self.net(**batch)
            def validation_step(self, batch, _):
                self.net(**batch)
            def configure_optimizers(self):
                return Optimizer(self.parameters(), 0.1)
        module = Module()
        module.net = Net()
        trainer = L.Trainer(accelerator="cpu", devices=2, max_steps=15, val_check_interval=10, logger=False)
        trainer.fit(module, loader(40, load_ms), loader(4))
        """,
    "trainer": """
        from transformers import Trainer, TrainingArguments
        net = Net()
        options = TrainingArguments("out", per_device_train_batch_size=4, max_steps=15, use_cpu=True, report_to=[])
        Trainer(net, options, collating(load_ms), rows(160), optimizers=(Optimizer(net.parameters(), 0.1), None)).train()
        """,
}


def phases(scripts, rank):
    return scripts.read("status.json")["ranks"][rank]["phases_ms"]


def about(**expected):
    return pytest.approx(
        {"data": 2, "forward": 10, "backward": 20, "wait": 0, "optimizer": 1, "other": 0}
        | expected,
        abs=0.01,
    )


def verdict(scripts):
    found = scripts.read("summary.json")["verdict"]
    assert found == scripts.read("status.json")["verdict"]
    assert f"lockstep: verdict: {found['cause']}: {found['text']}" in scripts.log
    return found["cause"], found["rank"]


@pytest.mark.parametrize(
    "framework", [pytest.param("ddp", marks=pytest.mark.basic), *list(FRAMEWORKS)[1:]]
)
def test_phases_of_each_rank_name_the_one_that_waits_for_data(scripts, framework):
    scripts.write(VIRTUAL, "load_ms = 50 if rank else 2", FRAMEWORKS[framework])
    scripts.run(ranks=2)
    assert phases(scripts, 0) == about() and phases(scripts, 1) == about(data=50)
    assert scripts.read("summary.json")["phases_ms"] == about(data=26)
    assert (
        verdict(scripts) == ("data", 1)
        and "num_workers of the DataLoader from 0 to 2" in scripts.log
    )
    assert phases(scripts, 1)["wait"] > 0
    assert scripts.read("status.json")["evaluation_s"] == pytest.approx(
        0.024 * (framework == "lightning"), abs=1e-4
    )


def test_accumulation_evaluation_and_checkpoints_of_a_healthy_run(scripts):
    scripts.write(
        VIRTUAL,
        PLAIN,
        """
        batches, validation = iter(loader(200)), loader(3)
        for step in range(1, 101):
            with model.no_sync():
                model(**next(batches))["loss"].backward()
            model(**next(batches))["loss"].backward()
            optimizer.step()
            if step % 40 == 0:
                model.eval()
                for batch in validation:
                    with torch.no_grad():
                        model(**batch)
                if step == 40 and rank == 0:
                    torch.save(SlowToSave(), "state.pt")
                dist.barrier()
                model.train()
        """,
    )
    scripts.run(ranks=2)
    status = scripts.read("status.json")
    assert phases(scripts, 0) == about(data=4, forward=20, backward=40)
    # A loaded machine gives the verdict busy_cores.
    assert verdict(scripts) in [("healthy", None), ("busy_cores", None)]
    assert [status["evaluation_s"], status["checkpoint_s"]] == pytest.approx([0.072, 0.4], abs=1e-4)
    assert (status["step"], status["checkpoint"]["step"], status["checkpoint"]["path"]) == (
        100,
        40,
        "state.pt",
    )


CAUSES = {
    "logging": ("train(loader(15), lambda _: spend(30 * (rank == 0)))", "slow_rank", 0),
    "checkpoints": (
        "train(loader(15), lambda step: rank or step % 5 or torch.save(SlowToSave(), 'a'))",
        "checkpoints",
        0,
    ),
    "unequal": ("train(loader(15, size=4 + 8 * rank))", "unequal_batches", 1),
    "garbage": (
        "gc.disable()\n"
        "class Cycle:\n    def __init__(self): self.own = self\n    def __del__(self): spend(90)\n"
        "train(loader(15), lambda step: rank and step % 5 == 0 and Cycle() and gc.collect())",
        "garbage_collection",
        1,
    ),
    "own_loader": (
        "train({'x': torch.randn(4, 4)} for _ in range(15) if spend(50))",
        "other",
        None,
    ),
}


@pytest.mark.parametrize("name", CAUSES)
def test_other_causes(scripts, name):
    code, *expected = CAUSES[name]
    scripts.write(VIRTUAL, PLAIN, code)
    scripts.run(ranks=2)
    assert list(verdict(scripts)) == expected
    assert (phases(scripts, 0)["data"] is None) == (name == "own_loader")


@pytest.mark.parametrize("backend", ["lockstep", "gloo"])
def test_waits_are_found_in_every_phase(scripts, backend):
    """Here each wait takes 1 ms: for DDP's buffers, for its gradients, and for the script's own
    collective."""
    scripts.write(
        VIRTUAL,
        PLAIN,
        """
        switch = timeline.Timeline.switch
        timeline.Timeline.switch = lambda self, to: spend(self.activity >= timeline.WAIT) * 0 or switch(self, to)
        train(loader(15), lambda _: dist.all_reduce(torch.ones(1), async_op=True).wait())
        """,
    )
    scripts.run("--cpu-backend", backend, ranks=2)
    # The start of the collective is counted separately from its wait().
    assert phases(scripts, 0) == about(wait=4)
    assert scripts.read("summary.json")["exposed_comm_ms"] == pytest.approx(4, abs=0.01)


@pytest.mark.parametrize("compiled", ["net", "model", "step"])
def test_torch_compile_traces_no_hook_and_compiles_once(scripts, compiled):
    scripts.write(
        DDP_SCRIPT,
        f"""
        from torch._dynamo.utils import counters
        class Net(torch.nn.Linear):
            def forward(self, x):
                return super().forward(x).tanh()
        compile = lambda name, value: torch.compile(value, backend="eager") if name == {compiled!r} else value
        model = compile("model", DDP(compile("net", Net(64, 64))))
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        step = compile("step", step)
        for index, _ in enumerate(torch.utils.data.DataLoader(range(15))):
            model.eval().train()
            step()
            if index == 0:
                graphs = counters["stats"]["unique_graphs"]
        assert 0 < graphs == counters["stats"]["unique_graphs"]
        """,
    )
    scripts.run("--cpu-backend", "gloo", ranks=2)
    assert "global hooks" not in scripts.log
    assert None not in phases(scripts, 0).values()


@pytest.mark.parametrize("own_ms, remedy", [(0, "gradient accumulation"), (50, "own collectives")])
def test_the_remedy_for_communication_follows_where_ranks_wait(scripts, own_ms, remedy):
    scripts.write(
        VIRTUAL,
        PLAIN,
        f"""
        from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook
        model.register_comm_hook(None, lambda state, bucket: spend(33) and allreduce_hook(state, bucket))
        barrier = dist.ProcessGroup.barrier
        dist.ProcessGroup.barrier = lambda *arguments, **options: spend({own_ms}) and barrier(*arguments, **options)
        train(loader(15), lambda _: dist.barrier())
        """,
    )
    scripts.run(ranks=2)
    assert phases(scripts, 0) == about(wait=33 + own_ms) and verdict(scripts) == (
        "communication",
        None,
    )
    assert remedy in scripts.log


def test_a_job_that_compresses_is_not_advised_to_compress(scripts):
    scripts.write(
        VIRTUAL,
        PLAIN.replace("DDP(Net())", "DDP(net)").replace(
            "model =", "net = Net()\nnet.layers.append(nn.Linear(4, 8192))\nmodel ="
        ),
        """
        from lockstep._base.exchange import Exchange
        call = Exchange.call
        Exchange.call = lambda self, name, *rest: spend(33 * (name == "finish")) and call(self, name, *rest)
        train(loader(25))
        """,
    )
    scripts.run("--set", "compress.name=int8", ranks=2)
    assert verdict(scripts) == ("communication", None)
    assert "Remedy: gradient accumulation" in scripts.log


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_only_float32_gradients_are_worth_compressing(scripts, dtype):
    scripts.write(
        VIRTUAL,
        f"torch.set_default_dtype(torch.{dtype})",
        PLAIN.replace("DDP(Net())", "DDP(net)").replace(
            "model =", "net = Net()\nnet.layers.append(nn.Linear(4, 65536))\nmodel ="
        ),
        """
        switch = timeline.Timeline.switch
        timeline.Timeline.switch = lambda self, to: spend(300 * (self.activity == timeline.WAIT)) * 0 or switch(self, to)
        train(loader(15))
        """,
    )
    scripts.run("--cpu-backend", "gloo", ranks=2)
    assert verdict(scripts) == ("communication", None) and "network" not in scripts.log
    assert ("compress.name" in scripts.log) == (dtype == "float32")


def test_a_failure_on_one_rank_ends_only_the_diagnosis(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        class Lazy(dict):
            def values(self):
                raise RuntimeError("not loaded")
        class Unpack(torch.nn.Module):
            def forward(self, batch):
                return batch["x"]
        for index in range(20):
            if rank == 1 and index >= 15:
                Unpack()(Lazy(x=1))
            step()
        del net.training  # as in a module that TorchScript has frozen
        net.eval()
        torch.save(1, os.fsdecode(b"not-utf8-\\xff") if rank == 0 else "other")
        """,
    )
    scripts.run(ranks=2)
    assert verdict(scripts) == ("unknown", None) and scripts.read("summary.json")["steps"] == 20
    assert scripts.warnings() == [
        "lockstep: warning: the verdict has failed on rank 1: RuntimeError('not loaded')"
    ]


def test_a_work_in_python_can_still_call_its_base_class(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        class Group(dist.ProcessGroup):
            pass
        step()
        try:
            Group(0, 1).barrier()
        except RuntimeError as error:
            assert not isinstance(error, RecursionError)
        """,
    )
    scripts.run("--set=collectives.lossless=true", ranks=2)  # which wraps the barrier once more


def test_gpu_phases_are_timed_by_events_without_waiting(monkeypatch):
    """A mock GPU that is four events behind the host. Event i is passed after i * i ms."""
    timeline, events = importlib.import_module("lockstep._run.timing.timeline"), []

    class Event:
        def record(self, stream):
            self.index = len(events)
            events.append(self)

        def query(self):
            return self.index < len(events) - 4

        def elapsed_time(self, end):
            assert self.query() and end.query()
            return end.index**2 - self.index**2

    monkeypatch.setattr(torch.cuda, "Event", lambda enable_timing: Event())
    monkeypatch.setattr(torch.cuda, "current_stream", lambda device: "stream")
    monkeypatch.setattr(torch.cuda, "is_current_stream_capturing", lambda: False)
    line = timeline.Timeline()
    line.start(torch.device("cuda", 0))
    for size in 7, 8, 9:
        line.switch(timeline.FORWARD)
        line.switch(timeline.WAIT)
        line.end_step(size)
    assert list(line.steps) == [pytest.approx([0, 3e-3, 0, 0, 1e-3, 0, 0, 0, 5e-3, 7, 1])]
    for _ in range(10 * timeline.MOST_MARKS):  # a script that has stopped stepping
        line.switch(timeline.DATA)
    assert len(line.marks) <= timeline.MOST_MARKS and len(line.steps) == 3


NVML = """
#include <string.h>
int nvmlInit_v2(void) { return 0; }
int nvmlDeviceGetHandleByUUID(const char* uuid, void** device) {
  *device = (void*)8;
  return strcmp(uuid, "GPU-01234567-89ab-cdef-0123-456789abcdef") ? 6 : 0;
}
int nvmlDeviceGetUtilizationRates(void* device, unsigned* percent) { percent[0] = 75, percent[1] = 5; return 0; }
int nvmlDeviceGetCurrentClocksThrottleReasons(void* device, unsigned long long* bits) { *bits = 0x25; return 0; }
"""


@pytest.mark.skipif(not shutil.which("cc"), reason="needs a C compiler")
def test_status_has_the_load_that_nvml_reports(scripts):
    build = [
        "cc",
        "-shared",
        "-fPIC",
        "-Wl,-soname,libnvidia-ml.so.1",
        "-xc",
        "-",
        "-o",
        scripts.path / "libnvidia-ml.so.1",
    ]
    subprocess.run(build, input=NVML, text=True, check=True)
    scripts.write(
        DDP_SCRIPT,
        """
        import ctypes
        from lockstep._run.timing.monitor import Monitor
        ctypes.CDLL("./libnvidia-ml.so.1")  # the loader now finds it by its soname
        uuid = "01234567-89ab-cdef-0123-456789abcde" + "f0"[rank]
        Monitor._find_facts = lambda self, _: self.facts.update(uuid=uuid)
        for _ in range(4):
            step()
        """,
    )
    scripts.run(ranks=2)
    gpus = [each["gpu"] for each in scripts.read("status.json")["ranks"]]
    assert gpus == [{"utilisation": 0.75, "throttled": ["power", "thermal"]}, None]


def test_a_long_run_keeps_a_bounded_number_of_step_ends(monkeypatch, tmp_path):
    saves = importlib.import_module("lockstep._run.restart.saves")
    monkeypatch.setattr(saves, "MOST_STEP_ENDS", 64)
    record = saves.Saves(
        saves.Place(str(tmp_path)),
        SimpleNamespace(command=["train.py"], checkpoints="out"),
        None,
        print,
    )
    monkeypatch.setattr(saves, "now", lambda: record.steps + 0.25)
    for _ in range(1000):
        record.after_step()
    assert (
        len(record.step_ends) <= 64 and record.step_ends[0] == 1.25 and record.lost_steps(0) == 1000
    )
    record.checkpoints = lambda since: [SimpleNamespace(path=tmp_path, modified_ns=990_500_000_000)]
    assert record.lost_steps(0) == 10
