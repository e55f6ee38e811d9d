"""Everything that is learned about a model before step 1: from trial passes, or from those of an
earlier start."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import nn

from ..._base import abi
from ..._base.messages import finding, findings, listing, note, notes, recipe
from ..data.datasets import Request, collate
from ..objective import Loss, is_pair
from ..pass_collectives import PassCollectives
from ..recipe.lightning_hooks import EPOCH, PASS, UPDATE
from ..recipe.trials import Trials
from ..recipe.unused_hooks import warn_of_unused_hooks
from ..runner import Batch, Runner
from ..state.buffers import StatePlan
from ..state.unsaved import stamp
from ..state.user_objects import UserObjects
from ..state.variables import Global, Variable, variables_of
from .probe import Initialisation, Probe
from .split_check import SplitCheck

MOST_JOINED_MICROBATCHES = 8  # a pass without gradients needs a fraction of the memory of training
TARGET_SAMPLES = 256  # from which the default loss of real-valued targets is chosen


def is_metric_counter(variable: Variable) -> bool:
    """torchmetrics objects count their updates, which does not affect training."""
    classes = type(variable.module).__mro__
    return not variable.in_place and any(
        each.__module__.startswith("torchmetrics.") for each in classes
    )


class Preparation:
    """Runs the trial passes and the split check, unless trials.json has their result from an
    earlier start."""

    def __init__(
        self,
        runner: Runner,
        task: abi.Task,
        trials: Trials,
        stored: dict[nn.Parameter, str],
        collectives: PassCollectives,
        training_loss: Callable[[Batch, int], Loss],
    ) -> None:
        self.runner, self.task = runner, task
        self.stored = stored
        self.collectives = collectives
        self.training_loss = training_loss
        settings = runner.settings
        self.trials = trials
        warn_of_unused_hooks(runner.script)
        self.variables = [
            each for each in variables_of(runner.model) if not is_metric_counter(each)
        ]
        self.stamps = {each: stamp(each) for each in self.variables if each.in_place}
        self.shapes = {each: getattr(each.get(), "shape", None) for each in self.stamps}
        self.objects = UserObjects(runner.script, runner.model, self.trials.saved_numbers)
        if not self.trials.unchecked:
            self.variables += self.objects.new_numbers()
        trainable = [name for each, name in stored.items() if each.requires_grad]
        self.facts = (
            (
                torch.__version__,
                runner.device.type,
                runner.precision,
                trainable,
                settings.loss,
                settings.recompute,
            ),
            (
                settings.buffers,
                settings.local_steps,
                settings.delayed,
                settings.metric,
                settings.evaluates,
            ),
            # the output has the shape of a microbatch
            settings.hdf5 and (settings.hdf5, runner.microbatch),
        )
        self.first_note, self.first_finding = len(notes), len(findings)
        self.choices = self.trials.get("loss", settings.loss)
        self.result: Any = self.trials.get("passes", self.facts) if self.choices else None
        self.reused = self.result is not None
        if self.choices:
            runner.objective.restore(self.choices)
            for each in self.choices["findings"]:
                finding(**each)
        if self.result is not None:
            for text in self.result["notes"]:
                note(text)
            if self.result["communicates"]:
                self.collectives.expect_use()
        else:
            self.result = self._run_passes()
        self._resolve(self.result)
        recipe["loss"] = runner.objective.summary()

    def _resolve(self, result: dict[str, Any]) -> None:
        variables = {each.name: each for each in (*self.variables, *self.objects.found)}
        parameters = {name: each for each, name in self.stored.items()}
        exact, idle, self.constants, self.unsaved = (
            [variables[name] for name in result[key]]
            for key in ("exact", "idle", "constants", "unsaved")
        )
        self.plan = StatePlan(
            {variables[name]: momentum for name, momentum in result["averaged"]}, exact, idle
        )
        self.fired = [parameters[name] for name in result["fired"]]
        tables = [
            each
            for each in self.runner.model.modules()
            if isinstance(each, (nn.Embedding, nn.EmbeddingBag))
        ]
        unused = {each.weight for each in tables if each.sparse}.difference(self.fired)
        self.sparse = {*(parameters[name] for name in result["sparse"]), *unused}
        self.counts: bool = result["counts"]
        paths = [each.find.path for each in exact if isinstance(each, Global)]
        if paths:
            finding(
                "globals",
                "corrected",
                f"'{paths[0]}' changes in a pass: it advances once per step, and is saved",
            )
        if lost := [each for each in self.trials.saved_numbers or () if each not in paths]:
            note(
                f"not restoring {listing(lost)}, which the trial passes of this start did not "
                "change"
            )
        self.trials.sections["numbers"] = paths

    def _trial(self, i: int) -> Loss:
        before = {each: each.value for each in self.objects.found}
        batch = self.runner.example(self.task, i)
        for each, value in before.items():
            if each.value != value:  # it belongs to the dataset, which reads ahead of the steps
                each.find = each.find._replace(holder={}, key=None)
        return self.training_loss(batch, i * self.runner.microbatch)

    def _run_passes(self) -> dict[str, Any]:
        runner, objective = self.runner, self.runner.objective
        checks = not (self.choices or self.trials.unchecked)
        if checks:
            self._choose_default_loss()
        hooks = runner.script.hooks
        hooked = runner.foresight.acts_between_passes or (
            hooks.closed and hooks.has(*PASS, *UPDATE, *EPOCH)
        )
        with self.collectives.active():
            probe = Probe(runner, self.variables, self.objects, self.stored, self._trial, hooked)
            if probe.initialisation:
                self._initialise_from_global_batch(probe.initialisation)
        if not probe.repeatable and (runner.loader is None or runner.loader.datasets.repeatable):
            cause = (
                "state outside the module's parameters and buffers, or on a random generator of "
                "its own"
            )
            suspects = (
                f"; a pass changes {listing(probe.suspects)}, which cannot be saved"
                if probe.suspects
                else ""
            )
            note(f"resume will not be exact: the loss depends on {cause}{suspects}")
        if checks and runner.plan and runner.settings.check:
            if self.collectives.used or not probe.repeatable:
                reason = (
                    "communicates with other ranks"
                    if self.collectives.used
                    else "is not repeatable"
                )
                finding("loss", "skipped", f"{objective.name} was not checked: it {reason}")
            else:
                SplitCheck(
                    runner, probe, None if runner.loader else runner.example(self.task, 0).data
                ).run()
        if not any(each["topic"] == "loss" and each["level"] != "skipped" for each in findings):
            objective.warn_of_padding(runner.example(self.task, 0).data, probe.loss)
        # A restart finds the numbers that a pass creates only by running one.
        self.initialises = probe.initialises or not set(probe.plan.exact).issubset(self.variables)
        lists = dict(
            exact=probe.plan.exact,
            idle=probe.plan.idle,
            constants=probe.constants,
            unsaved=probe.unsaved,
        )
        return {
            **{key: [each.name for each in value] for key, value in lists.items()},
            "averaged": [(each.name, momentum) for each, momentum in probe.plan.averaged.items()],
            "fired": [self.stored[each] for each in probe.fired],
            "sparse": [self.stored[each] for each in probe.sparse],
            "counts": probe.loss.labels is not None or objective.needs_graph,
            "repeatable": bool(probe.repeatable),
            "communicates": self.collectives.used,
        }

    def _initialise_from_global_batch(self, initialisation: Initialisation) -> None:
        """The first trial pass has set parameters from its data, as ActNorm does, but from one
        microbatch only."""
        runner, plan = self.runner, self.runner.plan
        if plan is None or plan.microbatches == 1 or self.collectives.used:
            return
        datasets = runner.loader.datasets if runner.loader else None
        if datasets and (order := datasets.order) and plan.microbatches <= MOST_JOINED_MICROBATCHES:
            indices = (
                order.first_batch(0)
                if order.batched
                else order.first_indices()[: plan.global_batch]
            )

            def forward() -> None:
                data = runner.upload(datasets.read(Request(True, 0, 0, tuple(indices))))
                runner.seed(training=True, position=0)
                with runner.computing(gradients=False):
                    runner.objective.evaluate_loss(data, training=True)

            if initialisation.repeat(forward):
                return
        names = listing(each.name for each in initialisation.weights)
        note(f"the first pass initialises {names} from one microbatch, not from the global batch")

    def _choose_default_loss(self) -> None:
        """One microbatch may not show whether the targets are class probabilities, independent
        labels or values."""
        runner, options = self.runner, self.runner.objective.options
        if (
            runner.loader is None
            or runner.objective.own
            or options["named"]
            or options["class_weights"]
        ):
            return
        example = runner.example(self.task, 0).data
        if is_pair(example) and example[1].is_floating_point() and example[1].ndim == 2:
            if example[1].shape[1] > 1 and 0 <= example[1].min() and example[1].max() <= 1:
                samples = runner.loader.datasets.spread(True, TARGET_SAMPLES)
                size = runner.microbatch
                batches = (
                    collate(runner.script, samples[i : i + size], True)
                    for i in range(0, len(samples), size)
                )
                targets = [example[1].cpu(), *(each[1] for each in batches)]
                if len({each.shape[1:] for each in targets}) == 1:
                    runner.objective.default.choose(torch.cat(targets))

    def finish(self) -> None:
        """Call it after the last trial pass. Passes that have built something must be repeated at
        each start."""
        if self.reused:
            return
        found = [each for each in findings[self.first_finding :] if each["topic"] != "globals"]
        self.trials.put(
            "loss",
            {**self.runner.objective.choices(), "findings": found},
            self.runner.settings.loss,
        )
        reshaped = any(
            getattr(each.get(), "shape", None) != shape for each, shape in self.shapes.items()
        )
        rewritten = any(
            each in self.stamps and stamp(each) != self.stamps[each] for each in self.unsaved
        )
        result = {
            **self.result,
            "notes": notes[self.first_note :],
            "evaluation": self.runner.evaluation_plan(),
        }
        reusable = not (self.initialises or reshaped or rewritten)
        self.trials.put("passes", result if reusable else None, self.facts)
