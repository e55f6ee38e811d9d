"""Local SGD, DiLoCo and groups for unchanged DDP scripts, and for DistributedOptimizer."""

import pytest
import torch
from conftest import PROGRAM, launch
from harness import overrides
from scripted import DDP_SCRIPT, SCRIPTS

NET = """
import torch

def model(task=None):
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(40, 48), torch.nn.Tanh(), torch.nn.Linear(48, 3))

def dataset(split):
    inputs = torch.randn(480, 40, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(inputs, inputs[:, :3].argmax(1))
"""
# It takes the batches that `lockstep train` gives to its rank.
LOOP = """
import os, sys, torch, net
rank, ranks = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
model = inner = net.model()
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01, eps=0.001, weight_decay=0.1)
if "sgd" in sys.argv:
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
if "own" in sys.argv:
    import lockstep
    lockstep.init()
    optimizer = lockstep.DistributedOptimizer(optimizer, model.named_parameters())
else:
    torch.distributed.init_process_group("gloo")
    model = torch.nn.parallel.DistributedDataParallel(model)
inputs, labels = (each.view(40, ranks, 12 // ranks, -1)[:20, rank] for each in net.dataset("train").tensors)
for x, y in zip(inputs, labels):
    optimizer.zero_grad()
    torch.nn.functional.cross_entropy(model(x), y.flatten()).backward()
    optimizer.step()
torch.save(inner.state_dict(), f"weights.{rank}")
del optimizer, model
"""
GROUPS = [
    "sync.name=hybrid",
    "sync.period=4",
    "sync.hybrid.staleness=0",
    "sync.hybrid.momentum=0.5",
]
SCENARIOS = (
    "infinity skipped_steps early_stopping evaluation_without_eval evaluation_on_one_rank "
    "accumulation batch_norm two_optimizers loaded_weights uneven_inputs"
).split()


def train(scripts, settings, *arguments, ranks):
    (scripts.path / "net.py").write_text(NET)
    scripts.write(LOOP)
    scripts.run(*overrides(settings), "train.py", *arguments, ranks=ranks)
    first, *others = scripts.saved("weights", ranks)
    torch.testing.assert_close(others, [first] * len(others), rtol=0, atol=0)
    return first


@pytest.mark.parametrize(
    "settings, ranks",
    [
        pytest.param(["sync.name=local_sgd", "sync.period=4"], 3, marks=pytest.mark.basic),
        (["sync.name=local_sgd", "sync.period=5", "sync.local_sgd.momentum=reset"], 2),
        (["sync.name=diloco", "sync.period=5", "sync.diloco.momentum=0.8"], 2),
        (["sync.name=diloco", "sync.period=5", "sync.diloco.momentum=0.8"], 1),
        (GROUPS, 4),
    ],
    ids=["local_sgd", "reset", "diloco", "one_rank", "hybrid"],
)
def test_rule_agrees_with_lockstep_train(scripts, project, settings, ranks):
    (project.path / "net.py").write_text(NET)
    project.train(*settings, run="reference", ranks=ranks)
    expected = project.weights("reference")
    for route in "ddp", "own":
        weights = train(scripts, settings, route, ranks=ranks)
        torch.testing.assert_close(weights, expected, rtol=0, atol=1e-5)
        assert not scripts.warnings() and "has no effect" not in scripts.log
        assert scripts.read("summary.json")["sync"]["outer_steps"] in (4, 5)


def test_period_1_with_sgd_equals_ddp_and_a_longer_one_does_not(scripts):
    exact = train(scripts, [], "sgd", ranks=3)
    weights = train(scripts, ["sync.name=local_sgd", "sync.period=1"], "sgd", ranks=3)
    torch.testing.assert_close(weights, exact, rtol=0, atol=1e-6)
    weights = train(scripts, ["sync.name=local_sgd", "sync.period=2"], "sgd", ranks=3)
    assert not torch.allclose(weights["0.weight"], exact["0.weight"], atol=1e-4)


@pytest.mark.parametrize("route", ["ddp", "own"])
def test_deltas_are_compressed_along_the_named_algorithm(scripts, route):
    exact = train(scripts, GROUPS, route, ranks=4)
    settings = [*GROUPS, "compress.name=int8", "allreduce.name=ring", "compress.exact_steps=4"]
    weights = train(scripts, settings, route, ranks=4)
    torch.testing.assert_close(weights, exact, rtol=0, atol=0.005)
    assert not torch.equal(weights["0.weight"], exact["0.weight"])
    assert not scripts.warnings() and "has no effect" not in scripts.log


