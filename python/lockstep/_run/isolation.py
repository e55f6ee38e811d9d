"""Keeps an error in one measurement from ending the training or the other measurements."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar, cast

from .._base.swallowed import raise_if_own_bug

F = TypeVar("F", bound=Callable[..., Any])

# The errors that a measurement can cause. Other exceptions come from the script's signal handlers,
# which may run at any point, and must reach the script.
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


class Isolated:
    """A measurement that may fail. After an error, its `isolated` methods only return None."""

    subject = ""  # what it measures, for the warning

    def __init__(self, warn: Callable[[str], None]) -> None:
        self.warn = warn
        self.failure = ""  # why it has stopped

    def give_up(self, error: Exception) -> None:
        """Stops the measurement with a warning."""
        raise_if_own_bug(error)
        self.failure = repr(error)
        self.warn(f"warning: {self.subject} will no longer be recorded, because of {self.failure}")


def isolated(method: F) -> F:
    """Decorates a method of an Isolated. The method must call no code of the script."""

    @functools.wraps(method)
    def guarded(self: Isolated, /, *arguments: Any, **keywords: Any) -> Any:
        if self.failure:
            return None
        try:
            return method(self, *arguments, **keywords)
        except FAULTS as error:
            return self.give_up(error)

    return cast(F, guarded)
