"""PyTorch's global flags for TF32 and cuDNN. They stay as the user's file sets them, unless the
config differs."""

from __future__ import annotations

from typing import Any

import torch

from .._base.nested import tensors_in
from .._base.torch_private import set_cudnn_benchmark, watch_cudnn_benchmark

MOST_SHAPES = 8  # cuDNN times its algorithms again for each input shape, which takes seconds

_user_set_benchmark = False


def watch_benchmark() -> None:
    """Notices when the user's code sets cudnn.benchmark. Call it before that code runs.

    The value alone would not show it, because False is also the default.
    """

    def setter(value: bool) -> None:
        global _user_set_benchmark
        _user_set_benchmark = True
        set_cudnn_benchmark(value)

    watch_cudnn_benchmark(setter)


def apply_precision(precision: str) -> None:
    """Sets the TF32 flags for f32 or tf32. Other precisions use autocast, which ignores them."""
    if precision in ("f32", "tf32"):
        torch.set_float32_matmul_precision("high" if precision == "tf32" else "highest")
        torch.backends.cudnn.allow_tf32 = precision == "tf32"


class Tuning:
    """Implements device.cuda.tune with cudnn.benchmark, as long as that pays."""

    def __init__(self, tune: bool) -> None:
        self.active = tune and not _user_set_benchmark
        self.shapes: set[Any] = set()
        self.notes: list[str] = []  # for the log
        if self.active or not tune:
            set_cudnn_benchmark(tune)

    def observe(self, batch: Any) -> None:
        """Turns off cudnn.benchmark once the batches have had too many shapes."""
        if not self.active or _user_set_benchmark:
            return
        self.shapes.add(
            tuple(each.shape for each in tensors_in(batch) if not each.is_nested and each.ndim > 1)
        )
        if len(self.shapes) > MOST_SHAPES:
            self.active = False
            set_cudnn_benchmark(False)
            self.notes.append("the shapes of the batches vary: turning off cudnn.benchmark")
