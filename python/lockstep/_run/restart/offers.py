"""Chooses the latest complete checkpoint on the disks of all hosts.

The keepers exchange the listings of their stores (survey.py), so that each one's finder knows which
shards exist. Each store then *offers* what its finder has chosen, and all ranks compare the offers.
"""

from __future__ import annotations

import contextlib
import functools
import hashlib
import os
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ..._base.library import CHECKPOINT, LockstepError
from ..._base.run_files import COPIES_DIRECTORY, LEDGER_FILE
from ..disks import Disks
from ..options import Options
from ..run_directory import RunDirectory
from .arrivals import Arrivals
from .comparison import Order, order_of
from .finder import Choice, Finder
from .layout import Candidate, Place, candidate_at, is_companion, shown
from .ledger import Launch, Ledger
from .origin import origin_warnings
from .record import Record, records_beside
from .resumption import SCRATCH, apply_start_from, resume_path
from .saves import now
from .shards import Shards
from .survey import Listed, Store, whole

GIVEN = "<start-from>"  # begins the names of the files at the path of --start-from
DIGESTED_BYTES = 64 << 20  # the weights of two runs differ long before that


@dataclass
class Offer:
    """What the finder has made of one store."""

    store: int
    lines: list[str] = field(default_factory=list)  # for the log
    error: LockstepError | None = None  # why it cannot choose
    doubts: list[dict[str, float]] = field(default_factory=list)  # counters of rejected candidates
    name: str = ""  # of the checkpoint; empty: none
    argument: str = ""  # the name of the path that the script gets for it
    place: str = ""  # its path and its host, for messages
    grade: int = -1  # the path of --start-from has none
    launch: Launch = Launch()
    counters: dict[str, float] = field(default_factory=dict)
    time_ns: int = 0
    model: int = 0  # 0 for a directory, whose shards have different parameters
    digest: str = ""  # of a single file from an unknown launch

    def is_of_other_run(self, other: Offer) -> bool:
        """Returns whether nothing shows that both checkpoints belong to one training."""
        if self.launch.run and other.launch.run:
            return self.launch.run != other.launch.run
        if self.grade != other.grade:
            return False
        if self.model and other.model and self.model != other.model:
            return True
        is_ordered = order_of(self.counters, other.counters) in (Order.AHEAD, Order.BEHIND)
        return not is_ordered and bool(self.digest and other.digest) and self.digest != other.digest


