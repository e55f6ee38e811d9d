"""Compares the variables (see variables.py) of a restart with those of two uninterrupted launches.

Most variables need no checkpoint: they hold the last batch or a log. If training depends on a
variable, losing it changes the weights, which comparison.py detects. Only moving averages of the
weights need a test here, because they are a result of training but do not affect it.
"""

from __future__ import annotations

from collections.abc import Iterator

from ..._base.messages import listing
from .comparison import Comparison, Difference, record_of
from .journal import Record

MOST_SUSPECTS = 16
TOPIC = "weights outside the optimizer"
SAVE_AVERAGE = "save the moving average with the checkpoint, and load it"
SWAPPED = (
    "save the model's own weights, and a moving average separately instead of swapped into the "
    "model"
)
UNSEEN = (
    "Python numbers, NumPy arrays and own generators are compared only by their effect on the "
    "weights"
)


def observed_steps(resumed: int, compared: int) -> list[int]:
    """Returns the steps before which the probe searches for variables.

    There are several, because the script may end early.
    """
    return sorted({1, 2, *(resumed + each for each in (1, 2, 5, compared))})


def _digests(record: Record) -> dict[str, list[str]]:
    return dict(record.get("variables", {}).get("digests", {}))


def _flat(values: dict[str, list[str]]) -> set[str]:
    """Returns the set of all digests in a dictionary whose values are digests or lists of them."""
    return {
        each
        for value in values.values()
        for each in (value if isinstance(value, list) else [value])
    }


def _everything(record: Record) -> set[str]:
    """Returns the digests of all variables and parameters in the record of a step."""
    return _flat(_digests(record)) | _flat(record["weights"]) | _flat(record["copies"])


class RankVariables:
    """Compares the variables of one rank. Steps are numbered as in the uninterrupted launches."""

    def __init__(self, comparison: Comparison, rank: int) -> None:
        self.comparison = comparison
        self.rank = rank
        self.first = comparison.resumed + 1
        steps = range(self.first, comparison.last + 1)
        self.steps = [
            each
            for each in steps
            if "variables" in self.expected(each) and "variables" in self.actual(each)
        ]
        records = comparison.straight[0].journals[rank].steps
        observations = [each["variables"] for each in records if "variables" in each]
        self.averages = {name for each in observations for name in each["averages"]}
        self.unread = {name for each in observations for name in each["unread"]}

    def expected(self, step: int, launch: int = 0) -> Record:
        """Returns the record of a step in the first or the second uninterrupted launch."""
        return record_of(self.comparison.straight[launch], self.rank, step)

    def actual(self, step: int) -> Record:
        """Returns the record of a step in the restart."""
        return record_of(self.comparison.restart, self.rank, step - self.comparison.resumed)

    def irreproducible(self, step: int) -> set[str]:
        """Returns the variables that differ between the two uninterrupted launches before a
        step."""
        other = _digests(self.expected(step, launch=1))
        return {
            name
            for name, values in _digests(self.expected(step)).items()
            if other.get(name) != values
        }

    def differing(self, step: int) -> set[str]:
        """Returns the reproducible variables that have other values in the restart before a step.

        If the restart lacks a name, the values may be anywhere, because loading can rename them.
        """
        actual = _digests(self.actual(step))
        anywhere = _everything(self.actual(step))
        names = set()
        for name, values in _digests(self.expected(step)).items():
            present = set(actual[name]) if name in actual else anywhere
            if not present.issuperset(values):
                names.add(name)
        return names - self.irreproducible(step) - self.unread

    def changing(self, earlier: int, later: int) -> set[str]:
        """Returns the variables that change between two steps, except lists that only grow."""
        before = _digests(self.expected(earlier))
        after = _digests(self.expected(later))
        return {
            name
            for name in before
            if any(old != new for old, new in zip(before[name], after.get(name, [])))
        }

    def diverged_averages(self) -> set[str]:
        """Returns the averages that change after the resume, and end with other values in the
        restart.

        Plain copies of the weights of some step, such as the best weights so far, are left out.
        """
        last = self.steps[-1]
        weights = set().union(
            *(_flat(self.expected(step)["weights"]) for step in range(1, last + 1))
        )
        copies = {
            name
            for name, values in _digests(self.expected(last)).items()
            if weights.issuperset(values)
        }
        return (self.averages - copies) & self.changing(self.first, last) & self.differing(last)

    def reset_averages(self) -> set[str]:
        """Returns the averages that the restart has initialised anew instead of loading them.

        Unlike diverged_averages(), this also works for a script that is not deterministic.
        """
        initial = _flat(_digests(self.expected(1)))

        def are_new(record: Record) -> set[str]:
            new = initial | _flat(record["weights"])
            return {name for name, values in _digests(record).items() if new.issuperset(values)}

        reset = are_new(self.actual(self.first)) - are_new(self.expected(self.first))
        return reset & self.averages & self.changing(self.first, self.first + 1)


