"""Runs the `lockstep` command in this process, and serves its requests
(job/frontend/python.h)."""

from __future__ import annotations

import contextlib
import ctypes
import io
import json
import math
import operator
import os
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch

from .._base import abi, batch_norm, exhaustion
from .._base.job import begin
from .._base.library import CONFIG, LockstepError, library
from .._base.messages import as_error, findings, note, notes, recipe, with_status
from . import export, flags, own_optimizer, pass_collectives
from .checks.outputs import Outputs
from .checks.recorder import Recorder
from .command_job import CommandJob
from .data.loader import Loader, request_of
from .data.source import Data
from .hook_runner import HookRunner
from .predict import Predictor
from .recipe import optimizers
from .._base.kept.code import write_json
from .recipe.lightning_hooks import EPOCH
from .recipe.script import Script, pack_code
from .recipe.trials import Trials
from .replica import Replica
from .runner import Runner
from .sampling import Sampling
from .settings import Settings
from .task import Arguments, Plan, Task


class Frontend:
    """Its public methods are the requests, and so are those of its attributes, such as
    "data.split"."""

    script: Script
    runner: Runner

    def __init__(self) -> None:
        self.data: Data | None = None
        self.plan: Plan | None = None
        self.optimizer: own_optimizer.OwnOptimizer | None = None
        self.hooks: HookRunner | None = None
        self.failure: LockstepError | None = None
        self.opened = ""
        self.sampling = Sampling()
        # The outputs are recorded only in the evaluations with which `lockstep check` tests an
        # export.
        self.outputs: Outputs | None = None
        self.replies: dict[int, bytes] = {}  # per thread, because other threads save checkpoints

    @property
    def loader(self) -> Loader | None:
        return self.data.loader if self.data else None

    def open(
        self,
        file: str,
        args: dict[str, Any],
        seed: int,
        purpose: str,
        run: str,
        run_copy: bool,
        compressor: str,
        data: dict[str, Any],
    ) -> None:
        """Imports the file and prepares its data, before MPI starts.

        Later requests raise its errors, when the ranks can agree on them.
        """
        if purpose == "check" and file == self.opened:
            if compressor and not self.failure:  # another one of a sweep
                self.script.load_compressor(compressor)
            return
        self.opened = file
        self.failure = None
        torch.set_num_threads(1)  # as in the workers
        flags.watch_benchmark()
        begin(CommandJob())  # the user's file may call rank() when it is imported
        batch_norm.install()
        try:
            self.script = Script(file, Task(Arguments.from_paths(args), seed), run, run_copy)
            if compressor and purpose in ("train", "check"):
                self.script.load_compressor(compressor)
            if purpose != "train" and self.script.record:
                self.script.restore_task()
            self.data = Data(self.script, purpose, **data)
        except BaseException as error:
            self.failure = as_error(error, CONFIG, f"importing '{file}' raised ")

    def select_set(self, number: int) -> None:
        if self.loader:
            self.loader.select_set(number)

    def has_dataset(self) -> bool:
        return bool(self.data and self.data.defined)

    def set_plan(self, **plan: Any) -> None:
        assert self.data
        self.plan = Plan(**plan)
        self.script.task.steps = self.plan.steps
        self.script.task.epoch_steps = self.plan.steps_per_epoch
        self.data.set_plan(self.plan)

    def make_optimizer(self, named: bool, **settings: Any) -> dict[str, bool] | None:
        """Creates the model file's optimizer if it is used, and the runner of Lightning's hooks.

        Returns the optimizer's properties, or None if one of Lockstep's optimizers trains.
        """
        assert self.plan and isinstance(self.runner, Replica)
        if optimizers.is_selected(self.script, named, self.plan.saved_optimizer):
            self.optimizer = own_optimizer.OwnOptimizer(self.runner, **settings)
        self.hooks = HookRunner(self.runner, self.optimizer) if self.script.hooks.adapter else None
        if self.optimizer:
            return {
                "second_moment": any("betas" in each for each in self.optimizer.schedule.groups)
            }
        return None

    def acts_between_epochs(self) -> bool:
        """Returns whether a hook of a LightningModule runs at the start or the end of an epoch."""
        return self.script.hooks.has(*EPOCH)

    def discarded_gradients(self) -> bool:
        """Returns whether a hook has dropped the gradients of the last step that had NaN or Inf."""
        return bool(self.optimizer and self.optimizer.discarded)

    def finish(self, step: int, values: list[tuple[str, float | None]]) -> None:
        """Calls Lightning's hooks for the end of training. `values` are the last evaluation's
        results."""
        if self.hooks:
            self.hooks.finish(step, values)

    def apply_evaluation_mode(self, address: int, size: int) -> None:
        optimizers.apply_evaluation_mode(self.script, self.runner.model, address, size)

    def evaluated(self, step: int, values: list[tuple[str, float | None]]) -> None:
        """Passes the results of an evaluation to the hooks and to the schedulers."""
        if self.hooks:
            self.hooks.evaluated(step, values)
        if self.optimizer:  # JSON has null in place of NaN
            self.optimizer.evaluation = (
                step,
                {name: math.nan if value is None else value for name, value in values},
            )

    def recipe(self) -> dict[str, str]:
        return recipe

    def configure(self, args: dict[str, Any], **settings: Any) -> None:
        self.settings = Settings(**settings)
        task = self.script.task
        task.args = Arguments.from_paths(args)
        if self.settings.weights:
            Trials(self.script).restore_progress(self.settings.weights)
        if hdf5 := self.settings.hdf5:
            task.input = tuple(hdf5["input"])
            task.target = tuple(hdf5["target"])
            task.classes = hdf5["classes"]

    def keep_copy(self, run: str) -> None:
        """Stores the code, the results of the trial passes and the findings in the run
        directory."""
        assert isinstance(self.runner, Replica)
        self.script.keep_copy(run)
        self.runner.preparation.trials.save(run)
        write_json(Path(run, "checks.json"), {"findings": findings}, indent=2)
        note(f"PyTorch {torch.__version__} in {sys.executable}")

    def pack_code(self) -> dict[str, Any]:
        return pack_code()

    def take_notes(self) -> list[str]:
        taken = list(notes)
        notes.clear()
        return taken

    def profile(self) -> dict[str, Any]:
        assert isinstance(self.runner, Replica)
        return self.runner.profile

    def predict(self, inputs: list[str], output: str) -> dict[str, Any]:
        assert self.data
        self.predictor = Predictor(
            self.runner, self.loader.datasets if self.loader else self.data.failure, inputs
        )
        return self.predictor.begin(output)

    def next_prediction(self) -> dict[str, Any]:
        return self.predictor.next_row()

    def export(self, path: str, kind: str, facts: dict[str, str]) -> int | list[dict[str, Any]]:
        if kind != "hdf5":
            return export.write(self.script, self.runner.model, Path(path), kind, facts)
        # The tensors must stay alive, because the library reads them after this call.
        self.exported = export.as_floats(self.runner.model).items()
        return [
            {"name": name, "shape": list(each.shape), "address": each.data_ptr()}
            for name, each in self.exported
        ]

    def _call(self, method: bytes, arguments: bytes, reply: Any) -> None:
        """Runs a request whose arguments are JSON, and points `reply` at its result as JSON."""
        if self.failure and method not in (b"open", b"pack_code"):
            raise self.failure
        # Rank 0 calls metrics() again for the whole split.
        with (
            pass_collectives.alone()
            if method == b"runner.evaluation.finish"
            else contextlib.nullcontext()
        ):
            result = operator.attrgetter(method.decode())(self)(**json.loads(arguments) or {})
        reply[0] = self.replies[threading.get_ident()] = json.dumps(result).encode()

    def _describe(self, _: int, task: Any, spec: Any) -> None:
        kind = Replica if self.settings.training else Runner
        with pass_collectives.describing(self.settings, self.plan):
            self.runner = kind(self.script, self.loader, self.settings, task.contents, self.plan)
            spec[0] = self.spec = self.runner.describe(task.contents)
        if (
            os.environ.get("LOCKSTEP_CHECK_DIRECTORY")
            and self.settings.weights
            and self.runner.evaluates
        ):
            self.outputs = Outputs(self.runner.model)

    def _on_pass(self, method: str) -> Any:
        """Returns a C callback that calls this method of the runner, on the trainer's stream."""

        def callback(_: int, call: Any) -> None:
            if self.plan:
                self.script.task.step = call.contents.step
            if method == "forward":
                exhaustion.between_steps(call.contents.step)
            if isinstance(self.runner, Replica):
                self.sampling.before_pass(self.runner, method, call.contents)
            with (
                pass_collectives.callback(call.contents),
                self.runner.on_stream(call.contents.stream),
            ):
                getattr(self.runner, method)(call.contents)

        return abi.OnPass(with_status(callback))

    def _on_batch(self, method: Callable[..., None]) -> Any:
        """Returns a C callback that calls this method of the loader.

        The trainer ignores its errors, which recur when the model takes the batch.
        """
        return abi.OnBatch(
            with_status(lambda _, batch: method(self.loader, request_of(batch.contents)))
        )

    def _callbacks(self, program: bytes) -> abi.Frontend:
        model = abi.Model(
            struct_size=ctypes.sizeof(abi.Model),
            describe=abi.Describe(with_status(self._describe)),
            initialise=self._on_pass("initialise"),
            forward=self._on_pass("forward"),
            backward=self._on_pass("backward"),
            read=abi.Read(with_status(lambda _, output, losses: self.runner.read(output, losses))),
            release=abi.Release(lambda _: self.runner.release()),
        )
        prefetch, wait = map(self._on_batch, (Loader.prefetch, Loader.wait))
        data = abi.Data(struct_size=ctypes.sizeof(abi.Data), prefetch=prefetch, wait=wait)
        return abi.Frontend(
            program, abi.Call(with_status(self._call)), ctypes.pointer(model), ctypes.pointer(data)
        )


def run_command(arguments: list[str]) -> int:
    """Runs the `lockstep` command and returns its exit code. `arguments` start with the
    executable."""
    if isinstance(sys.stdout, io.TextIOWrapper):
        # An aborted job does not flush Python's buffers.
        sys.stdout.reconfigure(line_buffering=True)
    argv = (ctypes.c_char_p * (len(arguments) + 1))(*map(os.fsencode, arguments))
    frontend, recorder = Frontend(), Recorder.if_requested()
    callbacks = frontend._callbacks(program=os.fsencode(arguments[0]))
    try:
        return int(library().lockstep_private_main(len(arguments), argv, ctypes.byref(callbacks)))
    finally:
        frontend.sampling.stop()
        if recorder:
            recorder.patches.close()
        if frontend.outputs and frontend.script.run:
            frontend.outputs.save(frontend.script.run)
        if frontend.data:
            frontend.data.close()
