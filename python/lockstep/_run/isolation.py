"""Keeps an error in one observer of the script from ending the training, or the other observers."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

from .._base.swallowed import raise_if_own_bug

F = TypeVar("F", bound=Callable[..., Any])

# Other exceptions come from the script's signal handlers, which may run at any point.
FAULTS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    FileNotFoundError,  # the script may have removed its working directory
    LookupError,
    RuntimeError,
    TypeError,
    ValueError,
)


class Observer:
    """After an error in one of its `isolated` methods, they all do nothing and return None."""

    subject = ""  # what it observes, for the warning
    failure = ""
    warn: Callable[[str], None] = staticmethod(print)  # the launcher sets it for all observers

    def give_up(self, error: Exception) -> None:
        raise_if_own_bug(error)
        self.failure = repr(error)
        Observer.warn(
            f"warning: {self.subject} will no longer be recorded, because of {self.failure}"
        )


def isolated(method: F) -> F:
    """Decorates a method of an Observer that calls no code of the script."""

    @functools.wraps(method)
    def guarded(self: Observer, *arguments: Any) -> Any:
        if self.failure:
            return None
        try:
            return method(self, *arguments)
        except FAULTS as error:
            return self.give_up(error)

    return cast(F, guarded)
