"""`lockstep predict` for a model with its own dataset."""

from __future__ import annotations

import csv
import functools
import itertools
import json
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, TextIO

import torch

from .._base.library import DATA, LockstepError
from .._base.messages import as_error, warn
from .._base.nested import cloned
from .activation import activation_for
from .data.datasets import Datasets, collate
from .data.hosts import declares_shard
from .data.split import whole
from .metrics.builtin import inputs_of
from .objective import apply, is_detector
from .._base.kept.code import replacing
from .runner import Runner
from .seeds import derive, seed_host


class Input(NamedTuple):
    """A file or a split to predict."""

    name: str
    samples: Any  # None: the file is one image, which is read when needed

    @property
    def size(self) -> int:
        return 1 if self.samples is None else len(self.samples)


class Predictor:
    """Runs the model on the inputs. `datasets` is an error if they could not be opened, which only
    some inputs need."""

    def __init__(
        self, runner: Runner, datasets: Datasets | LockstepError, names: list[str]
    ) -> None:
        self.runner, self.script = runner, runner.script
        self._datasets = datasets
        self.inputs = [each for name in names for each in self._open(name)]
        self.samples = sum(each.size for each in self.inputs)
        if self.samples == 0:
            raise LockstepError("the inputs contain no samples", "check the paths", DATA)
        self.numbered = self.samples != len(self.inputs)
        rows = self._predict()
        self.first = next(rows)
        self.rows = itertools.chain([self.first], rows)

    def datasets(self) -> Datasets:
        if isinstance(self._datasets, LockstepError):
            raise LockstepError(
                self._datasets.message, "to predict without the dataset, define inputs(path)", DATA
            )
        return self._datasets

    def _open(self, name: str) -> Iterator[Input]:
        """Yields the inputs that a name stands for: a directory, a split or a file."""
        if os.path.isdir(name):
            for file in self._files_in(name):
                yield from self._open(file)
        elif not os.path.exists(name):
            dataset = self.datasets().open(name) if name.isidentifier() else None
            if dataset is None:
                raise LockstepError(f"there is no file or split '{name}'", "check the path", DATA)
            if declares_shard(self.script):
                warn(f"the split '{name}' is only this host's shard: predict on each host")
            yield Input(name, dataset)
        elif self.script.defines("inputs"):
            samples = self.script.call_with_task("inputs", os.path.abspath(name))
            yield Input(name, samples if hasattr(samples, "__getitem__") else list(samples))
        elif not os.path.isfile(name):
            raise LockstepError(
                f"cannot read '{name}': it is a pipe or a device", "pass a regular file", DATA
            )
        elif name.endswith(".npy"):
            import numpy

            array = torch.from_numpy(numpy.load(name))
            array = array.float() if array.is_floating_point() else array
            yield Input(name, array[None] if array.shape == self.script.task.input else array)
        elif self._is_image(name):
            yield Input(name, None)
        else:
            hint = "define inputs(path), which returns the samples of a file; "
            hint += "or pass a .npy file or the name of a split"
            raise LockstepError(f"cannot turn '{name}' into samples for this model", hint, DATA)

    def _files_in(self, directory: str) -> Iterator[str]:
        """Yields the files below a directory that can be turned into samples, except hidden
        ones."""
        reads_any_file = self.script.defines("inputs")
        for path in sorted(Path(directory).rglob("*")):
            hidden = any(part.startswith(".") for part in path.relative_to(directory).parts)
            if path.is_file() and not hidden:
                if reads_any_file or path.suffix == ".npy" or self._is_image(str(path)):
                    yield str(path)

    def _is_image(self, name: str) -> bool:
        """Returns whether the evaluation split, such as a torchvision ImageFolder, can read the
        file."""
        dataset = whole(self.datasets().splits[False])
        return hasattr(dataset, "loader") and name.lower().endswith(
            tuple(getattr(dataset, "extensions", None) or [""])
        )

    def _read(self, source: Input, number: int) -> Any:
        path = os.path.abspath(source.name)
        try:
            with self.script.setting_up():
                seed_host(derive(self.script.task.seed, "sample", False, number))
                if source.samples is not None:
                    return source.samples[number]
                dataset = whole(self.datasets().splits[False])
                image = dataset.loader(path)
                return dataset.transform(image) if dataset.transform else image, 0
        except Exception as error:
            raise as_error(error, DATA, f"reading '{source.name}' raised ") from None

    def _predict(self) -> Iterator[tuple[str, int, Any]]:
        """Yields the input's name, the sample's number or -1, and the prediction for each
        sample."""
        position = 0
        pending = ((each, i) for each in self.inputs for i in range(each.size))
        while origins := list(itertools.islice(pending, self.runner.microbatch)):
            samples = [self._read(*origin) for origin in origins]
            is_tensor = isinstance(origins[0][0].samples, torch.Tensor)
            is_raw_array = is_tensor and not self.script.defines("inputs")
            wrapped = is_raw_array and not self.script.bare_samples
            batch = self.runner.upload(
                (torch.stack(samples),) if wrapped else collate(self.script, samples)
            )
            has_fields = isinstance(samples[0], (tuple, list)) or wrapped
            if position == 0:
                self.first_output = functools.partial(self._output, has_fields, cloned(batch))
            results = self.runner.infer(
                functools.partial(self._output, has_fields), batch, position
            )
            if (
                isinstance(results, (Mapping, str))
                or not hasattr(results, "__len__")
                or len(results) != len(samples)
            ):
                hint = (
                    "define predict(model, batch), which returns a tensor or a list with one "
                    "entry per sample"
                )
                raise LockstepError(
                    f"the predictions do not have {len(samples)} rows, as the batch does", hint
                )
            for (source, number), result in zip(origins, results):
                yield source.name, number if self.numbered else -1, result
            position += len(samples)

    def _output(self, has_fields: bool, batch: Any) -> Any:
        if self.script.defines("predict"):
            return self.runner.own_prediction(batch)
        if is_detector(self.runner.model):
            return self.runner.model(batch[0] if has_fields else batch)
        return apply(self.runner.model, inputs_of(batch))

    def begin(self, output: str) -> dict[str, Any]:
        """Describes floating-point predictions for the library's writers, and writes all others
        itself."""
        first = self.first[2]
        if not (isinstance(first, torch.Tensor) and first.is_floating_point()):
            if output.lower().endswith((".h5", ".hdf5")):
                raise LockstepError(
                    "HDF5 output needs floating-point tensors from predict()",
                    "write .jsonl or .csv",
                )
            if output:
                with (
                    replacing(Path(output)) as partial,
                    open(partial, "w", encoding="utf-8", newline="") as file,
                ):
                    self._write_values(file, as_csv=output.lower().endswith(".csv"))
            else:
                self._write_values(sys.stdout, as_csv=False)
            return {"samples": self.samples}
        self.activation = activation_for(self.runner, first, self.first_output)
        multi_label = self.activation.kind == "sigmoid"
        # With independent labels, a number or a plane is one label.
        class_axis = first.ndim not in (0, 2) if multi_label else bool(self.activation.kind)
        classes = len(first) if class_axis else 1
        names = self.script.task.class_names if classes == self.script.task.classes else None
        return {
            "samples": self.samples,
            "classes": (names or [str(i) for i in range(classes)]) if self.activation.kind else [],
            "shape": list(first.shape[1:] if class_axis else first.shape),
            "numbered_by": "sample" if self.numbered else "",
            "multi_label": multi_label,
        }

    def next_row(self) -> dict[str, Any]:
        name, number, result = next(self.rows)
        if result.shape != self.first[2].shape:
            message = (
                f"predictions have the shapes {list(self.first[2].shape)} and {list(result.shape)}"
            )
            raise LockstepError(
                message, "define predict(model, batch) and return a list of lists or strings"
            )
        self.row = self.activation(result.float()).cpu().contiguous()
        return {
            "file": name,
            "number": number,
            "address": self.row.data_ptr(),
            "count": self.row.numel(),
        }

    def _write_values(self, file: TextIO, as_csv: bool) -> None:
        table = csv.writer(file, lineterminator="\n")
        if as_csv:
            table.writerow(["file", "sample", "prediction"])
        for name, number, result in self.rows:
            if as_csv:
                table.writerow(
                    [name, max(number, 0), result if isinstance(result, str) else as_json(result)]
                )
            else:
                print(
                    as_json({"file": name, "sample": max(number, 0), "prediction": result}),
                    file=file,
                )


def as_json(value: Any) -> str:
    return json.dumps(
        value, ensure_ascii=False, separators=(",", ":"), default=lambda array: array.tolist()
    )
