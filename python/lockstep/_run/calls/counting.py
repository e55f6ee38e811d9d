"""Enters the bytes of the script's calls in the ledger, with their kind and their caller."""

from __future__ import annotations

import weakref
from typing import Any

from torch.nn.parallel import DistributedDataParallel

from ..._base import torch_private_dispatch
from ..distributed import ddp
from ..distributed.context import Context
from ..patches import DDP_BUFFERS
from .call import ALL_GATHER, BROADCAST, SUMS, TO_ROOT, Call
from .callers import calling_line, calling_owner, direct_caller, is_autograd
from .lane import Marks
from .ledger import BUFFERS, GRADIENTS, OTHER, WEIGHTS


class Counting:
    def __init__(
        self, context: Context, marks: Marks, models: list[weakref.ref[DistributedDataParallel]]
    ) -> None:
        self.context, self.ledger, self.marks, self.models = context, context.ledger, marks, models
        self.totals = context.totals
        self.slow_groups: weakref.WeakKeyDictionary[Any, bool] = weakref.WeakKeyDictionary()
        self.has_nodes = len(set(context.nodes())) > 1

    def notice(self, call: Call) -> None:
        """Counts a call as the backend would send it. A lane that sends less corrects that."""
        is_counted = self.ledger.is_counting or self.totals.is_counting
        if not is_counted or self.context.groups.is_own_traffic():
            return
        if self._uses_slowest_link(call.group) and call.tensors and (size := call.exact_bytes):
            call.totals = self.totals
            self.totals.add(size, size)
            if self.ledger.is_counting:
                call.entry = self.ledger.add(*self._describe(call), size, size)

    def _uses_slowest_link(self, group: Any) -> bool:
        """Returns whether a group uses the link between the nodes, if the job has several."""
        if (known := self.slow_groups.get(group)) is None:
            is_local = self.has_nodes and self.context.is_in_job(group)
            known = group.size() > 1 and not (is_local and not self.context.spans_nodes(group))
            self.slow_groups[group] = known
        return bool(known)

    def _describe(self, call: Call) -> tuple[str, str]:
        """Returns the kind and the source of a call's bytes."""
        caller, line = direct_caller(), calling_line()
        source = f"{call.collective} in {line}"
        if caller is None or is_autograd(caller):
            for model in ddp.alive(self.models):
                if model.process_group is call.group and call.tensors[0].is_floating_point():
                    return GRADIENTS, ddp.sources[model]
        elif DDP_BUFFERS.endswith(f".{caller.f_code.co_name}"):
            self.ledger.set_owner(source, "DDP")
            return BUFFERS, source
        if source not in self.ledger.owners:
            self.ledger.set_owner(source, calling_owner())
        return self._kind_of(call, line), source

    def _kind_of(self, call: Call, line: str) -> str:
        """Returns the kind of a call's bytes. Unless a lane has observed it, that follows from its
        place in the step; nothing is rounded for that reason."""
        first = call.tensors[0]
        # Activations have an autograd history, whereas weights and gradients have none.
        is_activation = any(map(torch_private_dispatch.is_computed, (*call.tensors, *call.parts)))
        if is_activation or not first.is_floating_point():
            return OTHER
        if call.collective in (ALL_GATHER, BROADCAST):
            return WEIGHTS
        is_sum = call.collective in (*SUMS, TO_ROOT) and first.numel() > 1
        follows_pass = self.marks.has_gradients or not self.marks.has_optimizer
        is_refuted = line in self.ledger.not_gradients
        return GRADIENTS if is_sum and follows_pass and not is_refuted else OTHER
