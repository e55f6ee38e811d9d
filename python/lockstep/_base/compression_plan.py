"""The compress.* settings of a script or an own loop, with their defaults.
launch/script/loop_settings.cpp resolves them."""

from __future__ import annotations

import fnmatch
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from torch import Tensor

NEED_SHAPES = {"powersgd", "own"}  # the other compressors take a tensor as flat values
# The largest squared error of a working exchange, relative to the mean square of a tensor. That of
# int4 is about 0.04, and error feedback triples it.
ERROR_BOUNDS = {"none": 0.02, "bf16": 0.02, "fp16": 0.02, "int8": 0.02, "int4": 0.1}
# The most that the normalised format can add, with units that barely fit or with plain blocks.
NORMALISED_BOUNDS = {"int8": 0.2, "int4": 0.4}
FEEDBACK_GROWTH = 3
# The smallest cosines with the true mean: any result passes, any but one in the opposite direction,
# or only one that is clearly related to it. Those of 128 unrelated values scatter by about 0.09.
ANY_DIRECTION, NOT_OPPOSITE, RELATED = -1, -0.9, 0.2
LEVEL_BYTES = {"int8": 258 / 256, "int4": 130 / 256, "int2": 66 / 256}  # per value, with the scale
FIRST_BUCKET_MIB, BUCKET_MIB = 1, 25  # the defaults of exchange.*
FILL_STEPS = 4  # in which the normalised format sends bfloat16, as in comm/compress/codes.h


class Tolerance(NamedTuple):
    """What the audit accepts from a working compressor. The cosine counts only without a bound."""

    error: float  # the largest squared error, where 1 is as large as the tensor itself
    cosine: float = ANY_DIRECTION


