"""The metrics of an evaluation: those of the user's file, or a default."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import torch

from ._library import LockstepError
from ._nested import map_leaves
from ._objective import Loss, Objective, is_pair, main_output, scalar
from ._script import Script


class Metrics:
    def __init__(self, script: Script, model: torch.nn.Module, objective: Objective) -> None:
        self.script, self.model, self.objective = script, model, objective

    def evaluate(self, batch: Any, samples: int) -> tuple[Loss, dict[str, tuple[float, float]]]:
        """Returns the loss, and a sum and a count per metric."""
        self.model.eval()  # the file's functions may have called train()
        for detector in self.objective.detectors:
            detector.training = True
        outputs = []
        if self.script.defines("metrics"):
            untouched = map_leaves(lambda leaf: leaf.clone() if isinstance(leaf, torch.Tensor) else leaf, batch)
            return self.objective.loss(batch, False), self._own_metrics(untouched, samples)
        if self.objective.builtin_metrics or isinstance(self.model, torch.jit.ScriptModule):
            return self.objective.loss(batch, False), {}
        target = batch[1] if is_pair(batch) else batch.get("labels") if isinstance(batch, Mapping) else None
        with self.model.register_forward_hook(lambda _model, _inputs, output: outputs.append(main_output(output))):
            loss = self.objective.loss(batch, False)
        return loss, self._accuracy(outputs[0], target) if len(outputs) == 1 else {}

    def _own_metrics(self, batch: Any, samples: int) -> dict[str, tuple[float, float]]:
        self.model.eval()
        metrics, sums = self.script.module.metrics(self.model, batch), {}
        if not isinstance(metrics, Mapping) or "loss" in metrics or "samples" in metrics:
            message = "metrics() must return a dict, without the keys 'loss' and 'samples'"
            raise LockstepError(message, "return {name: mean} or {name: (sum, count)}")
        for name, value in metrics.items():
            what = f"the metric '{name}'"
            if isinstance(value, (tuple, list)) and len(value) == 2:
                sums[str(name)] = scalar(value[0], what), scalar(value[1], what)
            else:
                sums[str(name)] = scalar(value, what) * samples, samples
        return sums

    def _accuracy(self, output: Any, target: Any) -> dict[str, tuple[float, float]]:
        """Only for a classifier. Under the user's loss, an output of another width may be an embedding."""
        if not (isinstance(output, torch.Tensor) and isinstance(target, torch.Tensor)) or target.is_floating_point():
            return {}
        if output.ndim != 2 or output.shape[1] < 2 or output.shape[:1] != target.shape:
            return {}
        if self.objective.own and output.shape[1] != self.script.task.classes:
            return {}
        counted = target.long() != self.objective.options["ignore_index"]
        return {"accuracy": (float(((output.argmax(1) == target) & counted).sum()), float(counted.sum()))}
