"""The lane that compresses the all-reduces or the reduce-scatters of a group, where they have
gradients.

The lane observes some rounds. Once `auto` or the user has selected a compressor, its members agree
on the sites (survey.py). Each later call is sent as the site that they all expect, unless their
ballots say otherwise (comm/lanes/site_order.h). The formats, the audit and the controller are those
of DDP.
"""

from __future__ import annotations

import functools
import math
from collections.abc import Callable, Sequence
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..compression.average import Average
from ..distributed.context import Context
from .call import REDUCE_SCATTER, Call
from .channel import Channel
from .inspector import Finding, Inspector, has_equal_rows, shape_of
from .lane import Lane, Note
from .observation import PERIOD, Observation
from .passes import Passes
from .protocol import NO_DOUBT, NO_SITE
from .rounding import RoundedSum
from .sites import Key, Segment, Site
from .survey import Agreement, Survey

LAPSE_STEPS = 2  # without a call, after which an observation stops slowing every operator
Tally = Callable[[], Sequence[int]]  # waits for the sum of the ballots, and returns it


class Sums(Lane):
    def __init__(self, context: Context, channel: Channel, passes: Passes, first: Call) -> None:
        super().__init__(context, channel, passes.marks, first)
        self.collective = first.collective
        self.inspector = Inspector(passes, context.directory.print)
        self.average: Average | None = None
        is_likely = context.spans_nodes(self.group) or not context.options.compression.levels
        self.observation = Observation(
            functools.partial(Survey, context, self.collective), is_likely
        )
        self.sites: dict[Key, Site] = {}
        self.rounded: list[Site] = []  # those with segments, by their numbers
        self.shape_numbers: dict[Any, int] = {}  # of the sites, by shape_of()
        self.stand_ins: dict[str, Tensor] = {}  # for the segments
        self.has_news = False  # this round has had a call that all members have doubted
        self.values = self.site_values = 0  # in this round, and those of them that are in segments
        self.last = torch.empty(0)  # has the type and the device of the latest call
        self.last_step = -math.inf  # that of the latest call that may have had gradients
        self.has_warned = False

    @property
    def is_observing(self) -> bool:
        """Returns whether an observation is running. It lapses if the calls of the lane stop."""
        return self.observation.is_running and self.marks.steps - self.last_step <= LAPSE_STEPS

    @property
    def is_on(self) -> bool:
        average = self.average
        return average is not None and bool(average.plan.label)

    def begin(self) -> None:
        scatters = self.collective == REDUCE_SCATTER
        self.average = Average(
            self.context, self.group, self, scatters=scatters, peers=self.members
        )
        self.average.levels.overlaps = False
        self.choice = self.average.choice
        self.choice.announce = self._announce
        self.observation.advance()

    def close(self) -> None:
        if self.average is not None:
            self.context.retired_share = self.average.finish()
        self._release()

    def _release(self) -> None:
        if self.average is not None:
            self.average.release()
        self.average = self.choice = None

    def _announce(self, selection: str) -> None:
        scope = f" (for the {self.collective}s)" if len(self.context.averages) > 1 else ""
        self.context.announce_level(selection, scope)

    def _stand_in(self, values: int, dtype: torch.dtype) -> Tensor:
        """Returns a matrix of this many values, which has memory for only one."""
        return self.last.new_empty(1, dtype=dtype).expand(1, values)

    def end_round(self) -> int:
        """Collective. Ends the controller's step. With a compressor, it advances the observation,
        and creates the exchange once the sites are agreed. Returns the rounds to skip."""
        average, observation = self.average, self.observation
        assert average is not None
        self._end_step_of(average)
        if not self.has_news:
            observation.usual_round = self.rounds
        self.has_news, self.values, self.site_values = False, 0, 0
        observation.advance()
        if not average.intended.label:
            if average.choice.is_settled:
                observation.cancel()
            return 0 if average.twin else self.rounds_to_skip()
        if (survey := observation.take_complete(self.rounds)) is None:
            observation.begin_if_due(self.rounds)
        else:
            self._adopt(survey.agree(self.members), average)
            if not self.rounded:
                self._release()
                observation.next_round = 0  # once the lane wakes again
                return PERIOD
        if self.rounded and average.plan.label and average.exchange is None:
            self._create(average)
        return 0

    def _end_step_of(self, average: Average) -> None:
        """Collective. Until they are observed, all values may be gradients. With accumulation, a
        round sends each segment several times, so the rest is scaled to keep its share."""
        known = sum(each.numel() for each in self.stand_ins.values())
        repeats = max(self.site_values / known, 1) if known else 1
        rest = self._stand_in(max(round(self.values / repeats) - known, 0), self.last.dtype)
        average.levels.is_leading = average is self.context.leading_average()
        average.end_step({**self.stand_ins, "other values": rest[0] if known else rest}, {})

    def _adopt(self, agreement: Agreement, average: Average) -> None:
        """Expects the agreed sites from the next call on."""
        earlier = [each.segments for each in self.rounded]
        self.sites = agreement.sites
        self.rounded = [each for each in self.sites.values() if each.segments]
        shapes = dict.fromkeys((key.sizes, key.dtype) for key in agreement.calls)
        self.shape_numbers = {shape: number for number, shape in enumerate(shapes)}
        self.protocol.agree(
            [(self.shape_numbers[e.sizes, e.dtype], self.sites[e].number) for e in agreement.calls]
        )
        rows = len(self.ranks) if average.scatters else 1
        self.stand_ins = {
            name: self._stand_in(rows * (each.stop - each.start), key.dtype)
            for key, site in self.sites.items()
            for name, each in site.segments.items()
        }
        if earlier != [each.segments for each in self.rounded]:
            average.drop_exchange()

    def _create(self, average: Average) -> None:
        """Collective. Creates the exchange, with a bucket per site. A reduce-scatter needs none."""
        compressed = (self._compressed(each.number) for each in self.rounded)
        buckets = [{name: self.stand_ins[name] for name in each} for each in compressed if each]
        if buckets and not average.scatters:
            average.create(buckets, per_call=True)

    def _compressed(self, number: int) -> dict[str, Segment]:
        """Returns the segments of the site with this number that the current plan rounds."""
        if self.average is None or not 0 <= number < len(self.rounded):
            return {}
        level, segments = self.average.plan.compressor_of, self.rounded[number].segments
        return {n: e for n, e in segments.items() if level(n, self.stand_ins[n]) != "none"}

    def notice(self, call: Call) -> Note:
        note = super().notice(call)
        if self.choice is not None or self.marks.passes or self.marks.is_bypassed:
            self.last_step = note.step
        # A deferred call may still switch the lane on, so the key is needed in any case.
        if has_equal_rows(call) and call.is_regular:
            note.finding = self._examine(call)
        return note

    def _examine(self, call: Call) -> Finding:
        """Until its witnesses have seen a pass, only the observation can confirm a new site."""
        key, gradients = self.inspector.key_of(call), {}
        site = self.sites.get(key) if self.is_on else None
        if self.observation.can_trace or site is None or not site.is_armed:
            least = max(self.context.options.compression.min_elements, 1)
            gradients = self.inspector.gradients(call, least) or {}
        if site is not None and site.segments and not self.inspector.confirms(site, call):
            site = None
        return Finding(key, gradients, site)

    def blocks(self, call: Call, note: Note) -> bool:
        if super().blocks(call, note):
            return True
        if note.finding is None or not self.is_on or self.channel.is_busy:
            return False
        expected = self.protocol.expected(self.shape_numbers.get(shape_of(call), -1))
        is_enqueued = call.device.type == "cuda" and self._found(note.finding) == expected
        return 0 <= expected < len(self.rounded) and not is_enqueued

    def _found(self, finding: Finding) -> int:
        """Returns the number of the site that this rank has confirmed or observed. A new agreement
        may have replaced the one that it has confirmed."""
        site = self.sites.get(finding.key)
        if site is None:
            return NO_SITE
        is_observed = finding.gradients.keys() >= {*site.segments.values()}
        return site.number if site is finding.site or is_observed else NO_SITE

    def serve(self, call: Call, note: Note) -> bool:
        average = self.average
        assert average is not None
        self.last = call.tensors[0].new_empty(0)
        self.values += sum(each.numel() for each in call.tensors)
        average.add_transfer(*call.tensors)
        if note.finding is None:
            return False
        if (survey := self.observation.recording) is not None:
            survey.record(note.finding.key, note.finding.gradients)
        if not average.intended.label:
            return False
        shape = self.shape_numbers.get(shape_of(call), -1)
        expected = self.protocol.expected(shape)
        self.has_news |= expected == NO_SITE
        if 0 <= expected < len(self.rounded):
            names = self.rounded[expected].segments
            self.site_values += sum(self.stand_ins[name].numel() for name in names)
        if not self._compressed(expected):
            self.protocol.advance(shape, NO_DOUBT)
            return False
        with self.waiting_in(call), self.channel.streaming(call):
            return self._send(call, average, shape, self._found(note.finding))

    def _send(self, call: Call, average: Average, shape: int, found: int) -> bool:
        """Collective. Sends this rank's ballot, and then the site that follows from the tally.
        Returns False if the backend has to execute the call."""
        ballot = self.protocol.ballot(shape, found)
        read_tally = self._cast(ballot, call.device)
        tally = NO_DOUBT if ballot == NO_DOUBT else read_tally()
        number = self.protocol.advance(shape, tally)
        self.has_news |= number == NO_SITE
        if not (segments := self._compressed(number)):
            return False
        rounded, doubts = RoundedSum(call, average, segments), tally[0]
        if call.device.type == "cuda" or doubts == len(self.ranks):
            self._warn_if_split(doubts)
            rounded.run()
        elif not self._run_unless_split(rounded, doubts > 0, read_tally):
            self.has_news = True
            return False
        call.count_sent(-call.exact_bytes)
        return True

    @staticmethod
    def _run_unless_split(rounded: RoundedSum, doubts: bool, read_tally: Tally) -> bool:
        """Collective. If only some members doubt, it keeps the inputs and returns False. The others
        learn that from the tally, which has arrived by the end of their sum."""
        if doubts:
            rounded.run(sends_zeros=True)  # other values must not enter the compressor's state
            return False
        originals = [each.data.clone() for each in rounded.call.parts]
        rounded.run()
        if read_tally()[0] == 0:
            return True
        for part, original in zip(rounded.call.parts, originals):
            part.data.copy_(original)
        return False

    def _warn_if_split(self, doubts: int) -> None:
        """On GPUs, the hosts of the other members cannot learn of a doubt without waiting."""
        if 0 < doubts < len(self.ranks) and not self.has_warned:
            self.has_warned = True
            self.context.directory.print(
                f"warning: rank {dist.get_rank()} has not found its usual gradients in one "
                f"{self.collective}, which stays compressed because other ranks have found theirs"
            )

    def _cast(self, ballot: Sequence[int], device: torch.device) -> Tally:
        """Collective. Sends a ballot, and returns the function that waits for the tally."""
        tally = torch.zeros(len(ballot), dtype=torch.int64, device=device)
        if any(ballot):
            tally.copy_(torch.tensor(ballot, device="cpu"))
        work = dist.all_reduce(tally, group=self.group, async_op=True)

        def read() -> list[int]:
            work.wait()
            return tally.tolist()

        return read