def test_ranks_neither_hang_nor_part_ways(scripts):
    settings = overrides(["preset=across_sites", "sync.period=4", "run.deadline_s=100"])
    scripts.run(*settings, SCRIPTS / "relaxed.py", "cpu", *SCENARIOS, ranks=4)
    first, *others = scripts.saved("results", 4)
    torch.testing.assert_close(others, [first] * 3, rtol=0, atol=0)
    assert "has waited" not in scripts.log


RESUMABLE = """
import lockstep
first = 0
if os.path.exists("last.pt"):
    first, weights = torch.load("last.pt")
    net.load_state_dict(weights)
for number in range(first, 24):
    torch.manual_seed(100 * number + rank)
    step()
    if number + 1 == int(sys.argv[1]):
        os.kill(os.getpid(), signal.SIGUSR1)
        while not lockstep.should_stop():
            pass
        torch.save(net.state_dict(), f"stopped.{rank}")
        if rank == 0:
            torch.save((number + 1, net.state_dict()), "last.pt")
        sys.exit()
    if number + 1 == int(sys.argv[2]):
        model.eval(), model.train()
torch.save(net.state_dict(), f"final.{rank}")
"""


def test_stop_in_mid_period_synchronises_and_the_outer_state_survives(scripts):
    settings = overrides(["sync.name=diloco", "sync.period=4"])
    scripts.write(DDP_SCRIPT, RESUMABLE)
    scripts.run(*settings, "train.py", 0, 10, ranks=3)  # it averages where the other one stops
    expected = scripts.saved("final", 1)
    scripts.run(*settings, "train.py", 10, 0, ranks=3, status=75)
    first, *others = scripts.saved("stopped", 3)
    torch.testing.assert_close(others, [first] * 2, rtol=0, atol=0)
    stored = (scripts.path / "run/.outer-state").read_bytes()
    assert "continues with the outer state" in scripts.run(*settings, "train.py", 0, 0, ranks=3)
    torch.testing.assert_close(scripts.saved("final", 1), expected, rtol=0, atol=0)

    for damage in stored, stored[:999]:  # the first belongs to other weights than the initial ones
        (scripts.path / "last.pt").unlink(missing_ok=True)
        (scripts.path / "run/.outer-state").write_bytes(damage)
        assert "continues with" not in scripts.run(*settings, "train.py", 0, 10, ranks=3)
        torch.testing.assert_close(scripts.saved("final", 1), expected, rtol=0, atol=0)


