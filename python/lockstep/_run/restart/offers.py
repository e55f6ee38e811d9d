"""Chooses the latest complete checkpoint on the disks of all hosts.

The keepers exchange their catalogs (survey.py), so that each one's finder knows the manifest of a
save. Each root then *offers* what its finder has chosen, and all ranks compare the offers.
"""

from __future__ import annotations

import functools
import os
import re
import shlex
import time
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ..._base.library import CHECKPOINT, LockstepError
from .comparison import Order, order_of
from .finder import Choice, Finder
from .layout import Candidate, Place, candidate_at, is_companion, shown, without_numbers
from .ledger import Launch
from .origin import origin_warnings
from .record import Record, records_beside
from .resumption import SCRATCH, apply_start_from, resume_path
from .saves import now
from .survey import Json, Listed, Survey

LATEST_NAME = re.compile(r"(?<![a-z])(last|latest)(?![a-z])", re.IGNORECASE)
POINTER_BYTES = 256  # a link, or a file with the name of a save, is no larger


@dataclass
class Offer:
    """What the finder has made of one root of one disk."""

    keeper: int
    is_copy: bool = False  # the root is a shelf or the mirror
    lines: list[str] = field(default_factory=list)  # for the log
    error: LockstepError | None = None  # why it cannot choose
    doubts: list[dict[str, float]] = field(default_factory=list)  # counters of rejected candidates
    broken: list[str] = field(default_factory=list)  # what a script that searches must not find
    name: str = ""  # of the checkpoint; empty: none
    seed: Json | None = None  # leads to its manifest, if the disk has a store
    members: list[str] = field(default_factory=list)  # the names in that manifest
    step: int = -1  # counted from the start of the training, if it is known
    is_clocked: bool = False  # that step is from a step clock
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


def _is_numbered_directory(seed: Json) -> bool:
    return "is_directory" in seed and without_numbers(seed["name"]) != seed["name"]


def _pointers_in(manifest: Json) -> set[str]:
    small = (name for name, (size, _) in manifest["members"].items() if size <= POINTER_BYTES)
    return {name for name in small if LATEST_NAME.search(os.path.basename(name))}


