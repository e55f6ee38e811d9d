"""Reports what a synchronisation rule has done, and carries its outer state to the next launch.

The script's checkpoint has only the weights. So a graceful stop stores the rest in the run
directory, with checksums of these weights. A launch that begins from other weights ignores it.
"""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

import torch
from torch import save as unpatched_save
from torch.optim import Optimizer

from ..._base.kept.code import replacing
from ..._base.relaxed.local_steps import LocalSteps
from ..._base.relaxed.registry import rules
from ..._base.relaxed.rule import Rule
from ..._base.run_files import OUTER_STATE_FILE
from ..._base.user_code import is_script_thread
from ..compression.stored import UNREADABLE
from ..distributed.context import Context
from ..disks import Transfer
from ..observers import Observer
from ..supervision.stop import Stop

FORMAT = 1
# Momentum m amplifies updates up to 1 / (1 - m) times. DiLoCo's 0.9 was tuned for 50 to 500 steps.
HIGH_MOMENTUM, SHORT_PERIOD = 0.8, 50


class RuleState(Observer):
    """Serves the rule of DDP models and those of DistributedOptimizer alike."""

    def __init__(self, rule: Rule, context: Context, stop: Stop) -> None:
        """Collective. Reads the state of the previous launch, if all ranks can."""
        self.rule = rule
        self.directory = directory = context.directory
        self.note_once = context.note_once
        self.world = context.groups.world
        self.setting = context.options.rule_setting
        self.path = Path(directory.path, OUTER_STATE_FILE)
        # These references keep the state of a DistributedOptimizer after the script has dropped it.
        self.instances: list[LocalSteps] = []
        self.source = directory.left_at_stop(OUTER_STATE_FILE) or self.path
        if directory.disks.are_separate:
            self.source = self._copy_of_first_disk(stop)
        stored = self._read()
        launches = self.world.allgather_object(stored.get("launch"))
        self.has_stored = launches[0] is not None
        self.source = self.source if self.has_stored else self.path  # or it is of another rule
        is_common = self.has_stored and len(set(launches)) == 1
        rules().stored_states = stored["states"] if is_common else []
        directory.note(
            f"{self.setting}: {rule.describe(self.world.place.size)}. This can cost accuracy, "
            "which `lockstep scale --choose` measures. A moving average follows its own group, as "
            "does an evaluation without eval(), with the others' work up to the last outer step"
        )
        if rule.momentum > HIGH_MOMENTUM and rule.period < SHORT_PERIOD:
            directory.note(
                f"warning: an outer momentum of {rule.momentum:g} is meant for long periods; if "
                f"the loss oscillates, set sync.{rule.name}.momentum=0.6"
            )

    def _copy_of_first_disk(self, stop: Stop) -> Path:
        """Collective. Copies rank 0's stored state to the other disks; returns this rank's path."""
        disks = self.directory.disks
        own = self.source if disks.keeper == 0 else self.path
        size = self.world.broadcast_object(self.source.exists() and self.source.stat().st_size)
        if size:  # _read() rejects an incomplete copy
            with stop.interruptible(lambda: None):
                disks.copy([Transfer(0, disks.keepers[1:], size, own)])
        return own

    def _read(self) -> dict[str, Any]:
        """Returns the stored state, or nothing if it is missing, damaged or of another rule."""
        with contextlib.suppress(*UNREADABLE):
            stored: dict[str, Any] = torch.load(self.source, "cpu", weights_only=True, mmap=True)
            if (stored.get("format"), stored.get("rule")) == (FORMAT, self.rule.name):
                return stored
        return {}

    def before_save(self, saved: object) -> None:
        for each in rules() if is_script_thread() else ():
            each.before_save(saved)
            if each.steps_missed and self.rule.groups > 1:
                self.note_once(
                    "a save has only its own group's work since the last synchronisation, because "
                    "the other ranks have continued; to include theirs, call barrier() after it"
                )

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Says after the first step whether the stored state belongs to the script's weights."""
        self.instances = [each for each in rules() if len(each.optimizers.known)] or self.instances
        if step != 1 or not self.has_stored:
            return
        if any(each.outer.restored for each in rules()):
            self.directory.note(f"{self.setting} continues with the outer state of the last stop")
        else:
            self.source = self.path  # the other file belongs to another training
            self.directory.note(
                f"{self.setting} begins without outer momentum, because the script has not "
                "resumed from the weights of the last stop"
            )

    def finish(self, stopped: bool) -> dict[str, object]:
        """Collective. Stores or removes the outer state, and returns fields of summary.json."""
        instances = self.instances
        sent = self.world.allgather_object(sum(each.links.crossing_bytes for each in instances))
        if self.directory.rank != 0:
            return {}
        if not instances:
            self.directory.note(
                f"warning: {self.setting} was not applied, because no optimizer of torch.optim "
                "has applied the gradients of a DistributedDataParallel model"
            )
            return {}
        first = instances[0]
        if stopped and not (first.steps_apart or first.violation):
            self._write([each.state_dict() for each in instances])
        elif not stopped:
            self.path.unlink(missing_ok=True)
            self.source.unlink(missing_ok=True)
        missing = max(first.steps_apart, first.steps_missed)
        if missing and self.rule.groups > 1:
            level = "warning" if missing == first.steps else "note"
            self.directory.note(
                f"{level}: the groups have not synchronised their last {missing} step(s) before "
                "the script used its final weights, if it did; save them with state_dict() or "
                "torch.save(), while the other ranks do the same, wait in barrier() or exit"
            )
        under_ddp = self.rule.groups * sum(each.links.gradient_bytes for each in instances)
        share = sum(sent) / max(under_ddp, 1)
        if self.rule.groups > 1:
            self.directory.note(
                f"between its groups, {self.setting} has sent {100 * share:.3g} % of the bytes of "
                "DDP, including any optimizer state and the averages for evaluations and saves"
            )
        counts = {"outer_steps": first.outer_steps, "averages": first.averages}
        outcome = {"share_of_ddp_bytes": share, "fallback": first.violation or None}
        rule = self.rule._asdict()
        del rule["sites"]
        return {"sync": {**rule, **counts, **outcome}}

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
