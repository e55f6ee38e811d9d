"""Passes the steps of a script to the diagnosis in liblockstep, which writes status.json and
returns the verdict."""

from __future__ import annotations

import json
import os
import sys
import weakref
from array import array
from ctypes import byref, c_int64, c_void_p
from pathlib import Path
from typing import Any, NamedTuple

import torch
from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from ..._base import lines
from ..._base.library import ask_private, call_private
from ..._base.search import parameters_in
from ..._base.relaxed.registry import rules
from ..._base.torch_private import ddp_comm_hooks
from ..calls.ledger import GRADIENTS, OTHER
from ..distributed import ddp
from ..distributed.context import Context
from ..nonfinite.observations import Observations
from ..observers import Observer
from ..progress.history import History
from ..progress.progress import Progress
from ..progress.step_log import device_of
from ..progress.traffic import is_studied
from ..restart.restart import Restart
from ..supervision.gpu_position import GpuPosition
from ..supervision.mistakes import Mistakes
from .levers import can_accumulate, sending_less, traffic_text
from .phases import Phases
from .timeline import BACKWARD, FORWARD, WAIT, Timeline, failsafe
from .verdict_lines import VerdictLines, VerdictPrinter
from .waits import Waits

# The first steps are not timed, because they compile, allocate and rebuild DDP's buckets.
WARM_UP_STEPS = 3
ROUNDS_PER_UPDATE = 12  # rounds of supervision, about 3 s
MOSTLY = 0.9
MOST_LEVELS = 32
SETTLING_STEPS = 20  # a verdict judges at least so many, which must all have the present level


def _script_directory() -> str:
    """Returns the directory of the script's file, or the working directory under -m."""
    main = sys.modules["__main__"]
    is_file = getattr(main, "__spec__", None) is None and hasattr(main, "__file__")
    return os.path.dirname(main.__file__ or "") if is_file else os.getcwd()


def _compressible_values(gradients: list[torch.nn.Parameter]) -> int:
    """Returns the number of float32 gradient values, or 0 if they are not most of the bytes.

    The gain of a compressor can only be predicted for an all-reduce of float32 values.
    """
    values = sum(each.numel() for each in gradients if each.dtype == torch.float32)
    return values if 4 * values >= MOSTLY * sum(each.nbytes for each in gradients) else 0


def _plain_gradients(models: list[DistributedDataParallel]) -> list[torch.nn.Parameter]:
    """Returns the parameters whose gradients DDP all-reduces without a communication hook."""
    plain = [model for model in models if not ddp_comm_hooks(model)]
    return [e for model in plain for e in parameters_in(model).values() if e.requires_grad]


def _device_facts(device: torch.device) -> dict[str, object]:
    if device.type != "cuda":
        return dict(gpu=False, uuid="", threads=torch.get_num_threads())
    uuid = getattr(torch.cuda.get_device_properties(device), "uuid", "")
    return dict(gpu=True, uuid=str(uuid), threads=1)


class Supervision(NamedTuple):
    """The components that only a rank of `lockstep run` has."""

    restart: Restart
    nonfinite: Observations
    mistakes: Mistakes


