"""The *limit* of a tensor is the coarsest level that `auto` may use for it.

One rule holds at every level: a tensor takes the coarsest one at which its error stays below the
thresholds. The audit measures the current level, which also predicts the next coarser one. A limit
moves once WINDOWS windows (audit.py) agree. After a harmful error, a tensor *rests* at a finer one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from ..messages import listing
from .audit import LOST, WINDOWS, Share

# Four bits add up to half of this to the sparse gradients of ReLU layers, which keep their loss.
SHARE_LIMIT = 0.2
# The error of two bits falls on every weight, and shortens Adam's steps by half of its share. A
# loss that falls by 0.4 nats per factor e of the steps then ends 0.02 higher.
TWO_BIT_SHARE = 0.1
# How much the next coarser level multiplies the squared error (Max 1960), plus a tenth.
GROWTH = {"int8": 146, "int4": 12.7}
# A block with a new zero is not rotated, and then two bits have only three values. Nor are the
# blocks of a gradient that is mostly in a few rows, which the sample then misses.
LEAST_SEEN = 0.5
FIRST_REST = 200  # steps before a moved tensor may return; each further rest is twice as long
BITS = {"none": "all", "int8": "8", "int4": "4", "int2": "2"}


def harm(share: Share, level: str = "", growth: float = 1) -> str:
    """Returns what this multiple of the errors would do at a level of `auto`, or "" if nothing."""
    error = growth * share.error / (growth * share.error + 1 - share.error)  # as a share
    if level == "int2" and (share.zeros or share.seen < LEAST_SEEN):
        return "gradients with zeros, or with a few large rows, would be too imprecise"
    limit = TWO_BIT_SHARE if level == "int2" else SHARE_LIMIT
    if error > limit:
        return f"rounding errors make up over {100 * limit:.0f} % of the squared gradient"
    return "rounding errors drown the small gradients" if growth * share.tail > LOST else ""


class Limits:
    """The limits of the tensors of one exchange."""

    def __init__(self, levels: Sequence[str], first: str, say: Callable[[str], None]) -> None:
        """A new tensor has the limit `first`. `say` logs why tensors are held."""
        self.levels, self.first, self.say = levels, first, say
        self.coarsest: dict[str, str] = {}
        self.moved: dict[str, str] = {}  # the limits that a measured error has set
        self.votes: dict[str, tuple[str, int]] = {}  # a limit, and the windows that want it
        self.rests: dict[str, tuple[int, int]] = {}  # the step at which one ends, and its length
        self.explained: set[str] = set()  # the levels at which the log has held tensors

    def resume(self, limits: Mapping[str, str], step: int) -> None:
        """Restores the limits of an earlier launch. Its exact tensors rest from `step` on."""
        self.coarsest.update(limits)
        exact = self.finer_than("int8")
        self.rests = dict.fromkeys(exact, (step + FIRST_REST, FIRST_REST))
        self._explain(dict.fromkeys(exact, "they had too much error before the stop"))

    def finer_than(self, level: str) -> dict[str, str]:
        """Returns the limits, by tensor, that keep more bits than `level`."""
        finer = self.levels[: self.levels.index(level)] if self.coarsest else ()
        return {name: each for name, each in self.coarsest.items() if each in finer}

    def _wanted(self, name: str, share: Share, compressor: str, step: int) -> tuple[str, str]:
        """Returns the limit that one window calls for, and the harm that a coarser one does."""
        index = self.levels.index(compressor)
        if found := harm(share, compressor):
            return self.levels[index - 1], found
        if compressor == self.levels[-1] or step < self.rests.get(name, (0, 0))[0]:
            return compressor, ""
        found = harm(share, self.levels[index + 1], GROWTH[compressor])
        return compressor if found else self.levels[index + 1], found

    def update(self, shares: Mapping[str, Share], levels: Mapping[str, str], step: int) -> bool:
        """Takes the shares of a window at these levels, or no shares. Returns whether a limit has
        changed."""
        # An exact tensor has no error from which to predict, so it simply tries again.
        rested = (name for name, (end, _) in self.rests.items() if step >= end)
        wanted = {name: "int8" for name in rested if self.coarsest[name] == "none"}
        moved, held = {}, {}
        for name, share in shares.items():
            limit, reason = self._wanted(name, share, levels[name], step)
            earlier, count = self.votes.get(name, ("", 0))
            self.votes[name] = limit, count + 1 if limit == earlier else 1
            if self.votes[name][1] < WINDOWS:
                continue
            wanted[name] = limit
            if harm(share, levels[name]):
                moved[name], self.moved[name] = reason, limit
                length = 2 * self.rests[name][1] if name in self.rests else FIRST_REST
                self.rests[name] = step + length, length
                del self.votes[name]
            elif reason and limit not in self.explained:
                held[name] = reason
        has_changed = not wanted.items() <= self.coarsest.items()
        self.coarsest.update(wanted)
        self._explain(moved)
        self._explain(held)
        self.explained.update(wanted[name] for name in held)
        return has_changed

    def _explain(self, reasons: Mapping[str, str]) -> None:
        if reasons:
            bits = " or ".join(sorted({BITS[self.coarsest[name]] for name in reasons}))
            self.say(
                f"compress.name=auto keeps {bits} bits for {listing(reasons)}, and checks again "
                f"later. With fewer, {next(iter(reasons.values()))}"
            )
