"""Starts the rounds of job/saves/replicator.h on a thread, while the script trains."""

from __future__ import annotations

import functools
import threading
import time
from collections.abc import Callable
from pathlib import Path

from ..._base.library import CHECKPOINT, COMMUNICATION
from ..._base.messages import as_error
from .layout import Candidate, shown
from .record import Record
from .saves import Saves
from .store import StepClock
from .survey import Json, Survey

EVERY_STEP = 2**63 - 1  # equals kEveryStep
ROUND_EVERY_S, RETRY_AFTER_S = 10, 1


class Replication:
    """All ranks keep their step clocks, and the keepers of separate disks also make rounds."""

    def __init__(
        self,
        survey: Survey,
        saves: Saves,
        store: str,
        newest: Callable[[], Candidate | None],
        record: Record,
    ) -> None:
        """Collective. `store` is the path of this disk's, if it has one. On rank 0, `newest`
        returns a member of the series to replicate, and `record` gains each new save."""
        self.survey, self.saves, self.newest, self.record = survey, saves, newest, record
        self.clock = StepClock(Path(store), survey.launch, survey.disks.rank) if store else None
        self.tick()
        self.makes_rounds = survey.disks.are_separate and survey.opened is not None
        self.thread = threading.Thread()
        self.next_round = self.paused_until = time.monotonic()
        self.seen_step = 0  # of this rank's last save before the last round
        # the field `replicated` of status.json
        self.status = dict[str, object](step=-1) if self.makes_rounds else None
        self.warn = functools.cache(survey.directory.note)  # each text once
        self._tell_disks()
        if self.makes_rounds and survey.options.checkpoints:
            survey.store.ask("measure_link")

    def tick(self) -> None:
        """Notes the end of a step, or the start of the launch."""
        if self.clock is not None:
            saves = self.saves
            oldest = min((e.step for e in list(saves.asynchronous.unfinished)), default=saves.steps)
            self.clock.tick(saves.first_step + saves.steps, saves.first_step + oldest)

    def flags(self) -> tuple[bool, bool]:
        """Returns whether this rank wants a round, and whether it forbids one."""
        now, has_saved = time.monotonic(), self.seen_step != self.saves.step < self.saves.steps
        is_due = has_saved or (self.makes_rounds and now >= self.next_round)
        return is_due, self.thread.is_alive() or now < self.paused_until

    def exchange(self, wanting: int, forbidding: int) -> None:
        """Starts a round if the sums of all ranks' flags() call for one."""
        if wanting and not forbidding:
            self.seen_step = self.saves.step
            if self.makes_rounds:
                self.thread = threading.Thread(target=self._run, name="lockstep saves", daemon=True)
                self.thread.start()

    def finish(self) -> None:
        """Collective, after the script. Ends any round, and tells all disks what was saved."""
        if self.clock is None:
            return
        self.clock.tick(EVERY_STEP, EVERY_STEP)
        if self.thread.is_alive():
            self.survey.store.cancel(True)
            self.thread.join()
            self.survey.store.cancel(False)
        self.survey.world.gather_integers(0, "the end of the step clocks")
        self._tell_disks()

    def _tell_disks(self) -> None:
        if self.makes_rounds:
            self.survey.record_finished()
            self.survey.store.ask("exchange")

    def _run(self) -> None:
        try:
            self._round()
        except Exception as raised:
            # The supervising thread reports a lost host. After any other error, the other keepers
            # would wait for this one.
            error = as_error(raised, CHECKPOINT, "the replication of checkpoints has failed")
            if error.status != COMMUNICATION:
                self.survey.directory.abort(error)

    def _round(self) -> None:
        survey, began, newest = self.survey, time.thread_time(), self.newest()
        request: Json = dict(has_news=survey.record_finished())
        if newest is not None and survey.options.checkpoints:
            request["series"] = survey.followed(survey.name_of(newest.path), "")
            request["is_directory"] = newest.is_directory
        result = survey.store.ask("replicate", request | dict(listing_s=time.thread_time() - began))
        now, is_settled = time.monotonic(), result["is_settled"] and not request["has_news"]
        self.next_round = now + (ROUND_EVERY_S if is_settled else RETRY_AFTER_S)
        self.paused_until = now + result["pause_s"]
        if result["warning"]:
            self.warn(f"warning: {result['warning']}, so a lost host may take its saves with it")
        if result["name"]:
            path = shown(survey.path_of(result["name"])).encode(errors="replace").decode()
            self.status = dict(
                step=self._step_within(result["earliest_step"], result["step"]), path=path
            )
        else:
            self.status = dict(step=-1)

    def _step_within(self, earliest: int, latest: int) -> int:
        """Returns the step of a save whose files' times allow this range: the last one after which
        the script was seen to save, or else the end of the range."""
        seen = (each.training_step for each in list(self.record.saves))
        step = max((each for each in seen if earliest <= each <= latest), default=latest)
        return max(step, self.saves.first_step)
