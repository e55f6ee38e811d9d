"""The comparison of `lockstep check` with the reference: it names faults that are put back, and
raises no false alarm."""

import re
import shutil
import subprocess
import sys

import fork_server
import pytest
from conftest import DEVICE, PROGRAM, REDIRECT_LIBRARY, ROOT
from harness import Project, overrides
from test_departures import FIRST, LAST, PATCHING, settings_of, write_drawn
from test_examples import write_photos

LIGHTNING = """
    import lightning
    from torch.utils.data import DataLoader
    class Data(lightning.LightningDataModule):
        def setup(self, stage): self.training = Levels(*pairs("train"))
        def train_dataloader(self): return DataLoader(self.training, 8, shuffle=True)
        def val_dataloader(self): return DataLoader(torch.utils.data.TensorDataset(*pairs("test")), 8)
    class Levels(torch.utils.data.TensorDataset):
        level = 0.0
        def __getitem__(self, i): return self.tensors[0][i] + self.level * torch.randn(6), self.tensors[1][i]
    class Net(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.net, self.outputs = network(nn.Dropout()), []
        def on_train_epoch_start(self): self.trainer.datamodule.training.level = 0.5 * self.current_epoch
        def training_step(self, batch, index): return F.cross_entropy(self.net(batch[0]), batch[1])
        def validation_step(self, batch, index): self.outputs.append(self.net(batch[0]))
        def on_validation_epoch_end(self):
            self.log("spread", self.all_gather(torch.cat(self.outputs)).std())
            self.outputs.clear()
        def configure_optimizers(self): return torch.optim.SGD(self.parameters(), 0.3)
    del dataset
    def datamodule(): return Data()
    def model(task): return Net()
"""
PLATEAU = """
    def optimizer(model):
        made = torch.optim.SGD(model.parameters(), 0.3)
        return dict(optimizer=made, lr_scheduler=torch.optim.lr_scheduler.ReduceLROnPlateau(made), interval="epoch")
"""
LAST_BATCH = """
    def model(task): return network(nn.BatchNorm1d(16))
    def dataset(split): return torch.utils.data.DataLoader(list(zip(*pairs(split)))[:83], 8)
"""
QUEUE = """
    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.net = network()
            self.register_buffer("queue", torch.randn(24, 3))
        def forward(self, x):
            keys, queue = self.net(x), self.queue.clone()
            if self.training:
                self.queue.copy_(torch.cat([queue[len(x):], keys.detach()]))
            return keys @ queue.T
    def model(task): return Net()
    def dataset(split): return torch.utils.data.DataLoader(list(zip(*pairs(split))), 8)
"""
# Of release 0.5: the file, the patch that puts the fault back, and what the check must print.
FAULTS = {
    "plateau": (
        PLATEAU,
        "patch(schedule.Scheduler, 'observe', lambda old, self, step, task, values: "
        "self.scheduler.step(values['loss']))",
        "the number of steps of ReduceLROnPlateau before step 3 is 1, but 0 in a plain loop",
    ),
    "stale batch": (
        LIGHTNING,
        "patch(loader.Loader, '_forget_results', lambda *_: None)",
        "the loss of step 5, the first of an epoch, is .* in Lightning's Trainer, whose batch has "
        "other values",
    ),
    "gathered outputs": (
        LIGHTNING,
        "import contextlib; pass_collectives.alone = contextlib.nullcontext; "
        "lightning.Adapter.keeping_lists = lambda _: contextlib.ExitStack()",
        "the result 'spread' of the evaluation before step .* in Lightning's Trainer",
    ),
    "last batch": (
        LAST_BATCH,
        "loader.Loader.least_samples = property(lambda _: 1, lambda *_: None)",
        "on two ranks, in step 4, the last of an epoch, .*Expected more than 1 value per channel",
    ),
    "queue": (
        QUEUE,
        "patch(split_check.SplitCheck, 'run', lambda *_: None)",
        "'queue' before step 2 is off by",
    ),
}
NOISE = """
    import numpy, random, lockstep
    from torch.utils.checkpoint import checkpoint
    class Augmented(torch.utils.data.TensorDataset):
        generator = numpy.random.default_rng(0)
        def __getitem__(self, i):
            x, label = super().__getitem__(i)
            return x + torch.randn(6) * random.random() + float(self.generator.normal()), label
    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            self.first, self.recurrent = nn.LazyLinear(8), nn.GRU(8, 8, 2, dropout=0.2)
            self.block = nn.Sequential(nn.Linear(8, 8), nn.BatchNorm1d(8), nn.Dropout(), nn.SyncBatchNorm(8))
            self.attention, self.last = nn.TransformerEncoderLayer(8, 2, 8), nn.Linear(8, 3)
        def forward(self, x):
            x = self.attention(self.recurrent(self.first(x)[None])[0])[0]
            x = self.block[3](checkpoint(self.block[:3], x, use_reentrant=False))
            return self.last(x + torch.randn_like(x) * torch.rand(len(x), 1, device=x.device) * numpy.random.random())
    def model(task): return Net()
    def dataset(split): return Augmented(*pairs(split))
    def collate(samples, training):
        x, labels = torch.utils.data.default_collate(samples)
        return x * torch.bernoulli(torch.full_like(x, 0.8)) if training else x, labels
    def loss(model, batch):
        keys = lockstep.allgather(out := model(batch[0]))
        return F.cross_entropy(out, batch[1]) + (out @ keys.T).logsumexp(1).mean()
"""
LOADER = """
    def dataset(split): return torch.utils.data.DataLoader(list(zip(*pairs(split))), 8)
"""
CENTRED = """
    class Centred(nn.Module):
        def __init__(self):
            super().__init__()
            self.mean = nn.Parameter(torch.zeros(16))
            self.register_buffer("initialised", torch.tensor(0))
        def forward(self, x):
            if not self.initialised:
                self.mean.data.copy_(x.mean(0))
                self.initialised.fill_(1)
            return x - self.mean
    def model(task): return network(Centred())
"""
SKIPS = """
    Net.training_step = lambda self, batch, index, step=Net.training_step: step(self, batch, index) / (index != 2)
    def on_after_backward(self):
        if not all(each.grad.isfinite().all() for each in self.parameters()):
            self.zero_grad()
    Net.on_after_backward = on_after_backward
"""
CORRECT = {
    "noise": NOISE,
    "lightning": LIGHTNING,
    "last batch": LAST_BATCH,
    "plateau": PLATEAU,
    "sum": LOADER
    + (
        "    def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1], "
        "reduction='sum')"
    ),
    "initialisation": LOADER + CENTRED,
    "skipped step": LIGHTNING + SKIPS + "    Net.on_train_end = lambda self: None",
    "mean and count": (
        "def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1]), len(batch[1])"
    ),
    "shards": """
        import random
        del dataset
        def model(task): return network()
        def stream(split, index, count):
            samples = list(zip(torch.arange(540.0).sin().view(90, 6), torch.arange(90) % 3))[index::count]
            yield from random.sample(samples, len(samples))
    """,
}


