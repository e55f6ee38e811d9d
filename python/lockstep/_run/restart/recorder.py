"""Keeps the record of a script's saves up to date, on rank 0.

It looks at the files at the end of a step, when no rank is in the middle of a synchronous save:
after each step that follows a call of torch.save(), and otherwise every few seconds. Whatever has
changed and is complete has been saved.
"""

from __future__ import annotations

import contextlib
import gc
import hashlib
import itertools
import json
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from pathlib import Path

from torch.optim import Optimizer

from ..isolation import Isolated, isolated
from . import contents
from .assessment import Assessment, Grade, assess, predecessors
from .comparison import Order, order_of
from .contents import STATE_SUFFIX
from .finder import Choice, Finder, by_series
from .layout import Candidate, candidate_at, checkpoint_of, shown, without_numbers
from .record import ENDED, STARTING, TRAINING, Save
from .saves import Saves, now

SCAN_EVERY_S = 10
# Scans take at most these shares of the time, however many files there are.
SHARE_OF_TIMED_SCANS = 0.002
SHARE_AFTER_SAVES = 0.02
FREE_SCANNING_S = 2
MOST_ELSEWHERE = 32  # paths in Record.elsewhere
MOST_OF_A_SERIES = 2  # older members of one series in Record.elsewhere
SAME_TIME_NS = 10**9  # some file systems store whole seconds
DIGESTED_FILES = 8
LARGEST_DIGESTED_BYTES = 1 << 20


