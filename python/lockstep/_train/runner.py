"""Runs a module with fixed weights: the callbacks of lockstep_model for evaluation and
prediction."""

from __future__ import annotations

import contextlib
import copy
import ctypes
import functools
import os
from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple

import torch

from .._base import abi
from .._base.library import LockstepError
from .._base.messages import findings, listing, note
from .._base.nested import cloned, moved
from .._base.swallowed import swallowed
from .._base.torch_private import clear_cublas_workspaces, original_module
from . import flags
from .data.datasets import Request, collate
from .data.loader import Loader, request_of
from .metrics.evaluation import Metrics
from .metrics.mean_check import Example
from .model import build, frozen_in_evaluation, select_device
from .objective import Loss, Objective, apply, is_detector, scalar
from .recipe.foresight import Foresight
from .recipe.lightning_hooks import START
from .recipe.script import Script
from .seeds import derive, seed_all, seed_host
from .settings import Settings
from .staging import Uploader
from .state import weights
from .task import Plan

AUTOCAST = {"bf16": torch.bfloat16, "f16": torch.float16}


def c_array(kind: Any, items: list[Any]) -> tuple[Any, int]:
    return (kind * len(items))(*items), len(items)


def needs_autograd(error: Exception) -> bool:
    return "does not require grad" in str(error)


class Batch(NamedTuple):
    """A microbatch that is ready for the model."""

    data: Any  # on the device
    labels: float | None  # of a default loss, counted on the host

    def counted(self, loss: Loss) -> Loss:
        """Returns the loss with its count as a number. It waits for the device if the count is
        there."""
        known = loss.labels is None or self.labels == 0  # filler samples do not count
        labels = self.labels if known else scalar(loss.labels, "the count that loss() returned")
        return Loss(loss.mean, labels)


