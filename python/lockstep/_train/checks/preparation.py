"""Learns what the trainer must know about a model before step 1.

The knowledge comes from trial passes, or from trials.json if an earlier start has already run them.
"""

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

# A data-dependent initialisation gets up to this many microbatches at once. They fit, because a
# pass without gradients needs a fraction of the memory of training.
MOST_JOINED_MICROBATCHES = 8
TARGET_SAMPLES = 256  # the default loss for real-valued targets is chosen from this many samples


def is_metric_counter(variable: Variable) -> bool:
    """Returns whether the variable is a Python number of a torchmetrics object, which training
    ignores."""
    classes = type(variable.module).__mro__
    return not variable.in_place and any(
        each.__module__.startswith("torchmetrics.") for each in classes
    )


def _sparse_embeddings(model: nn.Module) -> set[Any]:
    """Returns the weights of the model's embeddings that have sparse gradients."""
    kinds = nn.Embedding, nn.EmbeddingBag
    return {each.weight for each in model.modules() if isinstance(each, kinds) and each.sparse}


def _may_be_probabilities(targets: torch.Tensor) -> bool:
    """Returns whether each sample has several real-valued targets, all between 0 and 1."""
    has_columns = targets.is_floating_point() and targets.ndim == 2 and targets.shape[1] > 1
    return has_columns and bool(0 <= targets.min() and targets.max() <= 1)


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
        self.facts = self._facts()
        self.first_note, self.first_finding = len(notes), len(findings)
        self.choices = self.trials.get("loss", settings.loss)
        self.result: Any = self.trials.get("passes", self.facts) if self.choices else None
        self.reused = self.result is not None
        self._restore_earlier_results()
        if not self.reused:
            self.result = self._run_passes()
        self._resolve(self.result)
        recipe["loss"] = runner.objective.summary()

    def _facts(self) -> tuple[Any, ...]:
        """Returns all that the result of the trial passes depends on. A stored result must match
        it."""
        runner, settings = self.runner, self.runner.settings
        trainable = [name for each, name in self.stored.items() if each.requires_grad]
        return (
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
            # With HDF5 data, the shape of the output depends on the microbatch size.
            settings.hdf5 and (settings.hdf5, runner.microbatch),
        )

    def _restore_earlier_results(self) -> None:
        """Applies what trials.json has from an earlier start, and repeats its findings and
        notes."""
        if self.choices:
            self.runner.objective.restore(self.choices)
            for each in self.choices["findings"]:
                finding(**each)
        if self.reused:
            for text in self.result["notes"]:
                note(text)
            if self.result["communicates"]:
                self.collectives.expect_use()

    def _resolve(self, result: dict[str, Any]) -> None:
        """Sets this object's attributes from a result of _run_passes(), which has names in place of
        objects."""
        variables = {each.name: each for each in (*self.variables, *self.objects.found)}
        parameters = {name: each for each, name in self.stored.items()}
        exact, idle, self.constants, self.unsaved = (
            [variables[name] for name in result[key]]
            for key in ("exact", "idle", "constants", "unsaved")
        )
        averaged = {variables[name]: momentum for name, momentum in result["averaged"]}
        self.plan = StatePlan(averaged, exact, idle)
        self.fired = [parameters[name] for name in result["fired"]]
        # An embedding that the trial passes have not used may get a sparse gradient later.
        unused = _sparse_embeddings(self.runner.model).difference(self.fired)
        self.sparse = {*(parameters[name] for name in result["sparse"]), *unused}
        self.counts: bool = result["counts"]
        self._report_globals(exact)

    def _report_globals(self, exact: list[Variable]) -> None:
        """Reports which of the model file's global numbers are saved, and stores their paths in
        trials.json."""
        paths = [each.find.path for each in exact if isinstance(each, Global)]
        if paths:
            text = f"'{paths[0]}' changes in a pass: it advances once per step, and is saved"
            finding("globals", "corrected", text)
        if lost := [each for each in self.trials.saved_numbers or () if each not in paths]:
            note(
                f"not restoring {listing(lost)}, which the trial passes of this start did not "
                "change"
            )
        self.trials.sections["numbers"] = paths

    def _trial(self, i: int) -> Loss:
        """Returns the training loss of example `i`, and stops tracking numbers that loading it
        changes."""
        before = {each: each.value for each in self.objects.found}
        batch = self.runner.example(self.task, i)
        for each, value in before.items():
            if each.value != value:  # the number belongs to the dataset, which reads ahead
                each.find = each.find._replace(holder={}, key=None)
        return self.training_loss(batch, i * self.runner.microbatch)

    def _run_passes(self) -> dict[str, Any]:
        """Runs the trial passes and the split check, and returns their result in the form of
        trials.json."""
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
        if not probe.repeatable:
            self._warn_of_inexact_resume(probe)
        if checks and runner.plan and runner.settings.check:
            self._check_split(probe)
        if not any(each["topic"] == "loss" and each["level"] != "skipped" for each in findings):
            objective.warn_of_padding(runner.example(self.task, 0).data, probe.loss)
        # A restart finds the numbers that a pass creates only by running one.
        self.initialises = probe.initialises or not set(probe.plan.exact).issubset(self.variables)
        return self._by_names(probe)

    def _warn_of_inexact_resume(self, probe: Probe) -> None:
        """Logs that the loss is not repeatable, unless the dataset is already known to be the
        cause."""
        loader = self.runner.loader
        if loader is not None and not loader.datasets.repeatable:
            return
        text = (
            "resume will not be exact: the loss depends on state outside the module's parameters "
            "and buffers, or on a random generator of its own"
        )
        if probe.suspects:
            text += f"; a pass changes {listing(probe.suspects)}, which cannot be saved"
        note(text)

    def _check_split(self, probe: Probe) -> None:
        """Runs the split check, or records why it cannot run."""
        runner = self.runner
        unchecked = f"{runner.objective.name} was not checked"
        if self.collectives.used:
            finding("loss", "skipped", f"{unchecked}: it communicates with other ranks")
        elif not probe.repeatable:
            finding("loss", "skipped", f"{unchecked}: it is not repeatable")
        else:
            example = None if runner.loader else runner.example(self.task, 0).data
            SplitCheck(runner, probe, example).run()

    def _by_names(self, probe: Probe) -> dict[str, Any]:
        """Returns the results of the probe with names in place of variables and parameters."""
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
            "counts": probe.loss.labels is not None or self.runner.objective.needs_graph,
            "repeatable": bool(probe.repeatable),
            "communicates": self.collectives.used,
        }

    def _initialise_from_global_batch(self, initialisation: Initialisation) -> None:
        """Repeats a data-dependent initialisation with the first global batch, or logs that it
        cannot.

        The first trial pass has initialised the parameters from one microbatch only.
        """
        runner, plan = self.runner, self.runner.plan
        if plan is None or plan.microbatches == 1 or self.collectives.used:
            return
        datasets = runner.loader.datasets if runner.loader else None
        order = datasets.order if datasets else None
        if datasets and order and plan.microbatches <= MOST_JOINED_MICROBATCHES:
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
        """Chooses the default loss from many samples if the targets of a microbatch are ambiguous.

        Values between 0 and 1 may be class probabilities, independent labels or regression targets.
        """
        runner, options = self.runner, self.runner.objective.options
        is_chosen = runner.objective.own or options["named"] or options["class_weights"]
        if runner.loader is None or is_chosen:
            return
        example = runner.example(self.task, 0).data
        if not (is_pair(example) and _may_be_probabilities(example[1])):
            return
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
        """Stores the results for the next start. Call it after the last trial pass.

        If the passes have initialised or rebuilt a part of the model, each start must repeat them,
        so only the choices for the loss are stored.
        """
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
