"""Reports what a synchronisation rule has done, and carries its outer state to the next launch.

The script's checkpoint has only the weights. So a graceful stop stores the rest in the run
directory, with checksums of these weights. A launch that begins from other weights ignores it.
"""

from __future__ import annotations

import contextlib
import pickle
from pathlib import Path
from typing import Any

import torch
from torch import save as unpatched_save
from torch.optim import Optimizer

from ..._base.kept.code import replacing
from ..._base.relaxed import local_steps
from ..._base.relaxed.rule import Rule
from ..._base.run_files import OUTER_STATE_FILE
from ..distributed.groups import Groups
from ..observers import Observer
from ..run_directory import RunDirectory

FORMAT = 1
# Momentum m amplifies updates up to 1 / (1 - m) times. DiLoCo's 0.9 was tuned for 50 to 500 steps.
HIGH_MOMENTUM, SHORT_PERIOD = 0.8, 50
UNREADABLE = OSError, RuntimeError, EOFError, pickle.UnpicklingError


class RuleState(Observer):
    """Serves the rule of DDP models and those of DistributedOptimizer alike."""

    def __init__(self, rule: Rule, groups: Groups, directory: RunDirectory) -> None:
        """Collective. Reads the state of the previous launch, if all ranks can."""
        self.rule = rule
        self.directory = directory
        self.path = Path(directory.path, OUTER_STATE_FILE)
        # These references keep the state of a DistributedOptimizer after the script has dropped it.
        self.instances: list[local_steps.LocalSteps] = []
        stored = self._read()
        launches = groups.world.allgather_object(stored.get("launch"))
        self.has_stored = launches[0] is not None
        is_common = self.has_stored and len(set(launches)) == 1
        local_steps.stored_states[:] = stored["states"] if is_common else []
        directory.note(
            f"{rule.describe(len(groups.everyone))}. This can cost accuracy, which "
            "`lockstep scale --choose` measures"
        )

        if rule.momentum > HIGH_MOMENTUM and rule.period < SHORT_PERIOD:
            directory.note(
                f"warning: an outer momentum of {rule.momentum:g} is meant for long periods; if "
                f"the loss oscillates, set sync.{rule.name}.momentum=0.6"
            )

    def _read(self) -> dict[str, Any]:
        """Returns the stored state, or nothing if it is missing, damaged or of another rule."""
        with contextlib.suppress(*UNREADABLE):
            stored: dict[str, Any] = torch.load(self.path, "cpu", weights_only=True, mmap=True)
            if (stored.get("format"), stored.get("rule")) == (FORMAT, self.rule.name):
                return stored
        return {}

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Says after the first step whether the stored state belongs to the script's weights."""
        self.instances = [each for each in local_steps.instances() if each.has_optimizer()]
        if step != 1 or not self.has_stored:
            return
        if any(each.outer.restored for each in local_steps.instances()):
            self.directory.note(f"{self.rule.name} continues with the outer state of the last stop")
        else:
            self.directory.note(
                f"{self.rule.name} begins without outer momentum, because the script has not "
                "resumed from the weights of the last stop"
            )

    def finish(self, stopped: bool) -> dict[str, object]:
        """Stores or removes the outer state on rank 0, and returns fields of summary.json."""
        instances = self.instances
        if self.directory.rank != 0:
            return {}
        if not instances:
            self.directory.note(
                f"warning: sync.name={self.rule.name} was not applied, because no optimizer of "
                "torch.optim has updated a DistributedDataParallel model"
            )
            return {}
        first = instances[0]
        if stopped and not first.steps_apart:
            self._write([each.state_dict() for each in instances])
        elif not stopped:
            self.path.unlink(missing_ok=True)
        if first.steps_apart and self.rule.groups > 1:
            level = "warning" if first.steps_apart == first.steps else "note"
            self.directory.note(
                f"{level}: the groups have not synchronised their last {first.steps_apart} "
                "step(s), so the final weights of a rank lack those of the other groups; choose a "
                "sync.period that divides the steps, or evaluate on all ranks at the end"
            )
        counts = {"outer_steps": first.outer_steps, "averages": first.averages}
        return {"sync": {**self.rule._asdict(), **counts}}

    def _write(self, states: list[dict[str, Any]]) -> None:
        """Replaces the stored state. A plain average has none: its anchor does not matter."""
        if (self.rule.rate, self.rule.momentum) == (1, 0):
            return
        stored = dict(format=FORMAT, rule=self.rule.name, launch=self.directory.launch)
        try:
            with replacing(self.path) as partial, partial.open("wb") as file:
                unpatched_save({**stored, "states": states}, file)
        except (OSError, RuntimeError) as error:
            self.directory.note(f"warning: cannot store the outer state in {self.path}: {error}")
