"""Shows Steps (steps.py) where the steps of frameworks begin and end.

The hooks of torch.optim do not show that DeepSpeed has yet to gather the new weights, or that
Trainer has yet to advance its scheduler and its step count. A save before that mixes two steps.
"""

from __future__ import annotations

from .. import patches
from .steps import Steps


def install(steps: Steps) -> None:
    """Patches the methods of each framework when the script imports it."""
    for name in patches.ENGINE_STEPS:
        patches.at_import(name, patches.wrap, steps.run_engine)
    patches.at_import(patches.ITERATION_START, patches.precede, steps.begin_iteration)
    patches.at_import(patches.ITERATION_END, patches.precede, steps.end_iteration)
    patches.at_import(patches.SAVE_BEFORE_UPDATE, patches.wrap, _leave_to_end_of_step)


def _leave_to_end_of_step(*_: object, **__: object) -> None:
    """Replaces Trainer's save in the middle of a step. The same callback then saves at its end.

    In the middle, the script has drawn the step's random numbers, and DeepSpeed has even
    updated the weights.
    """
