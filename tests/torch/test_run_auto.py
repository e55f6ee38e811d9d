"""compress.name=auto on all routes."""

import re

import pytest
import torch
from conftest import PROGRAM, launch, require_on_time, with_growing_margin
from harness import overrides
from scripted import DDP_SCRIPT
from test_run_sharding import FSDP, SINGLE_RANK_NODES, distance, train

AUTO = "compress.name=auto"
SLOW = [AUTO, "debug.link=0.5Mbit,50us"]  # an exact step of DDP_SCRIPT waits for 0.8 s
DECIDED = 26  # steps, of which int4 takes 8 to fill its mean squares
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
def test_climbs_to_int4_on_a_slow_link(scripts, script, settings):
    scripts.write(script, TRAIN, "assert losses[-1] < losses[0]")
    scripts.run(*overrides(SLOW + settings), "train.py", 18 if settings else DECIDED, ranks=2)
    assert selected(scripts.log) == ["int4"] and not scripts.warnings()
    assert float(re.search(r"which is (\S+) times as fast", scripts.log)[1]) > 2
    torch.testing.assert_close(*scripts.saved("weights", 2), rtol=0, atol=0)


@pytest.mark.parametrize("settings", [[], SINGLE_RANK_NODES], ids=["sharded", "replicas"])
def test_compresses_fsdp_on_a_slow_link(scripts, settings):
    scripts.write(FSDP.replace("else 8", f"else {DECIDED if settings else 18}"))
    exact = train(scripts, [], ranks=2)
    weights = train(scripts, [*settings, AUTO, "debug.link=8Mbit,50us"], ranks=2)
    assert selected(scripts.log) in (["int8"], ["int4"]) and not scripts.warnings()
    assert 1e-6 < distance(weights, exact) < 1e-2


@pytest.mark.parametrize("is_sharded", [False, True], ids=["ddp", "replicas"])
def test_keeps_the_plain_path_if_the_steps_do_not_wait(scripts, is_sharded):
    unused = """
    from lockstep._run.compression import fsdp as _fsdp
    print("exchange:", _fsdp._context.averages[0].exchange)
    """
    script = FSDP if is_sharded else DDP_SCRIPT + "for _ in range(8): step()"

    def attempt(factor):
        slow = f"torch.nn.Tanh.forward = lambda _, x: time.sleep({0.3 * factor}) or x.tanh()"
        scripts.write("import time, torch", slow, script, unused)
        scripts.run(*overrides([AUTO, *(SINGLE_RANK_NODES if is_sharded else [])]), ranks=2)
        step, wait = re.search(r"([\d.]+) ms with none \(wait ([\d.]+) ms", scripts.log).groups()
        require_on_time(float(wait) < 0.05 * float(step), "the ranks waited for a busy machine")

    with_growing_margin(attempt)
    assert selected(scripts.log) == ["none"] and not scripts.warnings()
    assert scripts.log.count("exchange: None") == 2
    assert "unused_settings" not in scripts.read("summary.json")


def test_resumed_script_keeps_the_choice_until_it_completes(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        for number in range(int(sys.argv[1])):
            step()
            if number == 25:
                os.kill(os.getpid(), signal.SIGTERM)
        """,
    )
    scripts.run(*overrides(SLOW), "train.py", 1000, ranks=2, status=75)
    assert selected(scripts.log) == ["int4"]
    scripts.run(*overrides(SLOW), "train.py", 14, ranks=2)
    assert "auto keeps int4" in scripts.log and "int4 sends" in scripts.log
    scripts.run(*overrides(SLOW), "train.py", 1, ranks=2)
    assert "auto was still trying none" in scripts.log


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
