"""Stops, counters and the ledger share one definition of a step, also if several optimizer calls,
an engine or a framework's loop make up the step."""

import contextlib
import importlib.util
import os
import random
import re

import fork_server
import pytest
import torch
from conftest import PROGRAM
from scripted import DDP_SCRIPT, SCRIPTS, Scripts

DEEPSPEED = os.environ.get("LOCKSTEP_DEEPSPEED")  # see .ci/install-deepspeed
# interrupt() sends SIGTERM, and returns once the ranks have agreed on the stop.
INTERRUPT = """
import os, signal, sys, time, torch
from lockstep._base import stop
supervision = stop.supervisor.__self__

def interrupt():
    os.kill(os.getpid(), signal.SIGTERM)
    while not supervision.requested:
        time.sleep(0.01)

def report_at_stop(state):
    def handle(*_):
        print("the handler sees", *state(), flush=True)
        sys.exit()
    signal.signal(signal.SIGTERM, handle)

def updates(*optimizers):
    return [int(state["step"]) for each in optimizers for state in each.state.values()]
"""
# Like DeepSpeed's ZeRO-2, this engine accumulates, may skip an update, updates one group at a time,
# and counts the step afterwards.
ENGINE = """
import torch.distributed as dist

class DeepSpeedEngine:
    def __init__(self, optimizer, accumulation=1):
        self.optimizer, self.accumulation = optimizer, accumulation
        self.calls = self.global_steps = 0

    def step(self, overflows=False):
        self.calls += 1
        if self.calls % self.accumulation or overflows:
            return
        groups = self.optimizer.param_groups
        for group in groups:
            for each in group["params"] if dist.is_initialized() else ():
                dist.all_reduce(each.grad)
            self.optimizer.param_groups = [group]
            self.optimizer.step()
        self.optimizer.param_groups = groups
        self.optimizer.zero_grad()
        self.global_steps += 1
"""
WITH_ENGINE = """
from deepspeed.runtime.engine import DeepSpeedEngine
net = torch.nn.Linear(64, 64)
adam = torch.optim.Adam([{"params": [net.weight]}, {"params": [net.bias]}])
"""


def write_with_engine(scripts, *parts):
    scripts.write_engine(ENGINE)
    scripts.write(INTERRUPT, WITH_ENGINE, *parts)


def seen_by_handlers(scripts):
    return re.findall(r"the handler sees (\d+(?: \d+)*)", scripts.log)


@pytest.mark.basic
def test_engine_step_counts_once_and_is_complete_at_a_stop(scripts):
    write_with_engine(
        scripts,
        """
        torch.distributed.init_process_group("gloo")
        engine = DeepSpeedEngine(adam, accumulation=2)
        report_at_stop(lambda: [engine.global_steps, *updates(adam)])
        for batch in range(100):
            net(torch.randn(64)).sum().backward()
            if batch == 40:
                interrupt()
            engine.step(overflows=batch in (5, 41))
        """,
    )
    scripts.run(ranks=2, status=75)
    assert seen_by_handlers(scripts) == ["20 20 20"] * 2
    summary = scripts.read("summary.json")
    assert summary["steps"] == 20
    assert sum(each["exact"] for each in summary["bytes_per_step"]) == 4 * (64 * 64 + 64)


def test_stop_before_the_first_step_waits_for_a_running_engine(scripts):
    write_with_engine(
        scripts,
        """
        engine = DeepSpeedEngine(adam)
        report_at_stop(lambda: [engine.global_steps, *updates(adam)])
        rounds, stop_without_step = [], supervision._stop_without_step
        supervision._stop_without_step = lambda: rounds.append(stop_without_step())

        def interrupt_for_a_round(*_):
            interrupt()
            while not rounds:
                time.sleep(0.01)

        adam.register_step_pre_hook(interrupt_for_a_round)
        net(torch.randn(64)).sum().backward()
        engine.step()
        """,
    )
    scripts.run(status=75)
    assert seen_by_handlers(scripts) == ["1 1 1"]


@pytest.mark.basic
def test_stop_waits_for_the_regular_optimizers_but_not_for_an_occasional_one(scripts):
    scripts.write(
        DDP_SCRIPT,
        INTERRUPT,
        """
        weights = [torch.nn.Parameter(torch.ones(1)) for _ in range(3)]
        first, second, occasional = (torch.optim.Adam([each]) for each in weights)
        report_at_stop(lambda: updates(first, second))
        for number in range(1, 100):
            (model(torch.ones(64)).sum() + sum(weights)).backward()
            if number == 5:
                interrupt()
            first.step()
            second.step()
            if (rank, number) == (0, 4):
                occasional.step()
        """,
    )
    scripts.run(ranks=2, status=75)
    assert seen_by_handlers(scripts) == ["5 5"] * 2


# As under Accelerate, the engine steps in the backward pass, and Trainer's own optimizer is idle.
TRAINER = """
from transformers import Trainer, TrainingArguments
engine = DeepSpeedEngine(adam)

class WithEngine(Trainer):
    def training_step(self, model, inputs, *_):
        loss = net(inputs["input"]).sum()
        loss.backward()
        before_update(self.state.global_step + 1)
        engine.step()
        return loss.detach()

    def _save_checkpoint(self, *_, **__):
        print("the handler sees", *state(), flush=True)

def state():
    return trainer.state.global_step, trainer.lr_scheduler.last_epoch, *updates(adam)

idle = torch.optim.SGD(net.parameters(), 0.1)
idle.step = (lambda self, closure=None: None).__get__(idle)
options = dict(per_device_train_batch_size=1, max_steps=9, use_cpu=True, report_to=[])
arguments = TrainingArguments("out", enable_jit_checkpoint=True, save_strategy="no", **options)
rows = [{"input": each} for each in torch.randn(9, 64)]
trainer = WithEngine(net, arguments, train_dataset=rows, optimizers=(idle, None))
(manager,) = (each.jit_manager for each in trainer.callback_handler.callbacks if hasattr(each, "jit_manager"))
manager.kill_wait = 0.01

def before_update(step):
    if step == int(sys.argv[1]):
        interrupt()
        while step == 1 and not manager.is_checkpoint_requested:  # the handler is called at once
            time.sleep(0.01)

if sys.argv[2] == "handler":
    report_at_stop(state)
trainer.train()
"""


