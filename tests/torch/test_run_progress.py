"""The loss, samples per second and total steps that `lockstep run` records, compared with the
script's own."""

import json
import struct
import sys
from types import SimpleNamespace

import pytest
import torch
from conftest import PROGRAM
from scripted import DDP_SCRIPT

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.stepping import Cycle  # noqa: E402
from lockstep._run.progress import loss as _loss  # noqa: E402

# Each loop appends the expected loss of each step to `own`; None means that there must be none.
LOOPS = """
import json, weakref, torch
from torch.utils.checkpoint import checkpoint
torch.manual_seed(0)
net, own = torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.Tanh(), torch.nn.Linear(8, 1)), []
optimizer = torch.optim.SGD(net.parameters(), 0.01)

def new_loss():
    return net(torch.randn(3, 4)).square().mean()

def step(expected):
    optimizer.step()
    optimizer.zero_grad()
    own.append(expected)

def backward(loss):
    loss.backward()
    return loss.item()

step(sum(backward(new_loss() / 3) for _ in range(3)))  # gradient accumulation

loss = new_loss()
value, alive = backward(loss), weakref.ref(loss)
del loss
assert alive() is None
step(value)

x = torch.randn(3, 4, requires_grad=True)
step(backward(checkpoint(net, x, use_reentrant=True).sum()))

backward(new_loss())
optimizer.zero_grad()  # as SAM and L-BFGS do
step(backward(new_loss()))

backward(new_loss())
optimizer.zero_grad(set_to_none=False)  # which looks like clipping
backward(new_loss())
step(None)

new_loss().backward(torch.tensor(2.0))
step(None)
step(None)

other = torch.nn.Linear(4, 1)
backward(other(x).sum())
torch.optim.SGD(other.parameters(), 0.1).step()  # as the generator of a GAN
step(backward(new_loss()))

if hasattr(torch.amp, "GradScaler"):
    scaler = torch.amp.GradScaler("cpu", growth_interval=1)
    for factor in 1, 1e38, 1, 1:
        scaler.scale(loss := new_loss() * factor).backward()
        scaler.step(optimizer)
        scaler.update()
        optimizer.zero_grad(set_to_none=False)
        own += [loss.item()] * (factor == 1)

graphs = []
@torch.compile(backend=lambda graph, _: graphs.append(graph) or graph)
def compiled_pass():
    loss = new_loss()
    loss.backward()
    return loss
for _ in range(3):
    step(compiled_pass().item())
assert len(graphs) == 1

backward(new_loss() * float("nan"))
step("nan")
json.dump(own, open("own.json", "w"))
"""

LOADERS = """
from torch.utils.data import DataLoader
train = DataLoader(torch.randn(22 * (rank + 1), 64), 4 * (rank + 1), num_workers=rank, persistent_workers=rank > 0)
for epoch in range(2):
    for x in train:
        optimizer.zero_grad()
        model(x).sum().mul(1e-3).backward()
        optimizer.step()
    for x in DataLoader(torch.randn(100, 64), 50):
        net(x)
"""

FRAMEWORKS = """
import json, os, sys, torch
from lockstep._run.frameworks import remaining_steps
from torch.optim.optimizer import register_optimizer_step_post_hook
torch.manual_seed(0)
net, own, left = torch.nn.Linear(4, 1), [], []
rows = [{"x": each} for each in torch.randn(48, 4)]
register_optimizer_step_post_hook(lambda *_: left.append(remaining_steps()))

def loss_of(x):
    own.append((loss := net(x).square().mean()).item())
    return loss

if sys.argv[1] == "lightning":
    import lightning as L
    class Module(L.LightningModule):
        training_step = lambda self, batch, _: loss_of(batch["x"])
        configure_optimizers = lambda self: torch.optim.SGD(self.parameters(), 0.1)
    (module := Module()).net = net
    trainer = L.Trainer(accelerator="cpu", devices=2, strategy="ddp", max_epochs=2, accumulate_grad_batches=2)
    trainer.fit(module, torch.utils.data.DataLoader(rows, 4))
else:
    from transformers import Trainer, TrainingArguments
    class Module(torch.nn.Module):
        forward = lambda self, x: (loss_of(x),)
    (module := Module()).net = net
    options = dict(per_device_train_batch_size=4, gradient_accumulation_steps=2, num_train_epochs=2, use_cpu=True)
    Trainer(module, TrainingArguments("out", report_to=[], **options), train_dataset=rows).train()
assert left == [5, 4, 3, 2, 1, 0], left
if os.environ["RANK"] == "0":
    json.dump([(first + second) / 2 for first, second in zip(own[::2], own[1::2])], open("own.json", "w"))
"""


def events(scripts, name):
    return [each for each in scripts.read("metrics.jsonl") if each["event"] == name]


def assert_own_losses(scripts):
    own = json.loads((scripts.path / "own.json").read_text())
    assert [each.get("loss") for each in events(scripts, "step")] == pytest.approx(own)
    assert scripts.read("summary.json")["final_train_loss"] == pytest.approx(own[-1])


