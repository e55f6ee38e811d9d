"""Matches the asynchronous calls of a group by name, so that its ranks may make them in different orders.

A request is only recorded until a rank waits for it. That rank then starts a round: the ranks exchange the names of
their requests, and run those that all of them have. A rank that is in another collective sees the round as a mismatch,
takes part in it, and repeats its call. So there is no thread, and no second communicator to order on a GPU.
"""

from __future__ import annotations

import collections
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from .library import COMMUNICATION, ArgumentError, LockstepError

if TYPE_CHECKING:
    from .job import Group

ROUND = "the wait for an asynchronous collective"  # the tag of the barrier that starts a round


@dataclass(eq=False)
class Request:
    key: str
    work: Callable[[], Any] | None  # None once it is done
    result: Any = None
    error: LockstepError | None = None

    def run(self) -> None:
        work, self.work = self.work, None
        assert work is not None
        try:
            self.result = work()
        except LockstepError as error:
            self.error = error  # for synchronize(), because this rank may be in an unrelated call
            if error.status == COMMUNICATION:
                raise


class Requests:
    def __init__(self, group: Group) -> None:
        self.group = group
        self.pending: dict[str, Request] = {}
        self.unnamed: collections.Counter[str] = collections.Counter()  # by kind

    def add(self, kind: str, name: str | None, work: Callable[[], Any]) -> Request:
        """Requests without a name are matched by their order."""
        self.group.require_active()
        self.unnamed[kind] += name is None
        request = Request(f"{kind} number {self.unnamed[kind]}" if name is None else f"{kind} '{name}'", work)
        if not self.group.defers:
            self.group.call("barrier", (kind if name is None else request.key).encode())
            request.result, request.work = work(), None
        elif self.pending.setdefault(request.key, request) is not request:
            raise ArgumentError(f"{request.key} is still pending", "synchronize it first, or use another name")
        return request

    def wait(self, request: Request) -> None:
        while request.work is not None:
            try:
                self.start_round(blocked=True)
            except LockstepError as error:
                self.pending.pop(request.key, None)
                request.work, request.error = None, error

    def start_round(self, blocked: bool) -> None:
        """`blocked`: this rank can add no request unless the round completes one."""
        self.group.attempt("barrier", ROUND.encode())
        self.join_round(blocked)

    def join_round(self, blocked: bool) -> None:
        offers = self.group.allgather_object((blocked, list(self.pending)))
        common = set(self.pending).intersection(*(keys for _, keys in offers))
        if not common and all(stuck for stuck, _ in offers):
            rank, key = next((rank, keys[0]) for rank, (_, keys) in enumerate(offers) if keys)
            other = next(rank for rank, (_, keys) in enumerate(offers) if key not in keys)
            message = f"mismatched collectives: rank {rank} has called the asynchronous {key}, but rank {other} has not"
            raise LockstepError(message, "all ranks must make the same calls with the same names")
        for key in offers[0][1]:
            if key in common:
                self.pending.pop(key).run()
