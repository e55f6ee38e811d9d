"""Opens the training and the evaluation split, and reads microbatches of them.

Rank 0 examines the data and makes all choices. It passes them as *facts* to the other ranks and the
workers, and through the run directory to later commands.
"""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from ..._base.library import DATA, LockstepError
from ..._base.messages import as_error, listing, note, warn
from ..._base.nested import same
from ..recipe.script import Script
from ..seeds import derive
from .collation import OTHERS, collate_with, file_collate, mixes, only_blends
from .cursor import Cursor
from .evaluation_split import TRAINING_DATA, Choice, NoSuchSplit, choose, first_that_opens
from .samplers import Order
from .samples import arrays_in, class_names, content_digest, count_classes, digest
from .split import Split, evenly, whole
from .streams import Lanes, StreamRequest, defines_stream, stream_grid

# An evaluation stream without a length counts as endless if it has more samples than this.
LONGEST_STREAM = 100_000
ENDLESS_SAMPLES = 1024  # how many samples of an endless stream are evaluated by default

used_splits: weakref.WeakKeyDictionary[Script, dict[bool, Split]] = weakref.WeakKeyDictionary()


class Request(NamedTuple):
    """Everything that determines the samples of a microbatch."""

    training: bool
    position: int
    epoch: int
    indices: tuple[int, ...]
    evaluation_set: int = 0


@dataclass(frozen=True)
class DataSettings:
    """The settings for the data, as trainer/external/torch_data.cpp sends them."""

    workers: int
    ranks: int  # according to the launcher, which may know only a lower bound
    train_split: str
    eval_split: str  # empty: not set
    eval_samples: int  # the samples that eval.microbatches allows; 0: all
    batch: int  # batch.global or batch.per_rank
    balanced: bool
    wraps: bool  # data.tail
    steps: int  # train.steps
    evaluates_per_epoch: bool  # eval.every_epochs
    has_files: bool  # data.files


