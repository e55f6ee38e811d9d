"""Runs whole libraries on two ranks and across a resume, and compares each item with the plain
loop.

`.ci/run recipes` runs it. Several items share a launch, and a group that disagrees is halved until
one item remains.
"""

import collections
import itertools
import os
import re
import runpy
from types import SimpleNamespace

import pytest
import test_departures
import torch
from conftest import ROOT
from harness import BATCH
from test_departures import Task, evaluations_of_two_runs, loop

from lockstep._train.seeds import derive, seed_host

OPTIMIZERS = runpy.run_path(str(ROOT / "tests/torch/nets/library_optimizers.py"))
METRICS = runpy.run_path(str(ROOT / "tests/torch/nets/library_metrics.py"))
RUN = dict(
    steps=OPTIMIZERS["STEPS"], stop=7, every=2, clip=0, ranks=[2, 2], microbatch=0, workers=0
)
KINDS = sorted({" ".join(name.split()[:2]) for name in OPTIMIZERS["ITEMS"]})
# Lockstep rejects these metrics. test_recipe_features.py checks the error.
REJECTED = ("MinMaxMetric", "Running", "RunningMean", "RunningSum")
GROUP = 12
SELECTED = os.environ.get("LOCKSTEP_ITEMS", "")  # a regular expression

project, residents = test_departures.project, test_departures.residents  # fixtures
pytestmark = pytest.mark.filterwarnings("ignore")


def faults_among(names, fault_of):
    """`fault_of` takes several names, and returns a text or None."""
    if not names or not (fault := fault_of(names)):
        return {}
    if len(names) == 1:
        print(f"{names[0]}: {fault}", flush=True)
        return {names[0]: fault}
    return faults_among(names[: len(names) // 2], fault_of) | faults_among(
        names[len(names) // 2 :], fault_of
    )


def report(kind, names, working, faults, capsys):
    with capsys.disabled():
        print(f"\n{kind}: {len(working) - len(faults)} of {len(working)} agree")
        print(
            "  failing in the plain loop:",
            ", ".join(sorted(set(names) - set(working))) or "none",
            flush=True,
        )
    assert not faults, "\n".join(f"{name}: {text}" for name, text in faults.items())


def first_fault(project, run, differs):
    try:
        return next(filter(None, map(differs, evaluations_of_two_runs(project, run))), None)
    except AssertionError:
        return project.log[-600:] if "rror" in project.log else "the run has failed"


def weights_in(results, number):
    return torch.tensor(
        [value for name, value in results.items() if name.startswith(f"weights{number}/")]
    )


def trained_by_definition(names):
    """Trains the items `names` in a plain loop and returns the last evaluation. The loss adds the
    halves of a batch as two ranks do, since some items amplify rounding."""
    net, task = (
        SimpleNamespace(**OPTIMIZERS),
        Task({}, 1, steps=RUN["steps"], steps_per_epoch=OPTIMIZERS["EPOCH_STEPS"]),
    )

    def loss(model, batch):
        halves = [
            OPTIMIZERS["loss"](model, half) for half in zip(*(each.chunk(2) for each in batch))
        ]
        seed_host(derive(1, "optimizer", task.step))
        return sum(halves) / 2

    net.loss, net.optimizer = (
        loss,
        lambda model: [net.ITEMS[name](each) for name, each in zip(names, model)],
    )
    model = torch.nn.ModuleList(net.network() for _ in names)
    batches = itertools.cycle(
        torch.utils.data.DataLoader(net.dataset("train"), BATCH, drop_last=True)
    )
    return list(
        loop.train(
            net,
            task,
            model,
            batches,
            {"": lambda: net.dataset("test").tensors},
            RUN["every"],
            clip=0,
        )
    )[-1]


@pytest.mark.parametrize("kind", KINDS)
def test_optimizers_and_schedulers(project, kind, capsys):
    start = OPTIMIZERS["sketch"](OPTIMIZERS["network"]())

    def works(name):
        try:
            return 0 < (weights_in(trained_by_definition([name]), 0) - start).norm() < 1e6
        except Exception:
            return False

    def fault_of(names):
        project.write(f"NAMES += {names}", net="library_optimizers")
        expected = trained_by_definition(names)

        def differs(actual):
            pairs = (
                (weights_in(actual[RUN["steps"]], i), weights_in(expected, i))
                for i in range(len(names))
            )
            error = max((got - want).norm() / ((want - start).norm() + 1e-3) for got, want in pairs)
            return None if error < 1e-3 else f"the weights are off by {error:.2%} of their change"

        return first_fault(project, RUN, differs)

    names = [
        name for name in OPTIMIZERS["ITEMS"] if name.startswith(kind) and re.search(SELECTED, name)
    ]
    working = list(filter(works, names))
    groups = (working[i : i + GROUP] for i in range(0, len(working), GROUP))
    report(
        kind,
        names,
        working,
        collections.ChainMap(*(faults_among(each, fault_of) for each in groups)),
        capsys,
    )


def computed_plainly(name):
    """The first form of input that the metric accepts, and its numbers."""
    for form in range(len(METRICS["INPUTS"])):
        try:
            metric = METRICS["create"](name)
            for rows in torch.arange(METRICS["SAMPLES"]).split(BATCH // 2):
                metric.update(*METRICS["arguments"](form, rows))
            numbers = loop.numbers_in(metric.compute(), "")
        except Exception:
            continue
        if numbers and torch.tensor(list(numbers.values())).isfinite().any():
            return form, numbers
    return None


def test_metrics(project, capsys):
    names = [
        name
        for name in (*METRICS["KINDS"], *METRICS["WRAPPERS"])
        if not re.search(METRICS["DOWNLOADS"], name)
    ]
    names = [name for name in names if re.search(SELECTED, name)]
    expected = {name: found for name in names if (found := computed_plainly(name))}

    def fault_of(names):
        chosen = {name: expected[name][0] for name in names}
        objects = "OBJECTS.update({name: create(name) for name in CHOSEN})"
        project.write(f"CHOSEN.update({chosen})", objects, net="library_metrics")

        def differs(actual):
            for key in (f"{name}_{form}" for name in names for form in ("given", "updated")):
                want = [
                    value if value - value == 0 else None
                    for value in expected[key.rpartition("_")[0]][1].values()
                ]
                got = [value for each, value in actual[2].items() if each.partition("/")[0] == key]
                if sorted(got, key=lambda x: x or 0) != pytest.approx(
                    sorted(want, key=lambda x: x or 0), 1e-4, 1e-5
                ):
                    return f"{key} is {got[:6]} instead of {want[:6]}"
            return None

        return first_fault(project, RUN | dict(steps=2, stop=1, every=1), differs)

    working = [name for name in expected if name not in REJECTED]
    groups = (working[i : i + GROUP] for i in range(0, len(working), GROUP))
    faults = collections.ChainMap(*(faults_among(each, fault_of) for each in groups))
    report("torchmetrics", set(names).difference(REJECTED), working, faults, capsys)
