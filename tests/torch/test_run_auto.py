"""compress.name=auto on all routes."""

import re
from types import SimpleNamespace

import pytest
import torch
from conftest import PROGRAM, launch
from harness import overrides
from scripted import DDP_SCRIPT
from test_run_sharding import FSDP, SINGLE_RANK_NODES, distance, train

AUTO = "compress.name=auto"
SLOW = [AUTO, "debug.link=0.5Mbit,50us"]  # an exact step of DDP_SCRIPT waits for 0.8 s
DECIDED = 52  # steps: 4 fill the mean squares, and the audit takes 18 to allow int2
# The gradients of these small batches are too noisy for two bits.
ALLOWS_TWO_BITS = (
    "from lockstep._base.audit import limits; limits.TEST_RULES['two_bit_share'] = 0.3"
)
OWN_LOOP = (
    DDP_SCRIPT.replace("DDP(net)", "net")
    + """
import lockstep
lockstep.init()
optimizer = lockstep.DistributedOptimizer(optimizer, net.named_parameters())
"""
)
TRAIN = """
losses = [step() for _ in range(int(sys.argv[1]))]
torch.save(net.state_dict(), f"weights.{rank}")
"""
NET = """
import time, torch
from torch import nn

class Slow(nn.Sequential):
    def forward(self, x):
        time.sleep(0.1)
        return super().forward(x)

def model(task=None):
    torch.manual_seed(0)
    return Slow(nn.Linear(64, 192), nn.BatchNorm1d(192), nn.Dropout(), nn.Linear(192, 3))

def dataset(split):
    inputs = torch.randn(64, 64, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs[:, :3].argmax(1))
"""


def selected(log):
    return re.findall(r"compress.name=auto selects (\w+)", log)


@pytest.mark.parametrize(
    "script, settings",
    [
        (DDP_SCRIPT, []),
        (OWN_LOOP, []),
        (DDP_SCRIPT, ["sync.name=local_sgd", "sync.period=1"]),
        (OWN_LOOP, ["sync.name=local_sgd", "sync.period=1"]),
    ],
    ids=["ddp", "own_loop", "rule", "own_loop_with_rule"],
)
def test_slow_link_gets_the_coarsest_level_that_is_allowed(scripts, script, settings):
    scripts.write(ALLOWS_TWO_BITS, script, TRAIN, "assert losses[-1] < losses[0]")
    scripts.run(*overrides(SLOW + settings), "train.py", 12 if settings else DECIDED, ranks=2)
    levels = ["int4"] if settings else ["int4", "int2"]
    assert selected(scripts.log) == levels and not scripts.warnings()
    before, after = map(
        float, re.search(r"was (\S+) ms with none, and is (\S+)", scripts.log).groups()
    )
    assert 700 < before < 1000 and 90 < after < 250
    torch.testing.assert_close(*scripts.saved("weights", 2), rtol=0, atol=0)
    history = scripts.read("summary.json")["compression_levels"]
    assert [name for _, name in history] == ["none", *levels] and history[1][0] in (3, 4)
    for command in ["watch", "run", "--once"], ["report", "run", "-o", "report.html"]:
        shown = launch([PROGRAM, *command], scripts.path)
        shown += "".join(each.read_text() for each in scripts.path.glob("report.html"))
        assert f"none from step 1, int4 from step {history[1][0]}" in shown


@pytest.mark.parametrize("name", ["Muon", "Own"])
def test_optimizers_that_may_amplify_noise_get_8_bits(scripts, name):
    if name == "Muon" and not hasattr(torch.optim, name):
        pytest.skip("needs PyTorch 2.9")
    other = f"""
    class Own(torch.optim.SGD):
        def step(self): super().step()
    optimizer = torch.optim.SGD([net[0].bias, net[2].bias], lr=0.01)
    second = vars(torch.optim).get("{name}", Own)([net[0].weight, net[2].weight], lr=0.01)
    step = lambda first=step: (first(), second.step(), second.zero_grad())
    """
    scripts.write(DDP_SCRIPT, other, TRAIN)
    scripts.run(*overrides(SLOW), "train.py", 10, ranks=2)
    assert selected(scripts.log) == ["int8"] and f"8 bits, because '{name}'" in scripts.log


@pytest.mark.parametrize(
    "pause, steps",
    [("1.5 * (number < 7)", 40), ("random.choice([0.05, 0.1, 0.2, 0.3, 0.5])", 20)],
    ids=["slow_start", "unequal_batches"],
)
def test_times_of_whole_steps_do_not_mislead(scripts, pause, steps):
    loop = f"for number in range({steps}): time.sleep({pause}), step()"
    scripts.write(DDP_SCRIPT, "import random; random.seed('var6')", loop)
    link = "debug.link=8Mbit,50us" if steps == 40 else "debug.link=2.5Mbit,50us"
    scripts.run(*overrides([AUTO, link]), ranks=2)
    assert selected(scripts.log)[-1] != "none" and "times as fast" not in scripts.log


