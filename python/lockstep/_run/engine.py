"""What serves, counts and times a script's collectives and steps in one rank.

launcher.py has an Engine for a rank of `lockstep run`, and attached/rank.py for one that another
launcher has started.
"""

from __future__ import annotations

import functools
import weakref
from collections.abc import Callable

from torch.nn.parallel import DistributedDataParallel
from torch.optim import Optimizer

from .._base import compressor_classes, compressor_server, job
from .._base.group import Group
from .._base.relaxed.rule import Rule
from .._base.run_files import rank_log_name
from .calls.interception import Interception
from .compression import fsdp
from .compression.ddp import compressing
from .compression.stored import Stored
from .distributed import ddp
from .distributed.context import Context
from .hosts.carrier import calm_gloo_threads
from .observers import Observer
from .options import Options
from .output import shortest_name
from .progress import framework_steps
from .progress.progress import Progress
from .progress.receipt import Receipt
from .progress.step_log import StepLog
from .progress.steps import Steps
from .progress.traffic import Traffic
from .relaxed.relaxation import Relaxation
from .run_directory import RunDirectory
from .supervision.gpu_position import GpuPosition
from .supervision.settings import Settings
from .timing.monitor import Monitor, Supervision


class Engine:
    def __init__(
        self,
        options: Options,
        directory: RunDirectory,
        progress: Progress,
        models: list[weakref.ref[DistributedDataParallel]],
        gpu: GpuPosition,
        supervision: Supervision | None = None,
    ) -> None:
        """Collective. It appends the script's models to `models`. Raises OSError if it cannot write
        to the run directory."""
        self.options, self.directory = options, directory
        self.progress, self.models = progress, models
        self.groups = groups = directory.groups
        groups.entrance.warn = lambda text: directory.print(f"warning: {text}")
        stored = Stored(options, groups.world, directory)
        self.communication = context = Context(options, groups, directory, stored)
        self.monitor = Monitor(context, models, progress, gpu, supervision)
        self.log = StepLog(directory.path, groups.world, options, progress)
        self.log.on_duration = context.totals.set_duration
        self.traffic = Traffic(context)
        self.interception = Interception(context, models)
        self.settings = Settings(context, self.interception.sums)
        self.interception.on_step = self.settings.after_step
        self.receipt = Receipt(context)
        self.relaxation: Relaxation | None = None
        # The owner decides the order of the monitor, the interception, the receipt and the log.
        self.others: list[Observer] = [self.settings, self.traffic, stored]

    def install(
        self,
        steps: Steps,
        after_step: Callable[[int, Optimizer], None],
        on_complete_step: Callable[[int], None],
        rule: Rule | None = None,
    ) -> None:
        """Collective. Installs the patches and hooks through which it sees the script."""
        job.default_settings.update(self.options.loop_settings)
        job.audit_findings = self.communication.findings
        self._install_communication(rule)
        steps.install(self.directory.observers, after_step, on_complete_step)
        framework_steps.install(steps)
        if self.options.measures:
            self.progress.install()
            self.monitor.install()

    def _install_communication(self, rule: Rule | None) -> None:
        """Collective. Arranges for the script's models to get the rule or the compressor."""
        attach: Callable[[DistributedDataParallel], object] | None = None
        compresses = rule is None and self.communication.compresses
        if rule is not None:
            self.relaxation = Relaxation(rule, self.communication)
            self.relaxation.install()
            attach = self.relaxation.attach
        elif compresses:
            attach = functools.partial(compressing, self.communication)
        ddp.install(attach, compresses, self.models)
        fsdp.install(self.communication)
        if rule is None:
            self.receipt.install()
            self.interception.install()

    def announce(self, cpu_backend: str, unused_by_rule: dict[str, str]) -> None:
        """Loads the user's compressor, and prints what is known before the script trains."""
        if name := self.options.compression.on_device["own"]["class"]:
            compressor_classes.load(name)
            compressor_server.install()
        count = len(self.groups.everyone)
        ranks = f"{count} ranks" if count > 1 else "1 rank"
        directory, start = self.directory, f"running {self.options.name} on {ranks}"
        if directory.rank == 0:
            log = shortest_name(f"{directory.path}/{rank_log_name(0)}")
            directory.output.print(
                f"{start}; CPU collectives use {cpu_backend}; run directory {directory.path}",
                brief=f"{start}; the details are in {log}",
            )
        self.settings.install(unused_by_rule)

    def after_step(self, step: int, optimizer: Optimizer) -> None:
        """Notifies all observers of a step."""
        self.directory.step = step
        if step == 1:
            calm_gloo_threads()
        if not self.groups.own_loop:
            self.groups.own_loop = job.has_optimizers()
        self.directory.observers.after_step(step, optimizer)

    def exchange(self, has_wishes: bool) -> None:
        """Collective, in each round of supervision. `has_wishes`: a rank's twins have news."""
        if has_wishes:
            self.communication.twins.meet(self.groups.control)
        self.log.exchange(self.groups.control)
        self.monitor.exchange()
        self.receipt.after_round()

    def conclude(self, group: Group) -> dict[str, object]:
        """Collective, once. Joins the results of all ranks, and returns fields of summary.json."""
        self.communication.conclude(group)
        return {**self.log.conclude(group), **self.monitor.conclude()}

    def finish(self, status: str, fields: dict[str, object], is_stopped: bool) -> None:
        """Prints what is still unreported, and writes summary.json with these further fields."""
        own = self.communication.finish(is_stopped)
        own.update(self.settings.finish(), **self.traffic.summary(), **self.receipt.finish())
        if status != "failed":
            self.monitor.print_verdict()
        self.log.close(status, {**own, **fields})
