"""FLOPs and activation memory of one microbatch, for --dry-run and forecasts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from .._base.nested import map_leaves
from .._base.torch_private import TorchDispatchMode, overload_packet
from .autograd import on_gradients


class FlopCounter(TorchDispatchMode):
    """Uses the formulas of FlopCounterMode without its module hooks, which break
    torch.autograd.grad."""

    def __init__(self) -> None:
        from torch.utils import flop_counter

        super().__init__()  # type: ignore[no-untyped-call]
        self.takes_shapes = not hasattr(flop_counter, "flop_registry")  # PyTorch 2.1
        self.formulas = getattr(
            flop_counter, "flop_mapping" if self.takes_shapes else "flop_registry"
        )
        self.flops = 0

    def __torch_dispatch__(
        self, operator: Any, types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        result = operator(*args, **(kwargs or {}))
        if formula := self.formulas.get(overload_packet(operator)):
            output = "out_val" if torch.__version__ >= "2.4" else "out"
            named = {**(kwargs or {}), "out_shape" if self.takes_shapes else output: result}
            if self.takes_shapes:
                args, named = map_leaves(lambda leaf: getattr(leaf, "shape", leaf), (args, named))
            self.flops += formula(*args, **named)
        return result


def measure(
    model: nn.Module, stored: dict[nn.Parameter, str], forward: Callable[[], torch.Tensor]
) -> dict[str, Any]:
    """Runs one training pass, and returns its FLOPs, its memory, and when each gradient is
    ready."""
    saved: dict[int, int] = {}
    completed: dict[nn.Parameter, int] = {}

    def pack(tensor: torch.Tensor) -> torch.Tensor:
        if tensor.layout == torch.strided:
            saved[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
        return tensor.detach()

    def record(parameter: nn.Parameter) -> None:
        completed[parameter] = counter.flops - forward_flops
        parameter.grad = None

    with on_gradients(stored, record), FlopCounter() as counter:
        with torch.autograd.graph.saved_tensors_hooks(pack, lambda tensor: tensor):
            loss = forward()
        forward_flops = counter.flops
        if loss.requires_grad:
            loss.backward()
    backward_flops = counter.flops - forward_flops
    weights = {each.untyped_storage().data_ptr() for each in model.parameters()}
    return {
        "forward_flops": forward_flops,
        "backward_flops": backward_flops,
        "activation_bytes": sum(size for address, size in saved.items() if address not in weights),
        "frozen_bytes": sum(each.nbytes for each in model.parameters() if each not in stored),
        "ready": {
            name: (completed.get(each, backward_flops) + 1) / (backward_flops + 1)
            for each, name in stored.items()
        },
    }