class Runner:
    """Builds the model, feeds it microbatches and evaluates it. Replica adds training."""

    foresight = Foresight()
    before_evaluation: Callable[[], None] = staticmethod(lambda: None)

    def __init__(
        self,
        script: Script,
        loader: Loader | None,
        settings: Settings,
        task: abi.Task,
        plan: Plan | None,
    ) -> None:
        self.script = script
        self.loader = loader
        self.settings, self.plan = settings, plan
        self.microbatch = task.microbatch
        self.precision = task.precision.decode()
        # Replica sets this after each training pass of a model for which seeding the GPU is slow.
        self.keeps_gpu_seed = False
        self.device = select_device(task.gpu, task.threads, settings.reproducible)
        seed_all(task.seed, self.device)
        self.model = build(script)
        self.always_evaluating = (
            dict(frozen_in_evaluation(self.model)) if self.model.training else {}
        )
        if names := listing(self.always_evaluating):
            note(f"keeping {names} in evaluation mode: model() returned it frozen and in that mode")
        if settings.names_precision:
            flags.apply_precision(self.precision)
        self.uploader: Uploader | None = None
        self.streams: dict[int, torch.cuda.Stream] = {}
        if self.device.type == "cuda":
            self.uploader = Uploader(self.device)
            self.tuning = flags.Tuning(settings.tune)
            if loader:
                loader.buffers = self.uploader.buffers
        self._load_weights()
        self.model.to(self.device).eval()
        self.objective = Objective(script, self.model, settings)
        self.predicts = task.example_count == 0 and not settings.training
        self.evaluates = not self.predicts and (settings.evaluates or not settings.training)
        self.evaluation = Metrics(self)
        self.stream: int | None = None  # the CUDA stream of the last evaluation pass
        self.evaluates_gradients = False
        self.metrics: list[str] = []  # the sums that the trainer adds up
        self.class_axis = 1
        self.counts = False  # whether the loss reports a number of labels
        self.scalars: dict[int, torch.Tensor] = {}

    def _load_weights(self) -> None:
        """Loads the initial weights, calls Lightning's start hooks, and loads the trained
        weights."""
        settings, model = self.settings, self.model
        # Checkpoints leave out frozen parameters, so a trained model may need its initial weights.
        trained = settings.weights or self.script.record
        if settings.init_weights and (not trained or os.path.exists(settings.init_weights)):
            weights.load(model, settings.init_weights, settings.init_mismatch, settings.init_prefix)
        if self.script.hooks.has(*START):
            self._call_start_hooks()
        if settings.weights:
            prefix = "" if settings.init_weights else settings.init_prefix
            weights.load(model, settings.weights, prefix=prefix)

    @property
    def global_batch(self) -> int:
        """The samples per training step. With a batch sampler, this is the size of its usual
        batch."""
        of_sampler = self.loader.global_batch() if self.loader else 0
        return of_sampler or (self.plan.global_batch if self.plan else 0)

    def training_share(self) -> int:
        """Returns a microbatch's share of the training loader's batches, if evaluation reads that
        loader's data and would otherwise form larger batches. If not, it returns 0."""
        if not (self.loader and self.plan and self.loader.datasets.evaluates_training):
            return 0
        share = -(-self.loader.global_batch() // self.plan.microbatches)
        return share if share < self.microbatch else 0

    @property
    def evaluation_microbatch(self) -> int:
        """The samples per evaluation pass: the batch size of a Lightning loader, or else the
        microbatch."""
        sets = self.evaluation.sets()
        of_set = sets[self.script.task.evaluation_set]["microbatch"] if sets else 0
        return of_set or self.microbatch

    def _call_start_hooks(self) -> None:
        """Calls Lightning's start hooks. They run before the trained weights are loaded, so that
        every start repeats the first one."""
        hooks, loader = self.script.hooks, self.loader
        self.model.to(self.device)
        training = {
            name: each for name, each in self.model.named_modules() if name and each.training
        }
        for name in filter(hooks.has, START):
            # `used` is keyed by `training`. A hook's edits of that dataset must reach the workers.
            follows = loader and True in loader.datasets.used
            data = (
                loader.following_edits(f"{name}()", 0, self.model, False)
                if loader and follows
                else None
            )
            before = hooks.adapter.trainer.signature()
            with data or contextlib.nullcontext(), self.script.setting_up():
                with contextlib.nullcontext() if self.settings.training else hooks.silenced():
                    hooks.call(name)
            if before != hooks.adapter.trainer.signature():
                raise hooks.rejection(
                    f"{name}() changes the optimizer or a scheduler, which do not exist yet"
                )
        self.always_evaluating |= {
            name: each for name, each in training.items() if not each.training
        }

    def describe(self, task: abi.Task, known: dict[str, Any] | None = None) -> abi.Spec:
        """Returns the model's metrics and output shape for the trainer.

        It runs a trial evaluation, unless `known` is an earlier evaluation_plan() of the same file,
        data and settings.
        """
        if known is not None:
            self.metrics = known["metrics"]
            self.counts = known["counts"]
            self.evaluates_gradients = known["gradients"]
            self.output_shape, self.class_axis = known["output_shape"], known["class_axis"]
            self.objective.detectors = (
                list(filter(is_detector, self.model.modules())) if known["detectors"] else []
            )
            self.evaluation.follow(known["evaluation"])
        else:
            if self.evaluates:
                self._trial_evaluation(task)
            self.output_shape = self._output_shape()
        self.objective.default.output = self.objective.default.rows = None
        spec = abi.Spec(
            type(original_module(self.model)).__name__.encode(), counts_labels=self.counts
        )
        spec.metrics, spec.metric_count = c_array(
            ctypes.c_char_p, [name.encode() for name in self.metrics]
        )
        spec.output_shape, spec.output_ndim = c_array(ctypes.c_int64, self.output_shape)
        return spec

    def evaluation_plan(self) -> dict[str, Any]:
        """Returns what describe() has just learned from its passes, as JSON."""
        return {
            "metrics": list(self.metrics),
            "counts": self.counts,
            "gradients": self.evaluates_gradients,
            "detectors": bool(self.objective.detectors),
            "output_shape": self.output_shape,
            "class_axis": self.class_axis,
            "evaluation": copy.deepcopy(self.evaluation.plan()),
        }

    def result_names(self) -> list[str] | None:
        """Returns the names of an evaluation's results, or None if the trial pass may not have
        shown all."""
        plan = self.evaluation
        several = self.loader and len(self.loader.datasets.sets) > 1
        doubtful = any(each["level"] == "skipped" and "raised" in each["text"] for each in findings)
        has_builtin = plan.builtin or self.objective.builtin_metrics
        if has_builtin or several or doubtful or not self.evaluates:
            return None
        return list(dict.fromkeys(["loss", *self.metrics, *plan.names]))

    def _output_shape(self) -> list[int]:
        """Returns the output's shape if the trainer reads it or counts HDF5 labels, or else an
        empty list."""
        hdf5 = self.settings.hdf5
        if not hdf5 or not (self.predicts or self.objective.builtin_metrics):
            return []
        shape = [self.microbatch, *hdf5["target"]]
        if hdf5["classes"]:
            self.class_axis = len(shape) if hdf5["tokens"] else 1
            classes = (
                self.objective.default.output.shape[self.class_axis]
                if self.evaluates
                else hdf5["classes"]
            )
            shape.insert(self.class_axis, classes)
        return shape

    def _trial_evaluation(self, task: abi.Task) -> None:
        """Evaluates one microbatch to learn the metrics. After an error it tries again with
        autograd, for a physics-informed network, or in training mode, for a detector."""

        def attempt() -> Example:
            self.evaluation.begin()
            if example := self.spread_example:
                batch = self._prepare(copy.deepcopy(example.batch))
            else:
                batch, rows = self._first_example(task)
                example = Example(None, rows, None, 0)
            with self.evaluating(0):
                loss, sums = self.evaluation.evaluate(batch, example.rows, trial=True)
            self.counts = loss.labels is not None or self.objective.may_skip
            self.metrics = list(self.evaluation.share.sums or sums)
            return example

        try:
            example = attempt()
        except Exception as error:
            self.evaluates_gradients = needs_autograd(error)
            if not self.evaluates_gradients:
                self.objective.detectors = list(filter(is_detector, self.model.modules()))
                if not self.objective.detectors:
                    raise
            example = attempt()
        self.evaluation.finish_trial(example)

    @functools.cached_property
    def spread_example(self) -> Example | None:
        """A microbatch from all over the evaluation split, or None if it cannot be formed.

        That split may be sorted by class, and have other fields or labels than the training split.
        """
        if self.loader is None:
            return None

        def collated(rows: Iterable[int]) -> Any:
            with self.script.setting_up():
                return collate(self.script, [copy.deepcopy(samples[row]) for row in rows])

        with swallowed():
            # Collating fails if only neighbouring samples have the same shape. A real error recurs
            # when the trainer reads the samples.
            samples = self.loader.datasets.spread(False, self.evaluation_microbatch)
            batch = copy.deepcopy(collated(range(len(samples))))
            size = len(self.loader.datasets.splits[False])
            return Example(batch, len(samples), lambda rows: self.upload(collated(rows)), size)
        return None

    def _first_example(self, task: abi.Task) -> tuple[Batch, int]:
        """Returns the first evaluation microbatch and its number of samples."""
        if self.loader is None:
            batch = self.example(task, 0)
            return batch, task.examples[0].contents.size if task.example_count else self.microbatch
        samples = min(self.evaluation_microbatch, len(self.loader.datasets.splits[False]))
        return self._prepare(self.loader.take(Request(False, 0, 0, tuple(range(samples))))), samples

    def example(self, task: abi.Task, i: int) -> Batch:
        if task.example_count > 0:
            return self.batch(task.examples[i].contents)
        hdf5 = self.settings.hdf5 or {}  # a forecast without data
        dtype = torch.int64 if hdf5["classes"] else torch.float32
        inputs = torch.zeros(self.microbatch, *hdf5["input"])
        return self._prepare((inputs, torch.zeros(self.microbatch, *hdf5["target"], dtype=dtype)))

    def batch(self, batch: abi.Batch) -> Batch:
        if self.loader is not None:
            request = request_of(batch)
            return self._prepare(self.loader.take(request), self.loader.size(request))
        # The HDF5 loader reuses its memory. A GPU copies straight from it; see on_stream().
        views = (batch.tensors[i].view() for i in range(batch.tensor_count))
        data, labels = self._prepare(tuple(views))
        dtypes = (each.dtype if each.is_floating_point() else torch.int64 for each in data)
        return Batch(
            tuple(each.to(dtype, copy=self.uploader is None) for each, dtype in zip(data, dtypes)),
            labels,
        )

    def _prepare(self, data: Any, size: int | None = None) -> Batch:
        labels = None if self.predicts else self.objective.inspect(data, size)
        return Batch(self.upload(data), labels)

    def upload(self, data: Any) -> Any:
        if self.uploader is None:
            return data
        self.tuning.observe(data)
        return self.uploader.upload(data)

    def seed(self, training: bool, position: int) -> None:
        if not training:
            # Evaluation seeds the GPU in any case, so the next training pass must seed it again. It
            # would otherwise draw the same random numbers after each evaluation.
            self.keeps_gpu_seed = False
        self.reseed("model", training, position)

    def reseed(self, *keys: int | str) -> None:
        seed = derive(self.script.task.seed, *keys)
        if self.keeps_gpu_seed:
            seed_host(seed)
        else:
            seed_all(seed, self.device)

    @contextlib.contextmanager
    def computing(self, gradients: bool) -> Iterator[None]:
        """Sets the gradient mode and autocast for one pass. Autocast caches weights, so it must not
        last longer."""
        dtype = AUTOCAST.get(self.precision)
        autocast = torch.autocast(self.device.type, dtype) if dtype else contextlib.nullcontext()
        with torch.set_grad_enabled(gradients), autocast:
            yield

    @contextlib.contextmanager
    def on_stream(self, stream: int | None) -> Iterator[None]:
        """Enqueues PyTorch's kernels on the trainer's compute stream."""
        if stream and stream not in self.streams:
            self.streams[stream] = torch.cuda.ExternalStream(stream, self.device)
        with (
            torch.cuda.stream(self.streams[stream]) if stream else contextlib.nullcontext(),
            torch.no_grad(),
        ):
            try:
                yield
            finally:
                if self.uploader is not None and self.loader is None:
                    # This waits only for the copy from the HDF5 loader, which began before the
                    # pass.
                    self.uploader.finish()

    def scalar_at(self, address: int) -> torch.Tensor:
        if address not in self.scalars:
            self.scalars[address] = abi.tensor_at(address, (), self.device)
        return self.scalars[address]

    def initialise(self, call: abi.Pass) -> None:
        self.empty_cache()

    def empty_cache(self) -> None:
        """Frees PyTorch's cached GPU memory, which neither the trainer nor its stream could
        reuse."""
        if self.uploader is not None:
            torch.cuda.synchronize()
            clear_cublas_workspaces()
            torch.cuda.empty_cache()

    @contextlib.contextmanager
    def evaluating(self, position: int) -> Iterator[None]:
        self.seed(training=False, position=position)
        with self.computing(self.evaluates_gradients or self.objective.needs_graph):
            yield

    def infer(self, function: Callable[[Any], Any], batch: Any, position: int) -> Any:
        """Returns function(batch) for a prediction.

        It uses autograd once the model has needed it, as a potential that returns forces does.
        """
        if not self.evaluates_gradients:
            try:
                self.seed(training=False, position=position)
                with self.computing(gradients=False):
                    return function(cloned(batch))
            except RuntimeError as error:
                if not needs_autograd(error):
                    raise
                self.evaluates_gradients = True
        self.seed(training=False, position=position)
        with self.computing(gradients=True):
            return moved(function(batch), copy=False)

    def own_prediction(self, batch: Any) -> Any:
        return self.script.task.given_to(self.script.module.predict, 2)(self.model, batch)

    def forward(self, call: abi.Pass) -> None:
        request = call.batch.contents
        batch = self.batch(request)
        if self.predicts:
            own = self.script.defines("predict")
            function = self.own_prediction if own else lambda data: apply(self.model, data[0])
            self.objective.default.output = self.infer(function, batch.data, request.position)
            return
        self.stream = call.stream
        self.script.task.evaluation_batch = request.position // self.evaluation_microbatch
        with self.evaluating(request.position):
            loss, sums = self.evaluation.evaluate(batch, request.size)
        self.report_loss(loss, call)
        for i, name in enumerate(self.metrics):
            call.metrics[2 * i], call.metrics[2 * i + 1] = sums.get(name, (0, 0))

    def report_loss(self, loss: Loss, call: abi.Pass) -> torch.Tensor:
        """Passes the loss and its count to the trainer, and returns the tensor to differentiate.

        The mean over no labels may be NaN, and is replaced by 0.
        """
        if loss.labels is not None:
            if not self.counts:
                raise LockstepError(
                    "loss() returned a count, but not for the first microbatch", "always return one"
                )
            call.count[0] = loss.labels
        mean = torch.zeros_like(loss.mean) if loss.labels == 0 else loss.mean
        self.scalar_at(call.loss).copy_(mean)
        return mean

    def backward(self, call: abi.Pass) -> None:
        raise LockstepError("this model was loaded for inference")

    def read(self, output_address: int | None, losses_address: int | None) -> None:
        """Copies the last output and the unreduced losses to the addresses that are given."""
        if losses_address:
            abi.tensor_at(losses_address, self.objective.default.rows.shape).copy_(
                self.objective.default.rows
            )
        if output_address:
            output = self.objective.default.output.detach()
            target = abi.tensor_at(output_address, self.output_shape)[: len(output)]
            if self.script.task.classes and output.ndim == target.ndim:
                # A padded vocabulary has more logits than classes.
                output = output.split(target.shape[self.class_axis], self.class_axis)[0]
            if output.squeeze().shape != target.squeeze().shape:
                shapes = f"shape {list(output.shape)}, but the dataset needs {list(target.shape)}"
                raise LockstepError(
                    f"the model's output has {shapes}", "define predict(model, batch) to convert it"
                )
            target.copy_(output.reshape(target.shape))

    def release(self) -> None:
        self.scalars.clear()