@pytest.mark.parametrize("step, saver", [(1, "jit"), (3, "jit"), (3, "handler")])
def test_trainer_with_an_engine_saves_one_step(scripts, step, saver):
    pytest.importorskip("transformers.trainer_jit_checkpoint")
    write_with_engine(scripts, TRAINER)
    scripts.run("train.py", step, saver, status=75)
    assert seen_by_handlers(scripts) == [f"{step} {step} {step} {step}"]


@pytest.fixture(scope="module")
def python_with_trainer():
    """Yields an interpreter that has already imported Trainer, and finds DeepSpeed if there is one.
    The other tests do not find it, because Accelerate would import it in each of them."""
    pytest.importorskip("transformers.trainer_jit_checkpoint")
    modules = "transformers.trainer", "transformers.models.llama.modeling_llama"
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            if DEEPSPEED:
                patch.setenv("PYTHONPATH", os.path.abspath(DEEPSPEED), prepend=os.pathsep)
            server = fork_server.preloading(os.environ.get("LD_PRELOAD", ""), *modules)
            interpreter = stack.enter_context(server)
        yield interpreter


def drawn_moments(seed):
    """Returns five times the arguments STEPS, PLACE and RANK of stopped_trainer.py."""
    generator = random.Random(seed)
    places = ["begin", "forward", "update", "end", "forward"]
    generator.shuffle(places)
    return [(generator.randrange(3), place, generator.randrange(2)) for place in places]


@pytest.mark.parametrize("seed", range(int(os.environ.get("LOCKSTEP_DRAWS", 1))))
@pytest.mark.parametrize("style", ["zero2", "zero3", "fsdp2"])
def test_trainer_stopped_five_times_equals_the_undisturbed_run(
    tmp_path, python_with_trainer, style, seed
):
    if style != "fsdp2" and not (DEEPSPEED or importlib.util.find_spec("deepspeed")):
        pytest.skip("set LOCKSTEP_DEEPSPEED to a directory that has DeepSpeed")
    script = SCRIPTS / "stopped_trainer.py", style
    whole, stopped = (Scripts(tmp_path / name, python_with_trainer) for name in ("a", "b"))
    whole.path.mkdir()
    stopped.path.mkdir()
    whole.run(*script, ranks=2)
    assert whole.read("summary.json")["steps"] == 24

    for moment in drawn_moments(f"{style} {seed}"):
        stopped.run(*script, *moment, ranks=2, status=75)
        result = stopped.saved("result", 1)[0]
        print(f"stopped at {moment}: step {result['steps']}")
    stopped.run(*script, ranks=2)
    for result, expected in zip(stopped.saved("result", 2), whole.saved("result", 2)):
        assert (result["steps"], result["updates"]) == (24, {24})
        assert torch.equal(result["weights"], expected["weights"])


@pytest.fixture
def stepping(monkeypatch):
    monkeypatch.syspath_prepend(PROGRAM.parent / "share/lockstep/python")
    return importlib.import_module("lockstep._base.stepping")


@pytest.mark.parametrize("keeps", [True, False])
def test_steps_do_not_depend_on_where_a_new_optimizer_is_allocated(stepping, keeps):
    """Python tends to put a new optimizer at the address of one that it has just freed."""
    cycle, kept, counted = stepping.Cycle(), [], []
    for _ in range(20):
        optimizer = torch.optim.SGD([torch.zeros(1, requires_grad=True)], lr=0.1)
        counted.append([cycle.begins_with(optimizer) for _ in range(3)])
        kept += [optimizer] * keeps
        del optimizer
    assert counted == [[True] * 3] + [[False, True, True]] * 19


@pytest.mark.parametrize("keeps", [True, False])
def test_steps_do_not_depend_on_whether_a_replaced_optimizer_is_freed(stepping, keeps):
    cycle, weight, kept, counted = stepping.Cycle(), torch.zeros(1, requires_grad=True), [], []
    for _ in range(3):
        optimizer = torch.optim.SGD([weight], lr=0.1)
        counted.append([cycle.begins_with(optimizer) for _ in range(3)])
        kept += [optimizer] * keeps
    assert counted == [[True] * 3] + [[False, True, True]] * 2


def test_an_optimizer_that_is_created_in_each_step_counts_each(stepping):
    cycle, weight = stepping.Cycle(), torch.zeros(1, requires_grad=True)
    assert all(cycle.begins_with(torch.optim.SGD([weight], lr=0.1)) for _ in range(20))
    assert not cycle.has_several


def test_two_optimizers_of_one_parameter_make_one_step(stepping):
    cycle, weight = stepping.Cycle(), torch.zeros(1, requires_grad=True)
    both = [torch.optim.SGD([weight], lr=0.1) for _ in range(2)]
    assert [cycle.begins_with(each) for each in both * 3] == [True, False] * 3
