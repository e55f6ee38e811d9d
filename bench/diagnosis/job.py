"""A training script with a planted cause of slowness, which knows nothing of Lockstep: job.py
FRAMEWORK CAUSE.

The model sleeps in proportion to its batch, like a host that waits for its GPU, so that four ranks
need few cores. Only the causes `threads` and `one_thread` compute instead. Rank 0 prints the time
of the steps after the warm-up.
"""

from __future__ import annotations

import gc
import os
import sys
import time
from collections.abc import Callable
from typing import Any

import torch
import torch.distributed as dist
from torch import nn
from torch.optim.optimizer import register_optimizer_step_post_hook
from torch.utils.data import DataLoader, Dataset, default_collate

FRAMEWORK, CAUSE = sys.argv[1:3]
RANK, RANKS = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
IS_LAST = RANK == RANKS - 1
WARM_UP, STEPS, BATCH = 3, 43, 12
FORWARD_S, BACKWARD_S = 0.015, 0.025  # per BATCH samples
WORKERS = {"one_worker": 1, "four_workers": 4}.get(CAUSE, 0)
SAMPLE_S = {"one_worker": 0.008, "four_workers": 0.008, "data": 0.003}.get(CAUSE, 0)
COMPUTES = CAUSE in ("threads", "one_thread")


def sleep_if(cause: str, seconds: float, condition: bool = True) -> None:
    if cause == CAUSE and condition:
        time.sleep(seconds)


def compute(seconds: float, samples: int) -> None:
    time.sleep(seconds * samples / BATCH * (2 if CAUSE == "slow_rank" and IS_LAST else 1))


class Net(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        width = 512 if COMPUTES else 32
        hidden = [layer for _ in range(3) for layer in (nn.Linear(width, width), nn.Tanh())]
        self.layers = nn.Sequential(
            nn.Linear(8, width), nn.BatchNorm1d(width), *hidden, nn.Linear(width, 1)
        )

    def forward(self, x: torch.Tensor) -> dict[str, torch.Tensor]:
        if COMPUTES:
            return {"loss": self.layers(x.repeat(16, 1)).square().mean()}
        compute(FORWARD_S, len(x))
        sleep_if("stall", 0.25, IS_LAST and len(ends) % 10 == 5)
        loss = self.layers(x).square().mean()
        if loss.requires_grad:
            loss.register_hook(lambda _: compute(BACKWARD_S, len(x)))
        return {"loss": loss}


class Samples(Dataset[dict[str, torch.Tensor]]):
    def __init__(self, count: int = STEPS * BATCH * RANKS) -> None:
        self.rows = torch.randn(count, 8)

    def __len__(self) -> int:
        return len(self.rows)

    def __getitem__(self, index: int) -> dict[str, torch.Tensor]:
        if SAMPLE_S:
            time.sleep(SAMPLE_S)
        return {"x": self.rows[index]}


def collate(rows: list[Any]) -> Any:
    sleep_if("collate", 0.04, IS_LAST)
    return default_collate(rows)


class SlowToSave:
    """Stands for a large state on a slow file system."""

    def __reduce__(self) -> tuple[Any, ...]:
        sleep_if("checkpoints", 0.15, bool(ends))
        return SlowToSave, ()


class Optimizer(torch.optim.SGD):
    def __init__(self, net: nn.Module) -> None:
        super().__init__([{"params": net.parameters(), "state": SlowToSave()}], lr=1e-3)

    def step(self, closure: Any = None) -> Any:
        sleep_if("optimizer", 0.04)
        return super().step(closure)


def slow_link(_: object, bucket: Any) -> Any:
    def arrive(done: Any) -> Any:
        time.sleep(0.04)
        return done.value()[0] / RANKS

    return dist.all_reduce(bucket.buffer(), async_op=True).get_future().then(arrive)


slow_link.__annotations__ = {}  # DDP compares them with its own types


def loader() -> DataLoader[Any]:
    size = BATCH
    if CAUSE == "unequal":
        size = (2 * BATCH if IS_LAST else BATCH) - BATCH // RANKS
    return DataLoader(
        Samples(2 * STEPS * BATCH * RANKS), size, collate_fn=collate, num_workers=WORKERS
    )


def loop(model: nn.Module, optimizer: Any, batches: Any, backward: Callable[[Any], None]) -> None:
    cycles = [[] for _ in range(1_000_000)] if CAUSE == "garbage" and IS_LAST else []  # type: ignore[var-annotated]
    for step, batch in zip(range(STEPS), batches):
        backward(model(**batch)["loss"])
        optimizer.step()
        optimizer.zero_grad()
        if cycles and step % 10 == 5:
            gc.collect()


def ddp() -> None:
    dist.init_process_group("gloo")
    if CAUSE == "threads":
        torch.set_num_threads(len(os.sched_getaffinity(0)))
    model = nn.parallel.DistributedDataParallel(Net())
    if CAUSE == "link":
        model.register_comm_hook(None, slow_link)
    loop(model, Optimizer(model), loader(), torch.Tensor.backward)


def fsdp2() -> None:
    from torch.distributed.device_mesh import init_device_mesh
    from torch.distributed.fsdp import fully_shard

    dist.init_process_group("gloo")
    model = Net()
    fully_shard(model, mesh=init_device_mesh("cpu", (RANKS,)))
    loop(model, Optimizer(model), loader(), torch.Tensor.backward)


def accelerate() -> None:
    from accelerate import Accelerator

    accelerator = Accelerator(cpu=True)
    net = Net()
    model, optimizer, batches = accelerator.prepare(net, Optimizer(net), loader())
    loop(model, optimizer, batches, accelerator.backward)


def lightning() -> None:
    import lightning as L

    class Module(L.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.net = Net()

        def training_step(self, batch: Any, _: int) -> Any:
            return self.net(**batch)

        def validation_step(self, batch: Any, _: int) -> None:
            self.net(**batch)

        def configure_optimizers(self) -> Optimizer:
            return Optimizer(self)

    quiet: Any = dict(
        logger=False, enable_checkpointing=False, enable_progress_bar=False, num_sanity_val_steps=0
    )
    every = 5 if CAUSE == "evaluation" else STEPS + 1
    fitter = L.Trainer(
        accelerator="cpu", devices=RANKS, max_steps=STEPS, val_check_interval=every, **quiet
    )
    fitter.fit(Module(), loader(), DataLoader(Samples(10 * BATCH * RANKS), BATCH))


def trainer() -> None:
    from transformers import Trainer, TrainerCallback, TrainingArguments

    class Logger(TrainerCallback):  # type: ignore[misc]
        def on_step_end(self, *_: object, **__: object) -> None:
            sleep_if("logging", 0.03, RANK == 0)

    saving: Any = (
        dict(save_steps=5, save_total_limit=1)
        if CAUSE == "checkpoints"
        else {"save_strategy": "no"}
    )
    options = dict(
        per_device_train_batch_size=BATCH,
        max_steps=STEPS,
        use_cpu=True,
        disable_tqdm=True,
        **saving,
    )
    net = Net()
    arguments = TrainingArguments("out", report_to=[], **options)
    Trainer(
        net, arguments, collate, Samples(), callbacks=[Logger()], optimizers=(Optimizer(net), None)
    ).train()


def note_end(*_: object) -> None:
    if not ends or time.perf_counter() - ends[-1] > 1e-3:  # a subclass runs the hooks twice
        ends.append(time.perf_counter())


ends: list[float] = []
register_optimizer_step_post_hook(note_end)
torch.manual_seed(0)
globals()[FRAMEWORK]()
if RANK == 0:
    print("seconds", ends[-1] - ends[WARM_UP - 1])
