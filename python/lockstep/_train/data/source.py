"""The requests of trainer/external/torch_data.cpp: opens the model file's data, and describes its
splits."""

from __future__ import annotations

import functools
import json
from pathlib import Path
from typing import Any

from ..._base.generators import global_generators
from ..._base.library import DATA, LockstepError
from ..._base.messages import chosen, finding, note, recipe, warn
from ..._base.kept.code import write_json
from ..recipe.script import Script
from ..task import Plan
from .datamodule import define_dataset
from .datasets import LONGEST_STREAM, Datasets, DataSettings
from .evaluation_split import Choice
from .generators import preserving
from .hosts import Hosts
from .loader import Loader
from .samplers import defines_sampler
from .streams import defines_stream
from .workers import Supervisor

RECORD = "data.json"  # in the run directory: the facts of Datasets


class Data:
    """The model file's data in one rank. It opens the splits, and owns the loader and the
    workers."""

    def __init__(self, script: Script, purpose: str, **settings: Any) -> None:
        """Forks the workers before MPI starts. A single rank also opens the data; several ranks do
        so later, in turns."""
        self.script = script
        self.purpose = purpose
        self.settings = DataSettings(**settings)
        define_dataset(script, self.settings.has_files)
        self.defined = script.defines("dataset") or defines_stream(script)
        self.failure = LockstepError("the file defines no dataset()")
        self.facts: dict[str, Any] = {}
        self._loader: Loader | None = None
        self._supervisor: Supervisor | None = None
        self._pending = self.defined and purpose != "check"  # not opened yet
        if not self.defined:
            self._check_hooks_without_dataset()
        if not self._pending:
            return
        record = Path(script.run, RECORD)
        self.recorded: dict[str, Any] = (
            json.loads(record.read_text()) if script.record and record.exists() else {}
        )
        needs_training = purpose == "train" or not script.record
        self.datasets = Datasets(script, self.settings, needs_training, self.recorded)
        try:
            if self.settings.ranks == 1 or purpose == "infer":
                script.prepares_data = True
                self.datasets.open_likely(1)
                self._fork()
                self.open(facts=None, ranks=1, workers=True)
            else:
                self._fork()
        except BaseException as error:
            self.close()
            if not (isinstance(error, LockstepError) and purpose == "infer" and script.record):
                raise
            self.failure = error
            self._pending = False

    def _check_hooks_without_dataset(self) -> None:
        if self.script.defines("collate"):
            raise LockstepError(
                "the file defines collate() but no dataset()", "transform HDF5 batches in loss()"
            )
        if defines_sampler(self.script):
            warn(
                "sampler() has no effect without dataset(): the HDF5 loader visits each sample "
                "once per epoch"
            )
        if self.settings.workers:
            note(
                "model.torch.workers has no effect without dataset(): data.threads applies to the "
                "HDF5 loader"
            )

    def _fork(self) -> None:
        # Only a worker can stay in the run's working directory.
        if self.purpose != "infer" and (self.settings.workers or self.script.moved):
            self._supervisor = Supervisor(self.datasets, self.settings.workers or 1)

    def open(self, facts: dict[str, Any] | None, ranks: int, workers: bool) -> dict[str, Any]:
        """Opens the data in this process and, with `workers`, in the workers. Returns the facts.

        Rank 0 passes no `facts`, and finds them itself. Whatever is already open stays so.
        """
        supervisor = (
            self._supervisor
            if workers and self._supervisor and not self._supervisor.started
            else None
        )
        self.script.prepares_data |= not workers
        if self._pending and facts is None:
            self.datasets.open_likely(ranks)
        self.facts = self.facts or facts or self.datasets.examine()
        if supervisor:
            supervisor.start(self.facts)
        if self._pending:
            self._pending = False
            self.datasets.follow(self.facts)
            if self.datasets.needs_training:
                self._compare_start(self.datasets.fill_task())
            self.datasets.check_classes()
            self._loader = Loader(
                self.datasets, self._supervisor.workers if self._supervisor else []
            )
            self.hosts = Hosts(self.datasets, self.purpose == "train", self.facts)
            self._report()
        if supervisor:
            supervisor.wait()
        return self.facts

    def _compare_start(self, digest: str) -> None:
        """Compares how the sampler or stream begins with rank 0, and with the start of the run."""
        what = "the sampler" if self.datasets.order else self.datasets.used[True].title
        cause = (
            "make it independent of the rank, the process ID and the time, and seed generators in "
            "globals"
        )
        if self.facts.setdefault("start", digest) != digest:
            if not self.datasets.sharded:
                hint = f"{cause}: Lockstep shards it" + (
                    "; or define stream()" if self.datasets.lanes else ""
                )
                raise LockstepError(
                    f"{what} yields other samples on this rank than on rank 0", hint, DATA
                )
            self.datasets.repeatable = False
        if digest and self.recorded.get("start", digest) != digest:
            self.datasets.repeatable = False
            difference = f"{what} begins differently than it did before"
            warn(f"resume is not exact: {difference}; unless you have changed it, {cause}")

    def _report(self) -> None:
        """Logs which evaluation split is used, and what is unusual about the data."""
        title = self.datasets.used[False].title
        recipe["split"] = chosen(title) if self.facts["guessed"] else title
        if self.settings.eval_split == "none":
            recipe["split"] = "none"
        choice = Choice(*self.facts["choice"])
        if choice.flaw:
            finding("evaluation split", "warning", choice.remark)
        elif choice.remark:
            note(choice.remark)
        stream = self.facts["stream"]
        if stream and stream["cut"] and not self.settings.eval_samples:
            remedy = "give it a __len__, or set eval.microbatches"
            note(
                f"{title} seems endless, so its first {stream['samples']} samples are evaluated: "
                f"{remedy}"
            )
        explicit = "define it as collate(samples, training)"
        if self.facts.get("mixing") == "undone":
            finding(
                "collate",
                "corrected",
                f"collate() mixes samples, so each test sample is passed alone: {explicit}",
            )
        elif self.facts.get("mixing"):
            problem = "collate() mixes samples, and also builds the evaluation batches"
            finding("collate", "warning", f"{problem}: {explicit}")
        if self.purpose == "train":
            self._report_training_order()

    def _report_training_order(self) -> None:
        """Logs how a batch sampler or the streams determine the training batches."""
        datasets = self.datasets
        if datasets.order and datasets.order.batched:
            note(
                "each batch of the sampler is the global batch of one step; the batch settings "
                "only give the number of microbatches"
            )
        if datasets.sharded:
            lanes, turns = datasets.grid
            remedy = f"`streams = {lanes}, {turns}` repeats this order in a new run"
            note(f"training reads {lanes * turns} streams; {remedy}")
        elif datasets.lanes and max(self.settings.ranks, self.settings.workers) > 1:
            note(
                "one process of each rank reads the whole stream; to shard it, define "
                "stream(split, index, count)"
            )

    @property
    def loader(self) -> Loader | None:
        """The loader, or None if the file has no data or a trained model predicts without it."""
        if self._pending:  # a command in which one rank inspects the data needs no workers
            self.close()
            self.open(None, self.settings.ranks, workers=False)
        return self._loader

    def split(self, training: bool) -> dict[str, Any]:
        """Describes the training or the evaluation split to the trainer."""
        assert self.loader
        split = self.datasets.used[training]
        order = self.datasets.order if training else None
        streamed = training and split.streamed
        batched = bool(order and order.batched)
        return {
            "name": split.title,
            "samples": (order and order.length) or len(split.dataset),
            "prefetch": 2 * self._readers(training),
            "prefetches_steps": streamed,
            "own_order": streamed or bool(order),
            "own_epochs": training and (self._epoch_length() is None or batched),
            "own_batch": order.usual if order else 0,
            "own_batch_varies": bool(order and order.varies),
            "whole_batches_of": 0 if training else self._whole_batches_of(),
            "several": not training and len(self.datasets.sets) > 1,
        }

    def _readers(self, training: bool) -> int:
        """Returns how many workers can read the split in parallel. Each stream has one reader."""
        assert self._loader
        workers = len(self._loader.workers)
        if not self.datasets.used[training].streamed:
            return workers
        return min(workers, self.datasets.grid[1] if training else 1)

    def samples_in(self, step: int) -> int:
        """Returns the size of the batch that the batch sampler has formed for a finished step."""
        assert self.datasets.order
        return self.datasets.order.sizes.pop(step, 0)

    def samples_in_set(self) -> int:
        return len(self.datasets.used[False].dataset)

    def _count_epoch(self, batch: int) -> int | None:
        """Returns the steps after which a stream without a length starts again, or None if it is
        too long to count. It reads at most one batch more than the run needs."""
        datasets = self.datasets
        lanes, turns = datasets.grid
        block = -(-batch // lanes)
        needed = -(-self.settings.steps // turns) * block
        limit = min(needed or LONGEST_STREAM, LONGEST_STREAM)
        # Unless it is completed, a last partial batch adds no step.
        dropped = 0 if self.settings.wraps else block - 1
        with preserving(global_generators()), self.script.setting_up():
            length: int = (
                datasets.used[True].twin(own_reader=True).dataset.count(limit + dropped + 1)
            )
        if length > limit + dropped:
            self.script.task.stream_end_unseen = True
            return self.settings.steps if limit == needed else None
        return max(-(-length // block) if self.settings.wraps else length // block, 1) * turns

    def _epoch_length(self) -> int | None:
        """Returns the samples in an epoch, or the batches of a batch sampler. None means
        unknown."""
        datasets = self.datasets
        if datasets.order:
            return datasets.order.length
        if datasets.lanes:
            return None if datasets.sharded else datasets.splits[True].length
        return len(datasets.splits[True])

    def _whole_batches_of(self) -> int:
        """Returns the batch size to which the evaluation is rounded down, or 0 to evaluate all
        samples.

        If the training split is evaluated, its partial batch is dropped as in training, because
        loss() may not accept it.
        """
        order = self.datasets.order
        if Choice(*self.facts["choice"]).name or self.settings.wraps:
            return 0
        if order and order.batched and not getattr(order.cursor.iterable, "drop_last", False):
            return 0
        if self.purpose == "train":
            return self.settings.batch
        return int(self.recorded.get("whole_batches_of", self.settings.batch))

    def steps_per_epoch(self, microbatch: int, microbatches: int) -> int:
        """Returns the steps in an epoch, for steps of `microbatches` x `microbatch` samples."""
        assert self._loader
        batch = microbatch * microbatches
        self._loader.microbatches = microbatches
        self.facts["whole_batches_of"] = batch if self._whole_batches_of() else 0
        self._check_batch_of_streams(batch)
        length, order = self._epoch_length(), self.datasets.order
        if length is None:
            return self._steps_without_length(batch)
        if order and order.batched:
            return length or self.settings.steps
        return -(-length // batch) if self.settings.wraps else length // batch

    def _check_batch_of_streams(self, batch: int) -> None:
        """Raises if the global batch is too small for the streams, and warns if it overrides the
        batch size of a stream's DataLoader."""
        datasets = self.datasets
        if datasets.grid[0] > batch:
            message = (
                f"each step reads from {datasets.grid[0]} streams, but the global batch has only "
                f"{batch} samples"
            )
            raise LockstepError(message, "raise the batch size, or lower `streams` in a new run")
        own = datasets.used[True].loader if datasets.lanes else None
        if own is not None and own.batch_size != batch:
            problem = (
                f"the DataLoader's batch_size of {own.batch_size} is not used: the global batch "
                f"is {batch} samples"
            )
            warn(f"{problem}; for a stream, the setting batch.global determines it")

    def _steps_without_length(self, batch: int) -> int:
        """Returns the steps in an epoch of a sampler or stream that has no length.

        The whole run counts as one epoch, unless the settings need epochs and the stream can be
        counted.
        """
        datasets = self.datasets
        if datasets.lanes:
            needs_epochs = self.settings.evaluates_per_epoch or not self.settings.steps
            steps = self._count_epoch(batch) if needs_epochs else None
            if steps:
                if self.script.task.stream_end_unseen:
                    warn(
                        "eval.every_epochs evaluates only at the end, because the stream outlasts "
                        "the run: set eval.every_steps"
                    )
                return steps
            self.script.task.count_epoch = functools.partial(self._count_epoch, batch)
            note("the stream has no length, so the log shows the whole run as one epoch")
        if self.settings.evaluates_per_epoch:
            warn(
                "eval.every_epochs evaluates only at the end, because epochs have no known "
                "length: set eval.every_steps"
            )
        if not self.settings.steps:
            what = "the sampler" if datasets.order else datasets.used[True].title
            hint = "set train.steps, and train.epochs to 0"
            if not datasets.sharded:
                hint += "; or give it a __len__"
            raise LockstepError(f"{what} has no length, so train.epochs cannot be counted", hint)
        return self.settings.steps

    def set_plan(self, plan: Plan) -> None:
        """Tells the loader how a step is divided. It is called before the first microbatch is
        read."""
        if self._loader:
            self._loader.microbatches = plan.microbatches
            self._loader.own_microbatches = (
                plan.microbatches if self.settings.balanced else plan.count
            )

    def seek(self, step: int) -> None:
        """Prepares the data for training from this step on, and logs how a resume reaches it."""
        assert self._loader
        datasets = self.datasets
        resumes = step > 0 and not self._loader.started
        self._loader.start()
        if resumes and self.script.run:
            self._loader.adopt(self._loader.edits.restore(self.script.run, step))
        if resumes and datasets.lanes:
            saves = (
                hasattr(datasets.splits[True].dataset, "load_state_dict")
                and not self.settings.wraps
            )
            start = "its last state_dict() that reproduces its samples, or else " if saves else ""
            note(
                f"resuming the data at step {step} by replaying each stream from {start}its "
                "beginning"
            )
        elif resumes and datasets.order and not datasets.order.stateless:
            note(f"resuming the sampler at step {step} by replaying it from its beginning")

    def start(self, run: str, rank: int) -> None:
        """Records the facts in the run directory. All ranks call it once that directory exists."""
        if self._loader:
            self._loader.run = str(Path(run).absolute())
            self._loader.keeps_edits = rank == 0
            if rank == 0:
                write_json(Path(run, RECORD), self.facts, indent=2)

    def close(self) -> None:
        if self._loader:
            self._loader.results.clear()
        if supervisor := self._supervisor:
            self._supervisor = None
            supervisor.close()
