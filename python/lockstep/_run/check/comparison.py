"""Compares a restart with the launch that was stopped and with two uninterrupted ones, and names
what differs.

A value is reproducible if both uninterrupted launches agree on it. The restart is compared with
reproducible values. For the others, it is compared only with the state of the stopped launch, which
it should have loaded.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from .journal import Record
from .state import Part, combined
from .trial import Launch

# A relative difference in the squared norm of the gradients up to this size counts as rounding.
ROUNDING = 1e-5

RATE = (
    "restore the scheduler or the step counter; create a scheduler before loading the state, "
    "and do not step it again afterwards"
)
# Each part of the state has its key in a step's record, a topic and a remedy. They are reported in
# this order.
PARTS = (
    ("weights", "weights", "save model.state_dict(), and load it before training continues"),
    (
        "optimizer",
        "optimizer state",
        "save optimizer.state_dict(), and restore it with load_state_dict()",
    ),
    (
        "scheduler",
        "scheduler",
        "save scheduler.state_dict() after scheduler.step(), and load it with the optimizer's",
    ),
    ("rate", "learning rate", RATE),
    ("scaler", "gradient scaler", "save scaler.state_dict() after scaler.update(), and restore it"),
    (
        "copies",
        "weights outside the optimizer",
        "also save and load moving averages and other copies of the model",
    ),
)
OWN_COPIES = (
    "this is harmless if only rank 0's are used; otherwise create moving averages and other copies "
    "after DistributedDataParallel has made the ranks' weights equal, or save them on every rank"
)
SHARDED = (
    "let every rank save and load its shard, for example with torch.distributed.checkpoint; if "
    "nothing is sharded, the replicas have diverged, as they do when a parameter is unfrozen "
    "after DDP has wrapped the model"
)
DATA = (
    "save the epoch and the position in it, call sampler.set_epoch(), and skip the finished "
    "batches; or use torchdata's StatefulDataLoader"
)
RANDOM = (
    "save the state of each generator on every rank, as with torch.get_rng_state(), and restore it"
)
RANDOM_LATER = (
    "restore each rank's own state, and do so last: creating a model or a DataLoader iterator "
    "draws random numbers"
)
OTHER = (
    "save all else that a step depends on: counters, attributes of modules, own generators and "
    "loss weights"
)


class Difference(NamedTuple):
    """One line of the report."""

    topic: str
    text: str
    hint: str
    level: str = "FAILED"


def record_of(launch: Launch, rank: int, step: int) -> Record:
    """Returns a rank's record of a step, counted from 1, or an empty record if there is no such
    step."""
    steps = launch.journals[rank].steps
    return steps[step - 1] if 0 < step <= len(steps) else {}


def _batches(record: Record, count: int) -> list[str]:
    """Returns the digests of the batches of a step's last `count` forward passes.

    Earlier passes are left out, because a launch may begin with passes that belong to no step.
    """
    return [each["batch"] for each in record["passes"][-count:]] if count else []


def _start(record: Record, count: int) -> Record:
    """Returns the random state and the buffers at the start of a step's last `count` forward
    passes.

    If the step has no such passes, the result has no buffers, and the random state before the
    update.
    """
    if 0 < count <= len(record["passes"]):
        return dict(record["passes"][-count])
    return {"buffers": {}, **record}


def _describe(actual: Part, expected: Part) -> str:
    """Returns a clause that names one differing value, a number if possible, and counts the
    others."""
    names = [name for name in expected if actual.get(name) != expected[name]]
    name = next((each for each in names if isinstance(actual.get(each), float)), names[0])
    more = f", and {len(names) - 1} other value(s) differ" if len(names) > 1 else ""
    if name not in actual:
        return f"{name} is missing{more}"
    if isinstance(actual[name], float) and isinstance(expected[name], float):
        return f"{name} is {actual[name]:.9g} instead of {expected[name]:.9g}{more}"
    return f"{name} differs{more}"


def _agrees(actual: Part, expected: Part) -> bool:
    """Returns whether `actual` has all values of `expected`.

    Numbers may differ by rounding, because a scheduler can compute its value in two ways.
    """

    def same(one: object, other: object) -> bool:
        if isinstance(one, float) and isinstance(other, float):
            return math.isclose(one, other)
        return one == other

    return all(same(actual.get(name), value) for name, value in expected.items())


def _on_other_rank(key: str, topic: str, text: str, rank: int, is_replica: bool) -> Difference:
    """Returns the Difference for a part of the state that is right on rank 0, but wrong on `rank`.

    `is_replica` says that both ranks should have the same values. `text` describes the wrong value.
    """
    if key in ("weights", "optimizer") and not is_replica:
        text = f"only rank 0 gets its shard of the {topic} back; on rank {rank}, {text}"
        return Difference("sharded state", text, SHARDED)
    if key == "copies" and not is_replica:
        text = f"those of rank {rank} differ from rank 0's before the stop, and are not restored"
        return Difference(topic, text, OWN_COPIES, "warning")
    hint = "rank 0 is right; load the checkpoint on every rank"
    return Difference(topic, f"on rank {rank}, {text}", hint)


def is_sharded(launch: Launch) -> bool:
    """Returns whether the ranks hold different weights or optimizer state."""
    first, *others = (record_of(launch, rank, launch.steps) for rank in range(len(launch.journals)))
    return any(
        each.get(key) != first.get(key) for each in others for key in ("weights", "optimizer")
    )


def resumed_step(stopped: Launch, restart: Launch) -> int | None:
    """Returns the step of the stopped launch after which rank 0 had the weights that the restart
    has loaded.

    The result is 0 for the initial weights, and None if no step had these weights.
    """
    journal = stopped.journals[0]
    loaded = restart.journals[0].steps[0]
    states = [*journal.steps, journal.events.get("at_exit", {})]
    steps = {step for step, each in enumerate(states) if each.get("weights") == loaded["weights"]}
    result = combined(sorted(loaded["weights"].items()))
    steps.update(step for step, each in enumerate(journal.steps, 1) if each["result"] == result)
    # Several steps match if the learning rate is 0. A step with a checkpoint is then the likeliest.
    saved = steps & {each.step for each in stopped.saves}
    return max(saved) if saved else min(steps, default=None)


def first_irreproducible(one: Launch, other: Launch) -> str:
    """Returns what differs first between two launches, such as "the batch of step 3", or an empty
    string."""
    aspects: dict[str, Callable[[Record], object]] = {
        "the weights before": lambda record: record["weights"],
        "the batch of": lambda record: _batches(record, len(record["passes"])),
        "the result of": lambda record: record["result"],
    }
    for step in range(1, min(one.steps, other.steps) + 1):
        for name, aspect in aspects.items():
            ranks = range(len(one.journals))
            if any(
                aspect(record_of(one, rank, step)) != aspect(record_of(other, rank, step))
                for rank in ranks
            ):
                return f"{name} step {step}"
    return ""


def unseeded_generators(one: Launch, other: Launch) -> list[str]:
    """Returns the global generators that the script draws from, but does not seed.

    Such a generator already differs between two launches in their first step.
    """
    first, last, again = record_of(one, 0, 1), record_of(one, 0, one.steps), record_of(other, 0, 1)
    return [
        name
        for name, state in first.get("random", {}).items()
        if state != again.get("random", {}).get(name) and state != last["random_after"].get(name)
    ]


class Comparison:
    """Finds the first differences between a restart and the two uninterrupted launches, `straight`.

    `resumed` is the step of the checkpoint. Steps are numbered as in the uninterrupted launches, so
    the restart begins with step `resumed` + 1.
    """

    def __init__(
        self, stopped: Launch, restart: Launch, straight: list[Launch], resumed: int
    ) -> None:
        self.stopped = stopped
        self.restart = restart
        self.straight = straight
        self.resumed = resumed
        self.ranks = range(len(restart.journals))
        self.last = min(resumed + restart.steps, *(each.steps for each in straight))
        self.rounding_at = 0  # the first step that differs only by rounding, or 0

    def differences(self) -> list[Difference]:
        """Returns the differences in the first step that has any, with the likeliest cause
        first."""
        for step in range(self.resumed + 1, max(self.last, self.resumed + 1) + 1):
            found = [*self._state(step), *self._inputs(step)] or [*self._result(step)]
            if found or self.rounding_at:
                return found
        return []

    def _actual(self, rank: int, step: int) -> Record:
        return record_of(self.restart, rank, step - self.resumed)

    def _reproducible(self, rank: int, step: int, aspect: Callable[[Record], Any]) -> Any:
        """Returns `aspect` of a step's record if both uninterrupted launches agree on it, or else
        None."""
        one, other = (record_of(each, rank, step) for each in self.straight)
        return aspect(one) if one and other and aspect(one) == aspect(other) else None

    def _expected(self, key: str, rank: int, step: int) -> list[Part]:
        """Returns the acceptable values of one part of the state before a step, or none if it is
        unknown.

        If the uninterrupted launches give no reproducible value, only the first step of the restart
        can be compared, with the state that the stopped launch had after its checkpoint.
        """
        straight = self._reproducible(rank, step, lambda record: record[key])
        before = self._reproducible(rank, self.resumed, lambda record: record[key])
        stopped = record_of(self.stopped, rank, self.resumed).get(key)
        if straight is not None and (self.resumed == 0 or before == stopped):
            return [straight]
        if step > self.resumed + 1:
            return []
        if own := record_of(self.stopped, rank, step):
            return [own[key]]
        events = self.stopped.journals[rank].events
        if key == "rate" or ("at_exit" not in events and key not in ("weights", "optimizer")):
            return []  # the script may change this part after the probe's last snapshot
        return [events[name][key] for name in ("at_exit", "after_last_step") if name in events]

    def _changing(self, part: Part, rank: int) -> Part:
        """Returns the entries of the part "copies" that have changed since step 1."""
        initial = record_of(self.stopped, rank, 1)["copies"]
        return {name: value for name, value in part.items() if initial.get(name, value) != value}

    def _state(self, step: int) -> Iterator[Difference]:
        """Yields a Difference for each part of the state that is wrong before a step."""
        has_wrong_scheduler = False
        for key, topic, hint in PARTS:
            difference = self._wrong_part(key, topic, hint, step)
            # A wrong scheduler explains a wrong learning rate, and a lost shard all later parts.
            if difference is None or (key == "rate" and has_wrong_scheduler):
                continue
            yield difference
            if difference.topic == "sharded state":
                return
            if key == "scheduler":
                has_wrong_scheduler = True

    def _wrong_part(self, key: str, topic: str, hint: str, step: int) -> Difference | None:
        """Returns the Difference of the lowest rank on which one of the PARTS is wrong, or None."""
        expected = [self._expected(key, rank, step) for rank in self.ranks]
        if key == "copies":  # frozen weights need no checkpoint
            expected = [
                [self._changing(each, rank) for each in expected[rank]] for rank in self.ranks
            ]
        for rank in self.ranks:
            actual = self._actual(rank, step)[key]
            if not expected[rank] or any(_agrees(actual, each) for each in expected[rank]):
                continue
            text = f"before step {step}, {_describe(actual, expected[rank][0])}"
            if key == "optimizer" and not actual:
                text = f"it is empty before step {step}"
            if rank == 0:
                return Difference(topic, text, hint)
            return _on_other_rank(key, topic, text, rank, is_replica=expected[rank] == expected[0])
        return None

    def _passes(self, rank: int, step: int) -> int:
        """Returns how many forward passes of a step the restart and both uninterrupted launches
        have."""
        records = [record_of(each, rank, step) for each in self.straight]
        records.append(self._actual(rank, step))
        return min(len(each.get("passes", [])) for each in records)

    def _gradients_agree(self, step: int) -> bool:
        """Returns whether all ranks of the restart have the reproducible gradients in a step."""

        def agree(rank: int, key: str) -> bool:
            expected = self._reproducible(rank, step, lambda record: record[key])
            return bool(expected == self._actual(rank, step)[key])

        # If the optimizer has cleared the gradients, the new weights are compared instead.
        has_gradients = self._actual(0, step)["norm"] != 0
        return all(agree(rank, "gradients" if has_gradients else "result") for rank in self.ranks)

    def _inputs(self, step: int) -> Iterator[Difference]:
        """Yields how the batch or the random state differs on one rank, if the gradients differ."""
        if self._gradients_agree(step):
            return
        for rank in self.ranks:
            if found := self._inputs_of(rank, step):
                where = f"on rank {rank}, " if rank > 0 else ""
                yield from (each._replace(text=where + each.text) for each in found)
                return

    def _generators(self, rank: int, step: int, count: int) -> list[str]:
        """Returns the global generators that a step draws from, and that differ when the step
        begins."""
        expected = record_of(self.straight[0], rank, step)
        previous = record_of(self.straight[0], rank, step - 1).get("random_after", {})
        actual = _start(self._actual(rank, step), count)["random"]
        used = [
            name
            for name, state in expected.get("random_after", {}).items()
            if previous.get(name, state) != state
        ]

        def differs(name: str) -> bool:
            state = self._reproducible(
                rank, step, lambda record: _start(record, count)["random"].get(name)
            )
            return state not in (None, actual.get(name))

        return list(filter(differs, used))

    def _draws_batches(self, rank: int, names: list[str]) -> bool:
        """Returns whether the batches seem to come from one of the generators `names`.

        Such a generator advances between the forward passes of all consecutive steps.
        """
        passes = [
            each["passes"] for each in self.straight[0].journals[rank].steps if each["passes"]
        ]
        gaps = [(one[-1]["random_after"], two[0]["random"]) for one, two in zip(passes, passes[1:])]
        return any(all(end.get(name) != start.get(name) for end, start in gaps) for name in names)

    def _inputs_of(self, rank: int, step: int) -> list[Difference]:
        """Returns how the batch and the random state of one rank differ in a step."""
        count = self._passes(rank, step)
        batches = _batches(self._actual(rank, step), count)
        generators = self._generators(rank, step, count)
        restored = self.restart.journals[rank].events.get("restored", [])
        lost = [each for each in generators if each not in restored]
        fault = "is not restored" if lost else "differs"
        state = f"that of {' and '.join(lost or generators)} {fault} at step {step}"
        random = Difference("random state", state, RANDOM if lost else RANDOM_LATER)
        expected = self._reproducible(rank, step, lambda record: _batches(record, count))
        if expected in (None, batches):
            return [random] if generators else []
        # The restart may repeat the batch of another step, usually the first of the epoch.
        steps = enumerate(self.straight[0].journals[rank].steps, 1)
        matching = (number for number, each in steps if _batches(each, count)[:1] == batches[:1])
        same = next(matching, step)
        if self._draws_batches(rank, lost if same != step else generators):
            return [random._replace(text=f"{state}, and the next batch depends on it")]
        which = "other data than in an uninterrupted run"
        if same != step:
            which = f"the batch of step {same}"
        data = Difference("next batch", f"step {step} gets {which}", DATA)
        return [data, random] if lost else [data]

    def _result(self, step: int) -> Iterator[Difference]:
        """Yields a Difference if the buffers before a step or the weights after it are wrong.

        If the weights differ only by the rounding of an all-reduce, sets `rounding_at` instead.
        """
        count = self._passes(0, step)
        actual = self._actual(0, step)
        # Only rank 0 is compared, because DistributedDataParallel gives its buffers to every rank.
        buffers = self._reproducible(0, step, lambda record: _start(record, count)["buffers"])
        stopped = record_of(self.stopped, 0, step)
        if buffers is None and step == self.resumed + 1 and stopped:
            buffers = _start(stopped, count)["buffers"]
        if buffers and not _agrees(_start(actual, count)["buffers"], buffers):
            text = f"before step {step}, {_describe(_start(actual, count)['buffers'], buffers)}"
            yield Difference("buffers", text, "save model.state_dict(), which has the buffers too")
            return
        for rank in self.ranks:
            actual = self._actual(rank, step)
            result = self._reproducible(rank, step, lambda record: record["result"])
            if result in (None, actual["result"]):
                continue
            norm = record_of(self.straight[0], rank, step)["norm"]
            # The order of an all-reduce affects its rounding only with more than two ranks.
            if len(self.ranks) > 2 and math.isclose(actual["norm"], norm, rel_tol=ROUNDING):
                self.rounding_at = step
            else:
                text = (
                    f"step {step} gives other weights from the same weights, optimizer state and "
                    "batch"
                )
                yield Difference("other state", text, OTHER)
            return
