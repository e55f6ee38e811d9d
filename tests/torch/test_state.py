"""Buffers and other state, random numbers, stop signals and exact resume."""

import contextlib
import copy
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import torch
from conftest import HUNG_S, PROGRAM
from harness import Plain, adamw, assert_weights, hashes, overrides

STATEFUL = """
    import copy

    class Stateful(nn.Module):
        def __init__(self):
            super().__init__()
            self.student = nn.Linear(16, 16)
            self.teacher = copy.deepcopy(self.student).requires_grad_(False)
            self.calls, self.extra = 0, {"calls": 0}
            buffers = dict(
                centre=torch.zeros(16), ring=torch.zeros(5, 6), queue=torch.randn(5, 16), flag=torch.tensor(True),
                large=torch.tensor(2**60 + 32760), late=torch.zeros(1), precise=torch.zeros(1).double(),
                constant=torch.randn(2000), small=torch.randn(100), expanded=torch.randn(3).expand(2, 3), absent=None,
            )
            for name, value in buffers.items():
                self.register_buffer(name, value)
            self.register_buffer("hidden", torch.zeros(16), persistent=False)

        def get_extra_state(self): return self.extra
        def set_extra_state(self, state): self.extra = state

        @torch.no_grad()
        def advance(self, x):
            self.centre = 0.9 * self.centre + 0.1 * x.mean(0)
            self.hidden.lerp_(x.square().mean(0), 0.1)
            self.ring[self.calls % 5] = x[0, :6]
            self.queue = torch.cat([self.queue[1:], x[:1]])
            self.teacher.weight.lerp_(self.student.weight, 0.1)
            self.calls, self.extra, self.flag = self.calls + 1, {"calls": self.extra["calls"] + 1}, ~self.flag
            self.large += 1
            self.precise += 0.1
            self.late += self.calls > 10

        def forward(self, x):
            y = self.student(x - self.centre) + self.queue.mean(0) + self.ring.mean() + self.hidden + self.calls / 50
            if self.training:
                self.advance(x)
            return y + self.teacher(x)

    def model(task): return network(Stateful())
"""
RANDOM = """
    import random, numpy

    class Augmented(torch.utils.data.TensorDataset):
        def __getitem__(self, i):
            x, y = super().__getitem__(i)
            return x + 0.1 * (torch.randn(6) + random.random() + numpy.random.rand()), y

    def dataset(split): return Augmented(*pairs(split))
    def model(task): return network(nn.LazyLinear(48), nn.LazyBatchNorm1d(), nn.Dropout(0.1), width=48)
"""
RANDOM_AND_STATEFUL = (
    STATEFUL,
    RANDOM,
    "from torch.nn.utils import spectral_norm",
    "def model(task): return network(nn.Dropout(), Stateful(), nn.BatchNorm1d(16), "
    "spectral_norm(nn.Linear(16, 16)))",
)
PAUSING = """
    import itertools, pathlib, signal, time

    def announce(): pathlib.Path(f"{os.getpid()}.pid").touch()
    announce()
    os.register_at_fork(after_in_child=announce)
    signal.signal(signal.SIGTERM, lambda *_: None)

    def loss(model, batch):
        while model[3].calls == 8 and not os.path.exists("continue"):
            pathlib.Path("paused").touch()
            time.sleep(0.05)
        return F.cross_entropy(model(batch[0]), batch[1])
"""


def wait_until(condition):
    deadline = time.monotonic() + HUNG_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def alive(process):
    try:
        return "zombie" not in Path(f"/proc/{process}/status").read_text()
    except OSError:
        return False


@contextlib.contextmanager
def paused_job(project, launcher, *settings):
    """Yields the job, and the IDs of its ranks and workers, while it waits in step 9."""
    command = [*launcher, PROGRAM, "train", "net.yaml", "--run-dir", "run", *overrides(settings)]
    with subprocess.Popen(command, cwd=project.path, stdin=subprocess.DEVNULL) as job:
        try:
            wait_until(lambda: (project.path / "paused").exists() or job.poll() is not None)
            assert job.poll() is None
            yield job, [int(each.stem) for each in project.path.glob("*.pid")]
        finally:
            (project.path / "continue").touch()


