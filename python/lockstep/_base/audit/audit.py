"""Takes the samples that comm/compress/audit/audit.h asks for, and passes it their sums. That class
decides whether an exchange estimates the mean at all, and how well."""

from __future__ import annotations

import collections
import ctypes
import json
import math
from collections.abc import Mapping
from ctypes import byref, c_bool, c_char_p, c_int, c_int64, c_size_t, c_void_p
from typing import Any, NamedTuple

from torch import Tensor

from ..compression_plan import CompressionPlan
from ..library import check
from ..native import Native, private_function
from ..stepping import is_capturing
from .sampling import AllReduce, Places, Sample

DIFFERENT = "the ranks have decoded different values"  # kDifferentValues
NOT_SAMPLED, ON_HOST, ON_GPU = range(3)  # enum Sampled


class Share(NamedTuple):
    """The compression error of a tensor in a window; see comm/compress/audit/share.h."""

    error: float
    tail: float
    lost: float
    zeros: float
    seen: float


class Status(ctypes.Structure):
    """AuditStatus of api/collectives/script_audit.cpp, which each call of the library updates."""

    _fields_ = [
        *((name, c_int64) for name in ("steps", "evaluated", "filled_step", "window", "seed")),
        *((name, c_bool) for name in ("is_due", "is_typical", "has_ripe_audit", "any_flag")),
    ]


class Audit:
    """Audits the exchanges of one model. Each step calls before(), after() and end_step()."""

    def __init__(self, all_reduce: AllReduce, ranks: int, shard: int | None = None) -> None:
        """With a `shard`, this rank decodes only that of `ranks` equal parts of each tensor."""
        self.all_reduce, self.ranks, self.shard = all_reduce, ranks, shard
        self.failure = ""  # why the results cannot be trusted
        self.flag = False  # the owner's; an audit tells all ranks in `any_flag` whether any has it
        self._native = Native("audit", ranks=ranks, is_sharded=shard is not None)
        self._status = Status()
        watch = private_function("watch_audit", c_int, c_void_p, c_void_p)
        check(watch(self._native.handle, byref(self._status)))
        self._end_step = private_function("end_audit_step", c_int, c_void_p, c_int)
        self._places: dict[int, Places] = {}  # only those of the latest sampled window
        self.restart(CompressionPlan("none", {}), {})

    def restart(self, plan: CompressionPlan, tensors: Mapping[str, Tensor]) -> None:
        """Begins with other compressors for these tensors, and drops the unfinished audits."""
        self.plan = plan
        self.compressors = {name: plan.compressor_of(name, each) for name, each in tensors.items()}
        self.sample: Sample | None = None
        self.pending: collections.deque[Sample] = collections.deque()
        formats = plan.normalised if plan.has_rms else ()
        audited = [self._audited(name, each in formats) for name, each in self.compressors.items()]
        self._native.ask(
            "restart", compresses=bool(plan.label), fill_steps=plan.fill_steps, tensors=audited
        )

    def include(self, name: str, tensor: Tensor) -> None:
        self.compressors[name] = self.plan.compressor_of(name, tensor)
        self._native.ask("include", **self._audited(name, has_running_rms=False))

    def _audited(self, name: str, has_running_rms: bool) -> dict[str, Any]:
        """Returns the fields of an AuditedTensor."""
        bound, cosine = self.plan.tolerance(self.compressors[name], self.shard is None)
        return {
            "name": name,
            "compressor": self.compressors[name],
            "bound": None if bound == math.inf else bound,
            "cosine": cosine,
            "has_running_rms": has_running_rms,
        }

    def forget_rms(self) -> None:
        """Notes that the next exchange has to fill its running RMS anew."""
        self._native.ask("forget_rms")

    def hurry(self) -> None:
        """Completes the next window without a gap."""
        self._native.ask("hurry")

    @property
    def steps(self) -> int:
        return int(self._status.steps)

    @property
    def evaluated(self) -> int:
        return int(self._status.evaluated)

    @property
    def any_flag(self) -> bool:
        return bool(self._status.any_flag)

    @property
    def normalised(self) -> set[str]:
        """Returns the tensors with a running RMS."""
        return set(self._native.ask("normalised"))

    @property
    def filled(self) -> int:
        """Returns the step from which the running RMS is filled, and the format has its bits."""
        return int(self._status.filled_step)

    @property
    def is_typical(self) -> bool:
        """Returns whether this step sends the usual bytes."""
        return bool(self._status.is_typical)

    @property
    def is_due(self) -> bool:
        """Returns whether this step is audited. A CUDA graph would repeat a captured audit."""
        return self._status.is_due and not is_capturing()

    def before(
        self, gradients: Mapping[str, Tensor], sizes: Mapping[str, int] | None = None
    ) -> None:
        """Samples this rank's gradients, before the exchange overwrites them."""
        if self.is_due:
            window = self._status.window
            if window not in self._places:
                self._places = {window: Places(self._status.seed)}
            self.sample = self.sample or Sample(self._places[window], self.shard)
            self.sample.before(gradients, sizes or {})

    def after(self, results: Mapping[str, Tensor], factor: float) -> None:
        """Samples the results, each of which should be `factor` times the sum over the ranks."""
        if self.sample is not None:
            self.sample.after(results, factor)

    def end_step(self, waits: bool) -> dict[str, Share]:
        """Collective. Returns the shares of a window that has ended, and may set `failure`.
        If it `waits`, that includes the audit of this step."""
        sample, self.sample = self.sample, None
        sampled = NOT_SAMPLED
        if sample is not None and sample.outputs:
            sample.start(self.all_reduce, self.flag)
            self.pending.append(sample)
            sampled = ON_GPU if sample.is_on_gpu else ON_HOST
        check(self._end_step(self._native.handle, sampled))
        for each in self.pending:
            if each is not sample:
                each.fetch()
        shares: dict[str, Share] = {}
        while self.pending and not self.failure and (waits or self._status.has_ripe_audit):
            shares.update(self._evaluate(self.pending.popleft()))
        return shares

    def _evaluate(self, sample: Sample) -> dict[str, Share]:
        """Evaluates the oldest audit, and returns the shares if a window ends with it."""
        types = c_void_p, c_void_p, c_size_t, c_char_p, c_void_p
        evaluate = private_function("evaluate_audit", c_int, *types)
        sums, tensors, text = sample.read(), json.dumps(sample.tensors()).encode(), c_char_p()
        check(evaluate(self._native.handle, sums.data_ptr(), len(sums), tensors, byref(text)))
        reply = json.loads(text.value or b"")
        self.failure = reply["failure"]
        return {name: Share(*fields) for name, *fields in reply["shares"]}
