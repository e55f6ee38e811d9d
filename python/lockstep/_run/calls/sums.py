"""Compresses the all-reduces or the reduce-scatters of a group, where they have gradients.

Once `auto` or the user has selected a compressor, the lane observes some rounds, and its members
agree on the sites. Before each such call, they vote on whether it has the expected gradients. If
one disagrees, the backend executes it. The formats, the audit and the controller are those of DDP.
lane.py defines *rounds*, and sites.py *sites* and *segments*. A *gap* is the rest of a call.
"""

from __future__ import annotations

import collections
import contextlib
import fnmatch
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor

from ..._base import torch_private
from ..compression.average import Average
from ..compression.encoding import Padded
from ..compression.pieces import PIECE_VALUES, pieces_of
from ..compression.reduce_scatter import reduce_columns
from ..distributed.context import Context
from ..distributed.work import GpuWork, Work
from .call import REDUCE_SCATTER, Call
from .lane import Lane, Marks
from .ledger import NEGLIGIBLE
from .provenance import Provenance
from .sites import Found, Key, Segment, Site, gradients_in, named

# Observation begins within the first of these rounds, and has to see accumulators being cleared.
BLIND_ROUNDS, RECORDED_ROUNDS = 2, 2
# It is repeated after this many rounds, or once so many in a row have had unexpected calls.
OBSERVING_PERIOD, FIRST_PATIENCE = 1000, 8
LAPSE_STEPS = 2  # without a call, after which an observation stops slowing every operator
NO_SITE = -1