class Offers:
    """The checkpoints of all disks."""

    def __init__(self, survey: Survey) -> None:
        """Collective. Raises LockstepError on all ranks if a record of saves cannot be read."""
        self.survey, self.options = survey, survey.options
        self.run, self.record = Path(survey.directory.path), Record()
        self.needs_path = any("{checkpoint}" in each for each in self.options.on_restart)
        self.own: dict[tuple[str, str], Listed] = {}  # this disk's candidates, by root and name
        disks = survey.disks
        reports = survey.world.allgather_object(disks.is_keeper and self._report())
        for each in reports:
            if isinstance(each, LockstepError):
                raise each
        saves, paths, joined, applied, set_aside, runs = zip(*filter(None, reports))
        self.saves: list[Listed] = sum(saves, [])
        self.store, self.mirror, survey.given = paths[disks.keepers.index(disks.keeper)]
        self.joined = dict(zip(disks.keepers, joined))  # the number of each disk's last launch
        self.applies_start_from = bool(self.options.start_from) and not any(applied)
        self.set_aside_before = float("inf") if self.applies_start_from else max(set_aside)
        self.last_run = "" if self.applies_start_from else max(runs)
        self.broken: dict[Path, Listed] = {}  # incomplete saves that a script may take for whole
        if survey.opened:
            survey.store.ask("exchange")

    def _report(self) -> Any:
        """Reads this disk's records. Returns what the other ranks need of it, or the error."""
        survey, start_from = self.survey, self.options.start_from
        continues = bool(survey.launch or self.options.run_directory) or survey.disks.rank == 0
        try:
            if survey.resumes and not survey.launch:
                survey.open(continues)
            self.record = record = Record.read(self.run) if continues else Record()
            named = start_from or record.start_from
            survey.given = "" if named == SCRATCH else named
            if survey.opened:
                self.own = survey.record(self._candidates())
        except LockstepError as error:
            return error
        except OSError as error:
            return LockstepError(f"cannot list the checkpoints: {error}", status=CHECKPOINT)
        ledger, store = survey.ledger, str(survey.opened.path) if survey.opened else ""
        joined = Launch(*ledger.launches[-1][1]).number if ledger.launches else 0
        is_applied = start_from in (ledger.start_from, record.start_from)
        saves = [listed for (root, _), listed in self.own.items() if not root]
        paths = store, ledger.mirror, survey.given
        return saves, paths, joined, is_applied, ledger.set_aside_before, ledger.run

    def _roots(self) -> list[str]:
        store = self.survey.opened
        shelves = sorted(map(str, store.path.glob("replicas-*"))) if store else []
        return ["", self.survey.ledger.mirror, *shelves] if store else [""]

    def _candidates(self) -> Iterator[tuple[str, str, Candidate]]:
        """Yields this disk's candidates, each after its root and its name."""
        survey = self.survey
        for root in self._roots():
            for candidate in self._finder(root).candidates():
                yield root, survey.name_of(candidate.path, root), candidate
            path = survey.path_of(survey.given_name, root)
            if given := survey.given and candidate_at(path, is_declared=True):
                yield root, survey.given_name, given

    def _finder(self, root: str) -> Finder:
        place = self.survey.place
        if root:
            return Finder(Place(root + os.path.abspath(place.path)), Record())
        return Finder(place, self.record, is_named=bool(self.options.checkpoints))

    def _manifest(self, root: str, path: Path) -> Json | None:
        listed = self.own.get((root, self.survey.name_of(path, root)))
        return self.survey.store.ask("manifest", listed.seed) if listed else None

    def _adjust(self, root: str, candidate: Candidate) -> Candidate | None:
        """Returns the candidate with the files that other disks have of it, and what is missing.
        Returns None if --start-from has set it aside, or if it is a replica that is of no use."""
        manifest = self._manifest(root, candidate.path)
        if manifest is None:
            return candidate
        listed = self.own[root, self.survey.name_of(candidate.path, root)]
        name, missing = listed.seed["name"], manifest["missing"]
        is_useless = root and (missing or manifest["is_withdrawn"])
        if is_useless or manifest["launch"]["number"] < self.set_aside_before:
            return None
        if not (candidate.is_directory or listed.matters):
            return candidate
        # A kill in a new directory leaves what it would leave on a shared disk, too.
        if missing and (manifest["has_lost_disk"] or not _is_numbered_directory(listed.seed)):
            self.broken[candidate.path] = listed
        inner = {os.path.relpath(k, name): v for k, v in manifest["members"].items()}
        others = (k for k, v in inner.items() if k[:2] != ".." and candidate.versions.get(k) != v)
        is_later = self.survey.postdates_record(manifest["launch"]["number"])
        return replace(
            candidate, elsewhere=tuple(others), missing=missing, postdates_record=is_later
        )

    def _offer(self, root: str) -> Offer:
        """Runs the finder on one of this disk's roots."""
        options, finder = self.options, self._finder(root)
        record, offer = finder.record, Offer(self.survey.disks.rank, is_copy=bool(root))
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
        finder.adjust = functools.partial(self._adjust, root)
        choice = finder.choose(self.needs_path)
        path = choice.path

        def warnings_about(checkpoint: Candidate) -> list[str]:
            manifest = self._manifest(root, checkpoint.path)
            is_of_run = manifest and "" != manifest["launch"]["run"] == self.last_run
            if is_of_run and record.command in ([], options.command):
                return []  # another host may have recorded the save
            return origin_warnings(checkpoint, options.command, record, records_beside(self.run))

        try:
            if options.on_restart:
                path, lines = resume_path(finder, self.needs_path, warnings_about, choice)
                offer.lines += lines
        except LockstepError as error:
            offer.error, offer.doubts = error, self._doubts(choice, finder.place)
        self._refuse_search(offer, choice)
        if path is not None:
            offer.name = offer.argument = self.survey.given_name
            self._describe(offer, choice, root)
            if listed := self.own.get((root, offer.name)):
                offer.seed = listed.seed
        return offer

    def _doubts(self, choice: Choice, place: Place) -> list[dict[str, float]]:
        """Returns the counters of the rejected candidates that rival another disk's checkpoint.
        An optimizer's shard alone does not, nor a file that --checkpoints does not cover."""
        rivals = [e for e in choice.examples if not all(map(is_companion, e.candidate.files))]
        if self.options.checkpoints:
            rivals = [each for each in rivals if place.covers(each.candidate.path)]
        return [each.counters for each in rivals]

    def _refuse_search(self, offer: Offer, choice: Choice) -> None:
        """Gives the offer an error if the script searches for its checkpoint, and would find one
        that lacks a host's part, or has parts of two steps."""
        broken = [each for each in choice.rejected if each in self.broken]
        if self.needs_path or not broken:
            return
        problem = f"it would find {shown(broken[0])}, although {choice.rejected[broken[0]]}"
        hint = f"restore that file, or move the save away. {self.start_anyway(offer)}"
        offer.error = LockstepError(f"the script was not started, because {problem}", hint)
        offer.doubts += [self.broken[each].counters for each in broken]
        offer.broken = [self.broken[each].seed["name"] for each in broken]

    def start_anyway(self, offer: Offer) -> str:
        """Returns the option with which the script starts from whatever the disks have."""
        if not self.options.on_restart:
            return "To start with what each disk has, omit --checkpoints"
        path = shlex.quote(shown(self.survey.path_of(offer.argument))) if offer.name else "PATH"
        return f"To start with what the disks have, pass --start-from {path}, or else scratch"

    def _describe(self, offer: Offer, choice: Choice, root: str) -> None:
        """Fills in the fields of an offer that has a checkpoint."""
        if choice.chosen is None or choice.path is None:
            return
        survey, chosen, candidate = self.survey, choice.chosen, choice.chosen.candidate
        offer.name, offer.argument = (
            survey.name_of(e, root) for e in (candidate.path, choice.path)
        )
        path = shown(survey.path_of(offer.name))
        offer.place = f"{'a copy of ' * bool(root)}{path} on {os.uname().nodename}"
        offer.lines = [each.replace(shown(candidate.path), path) for each in offer.lines]
        offer.grade, offer.counters, offer.time_ns = chosen.grade, chosen.counters, chosen.time_ns
        offer.launch = max(map(survey.ledger.launch_of, candidate.files))
        offer.step = chosen.training_step
        manifest = self._manifest(root, candidate.path)
        if manifest is None:
            return
        offer.launch, offer.members = Launch(**manifest["launch"]), list(manifest["members"])
        if manifest["step"] >= 0:
            offer.step, offer.is_clocked = manifest["step"], True
        if survey.disks.are_separate and not candidate.is_directory:
            offer.model = chosen.model
            if self.needs_path and not offer.launch.run:
                offer.digest = survey.store.ask("hash", self.own[root, offer.name].seed)

    def _later(self, first: Offer, second: Offer) -> Offer:
        """Returns the offer to resume from, which is the first if both are equally good."""
        for new, old in (first, second), (second, first):
            # `new` wins if its launch also had the disk of `old`, even after a reset of counters.
            if old.launch.number < new.launch.number == self.joined[old.keeper]:
                return new
        order = order_of(second.counters, first.counters)
        is_one_launch = first.launch.number == second.launch.number
        has_steps = is_one_launch and first.is_clocked and second.is_clocked
        # A copy has no record of saves, so its grade may be lower than that of its original.
        if has_steps and without_numbers(first.name) == without_numbers(second.name):
            is_later = second.step > first.step
        elif first.grade != second.grade:
            is_later = second.grade > first.grade
        elif has_steps:
            is_later = second.step > first.step
        elif order in (Order.AHEAD, Order.BEHIND):
            is_later = order == Order.AHEAD
        elif not is_one_launch:
            is_later = second.launch.number > first.launch.number
        else:
            is_later = first.name != second.name and second.time_ns > first.time_ns
        return second if is_later else first

    def _all_offers(self) -> list[Offer]:
        """Collective. Returns the offer of each disk's place, and then those of copies."""
        survey, used = self.survey, {"", *(root for root, _ in self.own)}
        acts = survey.disks.is_keeper and survey.resumes
        own = [self._offer(root) for root in self._roots() if acts and root in used]
        offers: list[Offer] = sum(survey.world.allgather_object(own), [])
        # Where a disk has the original, its finder decides, because it may have the record.
        placed = {(each.seed["name"], each.modified_ns) for each in self.saves}
        copies = [e for e in offers if e.is_copy and e.name and (e.name, e.time_ns) not in placed]
        return [each for each in offers if not each.is_copy] + copies

    def latest(self) -> Offer:
        """Collective. Returns the best offer, or rank 0's if none has a checkpoint. Raises
        LockstepError on all ranks if a disk may have a later one, or one of another run."""
        offers = self._all_offers() or [Offer(0)]
        found = [each for each in offers if each.name]
        latest = functools.reduce(self._later, found) if found else offers[0]
        for each in offers:
            self._refuse_if_in_doubt(each, latest)
        if latest.place and latest is not offers[0]:
            skipped = [each for each in offers[0].lines if each.startswith("warning: skipping")]
            latest.lines[:0] = [*skipped, f"the latest checkpoint is {latest.place}"]
        return latest

    def _refuse_if_in_doubt(self, offer: Offer, latest: Offer) -> None:
        orders = {order_of(doubt, latest.counters) for doubt in offer.doubts}
        may_be_later = not latest.name or orders & {Order.AHEAD, Order.UNKNOWN}
        # The script reads the latest checkpoint in place of broken files with the same names.
        is_covered = offer.broken and {*offer.broken} <= {latest.name, *latest.members}
        if offer.error and may_be_later and not is_covered:
            host = self.survey.directory.groups.hosts[offer.keeper]
            where = f"on {host}, " if self.survey.disks.are_separate else ""
            raise LockstepError(where + offer.error.message, offer.error.hint, CHECKPOINT)
        if offer.name and offer.is_of_other_run(latest):
            problem = f"the disks hold different runs: {latest.place}, and {offer.place}"
            hint = "move one away, or pass --start-from PATH or scratch with --on-restart"
            raise LockstepError(f"the script was not started, because {problem}", hint, CHECKPOINT)

    def newer_than(self, latest: Offer) -> list[Json]:
        """Returns the seeds of the other saves that a script may find by name or by date. It must
        find the same on all disks. The latest launch's and the first disk's come last."""
        found = []
        for each in self.saves:
            name = each.seed["name"]
            is_ahead = order_of(each.counters, latest.counters) == Order.AHEAD
            is_newer = (is_ahead or each.modified_ns >= latest.time_ns) and name != latest.name
            is_of_series = without_numbers(name) == without_numbers(latest.name)
            if is_newer and (each.matters or is_of_series):
                manifest = self.survey.store.ask("manifest", each.seed)
                if manifest and manifest["launch"]["number"] >= self.set_aside_before:
                    found.append((manifest["launch"]["number"], -each.seed["keeper"], each.seed))
        newer = [seed for *_, seed in sorted(found, key=lambda each: each[:2])]
        return newer if self.needs_path else self._pointed_to(latest) + newer

    def _pointed_to(self, latest: Offer) -> list[Json]:
        """Returns the seeds of the saves to which links or files such as `latest` still lead,
        because the script was killed before it had pointed them to the latest save."""
        pointers = []
        for each in self.saves:
            manifest = self.survey.store.ask("manifest", each.seed)
            if manifest and not manifest["missing"]:
                age = manifest["launch"]["number"], manifest["step"]
                names = _pointers_in(manifest) - set(latest.members)
                pointers += [(age, name, each.seed) for name in names]
        pointers.sort(key=lambda each: each[:2])
        targets = {name: seed for age, name, seed in pointers if age[0] >= self.set_aside_before}
        return list(targets.values())

    def begin_launch(self, latest: Offer) -> None:
        """Collective. Records this launch on each disk. Raises LockstepError on all ranks if that
        fails after --start-from, as the next launch would set the new checkpoints aside too."""
        survey = self.survey
        if not survey.resumes:
            return
        number = max(time.time_ns(), max(self.joined.values()) + 1)
        survey.launch = number = survey.world.gather_integers(number, "the number of the launch")[0]
        ledger, disks, failure = survey.ledger, survey.disks, ""
        if survey.opened:
            survey.store.ask("end_launch")
            ledger.copies, ledger.writers = {}, {}  # the catalog has taken them over
        continued = latest.launch.run if latest.place else self.last_run
        ledger.run = continued or str(number)
        ledger.launches.append(
            [int(now() * 1e9), Launch(number, ledger.run, disks.rank, len(disks.keepers))]
        )
        ledger.start_from = self.options.start_from or ledger.start_from
        ledger.set_aside_before = int(min(self.set_aside_before, number))
        try:
            if disks.is_keeper:
                survey.write_ledger()
            if disks.rank == 0 and self.applies_start_from:
                self.record.write(self.run)
        except OSError as error:
            failure = f"cannot record in {self.run} that --start-from was applied: {error.strerror}"
        if self.applies_start_from and (failure := disks.first_failure(failure)):
            hint = "free some space, or choose another directory with --run-dir"
            raise LockstepError(failure, hint, CHECKPOINT)
