"""Finds the saves that lack a shard, also if the disk that had it is gone.

The remaining disks cannot tell from their own files that another had shards. So while the script
runs, a *census* counts the *writers* of each kind of file: the disks with a file of that kind whose
name no other disk has. Every disk's ledger keeps the counts. survey.py defines stores and kinds.
"""

from __future__ import annotations

import collections
import itertools
import re
from pathlib import Path

from .contents import STATE_SUFFIX
from .layout import without_numbers
from .ledger import Launch
from .survey import Files, Store

EVERY_DISK = 1 << 30  # as a number of writers; the next launch may have more disks
# Trainer and Accelerate save these on each rank, but resume without them.
OPTIONAL = re.compile(r"/(rng_state_\.pth|random_states_\.pkl)$")


def count_writers(listings: list[list[str]]) -> dict[str, int]:
    """Returns the writers of each kind, from the names that one launch has written on each disk."""
    holders = collections.Counter(itertools.chain(*listings))
    own = ({without_numbers(name) for name in each if holders[name] == 1} for each in listings)
    counts = collections.Counter(itertools.chain(*own))
    kinds = map(without_numbers, holders)
    return {each: EVERY_DISK if counts[each] == len(listings) else counts[each] for each in kinds}


class Shards:
    """What the stores of all disks show about the shards of a script's saves."""

    def __init__(self, stores: list[Store]) -> None:
        self.stores = stores
        self.writers = self._evident_writers()
        for store in sorted(stores, key=lambda each: each.joined):  # the latest census prevails
            self.writers |= store.writers

    def _evident_writers(self) -> dict[str, int]:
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
                found[kind] = EVERY_DISK
        return found

    def has_lost_disk(self, launch: Launch) -> bool:
        """Returns whether this was the last launch of some disks, and its others are absent."""
        present = sum(each.joined == launch.number for each in self.stores[::2])  # without mirrors
        return 0 < present < launch.disks

    def missing_in_directory(self, files: Files) -> str:
        """Describes a file of this save that is whole in no store, or returns ""."""
        indexed = [str(Path(path).with_name(e)) for path, v in files.items() for e in v.shards]
        for path in indexed or files:
            if path not in files or files[path].is_damaged:
                return Path(path).name
        return "" if indexed else self._missing_writer(files)

    def missing_next_to(self, files: Files) -> str:
        """Describes a missing shard of a save that has no directory of its own, or returns "".
        Its shards are among the files of the same kinds that the same launch has written."""
        own = {(without_numbers(path), each.launch.number) for path, each in files.items()}
        listed = (each for store in self.stores for each in store.saves.values())
        everything = (each for save in listed for each in save.files.items())
        return self._missing_writer(
            {k: v for k, v in everything if (without_numbers(k), v.launch.number) in own}
        )

    def _missing_writer(self, files: Files) -> str:
        """Returns a description if these files come from fewer disks than their kinds need."""
        origins = collections.defaultdict(set)
        for path, each in files.items():
            origins[without_numbers(path)].add(each.launch)
        for kind, launches in origins.items():
            needed = min(self.writers.get(kind, 1), max(launches).disks)
            if len(launches) < needed and not OPTIONAL.search(kind):
                return "the shard of a host"
        return ""
