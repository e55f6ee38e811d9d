"""Finds the saves that lack a shard, also if the disk that had it is gone.

The remaining disks cannot tell from their own files that another had shards. So while the script
runs, a *census* finds the *writers* of each kind of file: the disks that write it, unless they
write the same names. Every disk's ledger keeps the result. survey.py defines stores and kinds.
"""

from __future__ import annotations

import collections
import itertools
import re
from pathlib import Path
from typing import NamedTuple

from .contents import STATE_SUFFIX
from .layout import without_numbers
from .ledger import Launch
from .survey import Files, Listed, Store

EVERY_DISK = 1 << 30  # as a number of writers; the next launch may have more disks
# Trainer and Accelerate save these on each rank, but resume without them.
OPTIONAL = re.compile(r"(^|/)(rng_state_\.pth|random_states_\.pkl)$")


class Writers(NamedTuple):
    disks: int  # 0 if any one disk has all that is needed
    first: int = 0  # the keeper of the first one


def count_writers(written: dict[int, set[str]]) -> dict[str, Writers]:
    """Returns the writers of each kind, from the names that a launch has written, by keeper."""
    holders = collections.Counter(itertools.chain(*written.values()))
    replicated = {without_numbers(name) for name, count in holders.items() if count > 1}
    keepers = collections.defaultdict(list)
    for keeper, names in written.items():
        for kind in set(map(without_numbers, names)) - replicated:
            keepers[kind].append(keeper)
    return dict.fromkeys(replicated, Writers(0)) | {
        kind: Writers(EVERY_DISK if len(each) == len(written) else len(each), each[0])
        for kind, each in keepers.items()
    }


class Shards:
    """What the stores of all disks show about the shards of a script's saves."""

    def __init__(self, stores: list[Store]) -> None:
        self.stores = stores
        self.writers = self._evident_writers()
        for store in sorted(stores, key=lambda each: each.joined):  # the latest census prevails
            self.writers |= {kind: Writers(*each) for kind, each in store.writers.items()}

    def _evident_writers(self) -> dict[str, Writers]:
        """Returns the kinds that are sharded by their looks, in case no census has counted them.

        Either two disks have put different files of the kind in one save, or its name suggests a
        rank's file, and a disk other than the first has written one or may have done so.
        """
        written: dict[tuple[str, str], dict[Launch, set[str]]] = collections.defaultdict(dict)
        for name, listed in (each for store in self.stores for each in store.saves.items()):
            for path in filter(STATE_SUFFIX.search, listed.files):
                writers = written[name, without_numbers(path)]
                writers.setdefault(listed.files[path].launch, set()).add(path)
        found = {}
        for (_, kind), writers in written.items():
            differs = any(a.isdisjoint(b) for a, b in itertools.combinations(writers.values(), 2))
            has_others = any(each.keeper or self.has_lost_disk(each) for each in writers)
            if differs or (has_others and re.search("rank|shard", Path(kind).name)):
                found[kind] = Writers(EVERY_DISK)
        return found

    def _keepers_left(self, launch: Launch) -> set[int]:
        """Returns the keepers that the present disks had in this launch."""
        joined = (each for store in self.stores for each in store.launches)
        return {each.keeper for each in joined if each.number == launch.number}

    def has_lost_disk(self, launch: Launch) -> bool:
        """Returns whether some disks of this launch are present, and others are not."""
        return 0 < len(self._keepers_left(launch)) < launch.disks

    def missing_in_directory(self, name: str, files: Files) -> str:
        """Describes a file of this save that is whole in no store, or returns ""."""
        indexed = [str(Path(path).with_name(e)) for path, v in files.items() for e in v.shards]
        for path in indexed or files:
            if path not in files or files[path].is_damaged:
                return Path(path).name
        return self._lost_kind(name, files) or ("" if indexed else self._missing_writer(files))

    def _lost_kind(self, name: str, files: Files) -> str:
        """Describes a file that only a lost disk has written into this directory, or returns "".
        The copy of an earlier launch does not replace it."""
        # A file of another kind was added after the launch, so it does not date the save.
        known = (each for path, each in files.items() if without_numbers(path) in self.writers)
        launch = max((each.launch for each in known), default=Launch())
        if not self.has_lost_disk(launch):
            return ""
        own = {
            without_numbers(path): each.launch.keeper
            for path, each in files.items()
            if each.launch.number == launch.number
        }
        left = {*self._keepers_left(launch), *own.values()}  # a save is only ever copied whole
        prefix = "" if name == "." else without_numbers(name + "/")
        for kind, writers in self.writers.items():
            is_lost = writers.disks == 1 and writers.first not in left and kind not in own
            if is_lost and kind.startswith(prefix) and not OPTIONAL.search(kind):
                return f"a file like {Path(kind).name}"
        return ""

    def missing_next_to(self, save: Listed) -> str:
        """Describes a lost shard of a save that has no directory of its own, or returns "". Its
        shards are among the files of the same kinds that the same launch has written."""
        if not self.has_lost_disk(save.launch):
            return ""
        own = {(without_numbers(path), each.launch.number) for path, each in save.files.items()}
        listed = (each for store in self.stores for each in store.saves.values())
        everything = (item for each in listed for item in each.files.items())
        return self._missing_writer(
            {k: v for k, v in everything if (without_numbers(k), v.launch.number) in own}
        )

    def _missing_writer(self, files: Files) -> str:
        """Returns a description if these files come from fewer disks than their kinds need."""
        origins = collections.defaultdict(set)
        for path, each in files.items():
            origins[without_numbers(path)].add(each.launch)
        for kind, launches in origins.items():
            needed = min(self.writers.get(kind, Writers(0)).disks, max(launches).disks)
            if len(launches) < needed and not OPTIONAL.search(kind):
                return "the shard of a host"
        return ""
