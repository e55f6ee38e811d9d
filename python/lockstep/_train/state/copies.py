"""Warns of a copy of the weights that changes in training although no checkpoint holds it, such as
a moving average."""

from __future__ import annotations

import torch
from torch import nn

from ..._base.held_tensors import weight_copies
from ..._base.messages import listing, warn_at_once
from ..._base.nested import same
from ..recipe.script import Script

REMEDY = (
    "keep it in a submodule or in buffers of the model, for example in "
    "torch.optim.swa_utils.AveragedModel"
)


class Copies:
    """Watches the unregistered copies of the weights. A copy may be created late, so check()
    searches again."""

    def __init__(self, script: Script, model: nn.Module) -> None:
        self.script, self.model = script, model
        self.calls = 0
        # A model with get_extra_state() may save the copy itself.
        self.watching = type(model).get_extra_state is nn.Module.get_extra_state
        self.initial = self._search() if self.watching else {}

    def _search(self) -> dict[str, torch.Tensor]:
        return weight_copies(self.script.local.home, self.model, self.script.search_roots())

    def check(self) -> None:
        """In calls 1, 2, 4, 8, ..., searches for copies, and warns once if one is new or has
        changed."""
        self.calls += 1
        if not self.watching or self.calls & (self.calls - 1):
            return
        copies = self._search()
        changed = [name for name, each in copies.items() if not same(each, self.initial.get(name))]
        if changed:
            self.watching = False
            warn_at_once(
                f"a resume will lose the copy of the weights in {listing(changed)}, which changes "
                f"in training: {REMEDY}"
            )
