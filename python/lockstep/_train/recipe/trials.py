"""What the trial passes have found, stored in the run directory so that a restart need not repeat
them."""

from __future__ import annotations

import hashlib
import json
from pathlib import Path
from typing import Any

from ..._base.kept.code import write_json
from .foresight import Foresight, foresee
from .script import Script

FILE = "trials.json"


class Trials:
    """The sections of trials.json. Each is valid for the code, the arguments and the facts that it
    was stored with."""

    def __init__(self, script: Script) -> None:
        self.script = script
        self.sections: dict[str, Any] = {}
        path = Path(script.run, FILE)
        if script.record and path.exists():
            self.sections = json.loads(path.read_text())
        # A run that was started without the checks continues as it began, and its checkpoints have
        # no globals.
        self.unchecked: bool = self.sections.setdefault("unchecked", bool(script.record))
        # Likewise, a run that was started with fewer of Lightning's hooks continues with those.
        self.closed_hooks: bool = self.sections.setdefault("closed_hooks", not script.record)
        # These are the paths of the Python numbers that the checkpoints are known to hold. It is
        # None in a new run.
        self.saved_numbers: list[str] | None = (
            self.sections.get("numbers", []) if script.record else None
        )

    def foresight(self) -> Foresight:
        """Returns the foresight from the start of the run, which determines what checkpoints
        contain."""
        if not self.script.record:
            self.sections["foresight"] = foresee(self.script)._asdict()
        return Foresight(**self.sections.get("foresight", {}))

    def get(self, section: str, *facts: object) -> Any:
        """Returns a stored section, or None if the code, the arguments or the facts have
        changed."""
        stored = self.sections.get(section, {})
        return stored["value"] if stored.get("key") == self._key(facts) else None

    def put(self, section: str, value: Any, *facts: object) -> None:
        self.sections[section] = {"key": self._key(facts), "value": value}

    def _key(self, facts: object) -> str:
        return hashlib.sha256(
            repr((self.script.digest, self.script.task.args, facts)).encode()
        ).hexdigest()[:16]

    def restore_progress(self, weights: str) -> None:
        """Outside training, gives the task the run's length, and the step of `weights` or of the
        run."""
        task = self.script.task
        task.steps, task.epoch_steps = self.sections.get("length", (0, 0))
        places = [
            Path(weights),
            *(Path(each, "checkpoints/latest") for each in (weights, self.script.run) if each),
        ]
        manifest = next(filter(Path.is_file, (each / "manifest.json" for each in places)), None)
        task.step = json.loads(manifest.read_text())["step"] if manifest else task.steps

    def save(self, run: str) -> None:
        self.sections["length"] = self.script.task.steps, self.script.task.epoch_steps
        write_json(Path(run, FILE), self.sections)
