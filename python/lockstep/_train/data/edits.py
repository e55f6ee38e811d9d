"""Tracks the *edits* that the hooks of a LightningModule make to the datasets, as for a curriculum
or for growing images.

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
DEEPEST = 6  # edits are noticed in attributes that are nested at most this deeply
LONGEST_CONTAINER = 64  # a longer one holds samples, and only its replacement is noticed
COMPARED_ITEMS = 4096  # how many items of a long list or an array are compared
WITNESSES = 4  # samples that are read before and after the hook
PLAIN = (type(None), bool, int, float, complex, str, bytes)

Place = tuple[Any, ...]  # the index of a dataset, then the keys that lead to an attribute


class Edits(NamedTuple):
    """New values for attributes of the datasets. A worker receives this object as a request.

    `values` has, for each place in the order of the edits, whether the value was changed in place,
    and its pickle.
    """

    values: dict[Place, tuple[bool, bytes]]

    def apply(self, datasets: Datasets) -> None:
        """Writes the values into the datasets of this process."""
        for (*parents, key), (in_place, pickled) in self.values.items():
            holder: Any = _roots(datasets)
            for parent in parents:
                holder = _members(holder)[parent]
            members, value = _members(holder), pickle.loads(pickled)
            if not in_place:
                members[key] = value
            elif isinstance(value, dict):  # other objects may refer to the same dict
                members[key].clear()
                members[key].update(value)
            else:
                members[key][slice(None) if isinstance(value, list) else ...] = value


@dataclass
class Change:
    """What one call of the hook has done."""

    edits: Edits = field(default_factory=lambda: Edits({}))
    assigned: list[Any] = field(default_factory=list)  # the assigned objects that are mutable
    obstacle: str = ""  # why the edits do not reproduce the whole change


def _roots(datasets: Datasets) -> list[Any]:
    """Returns the training dataset, followed by the evaluation datasets."""
    return [split.dataset for split in (datasets.used[True], *datasets.sets)]


def _members(value: Any) -> Any:
    """Returns the dict or sequence that holds the members of a value, or None if the value is not
    searched for edits."""
    if isinstance(value, (dict, list, tuple)):
        return value if len(value) <= LONGEST_CONTAINER else None
    # A dataset may refer to the model or the trainer, whose changes are not edits of the data.
    is_model = hasattr(value, "training_step") or hasattr(value, "optimizers")
    is_opaque = isinstance(value, (type, torch.Tensor)) or type(value).__module__ == "builtins"
    return None if is_model or is_opaque else getattr(value, "__dict__", None)


def _places(value: Any, place: Place, seen: set[int]) -> Iterator[tuple[Place, Any]]:
    """Yields the place and the value of each member below `value`, depth first."""
    members = _members(value)
    if members is None or id(value) in seen or len(place) > DEEPEST:
        return
    seen.add(id(value))
    for key, member in list(members.items() if isinstance(members, dict) else enumerate(members)):
        if isinstance(key, (str, int)):
            yield (*place, key), member
            yield from _places(member, (*place, key), seen)


def _version(value: Any) -> Any:
    """Returns a stamp that changes when the value is replaced, or is changed in a way that the
    stamps of its members do not show."""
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
        self.all = Edits({})  # all edits since the start of the run

    def _digest(self) -> str:
        """Returns a digest of a few training samples, or an empty string if they are not
        repeatable."""
        split = self.datasets.used[True]
        # If a sample cannot be read, the step that needs it reports the error.
        with swallowed(), preserving(global_generators()):
            if self.datasets.repeatable and not split.streamed:
                return content_digest(self.datasets.spread(True, WITNESSES))
        return ""

    @contextlib.contextmanager
    def watching(self, hook: str) -> Iterator[Change]:
        """Yields a Change, which is filled with the edits of the block when the block ends."""
        self.hook = hook
        change, digest, roots = Change(), self._digest(), _roots(self.datasets)
        # This dict also keeps the old values alive, so that no new object can reuse their id().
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
        """Records one changed attribute in `change` and in the edits of the whole run.

        For a stream it only warns, because a stream is read ahead.
        """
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
        """Writes all edits so far to a file for this step in the run directory."""
        Path(run, DIRECTORY).mkdir(exist_ok=True)
        with replacing(Path(run, DIRECTORY, f"{step}.pickle")) as partial:
            partial.write_bytes(pickle.dumps(self.all.values))

    def restore(self, run: str, step: int) -> Edits:
        """Applies and returns the saved edits that the hooks had made before this step."""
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
