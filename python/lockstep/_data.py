"""The requests of trainer/external/torch_data.cpp: opens dataset(), and describes its splits."""

from __future__ import annotations

from typing import Any

from ._datasets import Datasets
from ._library import LockstepError
from ._loader import Loader
from ._messages import note
from ._script import Script
from ._task import Plan


class Data:
    def __init__(self, script: Script, purpose: str, workers: int, train_split: str, eval_split: str) -> None:
        """Runs before MPI starts."""
        self.script = script
        self._loader: Loader | None = None
        self.failure = LockstepError("the file defines no dataset()")
        if script.defines("dataset") and purpose != "check":
            self._open(purpose, workers, train_split, eval_split)
        elif not script.defines("dataset"):
            if script.defines("collate"):
                raise LockstepError("the file defines collate() but no dataset()", "transform HDF5 batches in loss()")
            if workers:
                note("model.torch.workers has no effect without dataset(): data.threads applies to the HDF5 loader")

    def _open(self, purpose: str, workers: int, train_split: str, eval_split: str) -> None:
        known = purpose != "train" and bool(self.script.record)
        try:
            datasets = Datasets(self.script, train_split, eval_split, needs_training=not known)
        except LockstepError as error:
            if not (known and purpose == "infer"):
                raise
            self.failure = error
            return
        # Only a worker can stay in the run's working directory.
        self._loader = Loader(datasets, 0 if purpose == "infer" else max(workers, self.script.moved))
        if not known:
            datasets.fill_task()

    @property
    def loader(self) -> Loader | None:
        """None if the file has no dataset(), or if a trained model predicts without it."""
        return self._loader

    def split(self, training: bool) -> dict[str, Any]:
        assert self.loader
        datasets = self.loader.datasets
        name = f"dataset('{datasets.names[training]}')"
        return {"name": name, "samples": len(datasets.splits[training]), "prefetch": 2 * len(self.loader.workers)}

    def set_plan(self, plan: Plan) -> None:
        """Called in training, after split() and before the first microbatch is read."""

    def close(self) -> None:
        if self._loader:
            self._loader.close()
