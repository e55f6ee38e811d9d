"""Receives every call of a process group, through a kernel on each of PyTorch's `c10d` operators.

Python's calls, DDP's reducer, FSDP, and functional and compiled collectives all end in those. The
kernel shows the call to the *observers*, and then lets the *server* or the backend execute it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection
from typing import Any, NamedTuple, Optional

from ..._base import torch_private_dispatch as private
from ..._base.messages import warn_at_once
from ..._base.swallowed import raise_if_own_bug
from ..isolation import FAULTS
from .call import Call, Signature

# Gets a call before it is executed, and may return a function to call afterwards.
Notice = Callable[[Call], Optional[Callable[[], object]]]


class CallObserver(NamedTuple):
    notice: Notice
    # What it records, for the warning after an error, which disables only this observer. Without a
    # subject, the observer takes part in the training, and its errors reach the script.
    subject: str = ""
    collectives: Collection[str] = ()  # those that it wants, or all


class Entrance:
    """Registers a kernel only for the operators that something needs, because it costs time."""

    def __init__(self) -> None:
        self.warn: Callable[[str], None] = warn_at_once  # until there is a log
        self.server: Callable[[Call], Any] | None = None
        self.observers: dict[str, list[CallObserver]] = {}  # by the name of a registered operator

    @functools.cached_property
    def signatures(self) -> list[Signature]:
        return list(map(Signature, private.collective_operators())) if private.HAS_KERNELS else []

    def observe(self, observer: CallObserver) -> None:
        """Adds an observer, which gets each call after those that were added before."""
        for each in self.signatures:
            if each.collective in observer.collectives or not observer.collectives:
                self._register(each)
                self.observers[each.name].append(observer)

    def serve(self, server: Callable[[Call], Any]) -> None:
        """Lets `server` execute all calls. It returns the operator's result."""
        self.server = server
        for each in self.signatures:
            self._register(each)

    def _register(self, signature: Signature) -> None:
        if signature.name not in self.observers:
            self.observers[signature.name] = []
            private.precede_operator(signature.operator, functools.partial(self._enter, signature))

    def _enter(self, signature: Signature, backend: Any, arguments: tuple[Any, ...]) -> Any:
        call, endings = Call(signature, arguments, backend), []
        try:
            for observer in self.observers[signature.name]:
                try:
                    if ending := observer.notice(call):
                        endings.append((observer, ending))
                except FAULTS as error:
                    self._disable(observer, error)
            return backend() if self.server is None else self.server(call)
        finally:
            while endings:
                observer, ending = endings.pop()
                try:
                    ending()
                except FAULTS as error:
                    self._disable(observer, error)

    def _disable(self, observer: CallObserver, error: Exception) -> None:
        """Removes and names an observer that has failed. Without a subject, it raises the error."""
        if not observer.subject:
            raise error
        raise_if_own_bug(error)
        for name, observers in self.observers.items():
            self.observers[name] = [each for each in observers if each is not observer]
        self.warn(f"{observer.subject} will no longer be recorded, because of {error!r}")
