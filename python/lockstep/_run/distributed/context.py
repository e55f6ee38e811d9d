"""What a job's compressors, its sharding and its synchronisation rule share, and the notes on
whether they were applied."""

from __future__ import annotations

import weakref
from dataclasses import asdict, dataclass, field
from typing import Any, Protocol

import torch

from ..._base.audit.levels import Findings
from ..._base.compression_plan import CompressionPlan
from ..._base.group import Group
from ..._base.settings import for_library
from ..._base.torch_private import group_ranks, group_timeout
from ..._base.torch_private_dispatch import is_subgroup_of_world
from ..calls.ledger import Ledger
from ..calls.totals import Totals
from ..compression.stored import Stored
from ..compression.twins import Twins
from ..options import Options
from ..run_directory import RunDirectory
from .groups import Groups

# These do not keep the zeros of a gradient.
NOISY = ("powersgd", "ef_sign", "sign_vote")
# Before, an operator does not tell whether its caller waits for it, or PyTorch was not tried.
CAN_SERVE_CALLS = torch.__version__ >= "2.9"


class Compression(Protocol):
    """What the job needs of the owner of an exchange. ../compression/average.py implements it."""

    plan: CompressionPlan

    @property
    def is_settled(self) -> bool: ...
    @property
    def may_encode_itself(self) -> bool: ...
    def finish(self) -> float: ...
    def state_dicts(self) -> list[dict[str, Any]]: ...


class Lossless(Protocol):
    """What the job needs of a lane of ../calls/gathers.py."""

    group: Any  # a process group of PyTorch

    @property
    def is_on(self) -> bool:
        """Returns whether the lane now sends only changes. `auto` turns that on and off."""

    def end(self) -> None:
        """Notes that the script has ended."""