class CompressionPlan(NamedTuple):
    name: str  # compress.name
    on_device: Mapping[str, Mapping[str, Any]]  # the settings of those that need no library
    rules: Sequence[tuple[str, str]] = ()  # patterns of parameter names, and their compressors
    min_elements: int = 0
    exact_steps: int = 0  # the steps before compression begins
    overlap: bool = True
    levels: Sequence[str] = ()  # the compressors that `name` can stand for, if it is `auto`
    unread: Sequence[str] = ()  # the given settings that this plan does not reflect
    pattern_notes: Sequence[str] = ()  # about compressors that do not follow allreduce.name
    rounds_per_hop: bool = False  # allreduce.name has selected an algorithm such as the ring
    has_rms: bool = True  # the normalised format keeps a running RMS
    finer: Mapping[str, str] = {}  # the tensors that `auto` holds at a finer level than `name`
    parts: int = 0  # the most transfers per step that `auto` allows for the latency; 0: no limit

    @property
    def label(self) -> str:
        """Returns the name of the compressor for messages, or "" without compression."""
        if self.name == "own":
            return str(self.on_device["own"]["class"])
        if self.name != "none":
            return self.name
        return "compress.rules" if self.rules else ""

    @property
    def exact(self) -> CompressionPlan:
        return self._replace(name="none", rules=(), levels=(), finer={})

    @property
    def normalised(self) -> set[str]:
        """Returns the compressors in use that take the normalised format."""
        names = {self.name, *(name for _, name in self.rules), *self.finer.values()}
        return {name for name in names if self.on_device.get(name, {}).get("normalise")}

    @property
    def suits_any_layout(self) -> bool:
        """Returns whether all compressors run on the gradients' device, and ignore their shapes."""
        names = {*(self.levels or [self.name]), *(name for _, name in self.rules)}
        return names <= self.on_device.keys() - NEED_SHAPES

    def share(self, tensors: Mapping[str, Tensor], width: int) -> tuple[float, int]:
        """Returns the share of the bytes that the levels of `auto` send for these tensors, and the
        number of values that they encode. `width` is the size of an uncompressed value."""
        sizes = [
            (each.numel(), LEVEL_BYTES.get(self.compressor_of(name, each), 0))
            for name, each in tensors.items()
        ]
        sent = sum(count * (size or width) for count, size in sizes)
        total = sum(count for count, _ in sizes)
        return sent / (width * total) if total else 1, sum(count for count, size in sizes if size)

    def part_values(self, tensors: Iterable[Tensor]) -> int:
        """Returns the values per transfer if the tensors are sent in `parts`, or 0 without any."""
        return sum(each.numel() for each in tensors) // self.parts if self.parts else 0

    def bucket_settings(self, tensors: Iterable[Tensor], usual_mib: float) -> dict[str, float]:
        """Returns the library's settings for buckets of `usual_mib`, or for larger parts."""
        mib = self.part_values(tensors) * 4 / 2**20  # the buckets are fp32
        first = {"exchange.first_bucket_mib": mib} if mib > FIRST_BUCKET_MIB else {}
        size = max(mib, usual_mib)
        return first if size == BUCKET_MIB else {**first, "exchange.bucket_mib": size}

    @property
    def fill_steps(self) -> int:
        return FILL_STEPS if self.normalised and self.has_rms else 0

    def without_rms(self) -> CompressionPlan:
        """Returns the plan for FSDP2's reduce-scatter, where int2 is int4."""
        return self._replace(
            name=self.name.replace("int2", "int4"),
            rules=[(pattern, name.replace("int2", "int4")) for pattern, name in self.rules],
            levels=self.levels[:3],  # all but int2
            has_rms=False,
        )

    def not_normalised(self) -> CompressionPlan:
        """Returns the plan for the deltas of local SGD and the like, which use error feedback."""
        plain = {name: {**each, "normalise": False} for name, each in self.on_device.items()}
        return self.without_rms()._replace(on_device=plain)

    def ruled(self, name: str) -> str | None:
        """Returns the compressor of the first rule that matches. The only wildcards are * and ?."""
        rules = ((pattern.replace("[", "[[]"), each) for pattern, each in self.rules)
        return next((each for pattern, each in rules if fnmatch.fnmatchcase(name, pattern)), None)

    def compressor_of(self, name: str, gradient: Tensor) -> str:
        """Returns the compressor of a gradient, as comm/compress/rules.cpp chooses it."""
        size = gradient.numel() * (2 if gradient.is_complex() else 1)
        if gradient.ndim < 2 or size < max(self.min_elements, 1):
            return "none"
        chosen = self.ruled(name) or self.finer.get(name, self.name)
        if chosen != "powersgd":
            return chosen
        settings, sides = self.on_device[chosen], len(gradient) + size // len(gradient)
        # PowerSGD sends rank * (rows + columns) values, which must be min_ratio times fewer.
        return chosen if size >= settings["min_ratio"] * settings["rank"] * sides else "none"

    def tolerance(self, compressor: str, keeps_residuals: bool) -> Tolerance:
        """Returns how far the results of a compressor may be from the true mean."""
        settings = self.on_device.get(compressor, {})
        if compressor == "int2":
            # A block with zeros has only three levels, and each hop of a ring adds to the error.
            return Tolerance(math.inf, NOT_OPPOSITE if self.rounds_per_hop else RELATED)
        # Without the rotation, one outlier can round the rest of its block to zero.
        is_coarse = self.rounds_per_hop or not settings.get("rotate")
        if compressor == "int4" and is_coarse:
            return Tolerance(1)
        if settings.get("normalise") and self.has_rms:
            return Tolerance(NORMALISED_BOUNDS[compressor])
        # With error feedback, a step can bring mostly earlier gradients.
        has_feedback = keeps_residuals and settings.get("feedback", compressor != "none")
        bound = ERROR_BOUNDS.get(compressor, math.inf) * (FEEDBACK_GROWTH if has_feedback else 1)
        is_of_this_step = compressor == "own" and not has_feedback
        return Tolerance(bound, RELATED if is_of_this_step else NOT_OPPOSITE)

    def settings_after(self, given: CompressionPlan) -> dict[str, object]:
        """Returns the settings that turn the given plan into this one, for the library."""
        settings: dict[str, object] = (
            {} if self.name == given.name else {"compress.name": self.name}
        )
        finer = [(name.replace("=", "?"), level) for name, level in self.finer.items()]
        if (rules := [*self.rules, *finer]) != list(given.rules):
            settings["compress.rules"] = [f"{pattern}={name}" for pattern, name in rules]
        for name in self._replace(on_device=given.on_device).normalised - self.normalised:
            settings[f"compress.{name}.normalise"] = False
        if self.levels and "int8" in self.normalised:
            settings["compress.int8.normalise"] = True
        return settings