@pytest.mark.basic
@pytest.mark.parametrize("ranks, microbatch", [(1, 12), (3, 2)])
def test_state_of_all_kinds_advances_as_in_pytorch(project, ranks, microbatch):
    project.write(STATEFUL)
    summary, plain = project.train(f"batch.microbatch={microbatch}", ranks=ranks), Plain(project)
    assert "not be exact" not in project.log
    weights = project.weights()
    assert_weights(weights, plain.train())
    for name in "large", "precise", "small", "constant":
        assert torch.equal(weights[f"2.{name}"], getattr(plain.model[2], name).cpu())
    for result in summary["eval"], project.evaluate():
        assert result["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.resident
@pytest.mark.basic
def test_normalisation_layers_equal_pytorch_on_one_rank(project):
    project.write("""
        class Fixed(nn.BatchNorm1d):
            def train(self, mode=True): return super().train(False)
        def model(task):
            twice, spectral = nn.BatchNorm1d(16), nn.utils.parametrizations.spectral_norm(nn.Linear(16, 16))
            return network(twice, spectral, nn.Tanh(), twice, nn.Tanh(), nn.BatchNorm1d(16, momentum=None), Fixed(16))
    """)
    project.train()
    assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
def test_statistics_are_averaged_over_microbatches_unless_overridden(project):
    project.write("def model(task): return nn.Sequential(nn.BatchNorm1d(6), network())")
    project.train(
        "train.steps=1", "batch.microbatch=3", 'model.torch.buffers=["*_mean=first"]', ranks=2
    )
    weights, x = project.weights(), Plain(project).batch("train", 0, 12)[0].view(4, 3, 6).cpu()
    torch.testing.assert_close(weights["0.running_var"], 0.9 + 0.1 * x.var(1).mean(0))
    torch.testing.assert_close(weights["0.running_mean"], 0.1 * x[0].mean(0))
    assert weights["0.num_batches_tracked"] == 1


def test_data_dependent_initialisation_and_a_huge_sparse_buffer(project):
    project.write("""
        class ActNorm(nn.Module):
            def __init__(self):
                super().__init__()
                self.shift = nn.Parameter(torch.zeros(16))
                self.register_buffer("ready", torch.tensor(0))
                self.register_buffer("graph", torch.sparse_coo_tensor([[0], [0]], [1.0], (2**28, 2**28)), False)
            def forward(self, x):
                if not self.ready:
                    self.shift.data.copy_(x.mean(0))
                    self.ready += 1
                return x - self.shift
        def model(task): return network(ActNorm())
    """)
    project.train()
    assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
def test_ema_averages_weights_but_not_integers(project):
    project.write(STATEFUL)
    summary, plain = project.train("train.ema=0.8", ranks=2), Plain(project)
    average, optimizer = copy.deepcopy(plain.model[0].weight.data), adamw(plain.model.parameters())
    optimizer.register_step_post_hook(lambda *_: average.lerp_(plain.model[0].weight.data, 0.2))
    plain.train(optimizer=optimizer)
    weights = project.weights()
    torch.testing.assert_close(weights["0.weight"], average.cpu())
    assert weights["2.large"].item() == plain.model[2].large.item() and weights[
        "2._extra_state"
    ] == {"calls": 20}
    assert project.evaluate() == pytest.approx(summary["eval"])


@pytest.mark.resident
@pytest.mark.basic
def test_reproducible_mode_gives_the_same_bits_on_any_ranks_and_workers(project):
    project.write(*RANDOM_AND_STATEFUL)
    settings = "train.reproducible=true", "batch.microbatch=3", "data.shuffle=true"
    alone = project.train(*settings, run="alone")
    project.train(
        *settings, "train.steps=9", "eval.every_steps=4", "model.torch.workers=2", ranks=2
    )
    assert hashes(project.resume("train.steps=20", "model.torch.workers=0", ranks=4)) == hashes(
        alone
    )
    assert hashes(project.train(*settings, "run.seed=2", run="other")) != hashes(alone)


@pytest.mark.resident
def test_order_and_random_numbers_differ_between_samples_ranks_and_epochs(project):
    project.write("""
        import json, random, numpy
        class Draws:
            def __len__(self): return 24
            def __getitem__(self, i): return torch.tensor([i, torch.rand(()), random.random(), numpy.random.rand()])
        def dataset(split): return Draws()
        def model(task): return nn.Linear(4, 1)
        def loss(model, batch):
            if model.training:
                with open(f"{RANK}.jsonl", "a") as file:
                    print(torch.cat([batch, torch.rand_like(batch)], 1).tolist(), file=file)
            return model(batch).mean()
    """)
    project.train("train.steps=4", "data.shuffle=true", "model.torch.workers=2", ranks=2)
    rows = torch.cat([torch.tensor(project.read(f"{rank}.jsonl")[-4:]) for rank in (0, 1)], 1)
    first, second = rows[..., 0].reshape(2, 24).tolist()
    assert first != second and sorted(first) == sorted(second) == list(range(24))
    assert rows[..., 1:].unique().numel() == rows[..., 1:].numel()


@pytest.mark.parametrize(
    "settings",
    [
        "compress.name=powersgd compress.exact_steps=2 train.ema=0.5 train.clip_norm=1",
        "compress.name=topk compress.exact_steps=2 allreduce.name=ring",
        "compress.name=int8 optimizer.name=muon",
        "sync.name=local_sgd sync.period=2",
        "sync.name=diloco sync.period=2",
        "sync.name=gossip",
        "sync.name=delayed sync.delayed.warmup_steps=2",
        "sync.name=bounded_staleness sync.bounded_staleness.warmup_steps=2",
    ],
)
def test_compressors_and_rules_learn_and_resume(project, settings):
    project.write(RANDOM)
    whole = project.train(
        *settings.split(), "rate.peak=0.003", "checkpoint.every_steps=10", ranks=2
    )
    assert whole["eval"]["accuracy"] > 0.65
    assert project.evaluate() == pytest.approx(whole["eval"], rel=1e-5)
    (project.path / "run/checkpoints/step-20").rename(project.path / "removed")
    (project.path / "run/summary.json").unlink()
    resumed = project.resume(ranks=2)
    assert "10 to 20" in project.log
    # The result of bounded staleness depends on timing.
    assert hashes(resumed) == hashes(whole) or "bounded_staleness" in settings


@pytest.mark.basic
def test_signalling_every_process_stops_in_mid_epoch_and_resumes_exactly(project, warm_python):
    project.write(*RANDOM_AND_STATEFUL, PAUSING)
    settings = "data.shuffle=true", "batch.microbatch=3"
    mpirun, real = "mpirun --bind-to none -n 2".split(), f"model.torch.python={sys.executable}"
    with paused_job(project, mpirun, *settings, real, "model.torch.workers=2") as (job, processes):
        for process in processes:
            os.kill(process, signal.SIGTERM)
    assert job.returncode == 75 and len(processes) == 8
    wait_until(lambda: not any(map(alive, processes)))
    assert 7 < project.read("run/outcome.json")["step"] < 14
    resumed = project.resume("model.torch.workers=1", f"model.torch.python={warm_python}", ranks=2)
    assert hashes(resumed) == hashes(project.train(*settings, run="whole", ranks=2))


def test_workers_end_with_a_killed_rank(project):
    project.write(*RANDOM_AND_STATEFUL, PAUSING)
    with paused_job(project, [], "model.torch.workers=2") as (job, processes):
        job.kill()
        assert len(processes) == 4  # with the supervisor of the workers
        wait_until(lambda: not any(map(alive, processes)))


def test_a_signal_while_python_starts_stops_the_run_cleanly(project):
    (project.path / "sitecustomize.py").write_text(
        "import os, signal\nos.kill(os.getpid(), signal.SIGUSR1)\n"
    )
    project.train(
        f"model.torch.python={sys.executable}", status=75, env={"PYTHONPATH": str(project.path)}
    )
    assert project.read("run/outcome.json")["reason"] == "SIGUSR1"


@pytest.mark.resident
def test_a_schedule_that_starts_late_is_saved_or_reported(project):
    project.write("""
        class Annealed(nn.Module):
            def __init__(self):
                super().__init__()
                self.calls, self.temperature, self.child = 0, 1.0, nn.Identity()
                self.child.phase = 0

            def forward(self, x):
                self.calls += self.training
                if self.training and self.calls % 7 == 0:
                    self.temperature *= 0.5
                    self.child.phase += 1
                return x * self.temperature

        def model(task): return network(Annealed())
    """)
    project.train("train.steps=10", "batch.microbatch=3")
    assert "child.phase' changed in training" in project.log and "temperature" not in project.log
    project.resume("train.steps=20")
    assert_weights(project.weights(), Plain(project).train())


def test_workers_do_not_share_open_files(project):
    project.write("""
        import os, time

        class Seeking(torch.utils.data.TensorDataset):
            file, opened_by = open(__file__, "rb", buffering=0), None

            def __getitem__(self, i):
                self.opened_by = self.opened_by or os.getpid()
                self.file.seek(i)
                time.sleep(0.001)
                assert (self.file.tell(), self.opened_by) == (i, os.getpid())
                return super().__getitem__(i)

        def dataset(split): return Seeking(*pairs(split))
    """)
    assert project.train("model.torch.workers=2")["steps"] == 20