class Recorder(Isolated):
    """Records each completed save. Any thread may call declare() and after_save()."""

    subject = "the script's saves"

    def __init__(self, finder: Finder, saves: Saves, directory: Path) -> None:
        super().__init__(saves.warn)
        self.finder = finder
        self.record = finder.record
        self.saves = saves
        self.directory = directory
        self.lock = threading.RLock()
        # This context surrounds the recorder's reads, so that they are not taken for the script's.
        self.reading: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext
        # the signatures of candidates that looked incomplete in one scan, and may still grow
        self.unconfirmed: dict[Path, int] = {}
        # the inode of each file that torch.save() has written where a scan may miss it
        self.destinations: dict[Path, int] = {}
        self.newest: Assessment | None = None
        self.status: dict[str, object] = {}  # the latest save of this launch, for `lockstep watch`
        self.is_declaring = False  # the script has called lockstep.saved()
        self.is_due = False  # torch.save() has been called since the last scan
        self.counted_step = 0  # the step of the last save that counted as progress
        self.began = self.next_scan = time.monotonic()
        self.began_s = now()  # comparable with the modification times of files
        self.scanning_s = 0.0
        self.has_write_failed = False  # the last attempt to write the record has failed

    def _write(self) -> None:
        """Writes the record. A failure is only a warning, so a full disk does not end training."""
        try:
            self.record.write(self.directory)
        except OSError as error:
            if not self.has_write_failed:
                problem = f"cannot update the record of saves in {self.directory}: {error.strerror}"
                self.saves.warn(f"warning: {problem}; a restart may not find the newest checkpoint")
            self.has_write_failed = True
        else:
            self.has_write_failed = False

    @isolated
    def begin(self) -> None:
        """Records a new launch and the existing files. Call it after the checkpoint is chosen, and
        before the script starts."""
        record = self.record
        candidates = self.finder.candidates()
        choice = self._update(candidates, counts=record.launch > 0)
        record.end_nonfinite(candidates)
        record.launch += 1
        record.first_step = self.saves.first_step
        if self.newest is not None and self.newest.save is None and not choice.has_rivals:
            record.add(self.newest.candidate, step=0)
        if record.ignored:
            record.ignored = _signatures(
                filter(record.ignores, candidates + self.finder.unmatched())
            )
        record.suspects = _signatures(filter(record.may_be_cut, candidates))
        record.seen = _signatures(candidates)
        record.phase = STARTING
        self._write()

    def _ignore_new(self, candidates: list[Candidate]) -> None:
        """Makes the record ignore the candidates that the script wrote before its first step.

        Members of the series from which the script has resumed are exempt.
        """
        record = self.record
        resumed = self.newest.candidate.series if self.newest else None
        for each in candidates:
            is_new = str(each.path) not in record.seen or str(each.path) in record.ignored
            if is_new and each.series != resumed and record.save_of(each) is None:
                record.ignored[str(each.path)] = each.signature

    def _after_first_step(self, optimizer: Optimizer) -> None:
        """Records that training has begun, with the command and the number of parameters."""
        record = self.record
        with self.lock, self.reading():
            candidates = self.finder.candidates()
            self._ignore_new(candidates)
            record.seen = _signatures(candidates)
            parameters = [each for group in optimizer.param_groups for each in group["params"]]
            trained = [each for each in parameters if each.requires_grad] or parameters
            record.parameters = sum(each.numel() for each in trained)
            record.phase = TRAINING
            record.command = self.saves.command
            self.is_due = False
            self.next_scan = time.monotonic() + SCAN_EVERY_S
            self._update(candidates, counts=False)
            self._write()

    @isolated
    def after_save(self, destination: str) -> None:
        """Requests a scan after a torch.save(), and notes at once a path that a scan may miss."""
        self.is_due = True
        if self.saves.steps == 0 or os.getpid() != self.saves.process or not destination:
            return
        with self.lock, self.reading():
            # A file that is saved after a later step begins the next checkpoint instead.
            if self.is_declaring and self.record.saves[-1].step == self.saves.steps:
                self._follow_optimizer()
        path = Path(os.path.abspath(destination))
        if self.finder.place.may_miss(path) and len(self.destinations) < MOST_ELSEWHERE:
            with self.lock, self.reading(), contextlib.suppress(OSError):
                self.destinations[path] = path.stat().st_ino
                if self._add_elsewhere(path):
                    self._write()

    @isolated
    def after_step(self, optimizer: Optimizer) -> None:
        """Scans for new saves if the script has saved or the interval has passed."""
        if self.saves.steps == 1:
            return self._after_first_step(optimizer)
        at = time.monotonic()
        can_afford = self.scanning_s <= FREE_SCANNING_S + SHARE_AFTER_SAVES * (at - self.began)
        if (self.is_due and can_afford) or at >= self.next_scan:
            self._scan(is_last=False)
            seconds = time.monotonic() - at
            self.scanning_s += seconds
            self.next_scan = at + max(SCAN_EVERY_S, seconds / SHARE_OF_TIMED_SCANS)

    @isolated
    def declare(self, path: Path) -> str:
        """Records a call of lockstep.saved(). Returns why the path was not accepted, or ""."""
        with self.lock, self.reading():
            candidate = candidate_at(path, is_declared=True)
            if candidate is None:
                return "it does not exist, or has no files"
            if damage := assess(candidate, [], self.record).damage:
                return damage
            self.is_declaring = True
            self.record.add(candidate, self.saves.steps, declared=True)
            self._update([candidate], self._has_new_steps())
            self._write()
        return ""

    @isolated
    def avoid_saves(self, step: int) -> None:
        """Marks all saves from this step on as NaN or Inf, so that no launch resumes from them.

        A step of 0 means that the weights are finite again. Any thread may call it.
        """
        with self.lock, self.reading():
            self._scan(is_last=False)  # records the earlier saves, which are still finite
            candidates = self.finder.candidates()
            self.record.end_nonfinite(candidates)
            self.record.nonfinite_step = step
            self.record.list_nonfinite(candidates)
            self._update(candidates, counts=False)
            self._write()

    @isolated
    def end(self, in_order: bool) -> None:
        """Updates the record at the end of the launch.

        `in_order` means that the script has ended on all ranks, so that no save is in progress.
        """
        with self.lock, self.reading():
            has_saved_long_ago = self.is_due and time.time() - self.saves.time_s > SCAN_EVERY_S
            if in_order:
                self._scan(is_last=True)
                self.record.phase = ENDED
            elif has_saved_long_ago and self.saves.steps > 0:
                # The script has saved, and was then stopped before its next step, as in a long
                # evaluation.
                self._scan(is_last=False)
            else:
                self._update_after_interruption()
            self._write()

    def _update_after_interruption(self) -> None:
        """Updates the record without adding saves, because one may be in progress.

        If a training script has made no step, its new files of doubtful grade are no checkpoints.
        """
        candidates = self.finder.candidates()
        if self.saves.steps == 0 and _has_created_optimizer():
            assessed = (assess(each, [], self.record) for each in candidates)
            self._ignore_new([each.candidate for each in assessed if each.grade == Grade.DOUBTFUL])
        self._update(candidates, self._has_new_steps())

    def _add_elsewhere(self, file: Path) -> bool:
        """Notes a saved model or optimizer that a scan may miss. Returns whether its path is
        new."""
        held = contents.read(file)
        if not (held.has_optimizer or held.model):
            return False
        path = str(checkpoint_of(file, Path.cwd()))
        before = self.record.elsewhere
        alike = [
            each
            for each in before
            if each != path and without_numbers(each) == without_numbers(path)
        ]
        dropped = {path, *alike[:-MOST_OF_A_SERIES]}
        kept = [each for each in before if each not in dropped]
        self.record.elsewhere = [*kept, path][-MOST_ELSEWHERE:]
        return path not in before

    def _follow_renames(self) -> None:
        """Finds the files that were renamed after torch.save() by their inodes, and notes them."""
        destinations, self.destinations = self.destinations, {}
        for path, inode in destinations.items():
            if not path.exists():
                with contextlib.suppress(OSError), os.scandir(path.parent) as entries:
                    for entry in entries:
                        if entry.inode() == inode:
                            self._add_elsewhere(Path(entry.path))

    def _scan(self, is_last: bool) -> None:
        """Records the candidates that have changed. `is_last` means that the script has ended."""
        with self.lock, self.reading():
            was_due, self.is_due = self.is_due, False
            self._follow_optimizer()
            if self.is_declaring:
                return
            self._follow_renames()
            candidates = self.finder.candidates()
            changed = False
            for members in by_series(candidates).values():
                for index, each in reversed(list(enumerate(members))):
                    if self.record.seen.get(str(each.path)) != each.signature:
                        assessed = assess(
                            each, predecessors(members, index), self.record, is_seen=True
                        )
                        changed |= self._consider(assessed, was_due, is_last)
            if self.record.nonfinite_step:
                self.record.list_nonfinite(candidates)
            if changed or is_last or self.record.nonfinite_step:
                self._update(candidates, self._has_new_steps())
                self._write()

    def _follow_optimizer(self) -> None:
        """Records optimizer files that were written after the newest save had been declared."""
        save = self.record.saves[-1] if self.record.saves else None
        if save is None or not save.optimizer_files:
            return
        candidate = candidate_at(Path(save.path), is_declared=True)
        if candidate is None or self.record.save_of(candidate) is None:
            return
        if save.optimizer_files != candidate.optimizer_versions:
            save.optimizer_files = candidate.optimizer_versions
            self._update([candidate], self._has_new_steps())
            self._write()

    def _consider(self, assessed: Assessment, was_due: bool, is_last: bool) -> bool:
        """Records a changed candidate if it is a complete save. Returns whether to update the
        record.

        `was_due` means that torch.save() has been called since the previous scan.
        """
        candidate = assessed.candidate
        if assessed.damage or candidate.is_temporary:
            return False
        may_still_grow = not is_last and self.unconfirmed.get(candidate.path) != candidate.signature
        if may_still_grow and not assessed.may_be_sound:
            self.unconfirmed[candidate.path] = candidate.signature
            return False
        self.record.seen[str(candidate.path)] = candidate.signature
        if assessed.grade <= Grade.DOUBTFUL:
            return assessed.grade == Grade.DOUBTFUL
        if assessed.save is not None:
            self._add_new_files(assessed.save, candidate)
            return True
        is_behind = (
            self.newest is not None
            and order_of(assessed.counters, self.newest.counters) == Order.BEHIND
        )
        if is_behind and self.saves.step > 0 and not was_due:
            # The script has not called torch.save(), so somebody has copied an older checkpoint.
            return False
        self.record.add(candidate, self.saves.step_of(candidate, is_last_save=was_due))
        return True

    def _add_new_files(self, save: Save, candidate: Candidate) -> None:
        """Adds the files of state that the newest checkpoint has gained since it was recorded."""
        if self.newest is not None and self.newest.candidate.path == candidate.path:
            versions = candidate.versions.items()
            save.files.update({name: each for name, each in versions if STATE_SUFFIX.search(name)})

    def _has_new_steps(self) -> bool:
        """Returns whether a new save would be progress. That takes a step since the last such save,
        unless the script makes no optimizer steps at all."""
        return self.saves.steps > self.counted_step or self.record.parameters == 0

    def _update(self, candidates: list[Candidate], counts: bool) -> Choice:
        """Chooses among the candidates, sets `latest` in the record, and returns the choice.

        With `counts`, a new checkpoint also increments `progress`. The Slurm job reads both fields.
        """
        choice = self.finder.choose(needs_path=False, candidates=candidates)
        self.newest = choice.chosen
        self.record.latest = str(choice.path) if choice.path else None
        chosen = choice.chosen
        save = chosen.save if chosen and self.saves.steps else None
        if chosen and save and save.launch == self.record.launch and save.step:
            path = os.fsencode(shown(choice.path or chosen.candidate.path)).decode(errors="replace")
            self.status = dict(step=save.step, path=path, time_s=chosen.time_ns / 1e9)
        identity = self._identity(candidates, [each.candidate.path for each in choice.examples])
        if counts and identity and identity != self.record.identity:
            self.record.progress += 1
            self.counted_step = self.saves.steps
        self.record.identity = identity or self.record.identity
        return choice

    def _identity(self, candidates: list[Candidate], doubtful: list[Path]) -> str:
        """Returns a text that changes with each new checkpoint, or "" if there is none.

        If the finder has chosen nothing, the first of the `doubtful` paths is used. Otherwise the
        Slurm job would see no progress, and give up on a script that does save.
        """
        if self.newest is not None and "optimizer" in self.newest.counters:
            return json.dumps([self.record.latest, self.newest.counters], sort_keys=True)
        if self.newest is not None:
            files = list(self.newest.candidate.files)
        elif self.record.parameters:
            first = [each for each in candidates if each.path in doubtful[:1]]
            files = [file for each in first for file in each.files]
        else:
            files = self._late_files(candidates)
        files.sort(key=lambda each: each.modified_ns, reverse=True)
        whole = (file for file in files if self.newest is not None or _is_whole(file))
        digests = sorted(set(map(_digest, itertools.islice(whole, DIGESTED_FILES))))
        return json.dumps([self.record.latest, digests]) if digests else ""

    def _late_files(self, candidates: list[Candidate]) -> list[contents.File]:
        """Returns the files of the candidates that were written in the second half of this launch.

        A script that is stuck has written its files early, whereas one that saves also writes late.
        """
        middle_ns = (self.began_s + now()) / 2 * 1e9 - SAME_TIME_NS
        late = [each for each in candidates if each.modified_ns >= middle_ns]
        kept = [each for each in late if not (each.is_temporary or self.record.ignores(each))]
        return [file for each in kept for file in each.files]


def _has_created_optimizer() -> bool:
    """Returns whether an optimizer exists in this process."""
    return any(issubclass(type(each), Optimizer) for each in gc.get_objects())


def _signatures(candidates: Iterable[Candidate]) -> dict[str, int]:
    return {str(each.path): each.signature for each in candidates}


def _is_whole(file: contents.File) -> bool:
    held = contents.of(file)
    return held.kind > contents.Kind.NONE and not held.damage


def _digest(file: contents.File) -> str:
    """Returns a hash of a small file's bytes, or the size and modification time of a large file."""
    if file.size <= LARGEST_DIGESTED_BYTES:
        with contextlib.suppress(OSError):
            return hashlib.blake2b(file.path.read_bytes(), digest_size=8).hexdigest()
    return f"{file.size}-{file.modified_ns}"