class VariableComparison:
    """Turns the comparisons of all ranks' variables into lines of the report."""

    def __init__(self, comparison: Comparison, is_exact: bool) -> None:
        """`is_exact` says that the restart had the weights of the uninterrupted launches in every
        step."""
        self.comparison = comparison
        self.is_exact = is_exact
        ranks = [RankVariables(comparison, rank) for rank in comparison.ranks]
        self.ranks = ranks if all(each.first in each.steps for each in ranks) else []

    def lost_averages(self) -> Iterator[Difference]:
        """Yields a Difference for the first rank on which the restart has lost a moving average.

        A rank that has the same weights as rank 0 is ignored, because rank 0's average is enough.
        """
        for each in self.ranks:
            is_replica = (
                each.expected(each.first)["weights"]
                == self.ranks[0].expected(each.first)["weights"]
            )
            if each.rank > 0 and is_replica:
                continue
            lost = each.diverged_averages() if self.is_exact else each.reset_averages()
            if lost:
                where = f" on rank {each.rank}" if each.rank > 0 else ""
                text = (
                    "the restart does not restore the moving average "
                    f"{listing(sorted(lost))}{where}"
                )
                yield Difference(TOPIC, text, SAVE_AVERAGE)
                return

    def suspects(self) -> str:
        """Returns a clause with the variables that differ in the first step of the restart, if any
        do."""
        names = sorted({name for each in self.ranks for name in each.differing(each.first)})
        quoted = ", ".join(f"'{name}'" for name in names[:MOST_SUSPECTS])
        more = f" and {len(names) - MOST_SUSPECTS} more" if len(names) > MOST_SUSPECTS else ""
        return f"; these tensors of the script differ too: {quoted}{more}" if names else ""

    def foreign_weights(self) -> Difference:
        """Returns the Difference for a restart whose weights are not those of any earlier step.

        If they equal a moving average or another copy of the model, the text names that copy.
        """
        text = (
            "the restart loads a checkpoint, but its weights are not those of any step before the "
            "stop"
        )
        for each in self.ranks[:1]:
            loaded = _flat(each.actual(each.first)["weights"])
            record = each.expected(each.first)
            copies = {
                f"the moving average '{name}'": set(values)
                for name, values in _digests(record).items()
            }
            copies["a copy of the model"] = _flat(record["copies"])
            for name, values in copies.items():
                if values.issuperset(loaded):
                    text = f"the restart continues from {name}, not from the weights"
                    return Difference("weights", text, SWAPPED)
        return Difference("weights", text, f"load the weights before training continues; {SWAPPED}")

    def remarks(self) -> Iterator[Difference]:
        """Yields lines on harmless differences, and on the variables that could not be compared.

        Call this only if the comparison has found no problem.
        """
        harmless: set[str] = set()
        uncertain: set[str] = set()
        constant: set[str] = set()
        unread: set[str] = set()
        for each in self.ranks:
            last = each.steps[-1]
            (harmless if self.is_exact else uncertain).update(each.differing(last))
            uncertain |= each.irreproducible(last)
            constant |= each.averages - each.changing(1, last) - each.changing(each.first, last)
            unread |= each.unread
        if harmless:
            text = (
                f"a restart changes {listing(sorted(harmless))}, without effect up to step "
                f"{self.comparison.last}"
            )
            yield Difference("variables", text, "", "note")
        reasons = {
            "not reproducible": uncertain,
            "copies of the weights that have not changed yet": constant - harmless - uncertain,
            "too large or unreadable": unread,
        }
        clauses = [
            f"{listing(sorted(names))} ({reason})" for reason, names in reasons.items() if names
        ]
        if not self.ranks:
            clauses = ["the script's own tensors, which could not be searched"]
        if clauses:
            yield Difference("variables", f"not compared: {'; '.join(clauses)}", "", "skipped")
        # This limit of the method applies to every script, so it does not make a check incomplete.
        yield Difference("other state", UNSEEN, "", "note")