def test_level_returns_to_exact_when_the_computation_grows(scripts):
    loop = "for number in range(56): time.sleep(0.9 * (number > 24)), step()"
    scripts.write(DDP_SCRIPT, loop)
    scripts.run(*overrides([AUTO, "debug.link=40Mbit,50us"]), ranks=2)
    assert selected(scripts.log)[0] != "none" == selected(scripts.log)[-1]


@pytest.mark.parametrize("width, lag_s", [(96, 0.2), (96, 0.05), (1024, 0.05)])
def test_latency_and_a_straggler_are_no_reason_to_compress(scripts, width, lag_s):
    """An all-reduce of all gradients takes two rounds, and that of one value takes one."""
    loop = f"for _ in range(12): time.sleep(0.1 + {lag_s} * rank), step()"
    scripts.write(DDP_SCRIPT.replace("96", str(width)), loop)
    scripts.run(*overrides([AUTO, "debug.link=10Gbit,40ms"]), ranks=3)
    assert selected(scripts.log) == ["none"]


@pytest.mark.parametrize("is_sharded", [False, True], ids=["rule", "replicas"])
def test_all_ranks_of_a_model_decide_together(scripts, is_sharded):
    patched = """
    from lockstep._base.auto_compression import Choice
    Choice._decide = lambda *_: ("int8" if os.environ["RANK"] == "0" else "int4", 0, 1, True)
    """
    shows = """
    from lockstep._run.compression import fsdp as _fsdp
    print("level", _fsdp._context.averages[0].plan.name)
    """
    script = FSDP if is_sharded else DDP_SCRIPT + "for _ in range(8): step()"
    settings = ["fsdp.within_nodes=true"] if is_sharded else ["sync.name=hybrid", "sync.period=2"]
    scripts.write("import os", patched, script, shows)
    link = "debug.link=1Gbit,5us", "debug.ranks_per_node=2"
    scripts.run(*overrides([AUTO, *settings, *link]), ranks=4)
    assert re.findall(r"^level (\w+)", scripts.log, re.M) == ["int8"] * 4


@pytest.mark.parametrize(
    "settings, coarsest", [([], "int4"), (SINGLE_RANK_NODES, "int2")], ids=["sharded", "replicas"]
)
def test_compresses_fsdp_on_a_slow_link(scripts, settings, coarsest):
    scripts.write(ALLOWS_TWO_BITS, FSDP.replace("else 8", f"else {DECIDED}"))
    exact = train(scripts, [], ranks=2)
    weights = train(scripts, [*settings, AUTO, "debug.link=2Mbit,50us"], ranks=2)
    assert selected(scripts.log)[-1] == coarsest and not scripts.warnings()
    named = train(scripts, [*settings, f"compress.name={coarsest}"], ranks=2)
    # Only the rounding errors' realisation differs from that of the level itself.
    assert 1e-6 < distance(weights, exact) < 1.5 * distance(named, exact)


@pytest.mark.parametrize("is_sharded", [False, True], ids=["ddp", "replicas"])
def test_keeps_the_plain_path_if_the_steps_do_not_wait(scripts, is_sharded):
    unused = """
    from lockstep._run.compression import fsdp as _fsdp
    print("exchange:", _fsdp._context.averages[0].exchange)
    """
    script = FSDP if is_sharded else DDP_SCRIPT + "for _ in range(8): step()"
    slow = "torch.nn.Tanh.forward = lambda _, x: time.sleep(0.3) or x.tanh()"
    scripts.write("import time, torch", slow, script, unused)
    scripts.run(*overrides([AUTO, *(SINGLE_RANK_NODES if is_sharded else [])]), ranks=2)
    assert selected(scripts.log) == ["none"] and not scripts.warnings()
    assert scripts.log.count("exchange: None") == 2
    assert "unused_settings" not in scripts.read("summary.json")