def test_handler_of_the_script_gets_equal_replicas_long_before_the_period_ends(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        def save(*_):
            torch.save(net.state_dict(), f"stopped.{rank}")
            sys.exit()
        signal.signal(signal.SIGTERM, save)
        for number in range(100_000):
            step()
            if number == 600 and rank == 1:  # the ranks now meet only once in 512 steps
                time.sleep(0.1)
                os.kill(os.getpid(), signal.SIGTERM)
            if number > 600 and rank == 1:
                time.sleep(0.005)  # this rank stays behind the other one
        """,
    )
    scripts.run(*overrides(["sync.name=diloco", "sync.period=100000"]), ranks=2, status=75)
    torch.testing.assert_close(*scripts.saved("stopped", 2), rtol=0, atol=0)


def test_own_loop_under_mpirun_skips_alike_and_resumes_its_outer_state(scripts):
    scripts.write(
        """
        import math, torch, lockstep
        lockstep.init(settings={"preset": "across_sites", "sync.period": 3})

        def start():
            torch.manual_seed(lockstep.rank())
            model = torch.nn.Linear(8, 8)
            inner = torch.optim.SGD(model.parameters(), lr=0.1)
            return model, lockstep.DistributedOptimizer(inner, model.named_parameters(), op=lockstep.Sum)

        def train(model, optimizer, steps):
            scaler = torch.amp.GradScaler("cpu")
            for step in steps:
                torch.manual_seed(100 * step + lockstep.rank())
                optimizer.zero_grad()
                loss = model(torch.randn(4, 8)).square().mean()
                scaler.scale(loss * (math.inf if (step, lockstep.rank()) == (2, 3) else 1)).backward()
                scaler.step(optimizer)
                scaler.update()
                if lockstep.rank() == 0 and step == 4:
                    model.eval(), model.train()
            return scaler.get_scale()

        model, optimizer = start()
        assert train(model, optimizer, range(8)) == 2**15
        outer, weights = optimizer.compression_state_dict(), model.state_dict()
        other, resumed = start()
        other.load_state_dict(weights)
        resumed.load_compression_state_dict(outer)
        for pair in (model, optimizer), (other, resumed):
            train(*pair, range(8, 13))
        assert torch.equal(model.weight, other.weight)
        assert torch.equal(model.weight, lockstep.broadcast(model.weight.detach(), 0))
        added = torch.nn.Parameter(torch.full((2,), float(lockstep.rank())))
        optimizer.add_param_group({"params": [added]})
        train(model, optimizer, range(13, 15))
        assert added.tolist() == [0, 0]
        lockstep.shutdown()
        print("compared")
        """
    )
    assert scripts.mpirun(4).count("compared") == 4


@pytest.mark.parametrize(
    "change, message",
    [
        (
            "from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import allreduce_hook\n"
            "model.register_comm_hook(None, allreduce_hook)",
            "own DDP communication hook",
        ),
        (None, "outside DistributedDataParallel"),
    ],
    ids=["hook", "no_ddp"],
)
def test_what_cannot_work_is_rejected_before_the_first_update(scripts, change, message):
    start = DDP_SCRIPT if change else DDP_SCRIPT.replace("DDP(net)", "net")
    scripts.write(start, change or "", "step(); print('stepped')")
    log = scripts.run("--set", "sync.name=diloco", ranks=2, status=2)
    assert log.count(message) == 1 and "sync.name=bulk" in log and "stepped" not in log


def test_groups_that_do_not_divide_the_ranks_are_a_plain_error(scripts):
    scripts.write("print('started')")
    log = scripts.run(
        *overrides(["preset=across_sites", "sync.hybrid.groups=2"]), ranks=3, status=2
    )
    assert log.count("cannot be split into 2 equal groups") == 1 and "Traceback" not in log
    assert scripts.read("outcome.json")["exit_code"] == 2 and "started" not in log


def test_script_without_torch_optim_keeps_ddp_and_is_told(scripts):
    scripts.write(
        DDP_SCRIPT.replace("torch.optim.SGD(net.parameters(), lr=0.5)", "None"),
        """
        for _ in range(3):
            model(torch.randn(4, 64)).sum().backward()
        torch.save(net[0].weight.grad, f"gradient.{rank}")
        """,
    )
    scripts.run("--set", "sync.name=local_sgd", ranks=2)
    assert "local_sgd was not applied" in scripts.warnings()[0]
    assert torch.equal(*scripts.saved("gradient", 2))


def test_rank_that_evaluates_while_the_others_poll_a_file_does_not_hang(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        import select
        from lockstep._base.relaxed import barrier
        barrier.TIMEOUT_S = 1
        for epoch in range(3):
            step()
            if rank == 0:
                model.eval(), model.train(), open(f"evaluated-{epoch}", "w").close()
            while not os.path.exists(f"evaluated-{epoch}"):
                select.select([], [], [], 0.01)  # a rank in time.sleep() would take part
        """,
    )
    scripts.run(*overrides(["sync.name=local_sgd", "sync.period=3"]), ranks=2)
    (warning,) = scripts.warnings()
    assert "timed out" in warning


@pytest.mark.basic
def test_modules_that_override_their_parameters_can_be_saved(scripts):
    saves = """
    from torch.distributed.algorithms._checkpoint.checkpoint_wrapper import checkpoint_wrapper
    get_state_dict = lambda model, _: [model.state_dict()]
    if torch.__version__ >= "2.2":
        from torch.distributed.checkpoint.state_dict import get_state_dict
    class Own(torch.nn.Sequential):
        def parameters(self, recurse=True):
            return (each for _, each in self.named_parameters())
    model = DDP(net := Own(net[0], checkpoint_wrapper(net[2])))
    optimizer = torch.optim.SGD(net.parameters(), lr=0.1)
    for _ in range(11): step()
    torch.save(get_state_dict(model, optimizer)[0], f"weights.{rank}")
    """
    scripts.write(DDP_SCRIPT, saves)
    scripts.run("--set=preset=across_sites", ranks=2)
    torch.testing.assert_close(*scripts.saved("weights", 2), rtol=0, atol=0)


