"""Records a lane's sums during an observation, and lets its members agree on their sites.

sites.py defines those. The members match their calls by position, so each may make a sum from
another line.
"""

from __future__ import annotations

import collections
import fnmatch
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ..distributed.context import Context
from .ledger import NEGLIGIBLE
from .members import Members
from .provenance import parameter_names
from .sites import Found, Key, Segment, Site

MOST_VALUES = 0.5


class Agreement(NamedTuple):
    sites: dict[Key, Site]  # by this rank's keys; those without segments stay exact
    calls: list[Key]  # in the recorded order


class Survey:
    def __init__(self, context: Context, collective: str) -> None:
        self.context, self.collective = context, collective
        self.calls: list[Key] = []
        self.found: dict[Key, Found] = {}  # in all calls with a key

    def record(self, key: Key, now: Found) -> None:
        """Adds a call, and keeps the gradients that each call with this key has had."""
        self.calls.append(key)
        earlier = self.found.get(key, now)
        self.found[key] = {
            segment: origin._replace(
                home=origin.home if origin.home == earlier[segment].home else ""
            )
            for segment, origin in now.items()
            if segment in earlier
        }

    def agree(self, members: Members) -> Agreement:
        """Collective. Returns the sites, with the segments that all members have found."""
        common = self._common_segments(members)
        self._explain([key for key in common if not common[key]], any(common.values()))
        traced = {key: each for key, each in self.found.items() if not self._declared(key)}
        # The members may have different numbers of keys, but the same sites with segments.
        rounded = {key: segments for key, segments in common.items() if segments}
        names = dict(zip(rounded, members.broadcast_object(list(_named(rounded, traced)))))
        numbers = {key: number for number, key in enumerate(rounded)}
        sites = {
            key: Site(
                numbers.get(key, len(rounded)),  # all exact calls count as one site
                dict(zip(names.get(key, ()), segments)),
                traced.get(key, {}),
                key,
            )
            for key, segments in common.items()
        }
        return Agreement(sites, self.calls)

    def _common_segments(self, members: Members) -> dict[Key, list[Segment]]:
        """Collective. Returns the segments that all members have found in each of this rank's keys.
        There are none unless its calls have always met the same key of each other member."""
        keys = list(self.found)
        numbers = {key: number for number, key in enumerate(keys)}
        own = [set(self._declared(key) or self.found[key]) for key in keys]
        orders, found = zip(*members.allgather_object(([numbers[e] for e in self.calls], own)))
        meetings = dict.fromkeys(zip(*orders))  # each has a key of each member
        uses = collections.Counter(each for meeting in meetings for each in enumerate(meeting))
        common: dict[Key, list[Segment]] = {key: [] for key in keys}
        for meeting in meetings:
            if all(uses[each] == 1 for each in enumerate(meeting)):
                segments = (found[rank][number] for rank, number in enumerate(meeting))
                common[keys[meeting[members.place.rank]]] = sorted(set.intersection(*segments))
        return common

    def _declared(self, key: Key) -> list[Segment]:
        """Returns the segments of a line that collectives.gradients names, or none."""
        lines = self.context.options.gradient_lines
        matches = {each for each in lines if fnmatch.fnmatchcase(key.line, each)}
        self.context.used_lines |= matches
        if not matches:
            return []
        return [Segment(index, 0, size) for index, size in enumerate(key.sizes) if size]

    def _explain(self, exact: list[Key], has_gradients: bool) -> None:
        """Names the line that sends most of what stays exact, if that matters."""
        sizes: collections.Counter[str] = collections.Counter()
        for key in exact:
            sizes[key.line] += sum(key.sizes)
        with_gradients = {key.line for key, found in self.found.items() if found}
        self.context.ledger.not_gradients |= sizes.keys() - with_gradients
        for line, size in sizes.most_common(1):
            calls = "some calls of the" if line in with_gradients else "the"
            text = (
                f"{calls} {self.collective} in {line}, whose values Lockstep cannot trace to the "
                "gradients of parameters. If they are gradients, "
                f"{self.context.options.as_typed(f'collectives.gradients={line}')}"
            )
            if not has_gradients and len(self.context.averages) == 1:
                self.context.warn_not_applied(f" to {text}")
            elif has_gradients:
                self._note_left_out(text, size / max(sum(sum(e.sizes) for e in self.found), 1))

    def _note_left_out(self, text: str, share: float) -> None:
        """Logs a line whose sums stay exact, and have this share of all summed values."""
        if share > MOST_VALUES:
            self.context.note_once(f"compression leaves out {text}")
        elif share > NEGLIGIBLE:
            self.context.detail_once(f"compression leaves out {text}")


def _named(sites: Mapping[Key, list[Segment]], found: Mapping[Key, Found]) -> Iterable[list[str]]:
    """Yields the names of each site's segments: the parameter or the line, with #N if repeated."""
    names, counts = parameter_names() if sites else {}, collections.Counter[str]()
    for key, segments in sites.items():
        own = []
        for each in segments:
            name = names.get(id(found[key][each].parameter), key.line) if key in found else key.line
            counts[name] += 1
            own.append(name if counts[name] == 1 else f"{name}#{counts[name]}")
        yield own
