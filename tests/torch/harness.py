"""A directory with a net.py, which is trained by Lockstep and, for comparison, by a plain PyTorch
loop."""

import json
import runpy
import textwrap
from pathlib import Path
from types import SimpleNamespace

import torch
import torch._dynamo  # torch.optim and checkpointing import it; this way the fork server has it too
import torch.nn.functional as F
from conftest import DEVICE, PROGRAM, launch
from torch.utils._pytree import tree_map_only
from torch.utils.data import default_collate

SEED, BATCH, STEPS = 1, 12, 20
CONFIG = """
model: {{name: torch, torch: {{file: net.py, python: "{python}"}}}}
device: {{name: {device}, cuda: {{share: true, tune: false}}}}
transport: {{name: mpi}}  # NCCL is slow between ranks that share a GPU
optimizer: {{name: adamw, adamw: {{epsilon: 0.001, weight_decay: 0.1}}, decays: ["*=1"]}}
rate: {{peak: 0.01}}
batch: {{global: 12}}
train: {{steps: 20, precision: f32}}
data: {{shuffle: false}}
exchange: {{first_bucket_mib: 0.0001, bucket_mib: 0.002}}
"""

torch.set_num_threads(1)
torch.backends.cudnn.allow_tf32 = False


def overrides(settings):
    return [word for each in settings for word in ("--set", each)]


def on_device(batch):
    return tree_map_only(torch.Tensor, lambda each: each.to(DEVICE), batch)


def adamw(parameters):
    """Returns AdamW with a large epsilon, which keeps it from amplifying rounding errors and makes
    it sensitive to the gradient's scale."""
    return torch.optim.AdamW(parameters, lr=0.01, eps=0.001, weight_decay=0.1)


def assert_weights(actual, model, tolerance=2e-5):
    torch.testing.assert_close(
        actual, model.state_dict(), rtol=tolerance, atol=tolerance, check_device=False
    )


def hashes(summary):
    return summary["parameter_hash"], summary["state_hash"]


class Project:
    def __init__(self, path, python):
        self.path, self.log = path, ""
        self.config = CONFIG.format(python=python, device=DEVICE)
        (path / "net.yaml").write_text(self.config)
        self.write()

    def write(self, *changes, net="classifier"):
        """net.py is a file of nets/, followed by code that may replace its functions."""
        source = (Path(__file__).parent / "nets" / f"{net}.py").read_text()
        (self.path / "net.py").write_text("\n".join([source, *map(textwrap.dedent, changes), ""]))

    def unset(self, *sections):
        """Removes top-level keys from the config."""
        lines = [
            line for line in self.config.splitlines() if line.partition(":")[0] not in sections
        ]
        (self.path / "net.yaml").write_text("\n".join(lines))

    def warnings(self):
        return [line for line in self.log.splitlines() if line.startswith("warning")]

    def __call__(self, *arguments, cwd=".", **options):
        self.log = launch([PROGRAM, *arguments], self.path / cwd, **options)
        return self.log

    def read(self, name):
        text = (self.path / name).read_text()
        return (
            [json.loads(line) for line in text.splitlines()]
            if name.endswith(".jsonl")
            else json.loads(text)
        )

    def train(self, *settings, run="run", **options):
        """Returns the summary, or the output if `status` says that it must fail."""
        self("train", "net.yaml", "--run-dir", run, *overrides(settings), **options)
        return self.log if options.get("status") else self.read(f"{run}/summary.json")

    def resume(self, *settings, run="run", **options):
        self("train", "--resume", "--run-dir", self.path / run, *overrides(settings), **options)
        return self.log if options.get("status") else self.read(f"{run}/summary.json")

    def evaluate(self, *settings, **options):
        (self.path / "run/evaluation.json").unlink()
        self("eval", self.path / "run", *overrides(settings), **options)
        return self.read("run/evaluation.json")["eval"]

    def weights(self, run="run"):
        self("export", run, f"{run}.pt")
        return torch.load(self.path / f"{run}.pt", weights_only=True)


class Plain:
    """The single-process loop that a user of PyTorch would write for the project's net.py."""

    def __init__(self, project, **args):
        self.net = runpy.run_path(str(project.path / "net.py"))
        self.splits = {split: self.seeded("dataset", split) for split in ("train", "test")}
        self.task = SimpleNamespace(args=args, input=(6,), classes=3, step=0, steps=STEPS, epoch=0)
        self.model = self.seeded("model", self.task).to(DEVICE)

    def seeded(self, function, argument):
        torch.manual_seed(SEED)
        return self.net[function](argument)

    def batch(self, split="test", start=0, size=None):
        data = self.splits[split]
        samples = [data[i] for i in range(start, start + (size or len(data)))]
        return on_device(self.net.get("collate", default_collate)(samples))

    def loss(self, batch):
        if "loss" not in self.net:
            return (
                self.model(**batch).loss
                if isinstance(batch, dict)
                else F.cross_entropy(self.model(batch[0]), batch[1])
            )
        result = self.net["loss"](self.model, batch)
        return result[0] / result[1] if isinstance(result, tuple) else result

    def train(self, steps=STEPS, optimizer=None, autocast=None, after_step=lambda: None):
        optimizer = optimizer or adamw(self.model.parameters())
        self.model.train()
        for step in range(steps):
            self.task.step = step
            self.task.epoch, index = divmod(step, len(self.splits["train"]) // BATCH)
            batch = self.batch("train", index * BATCH, BATCH)
            with torch.autocast(DEVICE, autocast, enabled=autocast is not None):
                self.last_loss = self.loss(batch)
            optimizer.zero_grad()
            self.last_loss.backward()
            for each in self.model.parameters():
                each.grad = None if each.grad is None else each.grad.to_dense()
            optimizer.step()
            after_step()
        return self.model.eval()

    def test_loss(self):
        return self.loss(self.batch()).item()
