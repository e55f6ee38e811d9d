"""Runs a module with fixed weights: the callbacks of lockstep_model for evaluation and prediction."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator
from typing import Any, NamedTuple

import torch

from . import _abi, _flags, _model, _weights
from ._datasets import Request
from ._library import LockstepError
from ._loader import Loader, request_of
from ._messages import listing
from ._metrics import Metrics
from ._objective import Loss, Objective, apply, is_detector, scalar
from ._script import Script
from ._seeds import derive, seed_all
from ._settings import Settings
from ._staging import Uploader
from ._task import Plan

AUTOCAST = {"bf16": torch.bfloat16, "f16": torch.float16}


def input_dtype(tensor: torch.Tensor) -> torch.dtype:
    return tensor.dtype if tensor.is_floating_point() else torch.int64


class Batch(NamedTuple):
    data: Any  # on the device
    labels: float | None  # of a default loss, counted on the host

    def counted(self, loss: Loss) -> Loss:
        """With the number of labels on the host. Waits for the device if loss() has computed it there."""
        labels = self.labels if loss.labels is None else scalar(loss.labels, "the count that loss() returned")
        return Loss(loss.mean, labels)


class Runner:
    def __init__(
        self, script: Script, loader: Loader | None, settings: Settings, task: _abi.Task, plan: Plan | None
    ) -> None:
        self.script, self.loader, self.settings, self.plan = script, loader, settings, plan
        self.microbatch, self.precision = task.microbatch, task.precision.decode()
        self.device = _model.select_device(task.gpu, task.threads, settings.reproducible)
        seed_all(task.seed, self.device)
        self.model = _model.build(script)
        self.uploader: Uploader | None = None
        self.streams: dict[int, torch.cuda.Stream] = {}
        if self.device.type == "cuda":
            self.uploader, self.tuning = Uploader(self.device), _flags.Tuning(settings.tune)
            if settings.names_precision:
                _flags.apply_precision(self.precision)
            if loader:
                loader.buffers = self.uploader.buffers
        # Checkpoints leave out frozen parameters, so a trained model may need its initial weights too.
        trained = settings.weights or script.record
        if settings.init_weights and (not trained or os.path.exists(settings.init_weights)):
            _weights.load(self.model, settings.init_weights, settings.init_mismatch, settings.init_prefix)
        if settings.weights:
            _weights.load(self.model, settings.weights, prefix="" if settings.init_weights else settings.init_prefix)
        self.model.to(self.device).eval()
        self.objective = Objective(script, self.model, settings)
        self.evaluation = Metrics(script, self.model, self.objective)
        self.predicts = task.example_count == 0 and not settings.training
        self.evaluates_gradients = False
        self.metrics: list[str] = []
        self.scalars: dict[int, torch.Tensor] = {}

    def describe(self, task: _abi.Task) -> _abi.Spec:
        spec = _abi.Spec(type(getattr(self.model, "_orig_mod", self.model)).__name__.encode())
        hdf5, shape = self.settings.hdf5, []
        if not self.predicts:
            loss, metrics = self._first_evaluation(task)
            self.metrics = list(metrics)
            spec.counts_labels = loss.labels is not None
            spec.metrics = (ctypes.c_char_p * len(metrics))(*(name.encode() for name in metrics))
            spec.metric_count = len(metrics)
        if hdf5 and (self.predicts or self.objective.builtin_metrics):
            shape = [self.microbatch, *hdf5["target"]]
            if hdf5["classes"]:
                self.class_axis = len(shape) if hdf5["tokens"] else 1
                shape.insert(
                    self.class_axis, hdf5["classes"] if self.predicts else self.objective.output.shape[self.class_axis]
                )
        self.output_shape, self.counts = shape, bool(spec.counts_labels)
        spec.output_shape, spec.output_ndim = (ctypes.c_int64 * len(shape))(*shape), len(shape)
        self.objective.output = self.objective.rows = None
        return spec

    def _first_evaluation(self, task: _abi.Task) -> tuple[Loss, dict[str, tuple[float, float]]]:
        """Even here, the loss of a physics-informed network needs autograd, and that of a detector training mode."""
        try:
            return self._evaluate(self._evaluation_example(task), self.microbatch, 0)
        except Exception as error:
            self.evaluates_gradients = "does not require grad" in str(error)
            if not self.evaluates_gradients:
                self.objective.detectors = list(filter(is_detector, self.model.modules()))
                if not self.objective.detectors:
                    raise
        return self._evaluate(self._evaluation_example(task), self.microbatch, 0)

    def _evaluation_example(self, task: _abi.Task) -> Batch:
        """The evaluation split may have other fields or labels than the training split."""
        if self.loader is None:
            return self.example(task, 0)
        samples = min(self.microbatch, len(self.loader.datasets.splits[False]))
        return self._prepare(self.loader.take(Request(False, 0, 0, tuple(range(samples)))))

    def example(self, task: _abi.Task, i: int) -> Batch:
        if task.example_count > 0:
            return self.batch(task.examples[i].contents)
        hdf5 = self.settings.hdf5 or {}  # a forecast without data
        dtype = torch.int64 if hdf5["classes"] else torch.float32
        inputs = torch.zeros(self.microbatch, *hdf5["input"])
        return self._prepare((inputs, torch.zeros(self.microbatch, *hdf5["target"], dtype=dtype)))

    def batch(self, batch: _abi.Batch) -> Batch:
        if self.loader is not None:
            request = request_of(batch)
            return self._prepare(self.loader.take(request), self.loader.size(request))
        # The HDF5 loader reuses its memory. A GPU copies straight from it; see release_batch().
        views = (batch.tensors[i].view() for i in range(batch.tensor_count))
        data, labels = self._prepare(tuple(views))
        copies = self.uploader is None
        return Batch(tuple(each.to(input_dtype(each), copy=copies) for each in data), labels)

    def _prepare(self, data: Any, size: int | None = None) -> Batch:
        labels = None if self.predicts else self.objective.inspect(data, size)
        return Batch(self.upload(data), labels)

    def upload(self, data: Any) -> Any:
        if self.uploader is None:
            return data
        self.tuning.observe(data)
        return self.uploader.upload(data)

    def release_batch(self) -> None:
        """Call it before a callback returns. This waits only for the copy, which began before the pass."""
        if self.uploader is not None and self.loader is None:
            self.uploader.finish()

    def seed(self, training: bool, position: int) -> None:
        seed_all(derive(self.script.task.seed, "model", training, position), self.device)

    @contextlib.contextmanager
    def computing(self, gradients: bool) -> Iterator[None]:
        """Autocast is entered anew for each pass, because it caches the weights."""
        dtype = AUTOCAST.get(self.precision)
        with (
            torch.set_grad_enabled(gradients),
            torch.autocast(self.device.type, dtype) if dtype else contextlib.nullcontext(),
        ):
            yield

    @contextlib.contextmanager
    def on_stream(self, stream: int | None) -> Iterator[None]:
        """Enqueues PyTorch's kernels on the trainer's compute stream."""
        if stream and stream not in self.streams:
            self.streams[stream] = torch.cuda.ExternalStream(stream, self.device)
        with torch.cuda.stream(self.streams[stream]) if stream else contextlib.nullcontext(), torch.no_grad():
            try:
                yield
            finally:
                self.release_batch()

    def scalar_at(self, address: int) -> torch.Tensor:
        if address not in self.scalars:
            self.scalars[address] = _abi.tensor_at(address, (), self.device)
        return self.scalars[address]

    def initialise(self, call: _abi.Pass) -> None:
        self.empty_cache()

    def empty_cache(self) -> None:
        """Neither the trainer nor PyTorch on the trainer's stream can reuse the blocks of the default stream."""
        if self.uploader is not None:
            torch.cuda.synchronize()
            if clear := getattr(torch._C, "_cuda_clearCublasWorkspaces", None):
                clear()
            torch.cuda.empty_cache()

    def _evaluate(self, batch: Batch, samples: int, position: int) -> tuple[Loss, dict[str, tuple[float, float]]]:
        self.seed(False, position)
        with self.computing(self.evaluates_gradients or self.objective.needs_graph):
            loss, metrics = self.evaluation.evaluate(batch.data, samples)
        return batch.counted(loss), metrics

    def forward(self, call: _abi.Pass) -> None:
        request = call.batch.contents
        batch = self.batch(request)
        if self.predicts:
            self.seed(False, request.position)
            with self.computing(False):
                own = self.script.defines("predict")
                self.objective.output = (
                    self.script.module.predict(self.model, batch.data) if own else apply(self.model, batch.data[0])
                )
            return
        loss, metrics = self._evaluate(batch, request.size, request.position)
        self.report_loss(loss, call)
        if (new := metrics.keys() - self.metrics) and self.script.defines("metrics"):
            hint = "always return the same keys, with the count 0 where a metric does not apply"
            raise LockstepError(f"metrics() returned {listing(sorted(new))}, but not for the first microbatch", hint)
        for i, name in enumerate(self.metrics):
            call.metrics[2 * i], call.metrics[2 * i + 1] = metrics.get(name, (0, 0))

    def report_loss(self, loss: Loss, call: _abi.Pass) -> torch.Tensor:
        """Returns the tensor to differentiate. The mean over no labels may be NaN, and is replaced."""
        if loss.labels is not None:
            if not self.counts:
                raise LockstepError("loss() returned a count, but not for the first microbatch", "always return one")
            call.count[0] = loss.labels
        mean = torch.zeros_like(loss.mean) if loss.labels == 0 else loss.mean
        self.scalar_at(call.loss).copy_(mean)
        return mean

    def backward(self, call: _abi.Pass) -> None:
        raise LockstepError("this model was loaded for inference")

    def read(self, output_address: int | None, losses_address: int | None) -> None:
        if losses_address:
            _abi.tensor_at(losses_address, self.objective.rows.shape).copy_(self.objective.rows)
        if output_address:
            output = self.objective.output.detach()
            target = _abi.tensor_at(output_address, self.output_shape)[: len(output)]
            if self.script.task.classes and output.ndim == target.ndim:  # a padded vocabulary has more logits
                output = output.split(target.shape[self.class_axis], self.class_axis)[0]
            if output.squeeze().shape != target.squeeze().shape:
                message = (
                    f"the model's output has shape {list(output.shape)}, but the dataset needs {list(target.shape)}"
                )
                raise LockstepError(message, "define predict(model, batch) to convert it")
            target.copy_(output.reshape(target.shape))

    def release(self) -> None:
        self.scalars.clear()
