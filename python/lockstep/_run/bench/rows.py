"""The rows of the table, in the order of their importance.

A *style* is a way to distribute the training, and a *variant* is a launcher with its settings. A
*row* is one launch of a style with a variant. Its *baseline* is the style under plain torchrun.
"""

from __future__ import annotations

import difflib
from collections.abc import Sequence
from importlib.util import find_spec
from typing import NamedTuple

import torch

from ..._base.library import LockstepError


class Variant(NamedTuple):
    name: str
    setting: str = ""  # of `lockstep run`; empty: the script runs without Lockstep
    is_exact: bool = False  # it must end with the weights of its baseline
    is_default: bool = True  # it runs unless --rows selects others


TORCHRUN = Variant("torchrun")
BF16_HOOK = Variant("bf16-hook")
VARIANTS = (
    TORCHRUN,
    BF16_HOOK,
    Variant("auto", "compress.name=auto"),
    Variant("lossless", "collectives.lossless=true", is_exact=True),
    Variant("int8", "compress.name=int8", is_default=False),
    Variant("int4", "compress.name=int4", is_default=False),
    Variant("int2", "compress.name=int2", is_default=False),
)
STYLES = "ddp", "fsdp2", "own", "zero3"


class Row(NamedTuple):
    style: str
    variant: Variant

    @property
    def name(self) -> str:
        return f"{self.style}:{self.variant.name}"

    @property
    def baseline(self) -> Row:
        return Row(self.style, TORCHRUN)

    def matches(self, selector: str) -> bool:
        """Returns whether an item of --rows selects this row."""
        if selector == self.style:
            return self.variant.is_default
        return selector in (self.variant.name, self.name)


ROWS = [
    Row(style, variant)
    for style in STYLES
    for variant in VARIANTS
    if variant != BF16_HOOK or style == "ddp"  # only DDP has communication hooks
]


def select(selectors: Sequence[str]) -> list[Row]:
    """Returns the rows that the items of --rows name, with their baselines."""
    selected = set()
    for selector in selectors or STYLES:
        matching = [row for row in ROWS if row.matches(selector)]
        if not matching:
            variants = ", ".join(each.name for each in VARIANTS)
            nearest = difflib.get_close_matches(selector, [*STYLES, *(row.name for row in ROWS)], 1)
            guess = "".join(f"did you mean {each}? Otherwise, " for each in nearest)
            raise LockstepError(
                f"--rows: '{selector}' selects no row",
                f"{guess}pass a style ({', '.join(STYLES)}), a variant ({variants}), or "
                "STYLE:VARIANT; only ddp has bf16-hook",
            )
        selected.update(matching)
        selected.update(row.baseline for row in matching)
    return [row for row in ROWS if row in selected]


def missing_software() -> dict[str, str]:
    """Returns the styles that cannot run on this host, each with the reason."""
    reasons = {}
    if torch.__version__ < "2.6":
        reasons["fsdp2"] = "it needs PyTorch 2.6"
    if find_spec("deepspeed") is None:
        reasons["zero3"] = "DeepSpeed is not installed"
    return reasons
