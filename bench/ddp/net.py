"""The models, data and loss that both Lockstep and ddp.py train, and the clock that times both."""

from __future__ import annotations

import atexit
import collections
import json
import os
import re
import time
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from torch.utils.data import TensorDataset

TURN = 5  # steps
VOCABULARY, CONTEXT, VALIDATION_SAMPLES = 8192, 128, 32


class Turns:
    """Runs TURN steps whenever compare.py says so, and reports the times between successive calls
    of loss()."""

    def __init__(self, directory: Path) -> None:
        rank = os.environ["OMPI_COMM_WORLD_RANK"]
        self.commands, self.reports = (
            open(directory / f"go-{rank}"),
            open(directory / f"report-{rank}", "w"),
        )
        self.stamps: list[float] = []
        atexit.register(self.report_memory)

    def tick(self) -> None:
        self.stamps.append(time.perf_counter())
        if len(self.stamps) > TURN and not self.commands.closed:
            print(
                json.dumps([b - a for a, b in zip(self.stamps, self.stamps[1:])]),
                file=self.reports,
                flush=True,
            )
            if self.commands.readline() != "go\n":
                self.commands.close()
            self.stamps = [time.perf_counter()]

    def report_memory(self) -> None:
        peak_kib = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]
        print(int(peak_kib) / 1024, file=self.reports, flush=True)


turns: list[Turns] = []


def model(task: Any) -> torch.nn.Module:
    if "turns" in task.args:
        turns.append(Turns(Path(task.args["turns"])))
    if task.args["model"] == "llama":
        from transformers import LlamaConfig, LlamaForCausalLM

        sizes = {
            "hidden_size": 256,
            "intermediate_size": 688,
            "num_hidden_layers": 4,
            "num_attention_heads": 4,
        }
        return LlamaForCausalLM(LlamaConfig(vocab_size=VOCABULARY, use_cache=False, **sizes))
    from torchvision.models import resnet18

    return resnet18(num_classes=200)


def dataset(split: str, task: Any) -> TensorDataset:
    if task.args["model"] == "resnet18":
        return TensorDataset(torch.randn(64, 3, 64, 64), torch.randint(200, (64,)))
    if "text" not in task.args:
        return TensorDataset(torch.randint(VOCABULARY, (64 if split == "train" else 8, CONTEXT)))
    words = re.findall(r"\w+|[^\w ]", Path(task.args["text"]).read_text().lower())
    ids = {
        word: i
        for i, (word, _) in enumerate(collections.Counter(words).most_common(VOCABULARY - 1), 1)
    }
    rows = torch.tensor([ids.get(word, 0) for word in words]).unfold(0, CONTEXT, CONTEXT)
    rows = rows[torch.randperm(len(rows), generator=torch.Generator().manual_seed(0))]
    return TensorDataset(
        rows[VALIDATION_SAMPLES:] if split == "train" else rows[:VALIDATION_SAMPLES]
    )


def loss(model: torch.nn.Module, batch: list[torch.Tensor]) -> torch.Tensor:
    if turns and model.training:
        turns[0].tick()
    return (
        model(batch[0], labels=batch[0]).loss
        if len(batch) == 1
        else F.cross_entropy(model(batch[0]), batch[1])
    )
