"""Sends gradients during backward, although only step() knows which backward pass was the last.

A gradient is sent once it has been accumulated as often as in recent steps. It stays in `.grad`, so if that guess was
wrong the all-reduce can be cancelled and repeated.
"""

from __future__ import annotations

import warnings
from collections import Counter, deque
from collections.abc import Mapping

import torch

from ._exchange import Exchange

HISTORY = 8  # steps; covers the usual five critic updates per generator update
PAUSE = 100  # steps without overlap after an edit, which limits repeated all-reduces to 1 % of the steps


def _version(gradient: torch.Tensor | None) -> tuple[int, int] | None:
    return None if gradient is None else (id(gradient), gradient._version)


def _checksum(gradient: torch.Tensor) -> torch.Tensor:
    """Detects writes through `.data` and by GradScaler, which leave the version counter unchanged."""
    dense = gradient.detach().to_dense().resolve_conj().resolve_neg().contiguous()
    data = dense.as_strided((dense.numel(),), (1,)).view(torch.uint8)
    whole = 0 if data.storage_offset() % 8 else len(data) // 8 * 8
    if whole == len(data):
        return data.view(torch.int64).sum()
    return data[whole:].sum() + (data[:whole].view(torch.int64).sum() if whole else 0)


class Overlap:
    def __init__(self) -> None:
        self.passes: Counter[str] = Counter()  # accumulations since the last all-reduce
        self.versions: dict[str, object] = {}  # after the last accumulation, in the order of backward
        self.history: deque[Counter[str]] = deque(maxlen=HISTORY)
        self.paused = 0
        self.forget_sent()

    def forget_sent(self) -> None:
        self.sent: dict[str, tuple[int, torch.Tensor | None]] = {}  # passes and checksum
        self.ready, self.rate = 0, 0.0

    def next_step(self) -> None:
        self.history.append(self.passes)
        self.passes, self.versions, self.paused = Counter(), {}, max(self.paused - 1, 0)
        self.forget_sent()

    def expected(self, name: str) -> int:
        return max((passes[name] for passes in self.history), default=0)

    def accumulated(self, name: str, gradient: torch.Tensor) -> bool:
        """Returns whether to send the gradient now."""
        self.passes[name] += 1
        self.versions.pop(name, None)
        self.versions[name] = _version(gradient)
        return not self.paused and self.passes[name] == self.expected(name)

    def send(self, exchange: Exchange, name: str, parameters: Mapping[str, torch.Tensor]) -> None:
        def write(name: str) -> None:
            gradient = parameters[name].grad
            exchange.write(name, gradient, self.rate)
            self.sent[name] = self.passes[name], None if gradient is None else _checksum(gradient)

        write(name)
        while self.ready < len(exchange.names):
            following = exchange.names[self.ready]
            if following not in self.sent:
                if self.expected(following):
                    break
                write(following)
            self.ready += 1
        exchange.ready(self.ready, self.rate)

    def is_stale(self, parameters: Mapping[str, torch.Tensor], rate: float) -> bool:
        """Whether anything that was sent is out of date. On a GPU, this waits for backward if anything was sent."""
        gradients = {name: each.grad for name, each in parameters.items() if each.grad is not None}
        edited = [name for name, old in self.versions.items() if name in gradients and old != _version(gradients[name])]
        stale = any(
            passes != self.passes[name] or (checksum is None) == (name in gradients)
            for name, (passes, checksum) in self.sent.items()
        )
        before = {name: checksum for name, (_, checksum) in self.sent.items() if checksum is not None}
        if before and not stale and not edited:
            now = torch.stack([_checksum(gradients[name]) for name in before])
            changed = (now != torch.stack(list(before.values()))).tolist()
            edited = [name for name, differs in zip(before, changed) if differs]
        if not self.paused and any(name in self.passes and gradients[name].to_dense().any() for name in edited):
            warnings.warn(
                "gradients were modified before they were averaged, so each rank modified its own; to clip or unscale "
                "the average, call optimizer.synchronize() first",
                stacklevel=1,
            )
        if edited or (self.sent and rate != self.rate):
            self.paused, stale = PAUSE, True
        return stale and bool(self.sent)
