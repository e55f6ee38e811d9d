"""What Lockstep knows about training frameworks. It recognises them by the modules on the call stack.

A framework counts only if it runs the current call, since an import proves little: Fabric also imports Lightning.
"""

from __future__ import annotations

import itertools
import sys
import traceback
from typing import Any

from .._base.swallowed import swallowed

TRANSFORMERS = ("transformers.trainer",)
LIGHTNING = ("lightning.pytorch.trainer.trainer", "pytorch_lightning.trainer.trainer")
LOOKS_AHEAD = "accelerate.data_loader"
CREATES_STATE = "torch.distributed.checkpoint.state_dict"
NEAR_FRAMES = 13  # enough for the wrappers around a DataLoader's __next__()


def _callers(depth: int | None = None) -> set[str]:
    """Returns the modules of the innermost `depth` frames, or of all."""
    frames = itertools.islice(traceback.walk_stack(sys._getframe()), depth)
    return {frame.f_globals.get("__name__", "") for frame, _ in frames}


def _trainer(modules: tuple[str, ...], method: str) -> Any:
    """Reading a frame's variables keeps their values alive, so this reads only that of the public method."""
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == method and frame.f_globals.get("__name__") in modules:
            return frame.f_locals.get("self")
    return None


def loader_looks_ahead() -> bool:
    """Call it while a batch is read. Accelerate reads the next batch before it yields one."""
    return LOOKS_AHEAD in _callers(NEAR_FRAMES)


def is_creating_state() -> bool:
    """get_state_dict() and set_state_dict() make an optimizer create its state with a step that changes no weight."""
    return CREATES_STATE in sys.modules and CREATES_STATE in _callers()


def remaining_steps() -> int | None:
    """Call it at the end of a step, which the frameworks have then not yet counted. A plain loop gives None."""
    with swallowed(AttributeError, TypeError, OverflowError):  # another release, or training without an end
        if (trainer := _trainer(TRANSFORMERS, "train")) is not None:
            return max(int(trainer.state.max_steps - trainer.state.global_step) - 1, 0)
        # With manual optimization, Lightning cannot know how often the module steps.
        if (trainer := _trainer(LIGHTNING, "fit")) is not None and trainer.lightning_module.automatic_optimization:
            left = int(trainer.estimated_stepping_batches - trainer.global_step) - 1
            return left if left >= 0 else None
    return None


def how_to_save() -> str:
    """Returns advice on saving at a stop. Call it during a step."""
    callers = _callers()
    if callers.intersection(TRANSFORMERS):
        return "set enable_jit_checkpoint=True in TrainingArguments (transformers 5)"
    if callers.intersection(LIGHTNING):
        return "set save_on_exception=True in ModelCheckpoint"
    return "save when lockstep.should_stop() returns True"
