"""Takes the census of shards.py while the script runs, and stores it in each disk's ledger."""

from __future__ import annotations

import contextlib
import time

from ..._base.group import Group
from .contents import STATE_SUFFIX
from .ledger import Launch
from .listing import Listing
from .offers import Offers
from .recorder import SHARE_AFTER_SAVES
from .shards import count_writers


class Census:
    """It opens none of the script's files, so a supervising thread may take it."""

    def __init__(self, offers: Offers) -> None:
        self.offers = offers
        self.written: set[str] = set()  # this launch's files on this disk, also the removed ones
        self.counted_step: object = None  # that of the latest save at the last census
        self.next_time = 0.0

    def is_due(self, saved_step: object) -> bool:
        return saved_step != self.counted_step and time.monotonic() >= self.next_time

    def take(self, group: Group, saved_step: object) -> None:
        """Collective. Records which disks have written each kind of file in this launch."""
        began, offers, self.counted_step = time.monotonic(), self.offers, saved_step
        ledger, disks, place = offers.ledger, offers.disks, offers.place
        if not (offers.resumes and disks.are_separate):
            return
        if disks.is_keeper:
            number = Launch(*ledger.launches[-1][1]).number
            sources = place.candidates() if place.is_pattern else [Listing(place.path)]
            for file in (file for each in sources for file in each.files):
                if STATE_SUFFIX.search(file.path.name) and ledger.launch_of(file).number == number:
                    self.written.add(offers.name_of(file.path))
        names = group.allgather_object(list(self.written))
        writers = ledger.writers | count_writers({e: set(names[e]) for e in disks.keepers})
        if disks.is_keeper and writers != ledger.writers:
            ledger.writers = writers
            with contextlib.suppress(OSError):  # a full disk must not end the training
                ledger.write(offers.file)
        self.next_time = began + (time.monotonic() - began) / SHARE_AFTER_SAVES