class Offers:
    """The stores of all disks. Store 2 K is the place of the K-th disk, and the next its mirror."""

    def __init__(
        self, options: Options, directory: RunDirectory, place: Place, has_begun: bool = False
    ) -> None:
        """Collective. Raises LockstepError on all ranks if a record of saves cannot be read.
        `has_begun` means that the records on all disks already are those of this launch."""
        self.options, self.directory, self.place = options, directory, place
        self.has_begun = has_begun
        self.world = world = directory.groups.world
        self.run = run = Path(directory.path)
        self.resumes = bool(options.checkpoints or options.on_restart)
        self.needs_path = any("{checkpoint}" in each for each in options.on_restart)
        disks = Disks(world, place.directory) if options.checkpoints else directory.disks
        self.disks, self.given = disks, ""  # the path that --start-from names or has named
        shares_run = disks.are_separate and not directory.disks.are_separate
        self.file = run / (LEDGER_FILE + f"-{os.uname().nodename}" * shares_run)
        self.record, self.ledger = Record(), Ledger(str(place.path), str(run / COPIES_DIRECTORY))
        reports = list(filter(None, world.allgather_object(disks.is_keeper and self._report())))
        for each in reports:
            if isinstance(each, LockstepError):
                raise each
        stores, paths, applied, set_aside, runs = zip(*reports)
        self.stores: list[Store] = sum(stores, [])
        self.index = 2 * disks.keepers.index(disks.keeper)
        self.mirror, self.given = paths[self.index // 2]
        self.applies_start_from = bool(options.start_from) and not any(applied)
        self.set_aside_before = float("inf") if self.applies_start_from else max(set_aside)
        self.last_run = "" if self.applies_start_from else max(runs)
        self.shards = Shards(self.stores)
        self.broken: dict[Path, Listed] = {}  # the saves that have lost a shard with its disk

    def _report(self) -> Any:
        """Reads this disk's records. Returns what the other ranks need of it, or the error."""
        start_from = self.options.start_from
        continues = self.has_begun or bool(self.options.run_directory) or self.disks.rank == 0
        try:
            self.record = record = Record.read(self.run) if continues else Record()
            if self.resumes:
                self.ledger = Ledger.read(self.file, self.ledger, continues)
            ledger, named = self.ledger, start_from or record.start_from
            self.given = "" if named == SCRATCH else named
            Arrivals(ledger, self.file).discard()
            if not os.path.isdir(ledger.mirror):
                ledger.mirror = str(self.run / COPIES_DIRECTORY)
            stores = [self._list(""), self._list(ledger.mirror)]
        except LockstepError as error:
            return error
        except OSError as error:
            return LockstepError(f"cannot list the checkpoints: {error}", status=CHECKPOINT)
        is_applied = start_from in (ledger.start_from, record.start_from)
        return stores, (ledger.mirror, self.given), is_applied, ledger.set_aside_before, ledger.run

    def _list(self, root: str) -> Store:
        """Returns the listing of a store. A run that has never left its disk needs none."""
        launches = [Launch(*each) for _, each in self.ledger.launches] or [Launch()]
        store, keeper = Store(launches, self.ledger.writers), self.disks.rank
        has_left_disk = self.disks.are_separate or any(each.disks > 1 for each in launches)
        if self.resumes and has_left_disk:
            for candidate in self._finder(root).candidates():
                store.add(self.name_of(candidate.path, root), candidate, self.ledger, keeper)
            given = self.given and candidate_at(self.path_of(GIVEN, root), is_declared=True)
            if given:
                store.add(GIVEN, given, self.ledger, keeper)
        return store

    def name_of(self, path: Path, root: str = "") -> str:
        return os.path.relpath(path, root + os.path.abspath(self.place.base))

    def path_of(self, name: str, root: str = "") -> Path:
        """Returns the path of a name on this host. It is below `root`, whatever the name is."""
        base = self.place.base
        if name.startswith(GIVEN):
            base, name = Path(self.given or GIVEN), "." + name.removeprefix(GIVEN)
        return Path(root + os.path.abspath(base / name))

    def may_write(self, name: str) -> bool:
        """Returns whether this host's own command names a place that contains the file."""
        path, given = self.path_of(name), self.given
        return (
            self.place.covers(path) or bool(given) and path.is_relative_to(os.path.abspath(given))
        )

    def _finder(self, root: str) -> Finder:
        if root:
            return Finder(Place(root + os.path.abspath(self.place.path)), Record())
        return Finder(self.place, self.record, is_named=bool(self.options.checkpoints))

    def _adjust(self, store: int, root: str, candidate: Candidate) -> Candidate | None:
        """Returns the candidate with the files that other stores have of it, and any missing shard.
        Returns None if --start-from has set it aside."""
        name = self.name_of(candidate.path, root)
        listed = self.stores[store].saves.get(name)
        if listed and listed.launch.number < self.set_aside_before:
            return None
        if listed is None or not (candidate.is_directory or listed.matters):
            return candidate
        if candidate.is_directory:
            files = whole(name, listed, self.stores)
            others = (
                os.path.relpath(k, name) for k, v in files.items() if listed.files.get(k) != v
            )
            candidate = replace(candidate, elsewhere=tuple(others))
            missing = self.shards.missing_in_directory(name, files)
        else:
            missing = self.shards.missing_next_to(listed)
        if missing and self.shards.has_lost_disk(listed.launch):
            self.broken[candidate.path] = listed
        return replace(candidate, missing=missing)

    def _offer(self, store: int, root: str) -> Offer:
        """Runs the finder on one of this disk's stores."""
        options, finder, offer = self.options, self._finder(root), Offer(store)
        record = finder.record
        if record.launch == 0 and options.on_restart:
            for _, other in records_beside(self.run):
                record.nonfinite.update(other.nonfinite)
        if self.applies_start_from:
            apply_start_from(finder, options.start_from)
        elif options.start_from and not root:
            record.start_from = options.start_from
            offer.lines = [
                f"an earlier launch of this run has applied --start-from {record.start_from}"
            ]
        finder.adjust = functools.partial(self._adjust, store, root)
        choice = finder.choose(self.needs_path)
        path = choice.path

        def warnings_about(checkpoint: Candidate) -> list[str]:
            run = self.ledger.launch_of(checkpoint.files[0]).run
            has_left_disk = bool(self.stores[store].saves)  # otherwise _list() lists nothing
            is_of_run = has_left_disk and run and run == self.last_run
            if is_of_run and record.command in ([], options.command):
                return []  # another host may have recorded the save
            return origin_warnings(checkpoint, options.command, record, records_beside(self.run))

        try:
            if options.on_restart:
                path, lines = resume_path(finder, self.needs_path, warnings_about, choice)
                offer.lines += lines
        except LockstepError as error:
            # An optimizer's shard alone is no rival of the weights on another disk.
            rivals = (e for e in choice.examples if not all(map(is_companion, e.candidate.files)))
            offer.error, offer.doubts = error, [each.counters for each in rivals]
        self._refuse_search(offer, choice)
        if path is not None:
            offer.name = offer.argument = GIVEN
            self._describe(offer, choice, root)
        return offer

    def _refuse_search(self, offer: Offer, choice: Choice) -> None:
        """Gives the offer an error if the script searches for its checkpoint, and would find a
        broken one. Unlike a save that a kill has cut short, that may be marked as finished."""
        broken = [each for each in choice.rejected if each in self.broken]
        if self.needs_path or not broken:
            return
        problem = f"{shown(broken[0])} has lost a shard with the disk of another host"
        hint = "bring that disk back, or move the save away so that the script does not find it"
        offer.error = LockstepError(f"the script was not started, because {problem}", hint)
        offer.doubts += [self.broken[each].counters for each in broken]

    def _describe(self, offer: Offer, choice: Choice, root: str) -> None:
        """Fills in the fields of an offer that has a checkpoint."""
        if choice.chosen is None or choice.path is None:
            return
        chosen, candidate = choice.chosen, choice.chosen.candidate
        offer.name, offer.argument = (self.name_of(e, root) for e in (candidate.path, choice.path))
        offer.place = f"{shown(candidate.path)} on {os.uname().nodename}"
        offer.grade, offer.counters, offer.time_ns = chosen.grade, chosen.counters, chosen.time_ns
        offer.launch = max(map(self.ledger.launch_of, candidate.files))
        if self.disks.are_separate and not candidate.is_directory:
            offer.model = chosen.model
            with contextlib.suppress(OSError), candidate.path.open("rb") as file:
                if self.needs_path and not offer.launch.run:
                    offer.digest = hashlib.sha256(file.read(DIGESTED_BYTES)).hexdigest()

    def _later(self, first: Offer, second: Offer) -> Offer:
        """Returns the offer to resume from, which is the first if both are equally good."""
        for new, old in (first, second), (second, first):
            # `new` wins if its launch also had the disk of `old`, even after a reset of counters.
            if old.launch.number < new.launch.number == self.stores[old.store].joined:
                return new
        order = order_of(second.counters, first.counters)
        if first.grade != second.grade:
            is_later = second.grade > first.grade
        elif order in (Order.AHEAD, Order.BEHIND):
            is_later = order == Order.AHEAD
        elif first.launch.number != second.launch.number:
            is_later = second.launch.number > first.launch.number
        else:
            is_later = first.name != second.name and second.time_ns > first.time_ns
        return second if is_later else first

    def latest(self) -> Offer:
        """Collective. Returns the best offer, or rank 0's if none has a checkpoint. Raises
        LockstepError on all ranks if a disk may have a later one, or one of another run."""
        own = []
        if self.disks.is_keeper and self.resumes:
            own.append(self._offer(self.index, ""))
            if self.stores[self.index + 1].saves:
                own.append(self._offer(self.index + 1, self.mirror))
        offers = [each for part in self.world.allgather_object(own) for each in part] or [Offer(0)]
        found = [each for each in offers if each.name]
        latest = functools.reduce(self._later, found) if found else offers[0]
        for each in offers:
            self._refuse_if_in_doubt(each, latest)
        is_on_other_disk = latest.store > 1
        if is_on_other_disk and latest.place:
            latest.lines.insert(0, f"the latest checkpoint is {latest.place}")
        return latest

    def _refuse_if_in_doubt(self, offer: Offer, latest: Offer) -> None:
        orders = {order_of(doubt, latest.counters) for doubt in offer.doubts}
        may_be_later = not latest.name or orders & {Order.AHEAD, Order.UNKNOWN}
        if offer.error and may_be_later:
            host = self.directory.groups.hosts[self.disks.keepers[offer.store // 2]]
            where = f"on {host}, " if self.disks.are_separate else ""
            raise LockstepError(where + offer.error.message, offer.error.hint, CHECKPOINT)
        if offer.name and offer.is_of_other_run(latest):
            problem = f"the disks hold different runs: {latest.place}, and {offer.place}"
            hint = "move one away, or pass --start-from PATH or scratch with --on-restart"
            raise LockstepError(f"the script was not started, because {problem}", hint, CHECKPOINT)

    def begin_launch(self, latest: Offer) -> None:
        """Collective. Records this launch on each disk. Raises LockstepError on all ranks if that
        fails after --start-from, as the next launch would set the new checkpoints aside too."""
        if not self.resumes:
            return
        number = max(time.time_ns(), *(each.joined + 1 for each in self.stores))
        number = self.world.gather_integers(number, "the number of the launch")[0]
        ledger, disks, failure = self.ledger, self.disks, ""
        continued = latest.launch.run if latest.place else self.last_run
        ledger.run = continued or str(number)
        ledger.launches.append(
            [int(now() * 1e9), Launch(number, ledger.run, disks.rank, len(disks.keepers))]
        )
        ledger.start_from = self.options.start_from or ledger.start_from
        ledger.set_aside_before = int(min(self.set_aside_before, number))
        try:
            if disks.is_keeper:
                ledger.write(self.file)
            if disks.rank == 0 and self.applies_start_from:
                self.record.write(self.run)
        except OSError as error:
            failure = f"cannot record in {self.run} that --start-from was applied: {error.strerror}"
        if self.applies_start_from and (failure := disks.first_failure(failure)):
            hint = "free some space, or choose another directory with --run-dir"
            raise LockstepError(failure, hint, CHECKPOINT)
