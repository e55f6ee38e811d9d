"""Asks the framework that runs the current step how many steps remain. A plain loop does not say."""

from __future__ import annotations

import sys
import traceback
from typing import Any

from ..._base.swallowed import swallowed

LIGHTNING = ("lightning.pytorch.trainer.trainer", "pytorch_lightning.trainer.trainer")


def _trainer(modules: tuple[str, ...], method: str) -> Any:
    """Reading a frame's variables keeps their values alive, so this reads only that of the public method."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == method and frame.f_globals.get("__name__") in modules:
            return frame.f_locals.get("self")
    return None


def remaining_steps() -> int | None:
    """Call it at the end of a step, which the frameworks have then not yet counted."""
    with swallowed(AttributeError, TypeError, OverflowError):  # another release, or training without an end
        if (trainer := _trainer(("transformers.trainer",), "train")) is not None:
            return max(int(trainer.state.max_steps - trainer.state.global_step) - 1, 0)
        # With manual optimization, Lightning cannot know how often the module steps.
        if (trainer := _trainer(LIGHTNING, "fit")) is not None and trainer.lightning_module.automatic_optimization:
            left = int(trainer.estimated_stepping_batches - trainer.global_step) - 1
            return left if left >= 0 else None
    return None
