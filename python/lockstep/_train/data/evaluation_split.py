"""Guesses the evaluation split if eval.split does not name it."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import NamedTuple

from ..._base.library import DATA, LockstepError
from .samples import arrays_in, digest, label_of, read_same_files, uniform_value
from .split import Split

NAMES = ("test", "validation", "val", "valid")
# The number of samples that are compared. Real labels are all equal with a probability of at most
# 2^-32 if no class has a majority.
COMPARED = 32
TRAINING_DATA = "is the training data"
HIDDEN = "has hidden labels"
SUSPECT = "seems to have no labels"


class Choice(NamedTuple):
    """The evaluation split. data.json stores these fields in this order."""

    name: str  # empty: the training split stands in
    flaw: str = ""
    remark: str = ""  # for the log
    # Every process also opens these rejected splits, because that may extend a vocabulary.
    passed_over: tuple[str, ...] = ()


def is_training_data(split: Split, training: Split) -> bool:
    """Returns whether a split has the same samples as the training split."""
    if split.streamed != training.streamed:
        return False
    if split.streamed:
        if split.dataset.length != training.dataset.length:
            return False
        if split.spread(COMPARED) != training.spread(COMPARED):
            return False
    elif len(split.dataset) != len(training.dataset):
        return False
    elif read_same_files(split.dataset, training.dataset):
        return True
    indices = split.spread(COMPARED // 2)
    inputs = set()
    for index in indices:  # both get the same seed, so augmentation hides nothing
        ours, theirs = (each.inspect([index]) for each in (split, training))
        if not digest(ours) or digest(ours) != digest(theirs):
            return False
        inputs.add(digest(arrays_in(ours)[:1] or ours))
    # Inputs that depend on the seed rather than on the index are drawn anew for each split.
    if split.streamed or len(inputs) == len(indices):
        return True
    return digest(split.inspect([indices[-1]], training=False)) == digest(ours)


def label_flaw(split: Split, training: Split) -> str:
    """Returns HIDDEN or SUSPECT if the split seems to lack real labels, or else an empty string.

    Benchmarks hide their test labels behind one value, such as -1, or omit them.
    """
    indices = split.spread(COMPARED)
    values = (uniform_value(label_of(split.inspect([index])[0])) for index in indices)
    value = next(values)
    if value is None or any(other != value for other in values):
        return ""
    placeholder = value in ("missing", "nan") or value.startswith("-")
    trained = []
    for index in training.spread(COMPARED):
        trained.append(uniform_value(label_of(training.inspect([index])[0])))
        if placeholder and trained[-1] == value:
            return ""
    if placeholder:
        return (
            SUSPECT if value == "missing" else HIDDEN
        )  # the model file's loss() may need no labels
    conclusive = len(indices) == COMPARED and not split.streamed  # a stream may be sorted by class
    return SUSPECT if conclusive and 2 * trained.count(value) <= len(trained) else ""


def flaw_of(split: Split, training: Split | None) -> str:
    """Returns why a split is unsuitable for evaluation, or an empty string."""
    with contextlib.suppress(LockstepError):  # the error recurs when the sample is needed
        if training is not None:
            return (
                TRAINING_DATA if is_training_data(split, training) else label_flaw(split, training)
            )
    return ""


def first_that_opens(open_split: Callable[[str], Split | None]) -> tuple[Split | None, str]:
    """Returns the first split of NAMES that exists, and the reason why 'test' was not used."""
    failures: list[LockstepError] = []
    for name in NAMES:
        try:
            if split := open_split(name):
                if failures:
                    return split, failures[0].message.splitlines()[0]
                return split, "there is no split 'test'"
        except NoSuchSplit as error:
            failures.append(error)
    if failures:
        hint = "set eval.split to the evaluation split, or return None if there is none"
        raise LockstepError(failures[0].message, hint, DATA)
    return None, ""


class NoSuchSplit(LockstepError):
    """An exception that dataset() typically raises for an unknown split."""


def choose(
    open_split: Callable[[str], Split | None], training: Split | None, keep_first: bool
) -> Choice:
    """Returns the first split of NAMES without a flaw, or else the least flawed one.

    With `keep_first`, flaws are only reported, because runs of earlier releases were evaluated on
    the first split that opens.
    """
    first, reason = first_that_opens(open_split)
    if first is None:
        return Choice(
            "", remark="dataset() has no evaluation split: evaluating on the training data"
        )
    flaws = {first.name: flaw_of(first, training)}
    if not flaws[first.name]:
        remark = (
            "" if first.name == NAMES[0] else f"evaluating on the split '{first.name}': {reason}"
        )
        return Choice(first.name, remark=remark)
    alternatives = () if keep_first else NAMES[NAMES.index(first.name) + 1 :]
    for name in alternatives:
        with contextlib.suppress(LockstepError):
            if split := open_split(name):
                flaws[name] = flaw_of(split, training)
        if flaws.get(name) == "":
            remark = f"evaluating on the split '{name}': '{first.name}' {flaws[first.name]}"
            passed_over = tuple(each for each, flaw in flaws.items() if flaw in (HIDDEN, SUSPECT))
            return Choice(name, remark=remark, passed_over=passed_over)
    return least_flawed(flaws, keep_first)


def least_flawed(flaws: dict[str, str], keep_first: bool) -> Choice:
    """Chooses among splits that all have a flaw. `flaws` has them by name, in the order in which
    they were opened."""
    remedy = "set eval.split to a held-out split, or to none"
    usable = [
        name
        for flaw in (SUSPECT, TRAINING_DATA)
        for name in flaws
        if keep_first or flaws[name] == flaw
    ]
    if not usable:
        first = next(iter(flaws))
        remark = f"the split '{first}' {HIDDEN}, so the training data is evaluated: {remedy}"
        return Choice("", HIDDEN, remark, tuple(flaws))
    name = usable[0]
    passed_over = tuple(each for each, flaw in flaws.items() if flaw != TRAINING_DATA)
    remark = f"the evaluation split '{name}' {flaws[name]}: {remedy}"
    return Choice(name, flaws[name], remark, passed_over)
