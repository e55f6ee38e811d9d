"""Searches for departures from the reference of `lockstep check`: draws a recipe and a way to run
it, and compares the results.

LOCKSTEP_DRAWS=FIRST-LAST selects the seeds; every sixth is a LightningModule. `.ci/run recipes`
draws 600.
"""

import contextlib
import os
import random
import re
import runpy
import shutil
import sys
from types import ModuleType

import pytest
import torch
from conftest import PROGRAM, ROOT
from harness import BATCH
from resident import ResidentProject, Residents

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._reference import loop  # noqa: E402
from lockstep._reference.comparison import run_reference  # noqa: E402
from lockstep._reference.plan import Plan, Task  # noqa: E402

pytest.importorskip("lightning")
pytestmark = pytest.mark.filterwarnings("ignore")
FIRST, LAST = map(int, os.environ.get("LOCKSTEP_DRAWS", "0-2").split("-"))
PARTS = runpy.run_path(str(ROOT / "tests/torch/nets/drawn.py"))
TOLERANCE = 2e-4
# Faults of release 0.4, as patches that net.py applies to the package.
FAULTS = {
    "closure": (
        "patch(own_optimizer.OwnOptimizer, '_step_one', lambda old, self, i, attach, closure: "
        "old(self, i, attach, lambda: (closure(), self.optimizers[i].zero_grad())[0]))"
    ),
    "modes": "patch(own_optimizer, 'has_modes', lambda *_: False)",
    "stream": "task.Task.steps_per_epoch = property(lambda self: self.epoch_steps)",
    "collate": (
        "patch(split, 'file_collate', lambda old, script, name, training: old(script, name, True))"
    ),
    "batch_idx": "task.Task.evaluation_batch = property(lambda _: 0, lambda *_: None)",
}
# A draw that lacks the feature cannot show its fault, so the test saves the time to run it.
USES = {
    "closure": lambda drawn: drawn["seed"] % 6 and drawn["optimizer"] in ("sharp", "lbfgs"),
    "modes": lambda drawn: drawn["seed"] % 6 and drawn["optimizer"] == "averaging",
    "stream": lambda drawn: drawn["data"] == "stream",
    "collate": lambda drawn: drawn["seed"] % 6 and drawn["collate"],
    "batch_idx": lambda drawn: drawn["seed"] % 6 == 0,
}
PATCHING = """
    import sys
    def patch(owner, name, new):
        old = getattr(owner, name)
        setattr(owner, name, lambda *arguments: new(old, *arguments))
    frontend = sys.modules.get("lockstep._train.frontend")  # not in the process of the reference
    if frontend and not hasattr(frontend, "patched"):
        frontend.patched = True
        from lockstep._train import own_optimizer, task
        from lockstep._train.data import split
        {}
"""


class Departure(AssertionError):
    """Other results, as opposed to a run that fails."""


@pytest.fixture(scope="module")
def residents(warm_python):
    with contextlib.closing(Residents(warm_python)) as result:
        yield result


@pytest.fixture
def project(tmp_path, warm_python, residents):
    return ResidentProject(tmp_path, warm_python, residents)


def draw(seed):
    choose = (generator := random.Random(seed)).choice
    drawn = {
        "seed": seed,
        "optimizer": choose(list(PARTS["OPTIMIZERS"])),
        "scheduler": choose(list(PARTS["SCHEDULERS"])),
        "interval": choose(["step", "epoch"]),
        "frequency": choose([1, 1, 2]),
        "data": choose(list(PARTS["DATA"])),
        "samples": choose([24, 36, 41, 53]),
        "sets": choose(["one", "stream", "list", "dict"]),
        "collate": choose([False, True]),
        "average": choose([False, False, True]),
        "loss": choose(["mean", "count", "weighted", "epoch", "skips", "unfreezes"]),
        "metrics": generator.sample(["mean", "count", "function", "not a mean", "torchmetrics"], 2),
        "steps": (steps := generator.randint(6, 13)),
        "stop": generator.randint(1, steps - 1),
        "every": choose([0, 1, 3, 5, "epoch"]),
        "clip": choose([0, 0, 0.3]),
        "ranks": [choose([1, 1, 2, 3]) for _ in range(2)],
        "microbatch": choose([0, 2, 4]),
        "workers": choose([0, 0, 0, 1]),
        "tail": choose([0, 0, 1, 2, 3]),  # samples in the last batch of a DataLoader
        "hooks": generator.sample(
            ["dataset", "attribute", "buffer", "gathers", "gathers outputs", "", ""], 2
        ),
    }
    if drawn["optimizer"] == "lbfgs":
        # With more steps or a changing loss, L-BFGS amplifies rounding errors.
        drawn.update(steps=3, stop=1 + seed % 2, clip=0, loss="weighted")
    if drawn["scheduler"] == "plateau":
        drawn["every"] = drawn["every"] or 2
    if drawn["tail"] and (drawn["data"] == "loader" or seed % 6 == 0):
        drawn["samples"] += drawn["tail"] - drawn["samples"] % 10
    if seed % 6 == 0:
        drawn.update(optimizer=["sgd", "adamw", "rmsprop", "nadam", "optimistic"][seed % 5])
        epoch = (
            drawn["samples"] // BATCH if drawn["data"] == "stream" else -(-drawn["samples"] // 10)
        )
        drawn.update(
            steps=3 * epoch,
            stop=1 + drawn["stop"] % (3 * epoch - 1),
            every=1 if drawn["every"] == 1 else "epoch",
        )
        drawn.update(interval="epoch" if drawn["scheduler"] == "plateau" else drawn["interval"])
    return drawn


