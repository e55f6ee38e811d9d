"""saved_histories.py FIRST COUNT: draws histories of an output directory, and prints what the
finder made of them.

A history has several launches of a simulated script, which drive Lockstep's own recorder. The
simulation knows which saves are complete. Each choice must be the newest of them, or an error.
"""

import collections
import json
import os
import random
import shutil
import sys
import tempfile
import types
from pathlib import Path

import torch
from lockstep import LockstepError
from lockstep._run.restart.finder import Finder
from lockstep._run.restart.layout import Place
from lockstep._base.run_files import SAVES_FILE
from lockstep._run.restart.record import Record
from lockstep._run.restart.recorder import Recorder
from lockstep._run.restart.resumption import resume_path
from lockstep._run.restart.saves import Saves
from saved_layouts import LAYOUTS, array, contents_at, serialised

EXPERIMENTS = [
    "",
    "",
    "",
    "lr_step30",
    "resnet_epochs90",
    "bs32_epochs3",
    "seed42",
    "2026-01-01/10-00-00",
]
LOGS = {
    "train.log": b"a\nb\n",
    "vis/scalars.json": b'{"step": 1}\n{"step": 2}\n',
    "events.out.tfevents.1": b"\0\1",
}
BEFORE_TRAINING = {
    "class_weights.npy": array(1000),
    "config.json": b'{"epochs": 3}',
    "init.pt": contents_at(0, False, False).weights,
    "vocabulary.pt": serialised({"table": torch.ones(99)}),
}
DURING_TRAINING = {
    "predictions.npy": array(50),
    "samples/epoch_{epoch}/x.png": b"\x89PNG",
    "eval_{epoch}.json": b"{}",
}
OPTIMIZER = types.SimpleNamespace(
    param_groups=[{"params": list(torch.nn.Linear(4, 4).parameters())}]
)
PERIOD = 4


class Killed(Exception):
    pass


