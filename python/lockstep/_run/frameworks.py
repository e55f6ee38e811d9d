"""What Lockstep knows about training frameworks. It recognises them by the modules on the call
stack.

A framework counts only if it runs the current call, since an import proves little: Fabric also
imports Lightning.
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
NEAR_FRAMES = 15  # enough for the wrappers around a DataLoader's __next__()

AT_A_STOP = "when lockstep.should_stop() returns True"
# The first match counts, so a framework precedes the libraries that it uses for its steps.
HOW_TO_SAVE = (
    (TRANSFORMERS, "set enable_jit_checkpoint=True in TrainingArguments (transformers 5)"),
    (LIGHTNING, "set save_on_exception=True in ModelCheckpoint (Lightning 2.5.3)"),
    (
        ("mmengine.runner.loops",),
        "use a subclass of CheckpointHook with by_epoch=False, whose after_train_iter() also calls "
        f"self._save_checkpoint(runner) and sys.exit() {AT_A_STOP}",
    ),
    (
        ("speechbrain.core",),
        "in your Brain's on_fit_batch_end(), if should_step is set, call "
        f"self._save_intra_epoch_ckpt() and sys.exit() {AT_A_STOP}",
    ),
    (
        ("ignite.engine.engine",),
        "in a handler of Events.ITERATION_COMPLETED, call your Checkpoint and engine.terminate() "
        f"{AT_A_STOP}",
    ),
    (
        ("mace.tools.train",),
        "MACE saves only after an evaluation; pass --eval_interval 1 and --save_all_checkpoints",
    ),
    (
        ("lightning.fabric.wrappers", "lightning_fabric.wrappers"),
        f"after optimizer.step(), call fabric.save() on every rank and exit {AT_A_STOP}",
    ),
    (
        ("accelerate.optimizer", "accelerate.accelerator"),
        "after a step with accelerator.sync_gradients, call accelerator.save_state() on every rank "
        f"and exit {AT_A_STOP}",
    ),
    (
        ("deepspeed.runtime.engine",),
        "after an engine.step() that ends the gradient accumulation, call "
        f"engine.save_checkpoint() on every rank and exit {AT_A_STOP}",
    ),
)


def _callers(depth: int | None = None) -> set[str]:
    """Returns the modules of the innermost `depth` frames, or of all."""
    frames = itertools.islice(traceback.walk_stack(sys._getframe()), depth)
    return {frame.f_globals.get("__name__", "") for frame, _ in frames}


def _trainer(modules: tuple[str, ...], method: str) -> Any:
    """Returns the `self` of a running call of `method` in one of the modules, or None.

    Reading a frame's variables keeps their values alive, so no other frame is read.
    """
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if frame.f_code.co_name == method and frame.f_globals.get("__name__") in modules:
            return frame.f_locals.get("self")
    return None


def loader_looks_ahead() -> bool:
    """Returns whether Accelerate, which reads one batch ahead, is reading the current batch."""
    return LOOKS_AHEAD in _callers(NEAR_FRAMES)


def is_creating_state() -> bool:
    """Returns whether the current optimizer step only serves to create the optimizer's state.

    get_state_dict() and set_state_dict() make such a step, which changes no weight.
    """
    return CREATES_STATE in sys.modules and CREATES_STATE in _callers()


def remaining_steps() -> int | None:
    """Returns how many steps the framework plans after this one, or None if that is unknown.

    Call it at the end of a step, when the frameworks have not yet counted that step.
    """
    # Another release may lack an attribute, and training without an end has infinite steps.
    with swallowed(AttributeError, TypeError, OverflowError):
        if (trainer := _trainer(TRANSFORMERS, "train")) is not None:
            return max(int(trainer.state.max_steps - trainer.state.global_step) - 1, 0)
        trainer = _trainer(LIGHTNING, "fit")
        # With manual optimization, Lightning cannot know how often the module steps.
        if trainer is not None and trainer.lightning_module.automatic_optimization:
            left = int(trainer.estimated_stepping_batches - trainer.global_step) - 1
            return left if left >= 0 else None
    return None


def saves_on_sigterm() -> bool:
    """Returns whether the framework that runs this step has been set up to save on SIGTERM."""
    with swallowed(AttributeError):  # an older release lacks the option
        if (trainer := _trainer(TRANSFORMERS, "train")) is not None:
            return bool(trainer.args.enable_jit_checkpoint)
        if (trainer := _trainer(LIGHTNING, "fit")) is not None:
            return any(map(_saves_on_exception, trainer.checkpoint_callbacks))
    return False


def _saves_on_exception(callback: object) -> bool:
    """Returns whether a callback of Lightning, which turns SIGTERM into an exception, saves."""
    if type(callback).__name__ == "OnExceptionCheckpoint":
        return True
    return bool(getattr(callback, "save_on_exception", False))


def how_to_save() -> str:
    """Returns advice on saving at a stop. Call it during a step."""
    callers = _callers()
    for modules, advice in HOW_TO_SAVE:
        if callers.intersection(modules):
            return advice
    return f"save {AT_A_STOP}"
