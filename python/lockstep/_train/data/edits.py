"""What the hooks of a LightningModule change in the datasets, as for a curriculum or growing
images.

The hook runs in the rank. Its changes to the attributes of the datasets are repeated in the
workers, and kept in the run directory for a resume, which does not run the hooks of earlier epochs
again.
"""

from __future__ import annotations

import contextlib
import pickle
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import torch

from ..._base.generators import global_generators
from ..._base.kept.code import replacing
from ..._base.messages import warn
from ..._base.swallowed import swallowed
from ..._base.torch_private import version_of
from .datasets import Datasets
from .generators import preserving
from .samples import content_digest
from .split import evenly

DIRECTORY = "data-edits"  # in the run directory
DEEPEST = 6  # objects around an attribute
LONGEST_CONTAINER = 64  # a longer one holds samples, and only its replacement is noticed
COMPARED_ITEMS = 4096  # of a long list or an array
WITNESSES = 4  # samples that are read before and after the hook
PLAIN = (type(None), bool, int, float, complex, str, bytes)

Place = tuple[Any, ...]  # the number of a dataset, then keys


class Edits(NamedTuple):
    """By their places and in their order: whether the value was changed in place, and its pickle.

    It is also a request to a worker.
    """

    values: dict[Place, tuple[bool, bytes]]

    def apply(self, datasets: Datasets) -> None:
        for (*parents, key), (in_place, pickled) in self.values.items():
            holder: Any = _roots(datasets)
            for parent in parents:
                holder = _members(holder)[parent]
            members, value = _members(holder), pickle.loads(pickled)
            if not in_place:
                members[key] = value
            elif isinstance(value, dict):  # others may refer to it
                members[key].clear()
                members[key].update(value)
            else:
                members[key][slice(None) if isinstance(value, list) else ...] = value


@dataclass
class Change:
    """What one call of the hook has done."""

    edits: Edits = field(default_factory=lambda: Edits({}))
    assigned: list[Any] = field(default_factory=list)  # objects that can be changed later
    obstacle: str = ""  # why the edits do not reproduce all of it


def _roots(datasets: Datasets) -> list[Any]:
    return [split.dataset for split in (datasets.used[True], *datasets.sets)]


def _members(value: Any) -> Any:
    """The mapping or list in which it keeps its parts, or None."""
    if isinstance(value, (dict, list, tuple)):
        return value if len(value) <= LONGEST_CONTAINER else None
    # a dataset may refer to it
    is_model = hasattr(value, "training_step") or hasattr(value, "optimizers")
    is_opaque = isinstance(value, (type, torch.Tensor)) or type(value).__module__ == "builtins"
    return None if is_model or is_opaque else getattr(value, "__dict__", None)


def _places(value: Any, place: Place, seen: set[int]) -> Iterator[tuple[Place, Any]]:
    members = _members(value)
    if members is None or id(value) in seen or len(place) > DEEPEST:
        return
    seen.add(id(value))
    for key, member in list(members.items() if isinstance(members, dict) else enumerate(members)):
        if isinstance(key, (str, int)):
            yield (*place, key), member
            yield from _places(member, (*place, key), seen)


def _version(value: Any) -> Any:
    """Changes when the value is replaced, or is changed in a way that its members do not show."""
    if isinstance(value, PLAIN):
        return repr(value)
    if isinstance(value, torch.Tensor):
        return id(value), version_of(value)
    if isinstance(value, dict):
        return id(value), len(value)
    if isinstance(value, list):
        compared = evenly(len(value), COMPARED_ITEMS) if len(value) > LONGEST_CONTAINER else []
        return id(value), len(value), [id(value[i]) for i in compared]
    if type(value).__name__ == "ndarray" and value.size:
        return id(value), value.flat[evenly(value.size, COMPARED_ITEMS)].tobytes()
    return (id(value),)


class EditWatch:
    """Observes the datasets around each call of the hook."""

    def __init__(self, datasets: Datasets) -> None:
        self.datasets = datasets
        self.hook = ""  # for messages
        self.all = Edits({})  # since the start of the run

    def _digest(self) -> str:
        split = self.datasets.used[True]
        with swallowed(), preserving(global_generators()):
            # the step that needs such a sample reports it
            if self.datasets.repeatable and not split.streamed:
                return content_digest(self.datasets.spread(True, WITNESSES))
        return ""

    @contextlib.contextmanager
    def watching(self, hook: str) -> Iterator[Change]:
        """The result is filled when the block ends."""
        self.hook = hook
        change, digest, roots = Change(), self._digest(), _roots(self.datasets)
        # keeps the IDs taken
        before = {place: (_version(value), value) for place, value in _places(roots, (), set())}
        yield change
        changed = {
            place: value
            for place, value in _places(roots, (), set())
            if place not in before or before[place][0] != _version(value)
        }
        for place, value in changed.items():
            if not any(place[:length] in changed for length in range(len(place))):
                self._add(place, value, place in before and before[place][1] is value, change)
        if not changed and digest != self._digest():
            change.obstacle = (
                "changes the samples through something other than an attribute of the dataset"
            )

    def _add(self, place: Place, value: Any, in_place: bool, change: Change) -> None:
        split = (self.datasets.used[True], *self.datasets.sets)[place[0]]
        if split.streamed:
            # Lockstep calls set_epoch() of a stream itself, so a hook that sets the epoch is
            # harmless.
            has_set_epoch = hasattr(split.dataset.cursor.iterable, "set_epoch")
            if not ("epoch" in str(place[-1]) and has_set_epoch):
                problem = (
                    f"{self.hook} sets '{place[-1]}' of {split.title}, which is iterable and read "
                    "ahead"
                )
                warn(f"{problem}, so that takes effect late or never: give it a set_epoch(epoch)")
            return
        try:
            change.edits.values[place] = in_place, pickle.dumps(value)
        except (pickle.PicklingError, AttributeError, TypeError) as error:
            change.obstacle = (
                f"sets '{place[-1]}' of a dataset to a value that cannot be pickled ({error})"
            )
            return
        if not in_place and _members(value) is not None and not isinstance(value, tuple):
            change.assigned.append(value)
        in_place &= self.all.values.get(place, (True,))[0]
        for earlier in [each for each in self.all.values if each[: len(place)] == place]:
            del self.all.values[earlier]
        self.all.values[place] = in_place, change.edits.values[place][1]

    def save(self, run: str, step: int) -> None:
        Path(run, DIRECTORY).mkdir(exist_ok=True)
        with replacing(Path(run, DIRECTORY, f"{step}.pickle")) as partial:
            partial.write_bytes(pickle.dumps(self.all.values))

    def restore(self, run: str, step: int) -> Edits:
        """As they were after the hooks of the steps before this one."""
        steps = [
            int(each.stem)
            for each in Path(run, DIRECTORY).glob("*.pickle")
            if int(each.stem) < step
        ]
        if steps:
            self.all = Edits(
                pickle.loads(Path(run, DIRECTORY, f"{max(steps)}.pickle").read_bytes())
            )
            self.all.apply(self.datasets)
        return self.all