def test_resumed_script_starts_from_its_level_until_it_completes(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        for number in range(int(sys.argv[1])):
            step()
            if number == 8 and sys.argv[1] == "1000":
                os.kill(os.getpid(), signal.SIGTERM)
        """,
    )
    scripts.run(*overrides(SLOW), "train.py", 1000, ranks=2, status=75)
    assert selected(scripts.log) == ["int4"]
    scripts.run(*overrides(SLOW), "train.py", 14, ranks=2)
    assert "auto starts from int4" in scripts.log and "int4 sends" in scripts.log
    scripts.run(*overrides(SLOW), "train.py", 1, ranks=2)
    assert "auto starts from" not in scripts.log


def test_later_models_decide_anew(scripts):
    folds = """
    for fold in range(3):
        model = DDP(net)
        for _ in range(4): step()
    """
    scripts.write(DDP_SCRIPT, folds)
    scripts.run(*overrides([AUTO, "debug.link=2Mbit,50us"]), ranks=3)
    assert selected(scripts.log) == ["int4"] * 3 and "starts from" not in scripts.log


def test_state_of_an_own_loop_has_the_choice(scripts):
    scripts.write(
        OWN_LOOP,
        TRAIN,
        """
        state = optimizer.compression_state_dict()
        optimizer = lockstep.DistributedOptimizer(torch.optim.SGD(net.parameters(), lr=0.5),
                                                  net.named_parameters())
        optimizer.load_compression_state_dict(state)
        torch.testing.assert_close(optimizer.compression_state_dict()["tensors"], state["tensors"])
        assert any("squares" in name for name in state["tensors"])
        """,
    )
    scripts.run(*overrides(SLOW), "train.py", DECIDED, ranks=2)


def test_trial_passes_of_the_trainer_do_not_change_the_training(tmp_path, warm_python):
    def hashes(*settings):
        settings += (f"model.torch.python={warm_python}",)
        options = overrides(["train.steps=3", "batch.global=16", *settings])
        log = launch([PROGRAM, "train", "net.py", *options], tmp_path, ranks=2)
        return selected(log), re.findall(r"\b[0-9a-f]{16}\b", log)

    link = "debug.link=1Mbit,50us"
    (tmp_path / "net.py").write_text(NET)
    names, automatic = hashes(AUTO, link)
    assert names == ["int4"] and automatic
    assert hashes("compress.name=int4", link) == ([], automatic)
    assert hashes(AUTO, link, "optimizer.name=muon")[0] == ["int8"]


def test_compressed_ddp_gets_small_buckets_unless_the_script_chooses(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        sizes = {}, {"bucket_cap_mb": 25}, {"bucket_cap_mb": 50}
        print("MiB", [DDP(module=net, **each).bucket_bytes_cap >> 20 for each in sizes])
        """,
    )
    assert "MiB [4, 4, 50]" in scripts.run(*overrides([AUTO]), ranks=2)


def test_rules_wait_for_the_exact_steps(scripts):
    scripts.write(DDP_SCRIPT, TRAIN)
    scripts.run("train.py", 6, ranks=2)
    exact = scripts.saved("weights", 2)
    settings = AUTO, "compress.rules=[0.weight=int4]", "compress.exact_steps=6"
    scripts.run(*overrides(settings), "train.py", 6, ranks=2)
    torch.testing.assert_close(scripts.saved("weights", 2), exact)


@pytest.mark.parametrize("update, passes", [("index % 3 == 2", 10), ("False", 4)])
def test_exact_steps_count_optimizer_steps_if_there_are_any(scripts, update, passes):
    loop = f"""
    if not {update.replace("index", "2")}:
        del optimizer
    exact = []
    for index in range(12):
        x = torch.randn(16, 64)
        (own,) = torch.autograd.grad(net(x).square().sum(), net[0].weight)
        dist.all_reduce(own)
        net.zero_grad()
        model(x).square().sum().backward()
        exact.append(net[0].weight.grad.allclose(own / 2, atol=1e-5))
        if {update}:
            optimizer.step()
    assert exact == [index < {passes} for index in range(12)], exact
    """
    scripts.write(DDP_SCRIPT.replace("lr=0.5", "lr=1e-4"), loop)
    scripts.run(*overrides(["compress.name=int4", "compress.exact_steps=4"]), ranks=2)


@pytest.mark.parametrize("delayed", range(9))
def test_one_delayed_all_reduce_does_not_change_a_probe(monkeypatch, delayed):
    monkeypatch.syspath_prepend(PROGRAM.parent / "share/lockstep/python")
    from lockstep._base import step_clock

    seconds = []  # a latency of 1 s, and 1 s per 100 values

    def all_reduce(values):
        seconds.append(1 + len(values) // 100 + 50 * (len(seconds) == delayed))

    monkeypatch.setattr(step_clock, "time", SimpleNamespace(monotonic=lambda: float(sum(seconds))))
    clock = step_clock.StepClock(is_on=True)
    clock.bytes = 4 * 800
    clock.probe(1, all_reduce)
    assert len(seconds) == 9 and clock.step.read() == {"latency_s": 1, "bulk_s": 9, "half_s": 5}


def test_own_loop_announces_a_change_in_its_last_steps(scripts):
    scripts.write(OWN_LOOP, TRAIN)
    scripts.run(*overrides(SLOW), "train.py", 8, ranks=2)  # the trial of int4 has not ended
    assert selected(scripts.log) == ["int4"]
