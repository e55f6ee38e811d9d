"""Ignores the exceptions of optional work, such as a check, without hiding Lockstep's own bugs from
the tests.

The tests set LOCKSTEP_TEST_STRICT. An ignored exception then fails the run if its innermost frame
is in this package. Exceptions from the user's code or from a library, LockstepError and the
`expected` types are always ignored.
"""

from __future__ import annotations

import os
import traceback

from .library import LockstepError
from .messages import OWN_FILES

STRICT = "LOCKSTEP_TEST_STRICT"


class SwallowedBug(BaseException):
    """Not an Exception, so that no enclosing handler ignores it again."""


def raise_if_own_bug(error: Exception, *expected: type[Exception]) -> None:
    """Under LOCKSTEP_TEST_STRICT, raises SwallowedBug if this package has raised the error.

    Call it in an `except Exception` block that continues. Functions written in C have no frame, so
    their errors must be among the `expected` types.
    """
    if os.environ.get(STRICT) and not isinstance(error, (LockstepError, *expected)):
        frame, line = list(traceback.walk_tb(error.__traceback__))[-1]
        if frame.f_code.co_filename.startswith(OWN_FILES):
            raise SwallowedBug(
                f"{error!r} at {frame.f_code.co_filename}:{line} would have been ignored"
            ) from error


class swallowed:
    """Like contextlib.suppress(Exception), but calls raise_if_own_bug(). A generator would cost
    each step more."""

    def __init__(self, *expected: type[Exception]) -> None:
        self.expected = expected

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, frames: object) -> bool:
        if isinstance(error, Exception):
            raise_if_own_bug(error, *self.expected)
        return isinstance(error, Exception)
