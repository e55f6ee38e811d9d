"""What a short run shows of itself for the comparison with the plain loop, and the batches that it has read."""

from __future__ import annotations

import pickle
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import torch
from torch import nn

from ..._base import abi
from ..._base.nested import moved
from ..._base.patching import replaced
from ..checks.split_check import sketch_of
from ..model import is_dense, plain_name
from ..own_optimizer import OwnOptimizer
from ..runner import Batch, Runner

EPOCH_STEPS = 3  # kComparedEpochSteps in tools/check/trial.h
FILE = "trace.pickle"


@dataclass
class Trace:
    """Values in the order of their computation, by a description and the number of completed steps."""

    values: dict[tuple[str, int], torch.Tensor] = field(default_factory=dict)

    def add(self, what: str, step: int, value: Any) -> None:
        self.values.setdefault((what, step), torch.as_tensor(value).detach().to("cpu", torch.float64, copy=True))

    def before_step(self, step: int, model: nn.Module, optimizers: list[Any]) -> None:
        self.add_weights("'{}' before step", step, model)
        rates = [group.get("lr") for each in optimizers for group in each.param_groups]
        self.add("the learning rate of step", step, [float(each) for each in rates if each is not None])

    def add_weights(self, what: str, step: int, model: nn.Module) -> None:
        for name, tensor in (*model.named_parameters(), *model.named_buffers()):
            if is_dense(tensor) and not tensor.is_quantized:
                self.add(what.format(plain_name(name)), step, sketch_of(tensor.detach()))

    def before_evaluation(self, step: int, model: nn.Module) -> None:
        self.add_weights("'{}' in the evaluation before step", step, model)

    def add_loss(self, step: int, loss: Any) -> None:
        self.add("the loss of step", step, loss)

    def add_results(self, step: int, results: dict[str, Any]) -> None:
        for name, value in results.items():
            self.add(f"the result '{name}' of the evaluation before step", step, value)


def default_optimizer(model: nn.Module) -> torch.optim.Optimizer:
    """Replaces Lockstep's own in both runs. A large epsilon keeps Adam from amplifying rounding errors."""
    return torch.optim.Adam(model.parameters(), 1e-4, eps=1e-3)


@dataclass
class Recorder:
    """Observes the passes of a run with one microbatch per step. A resumed run continues the record."""

    directory: Path
    trace: Trace = field(default_factory=Trace)
    # The position and the file of each batch: by step, and by evaluation set.
    training: dict[int, tuple[int, Path]] = field(default_factory=dict)
    evaluation: dict[int, dict[int, Path]] = field(default_factory=dict)
    facts: dict[str, Any] = field(default_factory=dict)

    @classmethod
    def open(cls, directory: str, resumes: bool) -> Recorder:
        path = Path(directory, FILE)
        recorder: Recorder = pickle.loads(path.read_bytes()) if path.exists() else cls(Path(directory))
        if resumes:
            recorder.facts["first_resumed"] = len(recorder.training)
        return recorder

    def save(self) -> None:
        if self.training:
            (self.directory / FILE).write_bytes(pickle.dumps(self))

    def forward(self, runner: Runner, optimizer: OwnOptimizer, call: abi.Pass) -> None:
        """In place of runner.forward()."""
        read, task = runner.batch, runner.script.task

        def batch(request: abi.Batch) -> Batch:
            result = read(request)
            if call.mode == abi.TRAIN:
                self.training[call.step] = request.position, self._keep(result, f"step-{call.step}")
                self.trace.before_step(call.step, runner.model, optimizer.optimizers)
            elif call.mode == abi.EVALUATE:
                file = self._keep(result, f"set-{task.evaluation_set}-{request.position}")
                self.evaluation.setdefault(task.evaluation_set, {})[request.position] = file
                self.trace.before_evaluation(call.step, runner.model)
            return result

        self.facts.update(settings=runner.settings, device=runner.device, steps=task.steps)
        self.facts.update(closures=optimizer.closures, choices=runner.objective.choices())
        self.facts.update(gradients=runner.evaluates_gradients, detects=bool(runner.objective.detectors))
        self.facts["has_halves"] = any(each.dtype.itemsize == 2 for each in optimizer.parameters.trainable)
        with replaced(runner, "batch", batch):
            runner.forward(call)
        if call.mode == abi.TRAIN:
            self.trace.add_loss(call.step, runner.scalar_at(call.loss))

    def _keep(self, batch: Batch, name: str) -> Path:
        torch.save(moved(batch.data, "cpu"), path := self.directory / f"{name}.pt")
        return path