@pytest.mark.basic
def test_loss_is_that_of_the_applied_gradients_or_absent(scripts):
    scripts.write(LOOPS)
    scripts.run("--set", "run.on_nonfinite=off")  # one of its losses is NaN
    assert_own_losses(scripts)
    assert not events(scripts, "throughput") and "samples_per_s" not in scripts.read("summary.json")


# Like DeepSpeed's ZeRO, this script moves the gradients into its own buffer after each backward
# pass.
ENGINE = """
import json, sys, torch
from torch.nn.utils import parameters_to_vector
torch.manual_seed(0)
own = []
net = torch.nn.Linear(4, 4).to(getattr(torch, sys.argv[1]))
flat = parameters_to_vector(net.parameters()).detach().float().requires_grad_()
optimizer = torch.optim.SGD([flat], 0.01)
for _ in range(3):
    flat.grad, losses = torch.zeros_like(flat), []
    for _ in range(4):
        losses.append((net.weight.float() * torch.randn(4, 4) + net.bias.float()).square().mean() / 4)
        losses[-1].backward()
        flat.grad += parameters_to_vector(each.grad for each in net.parameters())
        net.zero_grad()
    optimizer.step()
    own.append(sum(losses).item())
json.dump(own, open("own.json", "w"))
"""


def test_loss_of_an_engine_with_its_own_buffer_covers_all_microbatches(scripts):
    scripts.write(ENGINE)
    scripts.run("train.py", "float32")
    assert_own_losses(scripts)
    scripts.run("train.py", "float16")  # such an engine scales the loss by itself
    assert "final_train_loss" not in scripts.read("summary.json")


@pytest.mark.basic
def test_steps_are_counted_if_the_model_is_compiled_before_the_optimizer_exists(scripts):
    scripts.write(
        """
        import torch
        net = torch.compile(torch.nn.Linear(1, 1), backend="eager")
        optimizer = torch.optim.AdamW(net.parameters())
        for _ in range(3):
            net(torch.ones(1)).backward()
            optimizer.step()
        """
    )
    scripts.run()
    assert scripts.read("summary.json")["steps"] == 3


@pytest.mark.basic
def test_samples_are_those_of_all_ranks_without_evaluation(scripts):
    scripts.write(DDP_SCRIPT, LOADERS)
    scripts.run(ranks=2)
    summary = scripts.read("summary.json")
    assert summary["samples"] == 2 * (22 + 44)
    per_step = (summary["samples"] - 12) / 11  # the first step has no time
    assert summary["samples_per_s"] == pytest.approx(1e3 * per_step / summary["step_ms"]["median"])
    assert all(6 <= each["samples_per_step"] <= 12 for each in events(scripts, "throughput"))
    assert events(scripts, "throughput")[-1]["step"] == 12


def test_loader_that_only_evaluates_gives_no_samples(scripts):
    evaluation = "if number % 4 == 0: next(iter(torch.utils.data.DataLoader(range(8), 4)))"
    scripts.write(DDP_SCRIPT, f"for number in range(12):\n    step()\n    {evaluation}")
    scripts.run()
    assert "samples" not in scripts.read("summary.json")


@pytest.mark.parametrize("framework", ["lightning", "transformers"])
def test_framework_with_gradient_accumulation(scripts, framework):
    pytest.importorskip(framework)
    scripts.write(FRAMEWORKS)
    scripts.run("train.py", framework, ranks=2)
    assert_own_losses(scripts)
    summary = scripts.read("summary.json")
    assert summary["samples"] == 96
    assert summary["samples_per_s"] == pytest.approx(16e3 / summary["step_ms"]["median"])


def test_tensorboard_continues_the_curve_of_the_previous_launch(scripts):
    scripts.write(DDP_SCRIPT, "for _ in range(3): step()")
    scripts.run()
    assert not list(scripts.path.glob("run/*tfevents*"))
    scripts.run("--set", "run.sinks=[tensorboard]", "--set", "compress.name=bf16", ranks=2)
    (file,) = scripts.path.glob("run/*tfevents*")
    records = file.read_bytes().split(b"train/loss\x15")  # the tag, and the key of its value
    losses = [struct.unpack("<f", each[:4])[0] for each in records[1:]]
    assert losses == [each["loss"] for each in events(scripts, "step")[3:]]
    assert b"\x10\x06\x2a" in records[2]  # step 6, and the key of its summary
    assert "does not apply to a script" in scripts.run("--set", "run.sinks=[mlperf]", status=2)


def test_loss_on_a_gpu_is_read_only_after_its_copy_has_arrived(monkeypatch):
    class OnGpu(torch.Tensor):
        is_cpu, is_cuda = False, True

        def to(self, device, non_blocking=False):
            assert (device, non_blocking) == ("cpu", True)
            return on_host

    on_host, event = torch.zeros(()), SimpleNamespace(query=lambda: False)
    monkeypatch.setattr(
        torch.cuda, "current_stream", lambda _: SimpleNamespace(record_event=lambda: event)
    )
    losses = _loss.Loss(SimpleNamespace(cycle=Cycle(), count=2), print)
    losses.before_backward(torch.tensor(3.0).as_subclass(OnGpu), None)
    value = losses.take(None)
    assert value() is None
    on_host.fill_(3)
    event.query = lambda: True
    assert value() == 3