class Datasets:
    """The open splits. In its dicts, the key True is the training split, and False is the
    evaluation split. Streams look like map-style datasets."""

    def __init__(
        self, script: Script, settings: DataSettings, needs_training: bool, recorded: dict[str, Any]
    ) -> None:
        """Opens nothing. `recorded` are the facts of the run that is resumed or evaluated."""
        self.script = script
        self.settings = settings
        self.needs_training = needs_training
        self.recorded = recorded
        self.code = script.digest
        self.sharded = defines_stream(script)
        self.grid: tuple[int, ...] = tuple(recorded.get("grid") or (1, 1))
        self.opened: dict[str, Split | LockstepError | None] = {}
        self.used: dict[bool, Split] = {}
        self.sets: list[Split] = []  # the evaluation sets; used[False] is the current one
        self.evaluates_training = False
        self.order: Order | None = None  # only in the rank, not in its workers
        self.lanes: Lanes | None = None
        # A dataset is repeatable if reading the same position gives the same sample each time.
        self.repeatable = True

    @property
    def splits(self) -> dict[bool, Any]:
        return {training: split.dataset for training, split in self.used.items()}

    def _create(self, name: str, training: bool, guessed: bool = False) -> Split | None:
        """Calls dataset() or stream() for a split. Returns None if the file has no such split."""
        calls: list[tuple[Any, ...]] = [("dataset", name)] if self.script.defines("dataset") else []
        if self.sharded and training:
            calls = [("stream", name, 0, self.grid[0] * self.grid[1])]
        elif self.sharded:
            calls.append(("stream", name, 0, 1))
        for call in calls:
            try:
                if (split := Split(self.script, call, training, guessed)).dataset is not None:
                    return split
            except Exception as error:
                failure = as_error(error, DATA, f"{call[0]}('{name}') raised ")
                if isinstance(error, (FileNotFoundError, KeyError, ValueError, AssertionError)):
                    raise NoSuchSplit(failure.message, failure.hint, DATA) from None
                raise failure from None
        return None

    def open(self, name: str) -> Any:
        """Returns a new dataset for any split, or None if the file has no such split."""
        split = self._create(name, training=False)
        return None if split is None else split.dataset

    def _candidate(self, name: str) -> Split | None:
        """Opens a possible evaluation split once. Later calls give the same result or error."""
        if name not in self.opened:
            try:
                self.opened[name] = self._create(
                    name, training=False, guessed=name != self.settings.eval_split
                )
            except LockstepError as error:
                self.opened[name] = error
        if isinstance(result := self.opened[name], LockstepError):
            raise result
        return result

    def _open_training(self) -> None:
        """Opens the training split once.

        A trained model does not need it, but opening it may set globals such as a vocabulary.
        """
        if "" in self.opened:
            return
        self.opened[""] = None
        with (
            contextlib.nullcontext() if self.needs_training else contextlib.suppress(LockstepError)
        ):
            if (split := self._create(name := self.settings.train_split, training=True)) is None:
                message = f"{'stream' if self.sharded else 'dataset'}('{name}') returned None"
                raise LockstepError(message, "return a dataset, or set data.split", DATA)
            self.used[True] = split
            if split.streamed:
                split.dataset.size = split.dataset.length or ENDLESS_SAMPLES

    def _known_choice(self) -> Choice | None:
        """Returns the evaluation split that the config or the run's record names, or None if it has
        to be guessed."""
        if name := self.settings.eval_split:
            return Choice("" if name == "none" else name)
        if not self.recorded.get("guessed"):
            return None
        choice = Choice(*self.recorded["choice"])
        if (choice.flaw or not choice.name) and self.recorded["code"] != self.code:
            return None  # the new code may have a better split
        self._open_passed_over(choice)
        with contextlib.suppress(NoSuchSplit):
            if not choice.name or self._candidate(choice.name):
                return choice
        warn(f"the run was evaluated on the split '{choice.name}', which no longer exists")
        return None

    def _open_passed_over(self, choice: Choice) -> None:
        for name in choice.passed_over:
            with contextlib.suppress(LockstepError):
                self._candidate(name)

    def open_likely(self, ranks: int) -> None:
        """Opens the splits that will probably be used, without reading a sample."""
        if self.sharded and not self.recorded.get("grid"):
            self.grid = stream_grid(self.script, ranks, self.settings.workers)
        self._open_training()
        if (choice := self._known_choice()) is None:
            first_that_opens(self._candidate)
        elif choice.name:
            self._candidate(choice.name)

    def examine(self) -> dict[str, Any]:
        """On rank 0, chooses and inspects the splits, and returns the facts. Call it after
        open_likely()."""
        old_run = bool(self.script.record and not self.recorded)
        choice = self._known_choice() or choose(self._candidate, self.used.get(True), old_run)
        facts: dict[str, Any] = {
            "choice": choice,
            "guessed": not self.settings.eval_split,
            "code": self.code,
        }
        facts |= {"grid": self.grid if self.sharded else None, "own_seeds": [], "stream": None}
        self.follow(facts)
        if self.used[False].streamed:
            facts["stream"] = self._measure_stream(choice)
        for split in self.used.values():
            with contextlib.suppress(LockstepError):
                if split.derives_seeds():
                    facts["own_seeds"].append(split.name)
        knows_split = self.used[False].collate is not getattr(self.script.module, "collate", None)
        if (
            not knows_split
            and self.settings.eval_split != "none"
            and self.collate_satisfies(mixes, training=False)
        ):
            facts["mixing"] = (
                "undone" if self.collate_satisfies(only_blends, training=False) else "remains"
            )
        self.follow(facts)
        return facts

    def _measure_stream(self, choice: Choice) -> dict[str, Any]:
        """Returns how many samples of an evaluation stream are used, and whether it is cut off.

        Counting reads the samples, so a restart reuses the recorded result.
        """
        split = self.used[False]
        wanted = self.settings.eval_samples
        if self.settings.eval_split == "none":
            return {"samples": len(split.spread(self.settings.batch)), "cut": False}
        if split.dataset.length:
            return {"samples": split.dataset.length, "cut": False}
        held_out = choice.name and choice.flaw != TRAINING_DATA
        limit = max(wanted, LONGEST_STREAM if held_out and not wanted else ENDLESS_SAMPLES)
        key = [split.name, limit, wanted, self.code]
        earlier = self.recorded.get("stream")
        if self.needs_training and earlier and earlier.get("key") == key:
            return dict(earlier)
        with self.script.setting_up():
            counted = split.dataset.count(limit + 1)
        samples = counted if counted <= limit else wanted or ENDLESS_SAMPLES
        return {"samples": samples, "cut": counted > limit, "key": key}

    def follow(self, facts: dict[str, Any]) -> None:
        """Opens the splits that the facts name, unless they are open. Reads no sample."""
        self.grid = tuple(facts["grid"] or (1, 1))
        choice = Choice(*facts["choice"])
        self._open_training()
        self._open_passed_over(choice)
        if False not in self.used:
            self._open_evaluation(choice)
        if facts["stream"]:
            self.used[False].dataset.size = facts["stream"]["samples"]
        for split in self.sets:
            split.unmixes = facts.get("mixing") == "undone"
        for split in self.used.values():
            if split.name in facts["own_seeds"]:
                split.generators.enabled = False
        used_splits[self.script] = self.used
        self.script.loaders = {
            key: (each.name, each.loader, each.streamed) for key, each in self.used.items()
        }
        if self.needs_training and self.used[True].streamed:
            task = self.script.task
            key = digest([self.code, task.seed, repr(task.args), self.used[True].name, self.grid])
            self.lanes = Lanes(
                self.grid[0], self.grid[1], self._cursor_for, wraps=self.settings.wraps, key=key
            )

    def _open_evaluation(self, choice: Choice) -> None:
        """Opens the chosen split and its evaluation sets. If the choice has no name, the training
        split is evaluated."""
        if choice.name or True not in self.used:
            split = self._candidate(choice.name or self.settings.train_split)
        else:
            self.evaluates_training = True
            split = self.used[True].twin(own_reader=self.settings.eval_split != "none")
        if split is None:
            message = f"dataset('{choice.name or 'test'}') returned None"
            raise LockstepError(message, "check eval.split", DATA)
        self.used[False] = split
        self.sets = split.members()
        sizes = (getattr(each.loader, "batch_size", 0) or 0 for each in self.sets)
        self.script.evaluation_sets = dict(zip(split.sets or [""], sizes))

    def _cursor_for(self, index: int) -> Cursor:
        """Opens the training stream with this index, and returns its cursor."""
        first = self.used[True]
        try:
            split = (
                Split(self.script, (*first.call[:2], index, *first.call[3:]), True)
                if index
                else first
            )
        except Exception as error:
            raise as_error(error, DATA, f"{first.title} raised for index {index} ") from None
        if not split.streamed:
            raise LockstepError(
                f"{first.title} returned None for index {index}", "lower `streams`", DATA
            )
        cursor: Cursor = split.dataset.cursor
        if self.sharded:
            cursor.name = f"stream {index} of {first.call[3]}"
            cursor.hint_if_empty = "set `streams` in the file to at most the number of shards"
        return cursor

    def fill_task(self) -> str:
        """Reads a few samples, and stores their shapes and classes in the task.

        Returns a digest of the start of the sampler or stream, which must be equal on all ranks.
        """
        task = self.script.task
        split = self.used[True]
        if self.script.record.get("classes") != 0:
            # A run that began without classes continues without them, or model() could change.
            task.class_names = class_names(whole(split.dataset))
            task.classes = count_classes(whole(split.dataset))
        self.order = split.open_order(self.settings.wraps)
        indices = (
            self.order.first_indices()[:4] if self.order else range(min(4, len(split.dataset)))
        )
        samples = split.inspect(indices)
        self.repeatable = all(map(same, arrays_in(samples), arrays_in(split.inspect(indices))))
        if not self.repeatable:
            note(
                "resume will not be exact, and ranks and workers may draw the same numbers: the "
                f"dataset has state that Lockstep cannot reset; {split.generators.remedy()}"
            )
        self.script.bare_samples = hasattr(samples[0], "shape")
        parts = samples[0] if isinstance(samples[0], (tuple, list)) else samples[:1]
        task.input, task.target, *_ = [
            tuple(getattr(part, "shape", ())) for part in (*parts, None, None)
        ]
        if self.order:
            return content_digest(self.order.first_indices())
        return content_digest(samples) if split.streamed else ""

    def check_classes(self) -> None:
        """Raises if a split numbers its classes differently from the training data.

        ImageFolder numbers the directories that it finds, so a missing one shifts all later labels.
        """
        expected = self.script.record.get("class_names") or self.script.task.class_names
        for split in self.used.values():
            names = class_names(whole(split.dataset))
            if expected and names != expected[: len(names)]:
                message = (
                    f"{split.title} numbers its classes differently from the model's training data"
                )
                differing = sorted(set(names) ^ set(expected)) or names
                raise LockstepError(
                    f"{message}: {listing(differing)}", "give all splits the same classes", DATA
                )

    def spread(self, training: bool, count: int) -> list[Any]:
        """Returns up to `count` samples from all over the split, the same on all ranks.

        A sampler restricts them to those that it draws first. A stream gives its first samples.
        """
        split = self.used[training]
        if training and self.order:
            drawn = self.order.first_indices()
            return split.inspect([drawn[i] for i in evenly(len(drawn), count)])
        return split.inspect(
            split.spread(count if training else min(count, len(split.dataset))), training
        )

    def select_set(self, number: int) -> None:
        """Makes one of several evaluation sets the current one."""
        split = self.used[False] = self.sets[number]
        self.script.task.evaluation_set = number
        if split.streamed and split.dataset.size is None:
            with self.script.setting_up():
                split.dataset.size = split.dataset.count(LONGEST_STREAM)

    def collate_satisfies(self, test: Callable[[Any, list[Any]], bool], training: bool) -> bool:
        """Returns test(collate, samples) for some samples of a split, or False without
        collate()."""
        function = self.used[training].collate
        if function is None or not self.script.defines("collate"):
            return False
        with (
            contextlib.suppress(LockstepError),
            self.script.setting_up(),
            self.used[training].generators.preserved(),
        ):
            return test(function, self.spread(training, 2 * OTHERS + 1))
        return False

    def read(self, request: Request | StreamRequest) -> Any:
        """Reads and collates the samples of a microbatch."""
        if isinstance(request, StreamRequest):
            assert self.lanes
            samples = self.lanes.samples(request)
            split = self.used[True]
            split.generators.seed(derive(self.script.task.seed, "sample", True, request.position))
        else:
            training, position, epoch, indices, number = request
            split = self.used[True] if training else self.sets[number]
            samples = split.fetch(
                indices, training, position, epoch, collated=split.collate is not None
            )
        return collate_with(split.collate, samples)


def collate(script: Script, samples: list[Any], training: bool = False) -> Any:
    """Makes a batch as the training or the evaluation split does, even if no split is open."""
    split = used_splits.get(script, {}).get(training)
    return collate_with(
        split.collate if split else file_collate(script, "predict", training), samples
    )