class History:
    """One seeded sequence of launches, with the truth about which saves are complete."""

    def __init__(self, seed, root):
        self.random = draw = random.Random(seed)
        self.name = draw.choice(sorted(LAYOUTS))
        self.layout = LAYOUTS[self.name]
        self.run, self.out = root / "run", root / "out" / draw.choice(EXPERIMENTS)
        self.run.mkdir()
        self.is_seen = draw.random() < 0.7  # otherwise each launch has a new run directory
        self.declares = self.is_seen and draw.random() < 0.15
        uses_pattern = self.layout.pattern and draw.random() < 0.2
        self.place = Place(str(self.out / self.layout.pattern if uses_pattern else root / "out"))
        self.adam, self.counts = draw.random() < 0.7, draw.random() < 0.8
        self.kept = draw.choice([1, 2, 3, 99])
        self.best = (
            draw.choice(["", "", "weights", "full"]) if self.layout.files == {"": "full"} else ""
        )
        self.has_link = "{" in self.layout.path and draw.random() < 0.3
        self.noise = {
            name for name in [*LOGS, *BEFORE_TRAINING, *DURING_TRAINING] if draw.random() < 0.3
        }
        self.clock = 10**18 + seed * 10**13
        self.whole = {}  # the step of each path that the script could load
        self.committed = 0  # the step of the last save that ran to its end
        self.saved = []  # the path and the files of each save that ran to its end
        self.launches = 0
        self.bytes_left = None  # that the script can write before it is killed
        self.is_damaged = False

    def write(self, path, data):
        """Writes a file with the next modification time, or a part of it and raises Killed."""
        path.parent.mkdir(parents=True, exist_ok=True)
        is_cut = self.bytes_left is not None and self.bytes_left < len(data)
        if not (is_cut and self.bytes_left == 0 and self.may_cut_between_files()):
            path.write_bytes(data[: self.bytes_left] if is_cut else data)
            self.clock += 10**9 + 1
            os.utime(path, ns=(self.clock, self.clock))
        if is_cut:
            raise Killed
        if self.bytes_left is not None:
            self.bytes_left -= len(data)

    def may_cut_between_files(self):
        """Returns whether the finder could notice a kill between two files of a save.

        Without a record, some such kills leave exactly the files that another script saves on
        purpose.
        """
        has_model_to_follow = bool(self.saved) and "{" in self.layout.path
        return self.is_seen or self.layout.shows_a_cut or has_model_to_follow

    def write_noise(self, files, step):
        for name in sorted(self.noise & files.keys()):
            self.write(self.out / name.format(epoch=step // PERIOD), files[name])

    def save(self, step, is_cut):
        """Writes the files of one save, and returns its path and contents. `is_cut` kills it
        midway."""
        numbers = dict(step=step, epoch=step // PERIOD, launch=self.launches)
        held = contents_at(step, self.adam, self.counts)
        path = self.out / self.layout.path.format(**numbers)
        target = (
            self.out / self.layout.temporary.format(**numbers) if self.layout.temporary else path
        )
        files = {}
        for name, data in self.layout.files.items():
            file = Path(os.path.normpath(target / name.format(**numbers)))
            files[file] = getattr(held, data) if isinstance(data, str) else data
        if is_cut:
            sizes = [len(data) for data in files.values()]
            boundary = sum(sizes[: self.random.randrange(len(sizes))])
            self.bytes_left = self.random.choice(
                [min(boundary, sum(sizes) - 1), self.random.randrange(sum(sizes))]
            )
            self.is_damaged = True
        if target == path and not (self.bytes_left == 0 and self.may_cut_between_files()):
            self.whole.pop(path, None)
        for file, data in files.items():
            self.write(file, data)
        if target != path:
            target.replace(path)
        self.whole[path] = self.committed = step
        self.saved = [each for each in self.saved if each[0] != path] + [(path, [path, *files])]
        return path, held

    def after_save(self, path, held, step):
        """Writes the best copy and the link if the script has them, and removes old saves."""
        if self.best and self.random.random() < 0.6:
            self.write(self.out / "best.pt", getattr(held, self.best))
            self.whole.update({self.out / "best.pt": step} if self.best == "full" else {})
        if self.has_link:
            (link := self.out / f"latest{path.suffix}").unlink(missing_ok=True)
            link.symlink_to(path)
            self.whole[link] = step
        while len(self.saved) > self.kept:
            old, files = self.saved.pop(0)
            self.whole.pop(old, None)
            for each in files:
                shutil.rmtree(each) if each.is_dir() else each.unlink(missing_ok=True)

    def copy_an_older_checkpoint(self):
        """Copies a checkpoint with new times, as `cp -r` does, if a step in it shows its age."""
        path, _ = self.random.choice(self.saved)
        has_step = "{step}" in self.layout.path or (
            self.counts and self.layout.files == {"": "full"}
        )
        if has_step and path in self.whole and not any(".." in name for name in self.layout.files):
            copy = self.out / "backup" / path.name
            for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
                self.write(copy / file.relative_to(path), file.read_bytes())
            self.whole[copy] = self.whole[path]

    def train(self, finder, first):
        """Simulates one launch, which resumes after step `first`."""
        options = types.SimpleNamespace(command=["train.py"], checkpoints="out")
        saves = Saves(self.place, options, None, lambda warning: None)
        recorder = Recorder(finder, saves, self.run)
        recorder.begin()
        self.launches += 1
        ending = self.random.choice(["in order", "in order", "kill", "kill", "cut"])
        last = first + self.random.randrange(0 if ending == "kill" else 1, 5 * PERIOD)
        self.write_noise(BEFORE_TRAINING, first)
        for step in range(first + 1, last + 1):
            saves.after_step()
            recorder.after_step(OPTIMIZER)
            if step % PERIOD == 0 or (step == last and ending == "cut"):
                step_saved = step if step % PERIOD == 0 else step + PERIOD - step % PERIOD
                path, held = self.save(step_saved, is_cut=ending == "cut" and step == last)
                saves.step = saves.steps
                recorder.after_save(path)
                if self.declares:
                    assert not recorder.declare(path)
                self.after_save(path, held, step)
                self.write_noise({**LOGS, **DURING_TRAINING}, step)
        if ending == "in order":
            recorder.end(True)
        assert not recorder.failure

    def play(self):
        """Returns "error", "right", or what was wrong."""
        for _ in range(self.random.randint(1, 3)):
            finder, verdict, step = self.start()
            if verdict != "right":
                return verdict
            try:
                self.train(finder, step)
            except Killed:
                self.bytes_left = None
            if self.saved and self.random.random() < 0.15:
                self.copy_an_older_checkpoint()
        return self.start()[1]

    def start(self):
        """Lets the finder choose. Returns it, the verdict on its choice, and the step to resume
        after."""
        if not self.is_seen:
            (self.run / SAVES_FILE).unlink(missing_ok=True)
        finder = Finder(self.place, Record.read(self.run))
        try:
            path, _ = resume_path(finder, needs_path=True)
        except LockstepError as error:
            self.error = error.message
            return finder, "error", 0
        if path is None:
            return (
                finder,
                f"a fresh start after step {self.committed}" if self.committed else "right",
                0,
            )
        # A pattern or a declaration excludes the copies.
        is_excluded = self.place.is_pattern or self.declares
        steps = [
            step
            for each, step in self.whole.items()
            if not (is_excluded and "best" in each.name or "backup" in str(each))
        ]
        if path in self.whole and self.whole[path] >= max(steps, default=0):
            return finder, "right", self.whole[path]
        return finder, f"chose {path}, but the complete ones are {self.whole}", 0


def main():
    first, count = map(int, sys.argv[1:3])
    totals = collections.Counter()
    for seed in range(first, first + count):
        with tempfile.TemporaryDirectory() as root:
            history = History(seed, Path(root))
            verdict = history.play()
        if verdict not in ("right", "error"):
            print(f"seed {seed}, {history.name}, seen {history.is_seen}: {verdict}")
            verdict = "wrong"
        elif verdict == "error" and history.is_seen and not history.is_damaged:
            print(f"seed {seed}, {history.name}: {history.error}")
        totals[
            f"{verdict}, {'seen' if history.is_seen else 'unseen'}, "
            f"{'damaged' if history.is_damaged else 'undamaged'}"
        ] += 1
    print(json.dumps(totals, sort_keys=True))


if __name__ == "__main__":
    main()