@dataclass
class Context:
    """What all models of a job share whose communication Lockstep changes."""

    options: Options
    groups: Groups
    directory: RunDirectory
    stored: Stored
    averages: list[Compression] = field(default_factory=list)  # those that are not released
    gathers: list[Lossless] = field(default_factory=list)  # those that have begun
    retired_share: float | None = None  # of the last of `averages` whose group is gone
    has_gathered: bool = False  # there has been one, even if its group is gone
    host_links: dict[object, list[Any]] = field(default_factory=dict)  # see ../calls/links.py
    # The process groups in which this rank has sent or received a message on a GPU.
    messaging: weakref.WeakSet[Any] = field(default_factory=weakref.WeakSet)
    used_lines: set[str] = field(default_factory=set)  # of collectives.gradients
    ledger: Ledger = field(default_factory=Ledger)
    totals: Totals = field(default_factory=Totals)
    twins: Twins = field(default_factory=Twins)
    findings: Findings = field(default_factory=Findings)
    has_all_findings: bool = False  # those of the other ranks are merged
    has_device_exchange: bool = False
    reasons: set[str] = field(default_factory=set)  # those that warn_not_applied() has printed
    notes: set[str] = field(default_factory=set)  # the lines that are printed only once
    shards: bool = False  # fsdp.within_nodes has seen a call of fully_shard()

    @property
    def compresses(self) -> bool:
        return bool(self.options.compression.label) and len(self.groups.everyone) > 1

    @property
    def label(self) -> str:
        """Returns the setting that changes the bytes of a step, for messages."""
        name = self.options.compression.label
        return "compress.name=auto" if name == "auto" else name or "collectives.lossless"

    def leading_average(self) -> Compression:
        """Returns the exchange whose level stands for the job's: the first one that compresses."""
        return next((each for each in self.averages if each.plan.label), self.averages[0])

    def report_ledger(self) -> None:
        if text := self.ledger.news(self.label):
            self.directory.detail(text)

    def announce_level(self, selection: str, scope: str = "") -> None:
        """Logs a selection of `auto`, on the first rank of its group. A brief terminal gets the
        first sentence of rank 0's first selection, and of its first one that compresses."""
        output = self.directory.output
        if self.directory.rank != 0:
            output.detail(selection + scope)
            return
        topic = "exact" if "selects none" in selection else "compressed"
        brief, _, reason = selection.partition(". ")
        if topic == "exact" and reason.startswith("Compressing would not"):
            brief = f"{self.label} selects none for now, because compressing would not be faster"
        output.remark(topic, selection + scope, brief)

    def announce_start(self, level: str) -> None:
        """Logs once that `auto` continues with the level of the last stop."""
        text = f"compress.name=auto starts from {level}, as it was at the stop"
        if self._is_new(text) and self.directory.rank == 0:
            self.directory.output.remark("compressed", text, brief=text)

    def end_lanes(self) -> None:
        """Notes that this rank's script has ended, so that the loss of a peer is no error."""
        for lane in list(self.gathers):
            lane.end()

    def conclude(self, group: Group) -> None:
        """Collective. Joins the findings of all ranks, since each audits its own shards."""
        has_news = self.findings.flagged or self.findings.failure
        for other in filter(None, group.allgather_object(self.findings if has_news else None)):
            self.findings.merge(other)
        self.has_all_findings = True

    def finish(self, stopped: bool) -> dict[str, object]:
        """Reports and stores what the exchanges have done, and returns fields of summary.json."""
        shares = [each for each in (self.retired_share, *self._finish_all()) if each]
        self.stored.finish(
            stopped, [state for each in self.averages for state in each.state_dicts()]
        )
        if any(each.is_on for each in self.gathers):
            self.report_ledger()
        if self.ledger.has_reported:
            shares = [self.ledger.share()]
        fields = {**self.ledger.summary(), **({"compressed_share": shares[-1]} if shares else {})}
        audit = {key: value for key, value in asdict(self.findings).items() if key != "level"}
        return {**fields, "audit": audit} if self.findings.steps else fields

    def _finish_all(self) -> list[float]:
        return [each.finish() for each in list(self.averages)]

    def note_noise(self, name: str, of_deltas: bool = False) -> None:
        settings = self.options.compression.on_device.get(name, {})
        rotates = settings.get("rotate") and (of_deltas or not settings.get("normalise"))
        if name in NOISY or rotates:
            self.note_once(
                f"{name} can add noise to gradients that are zero. If the script masks them, as "
                "for pruning, also mask the weights in each step, or use int8"
            )

    def settings_for(self, group: Any) -> dict[str, object]:
        """Returns the settings of a connection that takes over calls of this process group, with
        the group's timeout."""
        deadline_s = group_timeout(group).total_seconds()
        return {"run.deadline_s": deadline_s, **for_library(self.options.settings)}

    def is_in_job(self, group: Any) -> bool:
        """Returns whether all members of a process group are ranks of this job, under their own
        numbers. Lockstep leaves any other group alone."""
        return is_subgroup_of_world(group) and self.groups.has_torch_ranks()

    def spans_nodes(self, group: Any) -> bool:
        """Returns whether a group that is_in_job() has members on several nodes."""
        nodes = self.nodes()
        return len({nodes[each] for each in group_ranks(group)}) > 1

    @staticmethod
    def link_of(group: Any) -> str:
        """Returns a name that process groups share if their bytes take the same way."""
        return f"{torch.distributed.get_backend_config(group)} {list(group_ranks(group))}"

    def nodes(self) -> list[str]:
        """Returns the node of each rank, which is a simulated one under debug.link."""
        if not self.options.simulated_link:
            return self.groups.hosts
        return [str(rank // self.options.ranks_per_link) for rank in self.groups.everyone]

    def _is_new(self, text: str) -> bool:
        is_new = text not in self.notes
        self.notes.add(text)
        return is_new

    def note_once(self, text: str) -> None:
        if self._is_new(text):
            self.directory.note(text)

    def detail_once(self, text: str) -> None:
        if self._is_new(text):
            self.directory.detail(text)

    def warn_once(self, text: str) -> None:
        self.note_once(f"warning: {text}")

    def warn_not_applied(self, reason: str) -> None:
        self.reasons.add(reason)
        self.warn_once(f"{self.options.compression.label} is not applied{reason}")

    def warn_if_unused(self) -> None:
        """Warns if no model has taken the compressor, or fsdp.within_nodes, and notes noise."""
        # Lockstep's DistributedOptimizer compresses too.
        is_used = self.is_applied() or self.groups.own_loop
        if self.compresses and not (is_used or self.reasons):
            others = "other sums take only auto, bf16, fp16, int8, int4 or int2"
            if not CAN_SERVE_CALLS:
                others = "other sums need PyTorch 2.9"
            elif self.options.compression.suits_any_layout:
                others = "none of its large all-reduces or reduce-scatters recurs"
            self.warn_not_applied(
                f"{' to gradients' if self.has_gathered else ''}: the script uses neither "
                f"DistributedDataParallel nor FSDP2 on several ranks, and {others}"
            )
        if self.options.settings.get("collectives.lossless", "false") != "false":
            self._warn_if_no_gathers()
        if is_used:
            self.note_noise(self.options.compression.name)
        if self.options.shards_within_nodes and not self.shards:
            self.warn_once(
                "fsdp.within_nodes is not applied, because the script does not call "
                "torch.distributed.fsdp.fully_shard(). For FSDP1, switch to FSDP2, under "
                "Accelerate with `fsdp_version: 2`"
            )

    def _warn_if_no_gathers(self) -> None:
        if self.options.lossless and not CAN_SERVE_CALLS:
            self.warn_once("collectives.lossless is not applied, because it needs PyTorch 2.9")
        elif self.options.lossless and not self.has_gathered:
            self.warn_once(
                "collectives.lossless is not applied, because no large all-gather or broadcast "
                "recurs between nodes, or the job has a synchronisation rule"
            )

    def warn_about_lines(self) -> None:
        """Warns about the entries of collectives.gradients that have had no effect."""
        if unused := sorted(set(self.options.gradient_lines) - self.used_lines):
            self.warn_once(
                f"collectives.gradients is not applied to {', '.join(unused)}, where no large sum "
                "has recurred while a compressor was in use"
            )

    def is_applied(self) -> bool:
        """Returns whether a model has taken the compressor."""
        return self.compresses and (bool(self.averages) or self.retired_share is not None)

    def has_read(self, key: str) -> bool:
        """Returns whether code that bypasses the library has used this setting."""
        if not self.compresses or key in self.options.compression.unread:
            return False
        if self.has_device_exchange:
            return True
        if key in ("compress.name", "compress.exact_steps"):  # the library gets their results
            return self.is_applied()
        is_of_encoding = key.endswith((".rotate", ".rounding", ".rules", ".min_elements"))
        has_encoder = any(each.may_encode_itself for each in self.averages)
        return is_of_encoding and (has_encoder or self.retired_share is not None)

    def has_warned_about(self, key: str) -> bool:
        """Returns whether a warning that compression is not applied already covers this setting."""
        return bool(self.reasons) and key.startswith("compress.")
