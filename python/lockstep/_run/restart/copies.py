"""Gives the disks the chosen checkpoint (job/saves/distribution.h), and reports on that."""

from __future__ import annotations

import enum
import os
import time
from pathlib import Path
from typing import Any

from ..._base.library import CHECKPOINT, LockstepError
from ..supervision.stop import Stop
from .offers import Offer, Offers
from .redirection import redirect_reads
from .survey import GIVEN, Json

REPORT_EVERY_S = 10


class Occasion(enum.Enum):
    LAUNCH = enum.auto()  # all disks get the checkpoint
    STOP = enum.auto()  # so do those whose hosts have no SIGTERM
    END = enum.auto()  # the first disk gets it, with the other hosts' files of the same names


class Copies:
    """Copies the files of the latest checkpoint, and removes the copies that it outdates."""

    def __init__(self, offers: Offers, latest: Offer, stop: Stop, occasion: Occasion) -> None:
        self.offers, self.latest, self.stop, self.occasion = offers, latest, stop, occasion
        self.survey = offers.survey
        self.needs_path = offers.needs_path or occasion == Occasion.END
        self.has_others = False  # other hosts have different files under some of its names
        self.began = time.monotonic()
        self.reported_at = 0.0

    def _request(self) -> Json:
        """Returns this disk's DistributionRequest."""
        survey, latest = self.survey, self.latest
        is_launch, is_end = self.occasion == Occasion.LAUNCH, self.occasion == Occasion.END
        return dict(
            newer=self.offers.newer_than(latest) if is_end or not self.needs_path else [],
            chosen=[latest.seed] if latest.seed else [],
            receives=survey.disks.rank == 0 if is_end else is_launch or not self.stop.has_sigterm(),
            needs_path=self.needs_path,
            is_launch=is_launch,
            is_end=is_end,
            mirror=survey.store.relative(self.offers.mirror),
            given=os.path.abspath(survey.given or GIVEN),
            start_anyway=self.offers.start_anyway(latest) if is_launch and latest.place else "",
        )

    def _distribute(self) -> Any:
        """Collective over the keepers. Returns the result for this disk, or the error."""
        survey = self.survey
        try:
            wanted = survey.store.ask("find_wanted", self._request())
            foreign = [name for name, link in wanted.items() if not survey.may_write(name, link)]
            return survey.store.ask("distribute", foreign, self._show_progress)
        except LockstepError as error:
            if error.status != CHECKPOINT:
                raise
            return error

    def complete(self) -> Path:
        """Collective. Returns this rank's path of the checkpoint. Raises LockstepError on all ranks
        if a disk cannot get it."""
        survey, mirror = self.survey, self.offers.mirror
        own = self._results()[survey.disks.keeper] if self.offers.store else {}
        self.has_others, mirrored = own.get("has_others", False), own.get("mirrored")
        if mirrored and not self.needs_path and self.occasion == Occasion.LAUNCH:
            redirect_reads({survey.path_of(e): survey.path_of(e, mirror) for e in mirrored})
        return survey.path_of(self.latest.argument, mirror if mirrored and self.needs_path else "")

    def _results(self) -> list[Any]:
        """Collective. Makes the copies, and returns each keeper's result at its rank."""
        survey, directory, store = self.survey, self.survey.directory, self.survey.opened
        since = 0 if self.occasion == Occasion.LAUNCH else self.began
        with self.stop.interruptible(store.discard_partials if store else lambda: None, since):
            own = self._distribute() if store else None
        results: list[Any] = survey.world.allgather_object(own)
        for host, each in zip(directory.groups.hosts, results):
            if isinstance(each, LockstepError):
                raise each
            if each and each["mirrored"]:
                directory.note(f"{host} keeps its own files, and has a copy in the run directory")
        if self.reported_at:
            directory.print(f"copied the checkpoint in {time.monotonic() - self.began:.1f} s")
        return results

    def _show_progress(self, done: int, total: int) -> None:
        directory, now = self.survey.directory, time.monotonic()
        if directory.has_terminal and now > self.reported_at + REPORT_EVERY_S:
            so_far = f"{done / 1e6:.0f} of " if self.reported_at else ""
            directory.print(f"copying the checkpoint between hosts: {so_far}{total / 1e6:.1f} MB")
            self.reported_at = now