class Monitor(Observer):
    """Collects the times of the steps on the training thread. A supervising thread passes them on
    by calling exchange()."""

    def __init__(
        self,
        communication: Context,
        models: list[weakref.ref[DistributedDataParallel]],
        progress: Progress,
        gpu: GpuPosition,
        supervision: Supervision | None,
    ) -> None:
        """Collective. Opens the diagnosis in liblockstep."""
        self.communication = communication
        groups = communication.groups
        self.directory = directory = communication.directory
        self.ranks = groups.world.place.size
        self.models = models
        self.progress = progress
        self.timeline = Timeline()
        self.waits = Waits(self.timeline, models, self.ranks, gpu, groups.entrance)
        restart, nonfinite, mistakes = supervision or (None, None, None)
        self.restart: Restart | None = restart
        self.phases = Phases(self.timeline, self.waits, progress, nonfinite, mistakes)
        self.sampler = lines.LineSampler(self.timeline.add_sample)
        self.rounds = 0
        # A study counts the bytes of a timed launch. An update sends some kB, so updates by the
        # clock would make that count depend on the speed of the machine.
        self.is_timed_launch = bool(communication.options.steps) and is_studied()
        self.is_installed = False
        self.has_warned = False
        # The timeline does not have the first step anyway.
        self.to_skip = WARM_UP_STEPS - 1
        self.facts: dict[str, object] = {}
        self.status: dict[str, object] = {}  # fields of status.json
        self.levels: list[tuple[int, str]] = []  # those of `auto`, each with its first step
        self.verdict: VerdictLines | None = None  # of the latest update, if one is due
        self.printer = VerdictPrinter(directory.output)
        self.next_timed_step = 2  # that of the timeline's oldest row
        self.history = History(Path(directory.path)) if directory.rank == 0 else None
        if (job_end := os.environ.get("SLURM_JOB_END_TIME", "")).isdecimal():
            self.status["deadline_s"] = int(job_end)
        self.handle = c_void_p()
        path = os.fsencode(directory.path)
        call_private("open_monitor", groups.world.context, path, byref(self.handle))

    def install(self) -> None:
        """Starts timing the phases. Without this call, status.json has no diagnosis."""
        self.is_installed = True
        self.phases.install()

    def before_step(self, completed: int, optimizer: Optimizer) -> None:
        if self.timeline.thread:
            self.phases.before_step()

    def before_save(self, saved: object) -> None:
        self.phases.before_save()

    @failsafe
    def before_further_update(self) -> None:
        if self.timeline.thread:
            self.phases.before_step()

    @failsafe
    def after_further_update(self) -> None:
        if self.timeline.thread:
            self.phases.after_further_update()

    @failsafe
    def after_step(self, step: int, optimizer: Optimizer) -> None:
        # Scripts rarely change their device or their settings, so these are read less and less
        # often.
        is_power_of_two = step & (step - 1) == 0
        if is_power_of_two:
            self.waits.gpu.follow(device_of(optimizer))
        level = self.communication.findings.level
        if level and level != (self.levels or [(0, "")])[-1][1]:
            self.levels = [*self.levels[-MOST_LEVELS:], (step + 1 if self.levels else 1, level)]
        if self.timeline.failure or not self.is_installed:
            return
        if step == 1:
            self.phases.start(device_of(optimizer))
        else:
            self.phases.after_step()
        if step >= WARM_UP_STEPS and is_power_of_two:
            self._find_facts(optimizer)
            self.phases.reads_settings = True
        if step == WARM_UP_STEPS:
            self.sampler.start(_script_directory(), self.timeline.thread)
        self.waits.reductions = 0

    def _find_facts(self, optimizer: Optimizer) -> None:
        """Describes the device, the parameters and the gradients, for the remedy of a verdict."""
        updated = [each for group in optimizer.param_groups for each in group["params"]]
        models = ddp.alive(self.models)
        is_changed = self.communication.is_applied() or any(rules())
        plain = _plain_gradients(models)
        gradients = [] if is_changed else plain
        sizes = self.communication.ledger.by_kind()
        are_most = sizes.get(GRADIENTS, 0) >= MOSTLY * sum(sizes.values())
        reductions = self.waits.reductions
        self.facts = dict(
            _device_facts(device_of(optimizer)),
            parameters=sum(each.numel() for each in updated),
            tensors=len(updated),
            gradient_values=_compressible_values(gradients) if are_most else 0,
            sending_less=sending_less(self.communication, updated, bool(plain)),
            traffic=traffic_text(self.communication, bool(plain)),
            can_accumulate=can_accumulate(self.communication),
            reductions_per_step=max(reductions, 1) if len(models) == 1 else 1,
        )
        if entries := self.communication.ledger.entries:
            self.status["wire_bytes_per_step"] = int(sum(each.sent for each in entries))

    def exchange(self) -> None:
        """Collective, in each round of supervision. Updates status.json every few rounds, but in
        a timed launch of a study only in the first."""
        self.rounds += 1
        self._log_history()
        is_due = self.rounds % ROUNDS_PER_UPDATE == 1
        if self.rounds == 1 or (is_due and not self.is_timed_launch):
            self._update(last=False)

    def conclude(self) -> dict[str, object]:
        """Collective, once. Returns fields of summary.json."""
        self.timeline.thread = 0
        self.sampler.stop()
        self._log_history()
        fields = self._update(last=True)
        return {**fields, "compression_levels": self.levels} if self.levels else fields

    def print_verdict(self, is_final: bool = True) -> None:
        if self.verdict is not None:
            self.printer.print(self.verdict, is_final)

    def _is_settling(self) -> bool:
        """Returns whether `auto` has changed its level too recently for a verdict."""
        return bool(self.levels) and self.directory.step < self.levels[-1][0] + SETTLING_STEPS

    def _take_steps(self, knows_wait: bool) -> list[list[float]]:
        """Returns the timeline's new steps after the warm-up. The receipt gets their waits."""
        steps = [self.timeline.steps.popleft() for _ in range(len(self.timeline.steps))]
        if knows_wait:
            waits = [each[WAIT] for each in steps]
            self.communication.totals.set_waits(self.next_timed_step, waits)
        self.next_timed_step += len(steps)
        steps, self.to_skip = steps[self.to_skip :], max(self.to_skip - len(steps), 0)
        return steps

    def _latest_save(self) -> dict[str, object]:
        return {} if self.restart is None else self.restart.latest_save()

    def _sends_model(self) -> bool:
        """Returns whether the calls outside the passes exchange gradients or weights."""
        # DDP sends its gradients within the backward pass, also with the script's own hook.
        others = (OTHER, GRADIENTS) if ddp.sources else (OTHER,)
        largest = self.communication.ledger.entries[:1]
        return any(each.kind not in others for each in largest) or any(rules())

    def _log_history(self) -> None:
        if self.history is not None:
            self.history.add(self.levels, self._latest_save())

    def _update(self, last: bool) -> dict[str, Any]:
        """Collective. Passes the new steps to the diagnosis, and returns fields of summary.json."""
        # On a GPU, sharded models make streams wait, which no call on the host shows. So the wait
        # is known there only if it was for the gradients of DDP.
        knows_wait = self.waits.seen if self.timeline.stream is None else self.waits.seen_gradients
        steps = self._take_steps(bool(knows_wait))
        samples = [self.timeline.samples.popleft() for _ in range(len(self.timeline.samples))]
        times = array("f", [value for step in steps for value in step])
        options = self.communication.options
        if save := self._latest_save():
            self.status["checkpoint"] = save
        self.status["replicated"] = (
            None if self.restart is None else self.restart.replication.status
        )
        self.status["compression_levels"] = self.levels
        request = dict(
            self.facts,
            knows_data=any(self.phases.training_loader),
            knows_forward=FORWARD in self.phases.seen,
            knows_backward=BACKWARD in self.phases.seen,
            knows_wait=knows_wait or self.ranks == 1,
            own_collectives=self.timeline.own_wait_lead_s > 0 and not self._sends_model(),
            workers=int(self.phases.training_loader[1]),
            failed=bool(self.timeline.failure),
            status={**self.status, **self.progress.status(), "step": self.directory.step},
            code=lines.report(samples, self.phases.settings),
            is_attached=options.is_attached,
            selects_compressor=bool(options.compression.levels),
            is_settling=self._is_settling(),
            last=last,
        )
        address = c_void_p(times.buffer_info()[0])
        text = json.dumps(request).encode()
        fields = ask_private("update_monitor", self.handle, address, c_int64(len(steps)), text)
        verdict = fields.pop("lines", None)
        self.verdict = VerdictLines(**verdict) if verdict else None
        if not last:
            self.print_verdict(is_final=False)
        failure = fields.pop("error", self.timeline.failure)
        if failure and not self.has_warned:
            self.has_warned = True
            self.directory.print(
                f"warning: the verdict has failed on rank {self.directory.rank}: {failure}"
            )
        return fields