@pytest.fixture(scope="module")
def python():
    with fork_server.preloading(
        REDIRECT_LIBRARY, "torch._dynamo", "torch.distributed.optim", "lightning"
    ) as result:
        yield result


@pytest.fixture
def project(tmp_path, python):
    result = Project(tmp_path, python)
    result.unset("optimizer", "rate", "data")
    return result


def comparison(project, *settings, config="net.yaml", status=None):
    """Its line. The status is any by default, because the split check may warn."""
    (temporary := project.path / "temporary").mkdir(exist_ok=True)
    project(
        "check",
        config,
        "-n",
        "2",
        *overrides(settings),
        status=status,
        env={"TMPDIR": str(temporary)},
    )
    assert len(re.findall("^FAILED ", project.log, re.MULTILINE)) == project.log.count(
        "FAILED    comparison"
    ), project.log
    return re.search(r"^(\w+) +comparison: (.*)", project.log, re.MULTILINE).expand(r"\1 \2")


@pytest.mark.parametrize("fault", FAULTS)
def test_a_fault_that_is_put_back_is_named(project, fault):
    source, patch, expected = FAULTS[fault]
    imports = (
        "from lockstep._train import pass_collectives, schedule; from lockstep._train.checks "
        "import split_check; "
    )
    imports += (
        "from lockstep._train.data import loader; from lockstep._train.recipe import lightning; "
    )
    project.write(PATCHING.format(imports + patch), source)
    (temporary := project.path / "temporary").mkdir()
    settings = overrides(["eval.every_steps=2"] * (fault == "plateau"))
    project(
        "check",
        "net.yaml",
        *settings,
        status=2 if fault == "last batch" else 1,
        env={"TMPDIR": str(temporary)},
    )
    assert re.search(f"^FAILED +comparison: {expected}", project.log, re.MULTILINE), project.log


