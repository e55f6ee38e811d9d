"""compress.name=auto for scripts and own loops: times the real steps and their waits for the
exchange. comm/compress/auto_choice.cpp decides from them."""

from __future__ import annotations

import contextlib
import time
from array import array
from collections.abc import Callable, Iterator
from ctypes import c_int64, c_void_p
from typing import Any

import torch

from .group import Group
from .library import ask_private
from .stepping import is_capturing


class Choice:
    """The compressor of one exchange. It is constant unless the setting is `auto`.

    A step lasts from one end_step() to the next. Under a synchronisation rule, that is a period.
    """

    def __init__(
        self, setting: str, group: Group, exact_steps: int, announce: Callable[[str], None]
    ) -> None:
        """`announce` gets a sentence for the log once the choice is final."""
        self.is_final = setting != "auto"
        self.name = setting if self.is_final else "none"
        self.exact_steps = max(exact_steps, 0)  # those that are left
        self.group = group
        self.announce = announce
        self.untimed = max(exact_steps, 1)  # the first step has no beginning, and connects
        self.times = array("d")  # of each step, and of its wait
        self.began = 0.0
        self.wait_s = 0.0
        self.events: list[tuple[Any, Any]] = []  # around each wait of a GPU's stream

    @contextlib.contextmanager
    def waiting(self, device: torch.device) -> Iterator[None]:
        """Times a block in which the host, or a GPU's current stream, waits for the exchange."""
        if self.is_final or is_capturing():
            yield
        elif device.type == "cuda":
            stream = torch.cuda.current_stream(device)
            began = stream.record_event(torch.cuda.Event(enable_timing=True))
            yield
            self.events.append((began, stream.record_event(torch.cuda.Event(enable_timing=True))))
        else:
            began_s = time.monotonic()
            yield
            self.wait_s += time.monotonic() - began_s

    def end_step(self) -> bool:
        """Collective until the choice is final. Returns whether `name` has changed."""
        self.exact_steps = max(self.exact_steps - 1, 0)
        if self.is_final:
            return False
        for began, ended in self.events:
            ended.synchronize()
            self.wait_s += began.elapsed_time(ended) / 1e3
        own = time.monotonic() - self.began, self.wait_s
        before = self.name
        if self.untimed:
            self.untimed -= 1
        else:
            steps, waits = zip(*self.group.allgather_object(own))
            self.times.extend([min(steps), min(waits)])
            address, count = self.times.buffer_info()
            choice = ask_private("choose_compressor", c_void_p(address), c_int64(count // 2))
            self.name, self.is_final = choice["compressor"], bool(choice["why"])
            if self.is_final:
                self.announce(choice["why"])
        self.began, self.wait_s, self.events = time.monotonic(), 0, []
        return self.name != before
