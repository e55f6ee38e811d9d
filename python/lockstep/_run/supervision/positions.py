"""Interprets the positions of the ranks during a hang: who waits, who is missing, and why."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import NamedTuple

from ..._base.messages import training_step
from ..._base.run_files import rank_log_name

MOST_LINES = 12
SETTLED_S = 2  # a rank that has been in a collective for less time may only be passing through
SAME_CALLS = (
    "give all ranks equally many batches, or use DistributedDataParallel.join(); call each "
    "collective, such as barrier() or the forward pass of DDP, on all ranks and in the same order"
)


class Position(NamedTuple):
    """A rank's answer to an inquiry."""

    line: str
    step: int
    counts: dict[str, int]  # the collectives that the rank has begun, by group
    communicating: bool
    ended: bool
    blocked_s: float
    gpu_busy: bool
    runs_ahead: bool  # the counts are the host's, and its GPU may not have got as far
    in_backward: bool  # inside the backward pass, where DDP waits for its all-reduce
    # The last collectives that its GPU has begun: the group, the place in that group, and the name.
    calls: Sequence[tuple[str, int, str]]


def _ranks_text(ranks: Iterable[int]) -> str:
    """Returns a text such as "rank 3" or "ranks 0-2, 5"."""
    ordered = sorted(ranks)
    runs = [
        [rank for _, rank in run]
        for _, run in itertools.groupby(enumerate(ordered), lambda at: at[1] - at[0])
    ]
    listed = ", ".join(str(run[0]) if len(run) == 1 else f"{run[0]}-{run[-1]}" for run in runs)
    return f"ranks {listed}" if len(ordered) > 1 else f"rank {listed}"


def ranks_on_hosts(ranks: Collection[int], hosts: Sequence[str]) -> str:
    """Returns a text such as "ranks 0-2 on n1, n2". `hosts` has the host of every rank."""
    own = list(dict.fromkeys(hosts[rank] for rank in sorted(ranks)))
    return f"{_ranks_text(ranks)} on {', '.join(own[:4])}{', ...' if len(own) > 4 else ''}"


class Positions:
    """The answers to one inquiry. Each attribute that is a set holds ranks."""

    def __init__(
        self, answers: dict[int, Position], hosts: Sequence[str], asker: int, is_hang: bool
    ) -> None:
        """Classifies the ranks. `is_hang` means that the asking rank has exceeded a time limit."""
        self.answers = answers
        self.hosts = hosts
        self.silent = set(range(len(hosts))) - answers.keys()
        # The GPU of a rank that continues alone is busy too, so only a long wait counts.
        long_s = answers[asker].blocked_s / 2
        self.on_gpu = {
            rank for rank, each in answers.items() if each.gpu_busy and each.blocked_s >= long_s
        }
        communicating = {rank for rank, each in answers.items() if each.communicating}
        ahead, behind = self._differing_from(min), self._differing_from(max)
        self.is_uncertain = any(each.runs_ahead for each in answers.values())
        if self.is_uncertain:
            # The counts are those of the hosts, and a host that waits for its GPU only seems
            # behind.
            behind -= self.on_gpu
        # If the ranks wait for each other in a cycle, each is both ahead and behind.
        self.absent = behind - ahead or behind
        if not self.absent and asker in communicating | self.on_gpu:
            self.absent = answers.keys() - communicating - self.on_gpu
        self.stuck_gpus = self.absent & self.on_gpu - ahead if is_hang else set()
        self.waiting = (ahead | communicating | self.on_gpu) - self.stuck_gpus
        if len(hosts) == 1 and is_hang:
            self.stuck_gpus, self.waiting = self.on_gpu, set()
        self.is_deadlock = self._is_deadlock(communicating, ahead, behind)
        if self.is_deadlock:
            self.absent, self.stuck_gpus, self.waiting = set(), set(), set(answers)

    def _is_deadlock(self, communicating: set[int], ahead: set[int], behind: set[int]) -> bool:
        """Returns whether all ranks wait in collectives, but not in the same one."""
        answers = self.answers
        # A backward pass that lacks the collectives of the other ranks is still computing.
        reducing = {rank for rank, each in answers.items() if each.in_backward} - (behind - ahead)
        all_wait = len(communicating | reducing | self.on_gpu) == len(self.hosts)
        if not all_wait or any(each.blocked_s < SETTLED_S for each in answers.values()):
            return False
        if self.on_gpu:  # the hosts run ahead, so their lines prove nothing
            return self._gpus_differ()
        return bool(behind) or len({each.line for each in answers.values()}) > 1

    def _gpus_differ(self) -> bool:
        """Returns whether two GPUs have begun different collectives at one place in a group."""
        known: dict[tuple[str, int], str] = {}
        for each in self.answers.values():
            own = {(group, count): call for group, count, call in each.calls}
            if any(known.setdefault(place, call) != call for place, call in own.items()):
                return True
        return False

    def _differing_from(self, extreme: Callable[[int, int], int]) -> set[int]:
        """Returns the ranks whose count of collectives in some group is not the `extreme` one."""
        extremes: dict[str, int] = {}
        for each in self.answers.values():
            for name, count in each.counts.items():
                extremes[name] = extreme(count, extremes.get(name, count))
        return {
            rank
            for rank, each in self.answers.items()
            if not each.counts.items() <= extremes.items()
        }

    def hint(self) -> str:
        """Returns the remedy for a deadlock or a fault of the GPUs, and otherwise nothing."""
        if self.is_deadlock:
            return f"this is a deadlock, as the ranks are in different collectives: {SAME_CALLS}"
        if self.stuck_gpus:
            return (
                "look for Xid messages in dmesg on that host; if it recurs, find the kernel with "
                "CUDA_LAUNCH_BLOCKING=1"
            )
        if not self.on_gpu or self.absent or self.silent:
            return ""
        links = (
            "the network, with `lockstep doctor`"
            if len(set(self.hosts)) > 1
            else "the links between the GPUs"
        )
        if self.is_uncertain:
            return f"a kernel or an NCCL collective does not complete: check the GPUs and {links}"
        return f"all GPUs have begun the same collectives: set NCCL_DEBUG=INFO, and check {links}"

    def report(self, records: str) -> str:
        """Returns a line for each set of ranks in one position. `records` is where the details
        are."""
        alike: dict[tuple[bool, str, int, str], list[int]] = {}
        for rank, each in self.answers.items():
            state = " did not arrive" if rank in self.absent else ""
            if rank in self.on_gpu:
                state += (
                    " (GPU stuck in a kernel)"
                    if rank in self.stuck_gpus
                    else " (waiting for the GPU)"
                )
            alike.setdefault((rank not in self.absent, state, each.step, each.line), []).append(
                rank
            )
        lines = []
        if self.silent:
            lines.append(
                f"  {ranks_on_hosts(self.silent, self.hosts)} did not answer: stopped, cut off, "
                f"or in a call that holds the GIL; see {rank_log_name(min(self.silent))}"
            )
        for (_, state, step, line), ranks in sorted(alike.items()):
            who = ranks_on_hosts(ranks, self.hosts)
            lines.append(f"  {who}{state}, after step {training_step(step)}, {line}")
        return "\n".join(
            lines[:MOST_LINES] + ([f"  ... see {records}"] if len(lines) > MOST_LINES else [])
        )