@pytest.mark.parametrize("name", CORRECT)
def test_a_correct_file_agrees(project, name):
    project.write(CORRECT[name])
    line = comparison(
        project, "eval.every_steps=2", f"model.torch.workers={int(name in ('lightning', 'shards'))}"
    )
    assert re.match(
        r"ok \d+ steps on 2 ranks in epochs of 4, with \d evaluation\(s\) and a resume", line
    ), project.log
    assert ("skipped   statistics: batch norm sees" in project.log) == (
        name in ("noise", "last batch")
    )
    assert ("skipped   hooks: the comparison ends before the run does" in project.log) == (
        name == "skipped step"
    )
    assert "with gradient accumulation" not in project.log
    assert ("Lightning's Trainer" in line) == (name in ("lightning", "skipped step"))


def test_the_reference_imports_no_training_code(project):
    project.write("""
        import sys
        def loss(model, batch):
            if "lockstep._reference.comparison" in sys.modules:
                raise ValueError(f"it has {sum(name.startswith('lockstep._train') for name in sys.modules)} modules")
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    assert comparison(project, status=0).endswith(
        "the reference fails: ValueError: it has 0 modules"
    )
    assert "verdict   incomplete" in project.log and "no problem found" not in project.log


COUNT_THREADS = """
import os, pathlib, types, torch
from lockstep._reference import comparison
torch.set_num_threads(3)
torch.ones(10**5)  # as after reading a record
def count(*_):
    before = len(os.listdir("/proc/self/task"))
    torch.set_num_threads(3)
    return len(os.listdir("/proc/self/task")) - before
comparison.run_reference = count
assert comparison._in_new_process(types.SimpleNamespace(file="net.py"), pathlib.Path()) == 0
"""


def test_the_thread_pool_is_rebuilt_before_the_reference_begins(tmp_path):
    """Otherwise the threads in which Transformers loads weights race to rebuild it."""
    path = f"import sys; sys.path.insert(0, {str(PROGRAM.parent / 'share/lockstep/python')!r})"
    subprocess.run([sys.executable, "-c", path + COUNT_THREADS], cwd=tmp_path, check=True)


@pytest.mark.parametrize("seed", range(FIRST, min(LAST, FIRST + 199) + 1))
def test_a_drawn_recipe_raises_no_alarm(project, seed):
    drawn = write_drawn(project, seed)
    assert comparison(project, *settings_of(drawn)).startswith("ok "), f"{drawn}\n{project.log}"


@pytest.mark.parametrize("name", ["fno", "lora", "timm"])
def test_an_example_raises_no_alarm(project, python, name):
    pytest.importorskip({"fno": "torch", "lora": "peft", "timm": "timm"}[name])
    settings = [f"model.torch.python={python}", f"device.name={DEVICE}"]
    shutil.copytree(ROOT / "examples" / name, project.path, dirs_exist_ok=True)
    if name == "timm":
        write_photos(project.path / "photos/train", 16)
        write_photos(project.path / "photos/test", 3)
        settings += [
            "model.torch.args.pretrained=false",
            "model.torch.args.img_size=64",
            "batch.global=8",
        ]
    if name == "lora":
        try:
            pytest.importorskip("transformers").AutoConfig.from_pretrained(
                "HuggingFaceTB/SmolLM2-135M-Instruct"
            )
        except OSError as error:
            pytest.skip(f"cannot download the model: {error}")
    assert comparison(project, *settings, config=f"{name}.yaml", status=0).startswith("ok "), (
        project.log
    )
