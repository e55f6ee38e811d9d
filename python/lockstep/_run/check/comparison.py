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

ROUNDING = 1e-5  # relative, of the squared norm of the gradients

RATE = (
    "restore the scheduler or the step counter; create a scheduler before loading the state, "
    "and do not step it again afterwards"
)
# In the order of the report: the key in a record, the topic, and the remedy.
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
    """Empty if the launch has no such step."""
    steps = launch.journals[rank].steps
    return steps[step - 1] if 0 < step <= len(steps) else {}


def _batches(record: Record, count: int) -> list[str]:
    """The last passes, because a launch may begin with some that belong to no step."""
    return [each["batch"] for each in record["passes"][-count:]] if count else []


def _start(record: Record, count: int) -> Record:
    """The first of those passes. Without one, the record has the random state before the update."""
    return (
        dict(record["passes"][-count])
        if 0 < count <= len(record["passes"])
        else {"buffers": {}, **record}
    )


def _describe(actual: Part, expected: Part) -> str:
    names = [name for name in expected if actual.get(name) != expected[name]]
    name = next((each for each in names if isinstance(actual.get(each), float)), names[0])
    more = f", and {len(names) - 1} other value(s) differ" if len(names) > 1 else ""
    if name not in actual:
        return f"{name} is missing{more}"
    if isinstance(actual[name], float) and isinstance(expected[name], float):
        return f"{name} is {actual[name]:.9g} instead of {expected[name]:.9g}{more}"
    return f"{name} differs{more}"


def _agrees(actual: Part, expected: Part) -> bool:
    """Rounding of a number is no fault, since schedulers have both closed and recursive forms."""

    def same(one: object, other: object) -> bool:
        return (
            math.isclose(one, other)
            if isinstance(one, float) and isinstance(other, float)
            else one == other
        )

    return all(same(actual.get(name), value) for name, value in expected.items())


def is_sharded(launch: Launch) -> bool:
    """Whether the ranks hold different weights or optimizer state."""
    first, *others = (record_of(launch, rank, launch.steps) for rank in range(len(launch.journals)))
    return any(
        each.get(key) != first.get(key) for each in others for key in ("weights", "optimizer")
    )


def resumed_step(stopped: Launch, restart: Launch) -> int | None:
    """The step of the stopped launch whose weights rank 0 has after the restart; 0 for the initial
    ones."""
    journal = stopped.journals[0]
    loaded = restart.journals[0].steps[0]
    states = [*journal.steps, journal.events.get("at_exit", {})]
    steps = {step for step, each in enumerate(states) if each.get("weights") == loaded["weights"]}
    result = combined(sorted(loaded["weights"].items()))
    steps.update(step for step, each in enumerate(journal.steps, 1) if each["result"] == result)
    # a learning rate of 0 leaves the weights unchanged
    saved = steps & {each.step for each in stopped.saves}
    return max(saved) if saved else min(steps, default=None)


def first_irreproducible(one: Launch, other: Launch) -> str:
    """What differs first between two uninterrupted launches; empty if nothing does."""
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
    """The global generators that the script draws from, and whose state differs between two
    launches from the start."""
    first, last, again = record_of(one, 0, 1), record_of(one, 0, one.steps), record_of(other, 0, 1)
    return [
        name
        for name, state in first.get("random", {}).items()
        if state != again.get("random", {}).get(name) and state != last["random_after"].get(name)
    ]