class Sums(Lane):
    def __init__(self, context: Context, group: Any, marks: Marks, collective: str) -> None:
        super().__init__(context, group, marks)
        self.collective = collective
        self.average: Average | None = None
        self.provenance: Provenance | None = None  # passes.py sets it while it is active
        self.observed = 0  # the number of this round in an observation, or 0
        self.next_observation = 0  # a round
        self.patience = FIRST_PATIENCE  # doubles each time
        self.found: dict[Key, Found] = {}  # in all calls of the observation
        self.sites: dict[Key, Site] = {}
        self.signatures: set[Any] = set()  # the sizes and types of the sites
        self.shapes: dict[str, Tensor] = {}  # stand-ins for the segments, and for the rest
        self.ordinals, self.passes = collections.Counter[Any](), 0
        self.has_news = False  # this round has had an unknown call, or one that failed its check
        self.usual_round = 0  # the last one without
        self.values = self.site_values = 0  # in this round, and those of them that are in segments
        self.last = torch.empty(0)  # has the type and the device of the latest call
        self.last_step = 0
        self.stream: Any = None

    @property
    def is_observing(self) -> bool:
        """Returns whether an observation is running. It lapses if the calls of the lane stop."""
        return self.observed > 0 and self.marks.steps - self.last_step <= LAPSE_STEPS

    @property
    def is_on(self) -> bool:
        return self.average is not None and bool(self.average.plan.label)

    def begin(self) -> None:
        scatters = self.collective == REDUCE_SCATTER
        self.average = Average(self.context, self.group, self, scatters=scatters)
        self.average.levels.overlaps = False
        self.choice = self.average.choice
        self.choice.announce = self._announce

    def _announce(self, selection: str) -> None:
        scope = f" (for the {self.collective}s)" if len(self.context.averages) > 1 else ""
        self.context.directory.print(selection + scope)

    def _shape(self, values: int, dtype: torch.dtype) -> Tensor:
        """Returns a stand-in for a matrix of this many values, which has memory for only one."""
        return self.last.new_empty(1, dtype=dtype).expand(1, values)

    def end_round(self) -> int:
        """Collective. Ends the controller's step. With a compressor, it advances the observation,
        and creates the exchange once the sites are agreed. Returns the rounds to skip."""
        average = self.average
        assert average is not None
        # Until they are observed, all values may be gradients. With accumulation, a round sends
        # each segment several times, so the rest is scaled to keep its share.
        known = sum(each.numel() for each in self.shapes.values())
        repeats = max(self.site_values / known, 1) if known else 1
        rest = self._shape(max(round(self.values / repeats) - known, 0), self.last.dtype)
        average.levels.is_leading = average is self.context.leading_average()
        average.end_step({**self.shapes, "other values": rest[0] if known else rest}, {})
        self.usual_round = self.usual_round if self.has_news else self.rounds
        self.has_news, self.values, self.site_values = False, 0, 0
        if not average.levels.plan.label:
            self.observed = 0
            return self.idle_rounds()
        if self.observed == BLIND_ROUNDS + RECORDED_ROUNDS:
            self._agree(average)
            if not self.sites:
                return self._give_up(average)
        elif self.observed or self._is_observation_due(average):
            self.observed += 1
            self.found = {} if self.observed == 1 else self.found
        if self.sites and average.plan.label and average.exchange is None:
            self._create(average)
        return 0

    def _is_observation_due(self, average: Average) -> bool:
        """Collective. Returns whether to observe again: at `next_observation`, or sooner if any
        member has had unexpected calls for `patience` rounds in a row."""
        if self.rounds < self.next_observation and self.rounds % self.patience == 0:
            if any(average.group.sum_integers([self.rounds - self.usual_round >= self.patience])):
                self.next_observation, self.patience = 0, 2 * self.patience
        return self.rounds >= self.next_observation

    def _agree(self, average: Average) -> None:
        """Collective. Ends an observation, and keeps the segments that all members have found."""
        self.observed, self.usual_round = 0, self.rounds
        self.next_observation = self.rounds + OBSERVING_PERIOD
        common = self._common_segments(average)
        traced = {key: each for key, each in self.found.items() if not self._declared(key)}
        names = average.group.broadcast_object(list(named(common, traced)))
        earlier = [each.segments for each in self.sites.values()]
        self.sites = {
            key: Site(number, dict(zip(names[number], segments)), traced.get(key, {}))
            for number, (key, segments) in enumerate(common.items())
        }
        self.found = {key: {} for key in self.found}  # it would keep a deleted model alive
        self.signatures = {(key.sizes, key.dtype) for key in self.sites}
        rows = len(self.members) if average.scatters else 1
        self.shapes = {
            name: self._shape(rows * (each.stop - each.start), key.dtype)
            for key, site in self.sites.items()
            for name, each in site.segments.items()
        }
        if earlier != [each.segments for each in self.sites.values()]:
            average.drop_exchange()

    def _common_segments(self, average: Average) -> dict[Key, list[Segment]]:
        """Collective. Returns the calls in which all members have found the same gradients."""
        own = {key: set(self._declared(key) or found) for key, found in self.found.items()}
        first, *others = average.group.allgather_object(own)
        common = {
            key: sorted(first[key].intersection(*(e.get(key, ()) for e in others))) for key in first
        }
        self._explain([key for key in common if not common[key]], any(common.values()))
        return {key: segments for key, segments in common.items() if segments}

    def _declared(self, key: Key) -> list[Segment]:
        """Returns the segments of a line that collectives.gradients names, or none."""
        lines = self.context.options.gradient_lines
        matches = {each for each in lines if fnmatch.fnmatchcase(key.line, each)}
        self.context.used_lines |= matches
        return [Segment(i, 0, size) for i, size in enumerate(key.sizes) if matches and size]

    def _explain(self, exact: list[Key], has_gradients: bool) -> None:
        """Names the line that sends most of what stays exact, if that matters."""
        sizes: collections.Counter[str] = collections.Counter()
        for key in exact:
            sizes[key.line] += sum(key.sizes)
        with_gradients = {key.line for key, found in self.found.items() if found}
        self.context.ledger.not_gradients |= sizes.keys() - with_gradients
        for line, size in sizes.most_common(1):
            text = (
                f"the {self.collective} in {line}, whose values Lockstep cannot trace to the "
                "gradients of parameters. If they are gradients, "
                f"--set collectives.gradients={line}"
            )
            if not has_gradients and len(self.context.averages) == 1:
                self.context.warn_not_applied(f" to {text}")
            elif size > NEGLIGIBLE * sum(sum(key.sizes) for key in self.found) and has_gradients:
                self.context.note_once(f"compression leaves out {text}")

    def _give_up(self, average: Average) -> int:
        """Collective. Frees everything, and returns the rounds to skip until a new observation."""
        average.choice.note = ""
        average.release()
        self.average = self.choice = None
        self.next_observation = 0
        return OBSERVING_PERIOD

    def _create(self, average: Average) -> None:
        """Collective. Creates the exchange, with a bucket per site. A reduce-scatter needs none."""
        compressed = (
            {name: self.shapes[name] for name in self._compressed(site, average)}
            for site in self.sites.values()
        )
        if buckets := [each for each in compressed if each and not average.scatters]:
            average.create(buckets, per_call=True)

    def _compressed(self, site: Site, average: Average) -> dict[str, Segment]:
        level = average.plan.compressor_of
        return {n: e for n, e in site.segments.items() if level(n, self.shapes[n]) != "none"}

    def _key(self, call: Call) -> Key:
        """Returns the key of a call's site, and counts the call among the alike ones of a pass."""
        if self.passes != self.marks.passes:
            self.ordinals, self.passes = collections.Counter(), self.marks.passes
        alike = call.line, tuple(each.numel() for each in call.parts), call.parts[0].dtype
        self.ordinals[alike] += 1
        return Key(*alike, self.ordinals[alike])

    def serve(self, call: Call) -> Work | None:
        """Collective. Returns the Work of a compressed call, or None to leave it to the backend."""
        average = self.average
        if average is None:
            return None
        self.last, self.last_step = call.tensors[0].new_empty(0), self.marks.steps
        self.values += sum(each.numel() for each in call.tensors)
        self.note_overlap(call)
        average.add_transfer(*call.tensors)
        if not (average.levels.plan.label and _has_equal_rows(call) and call.is_regular):
            return None
        key = self._key(call)
        self._record(key, call, average)
        if not average.plan.label or (key.sizes, key.dtype) not in self.signatures:
            return None
        site = self.sites.get(key)
        vote = self._vote(site, call) if site else NO_SITE
        with self.waiting(call.device):
            if not average.group.agrees_on(vote) or site is None or vote == NO_SITE:
                return None
            segments = self._compressed(site, average)
            return self._run(call, average, segments) if segments else None

    def _record(self, key: Key, call: Call, average: Average) -> None:
        """Counts a call. During an observation, keeps the gradients that each such call has had."""
        names = self.sites[key].segments if key in self.sites else ()
        self.site_values += sum(self.shapes[name].numel() for name in names)
        self.has_news |= key not in self.found
        if self.observed > BLIND_ROUNDS:
            now: Found = {}
            if self.provenance and self._is_usable(call):
                now = gradients_in(call, self.provenance, max(average.plan.min_elements, 1))
            self.found[key] = {each: now[each] for each in self.found.get(key, now) if each in now}

    def _vote(self, site: Site, call: Call) -> int:
        """Returns the site's number if this rank's call has the expected gradients."""
        if self._is_usable(call) and site.confirms(call):
            return site.number
        self.has_news = True
        return NO_SITE

    def _is_usable(self, call: Call) -> bool:
        """Returns whether the kernels can work on this rank's tensors in place, and send them."""
        tensors = (*call.tensors, *call.parts)
        first = tensors[0]
        is_alike = all(e.is_contiguous() and e.dtype == first.dtype for e in tensors)
        lacks_all_to_all = first.is_cuda and "cuda:gloo" in dist.get_backend_config(self.group)
        return is_alike and not lacks_all_to_all

    @contextlib.contextmanager
    def _stream_for(self, call: Call) -> Iterator[None]:
        """Runs all calls on a GPU on one stream, because they share buffers. An asynchronous call
        overlaps with the caller's kernels, and its priority keeps the link busy meanwhile."""
        if call.device.type != "cuda":
            yield
            return
        caller = torch.cuda.current_stream(call.device)
        self.stream = self.stream or torch.cuda.Stream(call.device, priority=-1)
        self.stream.wait_stream(caller)
        for each in (*call.tensors, *call.parts) if call.is_async else ():
            each.record_stream(self.stream)
        with torch.cuda.stream(self.stream):
            yield
        if not call.is_async:
            caller.wait_stream(self.stream)

    def _run(self, call: Call, average: Average, segments: Mapping[str, Segment]) -> Work:
        """Collective. Compresses the segments, and sums the rest exactly."""
        before = average.ranks.sent
        reduce = self._reduce_scatter if average.scatters else self._all_reduce
        with self._stream_for(call), torch.no_grad(), torch_private.without_autocast():
            with torch.inference_mode(call.parts[0].is_inference()):
                reduce(call, average, segments, list(_gaps(call, segments)))
        work = self.new_work(call.device, self.stream)
        if isinstance(work, GpuWork):
            work.record_end()
        work.source.set_result(list(call.parts))
        for each in call.parts if self.provenance else ():  # a sum is no local gradient
            self.provenance.regions.write(each)  # type: ignore[union-attr]
        call.entry.counted += average.ranks.sent - before
        return work

    def _all_reduce(
        self, call: Call, average: Average, segments: Mapping[str, Segment], gaps: list[Segment]
    ) -> None:
        """Collective. Averages the segments in place, while exact all-reduces sum the gaps."""
        flat = [each.data.view(-1) for each in call.parts]
        for index, (whole, part) in enumerate(zip(call.wholes, call.parts)):
            if whole is not part:  # a functional collective
                flat[index].copy_(call.rows(index)[0].view(-1))
        exact = [_cut(flat, each) for each in gaps]
        pieces = list(pieces_of(list(map(len, exact)), PIECE_VALUES))
        for piece in pieces:
            values = [exact[each.tensor][each.values] for each in piece]
            finish = self._start_exact_sum(call, average, values)
            if piece is not pieces[-1]:  # the last one travels while the gradients are encoded
                finish()
        gradients = {name: _cut(flat, each) for name, each in segments.items()}
        average.send(gradients, complete=True)
        for each in () if call.averages else gradients.values():  # the call wants the sum
            each.mul_(average.ranks.size)
        if pieces:
            finish()

    def _start_exact_sum(
        self, call: Call, average: Average, tensors: list[Tensor]
    ) -> Callable[[], None]:
        """Collective. Starts one all-reduce of the tensors, and returns what writes its result."""
        exact = Padded(tensors, list(map(len, tensors)))
        sums = exact.flat()
        call.entry.counted += average.ranks.scatter_bytes(2 * sums.nbytes)[0]
        summing = dist.all_reduce(sums, group=self.group, async_op=True)

        def finish() -> None:
            summing.wait()
            exact.assign(sums.div_(average.ranks.size) if call.averages else sums)

        return finish

    def _reduce_scatter(
        self, call: Call, average: Average, segments: Mapping[str, Segment], gaps: list[Segment]
    ) -> None:
        """Collective. Reduce-scatters the segments with their compressors, and the gaps exactly."""
        size = average.ranks.size
        wholes = [
            (each if isinstance(each, Tensor) else torch.stack([*each])).data.view(size, -1)
            for each in call.wholes
        ]
        # The output may be a row of the input. Each column is read before it is written.
        flat = [each.data.view(-1) for each in call.parts]
        for name in segments.keys() - average.audit.compressors.keys():
            average.audit.include(name, self.shapes[name])
        columns = {**segments, **{str(each): each for each in gaps}}
        inputs = {name: _cut(wholes, each) for name, each in columns.items()}
        outputs = {name: _cut(flat, each) for name, each in columns.items()}
        average.meter.add_exact(sum(each.nbytes for each in wholes))
        reduce_columns(average, inputs, outputs, 1 / size if call.averages else 1.0)


def _has_equal_rows(call: Call) -> bool:
    """Returns whether all ranks' parts have one size. A list of parts may be uneven."""
    lists = (each for each in call.wholes if not isinstance(each, Tensor))
    return all(len({*map(torch.numel, each)}) == 1 for each in lists)


def _cut(tensors: list[Tensor], segment: Segment) -> Tensor:
    return tensors[segment.tensor][..., segment.start : segment.stop]


def _gaps(call: Call, segments: Mapping[str, Segment]) -> Iterator[Segment]:
    """Yields the parts of the call outside the segments, which are sorted."""
    ends = [0] * len(call.parts)
    sentinels = [Segment(index, each.numel(), 0) for index, each in enumerate(call.parts)]
    for each in *segments.values(), *sentinels:  # those yield the gap at the end of each tensor
        if ends[each.tensor] < each.start:
            yield Segment(each.tensor, ends[each.tensor], each.start)
        ends[each.tensor] = each.stop
