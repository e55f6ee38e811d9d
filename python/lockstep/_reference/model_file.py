"""Imports the user's file for one process, and calls its functions with the seeds that the manual
promises."""

from __future__ import annotations

import contextlib
import random
import sys
import types
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch import nn
from torch.utils.data import DistributedSampler

from .._base.patching import replaced
from .plan import Arguments, Plan, Task


def _own_value(
    value: Any, *_: Any, prescale_factor: float = 1, postscale_factor: float = 1, **__: Any
) -> Any:
    """Replaces a collective in a job with one rank, where it only applies the scale factors."""
    factor = prescale_factor * postscale_factor
    return value if factor == 1 else value * factor


# These replace the functions of the `lockstep` package, and behave as in a job with one rank.
ALONE = {
    **dict.fromkeys(
        ["allreduce", "allreduce_", "broadcast", "broadcast_", "broadcast_object"], _own_value
    ),
    **dict.fromkeys(
        ["allgather", "grouped_allgather", "grouped_allreduce", "reducescatter"], _own_value
    ),
    **dict.fromkeys(["init", "shutdown", "barrier"], lambda *_, **__: None),
    **dict.fromkeys(["rank", "local_rank"], lambda: 0),
    **dict.fromkeys(["size", "local_size"], lambda: 1),
    "is_initialized": lambda: True,
    "allgather_object": lambda value, *_, **__: [value],
    "SyncBatchNorm": nn.SyncBatchNorm,
}


@contextlib.contextmanager
def one_process() -> Iterator[None]:
    """Lets code that is written for several ranks run without a job."""
    original = DistributedSampler.__init__

    def one_replica(
        self: Any,
        dataset: Any,
        num_replicas: Any = None,
        rank: Any = None,
        *more: Any,
        **options: Any,
    ) -> None:
        original(self, dataset, 1, 0, *more, **options)

    with contextlib.ExitStack() as stack:
        stack.enter_context(replaced(DistributedSampler, "__init__", one_replica))
        stack.enter_context(replaced(nn.SyncBatchNorm, "forward", nn.BatchNorm1d.forward))
        for name, function in ALONE.items():
            stack.enter_context(replaced(sys.modules["lockstep"], name, function))
        yield


class ModelFile:
    """The imported model file, together with the `task` argument that its functions get."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.task = Task(Arguments.of(plan.args), plan.seed)
        path = Path(plan.file)
        is_free_name = path.stem.isidentifier() and path.stem not in sys.modules
        name = path.stem if is_free_name else "lockstep_model_file"
        self.module = sys.modules[name] = types.ModuleType(name)
        self.module.__file__ = plan.file
        self.seed()
        exec(compile(path.read_bytes(), plan.file, "exec", dont_inherit=True), vars(self.module))

    def seed(self) -> None:
        torch.manual_seed(self.plan.seed)
        random.seed(self.plan.seed)
        if "numpy" in sys.modules:
            sys.modules["numpy"].random.seed(self.plan.seed % 2**32)

    def function(self, name: str) -> Any:
        """Returns the model file's function `name`, or None if it has no such function."""
        value = getattr(self.module, name, None)
        return value if callable(value) and not isinstance(value, nn.Module) else None

    def call(self, name: str, *arguments: Any) -> Any:
        """Seeds the global generators, and returns the result of the model file's function
        `name`."""
        self.seed()
        return self.task.call(self.function(name), *arguments)


def overrides(value: object, name: str) -> bool:
    """Returns whether `value` has a method `name` that is the user's, not Lightning's or
    PyTorch's."""
    method = getattr(type(value), name, None)
    package = (getattr(method, "__module__", None) or "torch").partition(".")[0]
    return package not in ("torch", "lightning", "pytorch_lightning", "lightning_fabric")