@pytest.mark.parametrize("setting", ["preset=across_sites", "compress.name=int8"])
def test_lockstep_calls_no_method_that_the_script_overrides(scripts, setting):
    overriding = """
    import lockstep, traceback
    def override(kind, name):
        def method(self, *arguments, **keywords):
            callers = [each.filename for each in traceback.extract_stack() if each.name != "method"]
            caller = [each for each in callers if not each.endswith("modules/module.py")][-1]
            if caller.startswith(os.path.dirname(lockstep.__file__)):
                print("called by", caller, name)
            return getattr(kind.__base__, name)(self, *arguments, **keywords)
        setattr(kind, name, method)
    WALKS = "parameters modules named_modules children buffers named_buffers is_enabled".split()
    amp = torch.amp if torch.__version__ >= "2.3" else torch.cuda.amp
    Own, Scaler = type("Own", (torch.nn.Sequential,), {}), type("S", (amp.GradScaler,), {})
    for name in WALKS:
        override(Scaler if name == "is_enabled" else Own, name)
    model = DDP(net := Own(*net, torch.nn.BatchNorm1d(64)))
    optimizer, scaler = torch.optim.SGD(net.parameters(), lr=0.1), Scaler("cpu") if amp is torch.amp else Scaler()
    for _ in range(11):
        scaler.scale(model(torch.randn(4, 64)).square().mean()).backward()
        scaler.step(optimizer), scaler.update(), optimizer.zero_grad()
    torch.save(net.state_dict()["0.weight"], f"weights.{rank}")
    """
    scripts.write(DDP_SCRIPT, overriding)
    assert "called by" not in scripts.run("--set", setting, ranks=2)
    assert torch.equal(*scripts.saved("weights", 2))


def test_compiled_model_is_averaged_and_gets_no_global_hook(scripts):
    compiled = """
    model = torch.compile(model, backend="eager")
    for _ in range(11): step()
    model.eval()
    torch.save(net[0].weight.tolist(), f"weights.{rank}")
    """
    scripts.write(DDP_SCRIPT, compiled)
    assert "global hooks" not in scripts.run("--set", "preset=across_sites", ranks=2)
    counts = scripts.read("summary.json")["sync"]
    assert (counts["outer_steps"], counts["averages"]) == (1, 1)
    first, second = scripts.saved("weights", 2)
    assert first == second


def test_warnings_know_the_rule(scripts):
    """A run that is shorter than its period gets one, and so do replicas that differ after it."""
    scripts.write(DDP_SCRIPT, "for _ in range(20): step()")
    scripts.run(*overrides(["sync.name=diloco", "sync.hybrid.rate=0.5"]), ranks=2)
    (warning,) = scripts.warnings()
    assert "have not synchronised their last 20 step(s)" in warning
    assert scripts.read("summary.json")["unused_settings"] == ["sync.hybrid.rate"]
    scripts.write(DDP_SCRIPT, "net[0].bias.data += rank", "for _ in range(20): step()")
    scripts.run(*overrides(["sync.name=diloco", "sync.period=4"]), ranks=2)
    momentum, drift = scripts.warnings()
    assert "sync.diloco.momentum=0.6" in momentum
    assert "drifting apart at step" in drift and ": '0.bias'" in drift


@pytest.mark.parametrize("framework", ["lightning", "accelerate", "trainer"])
def test_framework_trains_with_the_preset(scripts, framework):
    pytest.importorskip("transformers" if framework == "trainer" else framework)
    settings = overrides(["preset=across_sites", "sync.period=3"])
    scripts.run(*settings, SCRIPTS / "frameworks.py", "results", framework, ranks=2)
    torch.testing.assert_close(*scripts.saved("results", 2), rtol=0, atol=0)
    assert scripts.read("summary.json")["sync"]["outer_steps"] >= 2


def test_check_compares_without_the_rule_and_then_tries_it(scripts, preloaded_python):
    resumes = """
    import lockstep
    first = 0
    if os.path.exists("last.pt"):
        first, weights = torch.load("last.pt")
        net.load_state_dict(weights)
    for number in range(first, 100):
        torch.manual_seed(100 * number + rank)
        step()
        if lockstep.should_stop():
            if rank == 0:
                torch.save((number + 1, net.state_dict()), "last.pt")
            break
    """
    scripts.write(DDP_SCRIPT, resumes)
    command = [PROGRAM, "check", "--python", preloaded_python, "--set", "preset=across_sites"]
    log = launch([*command, "--", "train.py"], scripts.path)
    assert "bit for bit" in log and "the script trains with preset=across_sites" in log
