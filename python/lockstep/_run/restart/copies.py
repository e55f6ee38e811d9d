"""Gives each disk the chosen checkpoint, if the hosts share no file system.

A file is copied to its own path, with its time and mode. Only a file that the ledger has as a copy
is ever replaced or removed. If another file is in the way, the copy goes to the disk's mirror, and
the script gets that path, or has its reads redirected.
"""

from __future__ import annotations

import functools
import os
import re
import shutil
import time
from pathlib import Path
from typing import NamedTuple

from ..._base.library import CHECKPOINT, LockstepError
from ..disks import Transfer, nearest_directory
from ..supervision.stop import Stop
from .arrivals import Arrivals, redirect_reads, remove_copies
from .comparison import Order, order_of
from .contents import File, is_log_or_media
from .layout import save_key, shown, without_numbers
from .offers import GIVEN, Offer, Offers
from .survey import Files, Listed, whole

BLOCK_BYTES = 4096  # the least space that a file takes
REPORT_EVERY_S = 10
# Only Python opens files of these formats, so their reads can be redirected.
READ_BY_PYTHON = re.compile(r"\.(pth?|ckpt|tar|bin|pkl|pickle|distcp|metadata|json|txt)$|/[^./]*$")
NO_ROOM = "free some space there, or keep the checkpoints on a shared file system"
IN_THE_WAY = "move it away, or pass --checkpoints with {checkpoint} in --on-restart"


class Plan(NamedTuple):
    """What one disk does. Its lists have names."""

    received: list[str] = []
    mirrored: list[str] = []  # the script reads these files from the mirror
    problem: tuple[str, str] | None = None  # with its hint