def settings_of(drawn):
    every = (
        "eval.every_epochs=1" if drawn["every"] == "epoch" else f"eval.every_steps={drawn['every']}"
    )
    return [
        every,
        f"train.steps={drawn['steps']}",
        f"train.clip_norm={drawn['clip']}",
        f"batch.microbatch={drawn['microbatch']}",
        f"model.torch.workers={drawn['workers']}",
        f"checkpoint.every_steps={drawn['stop']}",
        "checkpoint.keep=99",
        "checkpoint.best=false",
    ]


def evaluations_of_two_runs(project, drawn):
    """Yields the evaluations by step of an uninterrupted run, and then those of a run that resumes
    from one of its checkpoints on other ranks."""
    project.unset("optimizer", "rate")
    shutil.rmtree(project.path / "run", ignore_errors=True)
    project.train(*settings_of(drawn), ranks=drawn["ranks"][0])
    yield evaluations(project)
    for each in (project.path / "run/checkpoints").iterdir():
        if each.is_symlink():
            each.unlink()
        elif int(each.name.removeprefix("step-")) > drawn["stop"]:
            shutil.rmtree(each)
    (project.path / "run/summary.json").unlink()
    project.resume(ranks=drawn["ranks"][1])
    assert f" {drawn['stop']} to {drawn['steps']}" in project.log
    yield evaluations(project)


def evaluations(project):
    return {
        line["step"]: line["eval"]
        for line in project.read("run/metrics.jsonl")
        if line["event"] == "evaluation"
    }


def assert_same(actual, expected, drawn):
    if actual.keys() != expected.keys():
        raise Departure(
            f"evaluated after the steps {list(actual)} instead of {list(expected)} in {drawn}"
        )
    for step, results in expected.items():
        for name, value in results.items():
            if (found := actual[step].get(name)) != pytest.approx(
                value, rel=TOLERANCE, abs=TOLERANCE
            ):
                raise Departure(
                    f"{name} is {found} instead of {value} after step {step} of {drawn}"
                )


def write_drawn(project, seed, fault=""):
    drawn = draw(seed)
    module = (ROOT / "tests/torch/nets/drawn_lightning.py").read_text()
    rest = module if seed % 6 == 0 else "" if drawn["data"] == "sampler" else "del sampler"
    project.write(f"DRAW.update({drawn})", rest, fault, net="drawn")
    return drawn


def compare_drawn(project, seed, fault=""):
    """Compares Lockstep with the reference on the project drawn from `seed`. The compared
    evaluations include projections of the weights."""
    drawn = write_drawn(project, seed, fault)
    every = None if drawn["every"] == "epoch" else drawn["every"]
    plan = Plan(str(project.path / "net.py"), drawn["steps"], BATCH, every, clip_norm=drawn["clip"])
    plan.evaluation_split = "test" if seed % 6 else "val"
    reference = run_reference(plan)
    assert ("Trainer" in reference.name) == (seed % 6 == 0)
    for actual in evaluations_of_two_runs(project, drawn):
        assert_same(actual, reference.trace.results, drawn)


@pytest.mark.parametrize("seed", [each for each in range(FIRST, LAST + 1) if each % 6])
def test_a_drawn_recipe_agrees_with_the_plain_loop(project, seed):
    compare_drawn(project, seed)


def test_a_stream_whose_epoch_ends_with_the_run_does_not_outlast_it(project):
    assert {
        "data": "stream",
        "scheduler": "plateau",
        "interval": "epoch",
        "steps": 3,
        "samples": 41,
    }.items() <= draw(518).items()
    compare_drawn(project, 518)
    assert "never steps" not in project.log


@pytest.mark.parametrize("seed", [each for each in range(FIRST, LAST + 1) if each % 6 == 0])
def test_a_drawn_lightning_module_agrees_with_the_trainer(project, seed):
    compare_drawn(project, seed)


@pytest.mark.parametrize("fault", FAULTS)
def test_the_search_finds_a_fault_that_is_put_back(project, fault):
    with pytest.raises(Departure) as departure, contextlib.closing(project.residents):
        # The resident processes keep the patch, so they are closed afterwards.
        for seed in (each for each in range(100) if USES[fault](draw(each))):
            compare_drawn(project, seed, PATCHING.format(FAULTS[fault]))
    print(f"found in draw {seed}: {departure.value}")


def test_the_guides_plain_loop_equals_the_definition(monkeypatch):
    guide = (ROOT / "docs/guides/pytorch.md").read_text()
    files = dict(re.findall(r"```python\n# (\S+)\n(.*?)```", guide, re.DOTALL))
    net, shown = ModuleType("net"), {}
    exec(files["net.py"], vars(net))
    monkeypatch.setitem(sys.modules, "net", net)
    torch.manual_seed(0)
    exec(files["plain_loop.py"], shown)

    # A DataLoader draws from the global generator, so this run must repeat the draws of the guide's
    # evaluations.
    def batches():
        while True:
            yield from shown["batches"]
            iter(torch.utils.data.DataLoader(shown["test"]))

    torch.manual_seed(0)
    task = Task({}, seed=0, steps_per_epoch=len(shown["batches"]), **vars(shown["task"]))
    model = net.model(task)
    list(
        loop.train(
            net,
            task,
            model,
            batches(),
            {"": lambda: shown["whole_split"]},
            every=task.steps_per_epoch,
            clip=0,
        )
    )
    torch.testing.assert_close(model.state_dict(), shown["model"].state_dict(), rtol=0, atol=0)
