"""Counts the bytes that an exchange sends, and reports their share of the uncompressed bytes."""

from __future__ import annotations

import functools
import math
from collections.abc import Sequence

from torch import Tensor

from ..._base.compression_plan import CompressionPlan
from ..calls.ledger import GRADIENTS
from ..calls.totals import Totals
from ..distributed.context import Context
from ..distributed.groups import ranks_per_node
from .library_exchange import LibraryExchange
from .ranks import Ranks

NO_SAVING = 0.9  # a compressor that sends this share of the bytes gets a warning


class Meter:
    def __init__(self, context: Context, ranks: Ranks, source: str, scatters: bool) -> None:
        """`source` names the bytes in the ledger. It is empty if the owner enters them itself."""
        self.context, self.ranks, self.source, self.scatters = context, ranks, source, scatters
        self.is_within_node = ranks.nodes == 1 < len(set(context.nodes()))  # of several
        self.reported = 0.0  # the share of the bytes in the log
        self.exact_bytes = 0
        self.totals = Totals() if self.is_within_node else context.totals
        ranks.on_link = functools.partial(self.totals.add, 0)
        self.follow(None)

    def follow(self, library: LibraryExchange | None) -> None:
        """Adds the bytes of an exchange of the library from now on, which `ranks` does not see."""
        self.library, self.earlier = library, 0
        self.in_totals = 0  # the bytes of that exchange

    def count_library(self) -> None:
        """Adds what the library has sent since the last call to the totals."""
        if self.library is not None and self.totals.is_counting:
            before, self.in_totals = self.in_totals, self.library.exchange.bytes_sent()
            self.totals.add(sent=self.in_totals - before)

    def count_all_reduce(self, tensor: Tensor) -> None:
        """Adds the bytes of an all-reduce that `ranks` does not make to the totals."""
        self.totals.add(sent=self.ranks.scatter_bytes(2 * tensor.nbytes)[0])

    def restart(self) -> None:
        self.earlier = self.library.bytes_sent() if self.library else 0
        self.exact_bytes = 0
        self.ranks.restart_count()

    def add_exact(self, size: int) -> None:
        """Counts a transfer as it would be without compression. `size` is the bytes of the whole
        input of a reduce-scatter; an all-reduce counts as two of those."""
        self.exact_bytes += size

    def enter(self, tensors: Sequence[Tensor], is_halved: bool, compresses: bool) -> None:
        """Enters the gradients in the ledger. `is_halved` means that their exact transfer is a true
        reduce-scatter, which sends half the bytes of an all-reduce."""
        if not self.source or self.is_within_node:
            return
        half = self.ranks.scatter_bytes(sum(each.nbytes for each in tensors))[0]
        exact = half if is_halved else 2 * half
        self.totals.add(exact)
        if self.context.ledger.is_counting:
            counted = half if compresses and self.scatters else exact
            entry = self.context.ledger.add(GRADIENTS, self.source, exact, counted)
            if compresses:
                entry.share = lambda: self.share() or 1  # it is known only after the transfer

    def share(self) -> float:
        """Returns the share of the uncompressed bytes that has been sent, or 0 if it is unknown."""
        exact, _ = self.ranks.scatter_bytes(self.exact_bytes)
        sent = self.ranks.sent + (self.library.bytes_sent() - self.earlier if self.library else 0)
        return sent / exact if exact and self.ranks.is_counted else 0

    def report(self, plan: CompressionPlan, is_filling: bool) -> None:
        """Prints the share of the bytes, unless an earlier line still holds. While the normalised
        format `is_filling` its running RMS, it sends 16 bits."""
        share, ranks = self.share(), self.ranks
        if not ranks.is_counted:
            self.totals.is_counting = False
            self.context.note_once(
                "the compressor runs collectives itself, so its bytes are unknown"
            )
        if not (share and plan.label):
            return
        if not self.context.ledger.is_only(self.source):
            self.context.report_ledger()
            if share < NO_SAVING or is_filling:
                return
        if math.isclose(share, self.reported, rel_tol=0.1):
            return
        self.reported = share
        text = f"{plan.label} sends {100 * share:.3g} % of the bytes of "
        text += "FSDP's reduce-scatter" if self.scatters else "an uncompressed all-reduce"
        slowest_link_share = share
        if len(ranks.stages) > 1 and ranks_per_node(ranks.hosts):  # a rank stands for its node
            slowest_link_share = ranks.sent_off_node / ranks.scatter_bytes(self.exact_bytes)[1]
            text += f", and {100 * slowest_link_share:.3g} % of its minimum traffic between nodes"
        if is_filling:
            text += f", because its first {plan.fill_steps} steps send 16 bits"
        elif slowest_link_share >= NO_SAVING and not plan.finer:
            text = (
                f"warning: {text}, so it saves nothing; 1-D tensors and those below "
                "compress.min_elements are never compressed, and a low-rank compressor needs "
                "matrices that are much larger than its rank"
            )
        self.context.directory.detail(text)
