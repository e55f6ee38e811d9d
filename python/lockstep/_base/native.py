"""Objects of the library that Python owns, as api/collectives/script_object.h serves them.

Their calls are short and never block, so they keep the GIL. A thread that released it might wait
5 ms to get it back.
"""

from __future__ import annotations

import ctypes
import functools
import json
import weakref
from collections.abc import Callable
from ctypes import byref, c_char_p, c_int, c_void_p
from typing import Any

from .library import check, library


@functools.cache
def private_function(name: str, result: Any, *arguments: Any) -> Callable[..., Any]:
    """Returns lockstep_private_NAME() with these ctypes, as a function that keeps the GIL."""
    return ctypes.PYFUNCTYPE(result, *arguments)((f"lockstep_private_{name}", library()))


def _ask(kind: str, handle: c_void_p, call: str, request: dict[str, Any]) -> Any:
    ask = private_function(f"ask_{kind}", c_int, c_void_p, c_char_p, c_char_p, c_void_p)
    reply = c_char_p()
    check(ask(byref(handle), call.encode(), json.dumps(request).encode(), byref(reply)))
    return json.loads(reply.value or b"null")


class Native:
    """An object behind lockstep_private_ask_KIND(). It is freed together with this one."""

    def __init__(self, kind: str, **request: Any) -> None:
        self.kind, self.handle = kind, c_void_p()
        self.ask("open", **request)
        # Other threads and exit handlers may still use the object while the process exits.
        weakref.finalize(self, _ask, kind, self.handle, "close", {}).atexit = False

    def ask(self, call: str, **request: Any) -> Any:
        """Returns the JSON reply to a call, or raises its error."""
        return _ask(self.kind, self.handle, call, request)