class Comparison:
    """`resumed` is the step of the checkpoint, so step 1 of the restart should be step `resumed` +
    1 of the others."""

    def __init__(
        self, stopped: Launch, restart: Launch, straight: list[Launch], resumed: int
    ) -> None:
        self.stopped = stopped
        self.restart = restart
        self.straight = straight
        self.resumed = resumed
        self.ranks = range(len(restart.journals))
        self.last = min(resumed + restart.steps, *(each.steps for each in straight))
        self.rounding_at = 0  # from this step on, the launches differ by rounding

    def differences(self) -> list[Difference]:
        """All at the first step that has any. The first is the likeliest cause."""
        for step in range(self.resumed + 1, max(self.last, self.resumed + 1) + 1):
            found = [*self._state(step), *self._inputs(step)] or [*self._result(step)]
            if found or self.rounding_at:
                return found
        return []

    def _actual(self, rank: int, step: int) -> Record:
        return record_of(self.restart, rank, step - self.resumed)

    def _reproducible(self, rank: int, step: int, aspect: Callable[[Record], Any]) -> Any:
        """None if it is not."""
        one, other = (record_of(each, rank, step) for each in self.straight)
        return aspect(one) if one and other and aspect(one) == aspect(other) else None

    def _expected(self, key: str, rank: int, step: int) -> list[Part]:
        """The part must agree with one of these, unless there is none."""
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
            return []  # they change after the update
        return [events[name][key] for name in ("at_exit", "after_last_step") if name in events]

    def _changing(self, part: Part, rank: int) -> Part:
        initial = record_of(self.stopped, rank, 1)["copies"]
        return {name: value for name, value in part.items() if initial.get(name, value) != value}

    def _state(self, step: int) -> Iterator[Difference]:
        reported = set()
        for key, topic, hint in PARTS:
            expected = [self._expected(key, rank, step) for rank in self.ranks]
            if key == "copies":  # frozen weights need no checkpoint
                expected = [
                    [self._changing(each, rank) for each in expected[rank]] for rank in self.ranks
                ]
            actual = [self._actual(rank, step)[key] for rank in self.ranks]
            wrong = [
                r
                for r in self.ranks
                if expected[r] and not any(_agrees(actual[r], e) for e in expected[r])
            ]
            if not wrong or (key == "rate" and "scheduler" in reported) or "sharded" in reported:
                continue
            rank = wrong[0]
            text = f"before step {step}, {_describe(actual[rank], expected[rank][0])}"
            if key == "optimizer" and not actual[rank]:
                text = f"it is empty before step {step}"
            if rank > 0 and key in ("weights", "optimizer") and expected[rank] != expected[0]:
                reported.add("sharded")
                text = f"only rank 0 gets its shard of the {topic} back; on rank {rank}, {text}"
                yield Difference("sharded state", text, SHARDED)
            elif rank > 0 and key == "copies" and expected[rank] != expected[0]:
                text = (
                    f"those of rank {rank} differ from rank 0's before the stop, and are not "
                    "restored"
                )
                yield Difference(topic, text, OWN_COPIES, "warning")
            elif rank > 0:
                yield Difference(
                    topic,
                    f"on rank {rank}, {text}",
                    "rank 0 is right; load the checkpoint on every rank",
                )
            else:
                yield Difference(topic, text, hint)
            reported.add(key)

    def _passes(self, rank: int, step: int) -> int:
        launches = [record_of(each, rank, step) for each in self.straight] + [
            self._actual(rank, step)
        ]
        return min(len(each.get("passes", [])) for each in launches)

    def _gradients_agree(self, step: int) -> bool:
        def agree(rank: int, key: str) -> bool:
            return bool(
                self._reproducible(rank, step, lambda record: record[key])
                == self._actual(rank, step)[key]
            )

        has_gradients = self._actual(0, step)["norm"] != 0  # an optimizer may clear them
        return all(agree(rank, "gradients" if has_gradients else "result") for rank in self.ranks)

    def _inputs(self, step: int) -> Iterator[Difference]:
        if self._gradients_agree(step):
            return
        for rank in self.ranks:
            if found := self._inputs_of(rank, step):
                where = f"on rank {rank}, " if rank > 0 else ""
                yield from (each._replace(text=where + each.text) for each in found)
                return

    def _generators(self, rank: int, step: int, count: int) -> list[str]:
        """Those that the script draws from, and that differ when the step begins."""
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
        """Whether one of the generators advances between the forward passes of any two consecutive
        steps."""
        passes = [
            each["passes"] for each in self.straight[0].journals[rank].steps if each["passes"]
        ]
        gaps = [(one[-1]["random_after"], two[0]["random"]) for one, two in zip(passes, passes[1:])]
        return any(all(end.get(name) != start.get(name) for end, start in gaps) for name in names)

    def _inputs_of(self, rank: int, step: int) -> list[Difference]:
        count = self._passes(rank, step)
        batches = _batches(self._actual(rank, step), count)
        generators = self._generators(rank, step, count)
        lost = [
            each
            for each in generators
            if each not in self.restart.journals[rank].events.get("restored", [])
        ]
        state = (
            f"that of {' and '.join(lost or generators)} "
            f"{'is not restored' if lost else 'differs'} at step {step}"
        )
        random = Difference("random state", state, RANDOM if lost else RANDOM_LATER)
        if self._reproducible(rank, step, lambda record: _batches(record, count)) in (
            None,
            batches,
        ):
            return [random] if generators else []
        steps = enumerate(self.straight[0].journals[rank].steps, 1)
        same = next(
            (number for number, each in steps if _batches(each, count)[:1] == batches[:1]), step
        )
        if self._draws_batches(rank, lost if same != step else generators):
            return [random._replace(text=f"{state}, and the next batch depends on it")]
        which = (
            f"the batch of step {same}"
            if same != step
            else "other data than in an uninterrupted run"
        )
        data = Difference("next batch", f"step {step} gets {which}", DATA)
        return [data, random] if lost else [data]

    def _result(self, step: int) -> Iterator[Difference]:
        count = self._passes(0, step)
        actual = self._actual(0, step)
        # DistributedDataParallel gives every rank the buffers of rank 0.
        buffers = self._reproducible(0, step, lambda record: _start(record, count)["buffers"])
        if (
            buffers is None
            and step == self.resumed + 1
            and (own := record_of(self.stopped, 0, step))
        ):
            buffers = _start(own, count)["buffers"]
        if buffers and not _agrees(_start(actual, count)["buffers"], buffers):
            text = f"before step {step}, {_describe(_start(actual, count)['buffers'], buffers)}"
            yield Difference("buffers", text, "save model.state_dict(), which has the buffers too")
            return
        for rank in self.ranks:
            actual = self._actual(rank, step)
            if self._reproducible(rank, step, lambda record: record["result"]) in (
                None,
                actual["result"],
            ):
                continue
            expected = record_of(self.straight[0], rank, step)
            if len(self.ranks) > 2 and math.isclose(
                actual["norm"], expected["norm"], rel_tol=ROUNDING
            ):
                self.rounding_at = step
            else:
                text = (
                    f"step {step} gives other weights from the same weights, optimizer state and "
                    "batch"
                )
                yield Difference("other state", text, OTHER)
            return