class Copies:
    """Copies the files of one launch."""

    def __init__(self, offers: Offers, latest: Offer, stop: Stop, is_last: bool = False) -> None:
        """`is_last` means that the script has ended, and that hosts with SIGTERM may leave."""
        self.offers, self.latest, self.stop, self.is_last = offers, latest, stop, is_last
        self.disks = offers.disks
        self.roots = "", offers.mirror
        self.stores = offers.stores[offers.index : offers.index + 2]
        self.own = [
            {k: v for e in s.saves.values() for k, v in e.files.items()} for s in self.stores
        ]
        self.wanted = self._wanted()
        self.began = self.reported_at = time.monotonic()

    def _wanted(self) -> Files:
        """Returns the files that all disks need."""
        stores, latest = self.offers.stores, self.latest
        saves = [each for store in stores for each in store.saves.items() if self._belongs(*each)]
        # Of saves with one name, that of the latest launch prevails, and then the first store's.
        chosen = dict(sorted(saves[::-1], key=lambda each: each[1].launch.number))
        if latest.name in stores[latest.store].saves:
            chosen.pop(latest.name, None)  # the last entry prevails
            chosen[latest.name] = stores[latest.store].saves[latest.name]
        return {k: v for each in chosen.items() for k, v in whole(*each, stores).items()}

    def _belongs(self, name: str, save: Listed) -> bool:
        """Returns whether a save is needed besides the chosen one: as one of its shards, or so that
        a script that searches by name or by date finds the same on all disks."""
        offers, latest = self.offers, self.latest
        if GIVEN in (name, latest.name) or save.launch.number < offers.set_aside_before:
            return False
        if not latest.name:
            return save.matters and not offers.options.on_restart
        chosen = offers.stores[latest.store].saves.get(latest.name, save)
        order = order_of(save.counters, chosen.counters)
        is_of_series = without_numbers(name) == without_numbers(latest.name)
        is_shard = order == Order.UNKNOWN and save.launch.number == chosen.launch.number
        if is_of_series and (order == Order.EQUAL or is_shard):
            return True
        if save.launch.number == chosen.launch.number and self._is_part_of_chosen(name):
            return True
        may_be_found = order == Order.AHEAD or save.modified_ns >= chosen.modified_ns
        return may_be_found and (save.matters or is_of_series) and not offers.needs_path

    def _is_part_of_chosen(self, name: str) -> bool:
        """Returns whether a file has the number of the chosen file, as `meta_10.json` has that of
        `model_10.pt`. It is no part of that save if several hosts write their own."""
        stores, latest = self.offers.stores, self.latest
        key = save_key(Path(latest.name))
        if key[1] is None or key != save_key(Path(name)):
            return False
        held = (each.saves[name].files.get(name) for each in stores if name in each.saves)
        return len({each.launch for each in held if each is not None}) == 1

    def _has(self, store: int, name: str) -> bool:
        return name in self.own[store] and self.own[store][name].serves_as(self.wanted[name])

    def _lacks(self, name: str) -> bool:
        """Returns whether store 0, not the mirror, needs this file. A host keeps its own logs."""
        is_own_log = is_log_or_media(name) and self.offers.path_of(name).exists()
        return not (self._has(0, name) or (is_own_log and self._is_in_the_way(name)))

    def _is_in_the_way(self, name: str) -> bool:
        """Returns whether this disk cannot get the file at its own path."""
        path = self.offers.path_of(name)
        if not (self.offers.may_write(name) and os.access(nearest_directory(path.parent), os.W_OK)):
            return True
        return os.path.lexists(path) and not (
            path.is_file() and self.offers.ledger.is_copy(File.at(path))
        )

    def _outdated(self) -> dict[File, Path]:
        """Returns the copies of earlier saves of the chosen series, each with its save's path."""
        latest, path_of, found = self.latest, self.offers.path_of, {}
        for root, store in zip(self.roots, self.stores):
            for save, listed in store.saves.items():
                is_of_series = without_numbers(save) == without_numbers(latest.name)
                for name, each in listed.files.items() if is_of_series else ():
                    age = each.launch.number, each.modified_ns
                    is_earlier = age <= (latest.launch.number, latest.time_ns)
                    is_earlier &= each.launch.run in ("", latest.launch.run)
                    is_wanted = name in self.wanted and each.serves_as(self.wanted[name])
                    if each.is_copy and is_earlier and not is_wanted:
                        file = File(path_of(name, root), each.size, each.modified_ns)
                        found[file] = path_of(save, root)
        return found

    def _makes_room(self, names: list[str], root: str) -> bool:
        """Returns whether the files fit. If they fit only in place of outdated copies, it removes
        those now, because the chosen checkpoint is whole on the other disks."""
        if not names:
            return True
        place = nearest_directory(self.offers.path_of(names[0], root).parent)
        lack = sum(self.wanted[e].size + BLOCK_BYTES for e in names) - shutil.disk_usage(place).free
        device = place.stat().st_dev
        outdated = {k: v for k, v in self._outdated().items() if k.path.stat().st_dev == device}
        if 0 < lack <= sum(each.size for each in outdated):
            remove_copies(outdated)
            return True
        return lack <= 0

    def _plan(self) -> Plan:
        """Decides where this disk gets the files that it lacks."""
        offers = self.offers
        lacking = list(filter(self._lacks, self.wanted))
        mirrored = list(filter(self._is_in_the_way, lacking))
        direct = sorted({*lacking} - {*mirrored})
        for name in () if offers.needs_path else mirrored:
            path = offers.path_of(name)
            if not (path.is_file() and READ_BY_PYTHON.search(str(path))):
                return Plan(problem=(f"{shown(path)} differs or cannot be written", IN_THE_WAY))
        # A script that gets a path reads all files from one place, so none or all are mirrored.
        is_split = bool(mirrored) and offers.needs_path
        fits = not is_split and self._makes_room(direct, "")
        if offers.needs_path and not fits:
            direct, mirrored, fits = [], list(self.wanted), True
        received = [name for name in mirrored if not self._has(1, name)]
        if not (fits and self._makes_room(received, offers.mirror)):
            return Plan(problem=(f"no space is left for {self.latest.place or direct}", NO_ROOM))
        return Plan(direct + received, mirrored)

    def _agree(self, acts: bool) -> list[Plan]:
        """Collective. Returns the plan of each rank, which is empty unless it `acts` for its disk.
        Raises the first problem of any plan."""
        try:
            plan = self._plan() if acts else Plan()
        except OSError as error:
            plan = Plan(problem=(str(error), NO_ROOM))
        plans, directory = self.offers.world.allgather_object(plan), self.offers.directory
        for host, each in zip(directory.groups.hosts, plans):
            if each.problem:
                raise LockstepError(f"on {host}, {each.problem[0]}", each.problem[1], CHECKPOINT)
            if each.mirrored:
                directory.note(f"{host} keeps its own files, and has a copy in the run directory")
        return plans

    def complete(self) -> Path:
        """Collective. Returns this rank's path of the checkpoint. Raises LockstepError on all ranks
        if a disk cannot get it."""
        offers = self.offers
        if not self.wanted:
            return offers.path_of(self.latest.argument)
        acts = self.disks.is_keeper and not (self.is_last and self.stop.has_sigterm())
        plans = self._agree(acts)
        if any(each.received for each in plans):
            self._transfer(plans)
        remove_copies(self._outdated() if acts else {})
        mirrored = plans[self.disks.keeper].mirrored
        if mirrored and not offers.needs_path:
            redirect_reads({offers.path_of(e): offers.path_of(e, offers.mirror) for e in mirrored})
        root = offers.mirror if mirrored and offers.needs_path else ""
        return offers.path_of(self.latest.argument, root)

    def _source(self, name: str) -> Path:
        """Returns the path of a file to send. Only what this host has listed can be read."""
        for root, own in zip(self.roots, self.own):
            if own.get(name) == self.wanted[name]:
                return self.offers.path_of(name, root)
        return Path(os.devnull)

    def _send(self, plans: list[Plan], arrivals: Arrivals) -> str:
        """Collective. Fills the temporary files, and returns the first failure of any rank."""
        disks, transfers, needs = self.disks, [], [set(each.received) for each in plans]
        for name, version in self.wanted.items():
            if to := [e for e in disks.keepers if name in needs[e] and e != version.keeper]:
                is_own = version.keeper == disks.rank
                path = self._source(name) if is_own else arrivals.partial_of(name)
                transfers.append(Transfer(version.keeper, to, version.size, path))
        total = sum(each.size for each in transfers)
        self._report(f"copying {len(transfers)} file(s) with {total / 1e6:.1f} MB between hosts")
        return disks.copy(transfers, functools.partial(self._report_progress, total))

    def _transfer(self, plans: list[Plan]) -> None:
        """Collective. Makes the copies, which get their names once all of them are whole."""
        offers, plan, failure = self.offers, plans[self.disks.rank], ""
        mirrored, arrivals = set(plan.mirrored), Arrivals(offers.ledger, offers.file)
        with self.stop.interruptible(arrivals.discard, self.began if self.is_last else 0):
            try:
                for name in plan.received:
                    target = offers.path_of(name, offers.mirror if name in mirrored else "")
                    partial = arrivals.add(name, target, self.wanted[name])
                    if self.wanted[name].keeper == self.disks.rank:
                        shutil.copyfile(self._source(name), partial)
            except OSError as error:
                failure = str(error)
            common = self._send(plans, arrivals)
        try:
            if plan.received and not (failure or common):
                arrivals.publish()
        except OSError as error:
            failure = str(error)
        arrivals.discard()
        if failure := self.disks.first_failure(failure) or common:
            raise LockstepError(f"cannot copy the checkpoint: {failure}", NO_ROOM, CHECKPOINT)
        self._report(f"copied the checkpoint in {time.monotonic() - self.began:.1f} s")

    def _report(self, text: str) -> None:
        if self.offers.directory.has_terminal:
            self.offers.directory.print(text)

    def _report_progress(self, total: int, done: int) -> None:
        if time.monotonic() > self.reported_at + REPORT_EVERY_S:
            self.reported_at = time.monotonic()
            self._report(f"copying the checkpoint: {done / 1e6:.0f} of {total / 1e6:.0f} MB")
