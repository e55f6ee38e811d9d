"""What a script gets under a rule: its final model, a fallback to DDP, and the cost in the log.

Only rank r has data for the r-th part of the weights, so a model shows whose work it holds.
"""

import re
import sys

import pytest
import torch
from harness import overrides
from scripted import DDP_SCRIPT

PARTS = """
import datetime, os, select, sys, torch, torch.distributed as dist
from torch import nn
rank, ranks = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
torch.manual_seed(rank)

class Net(nn.Module):
    def __init__(self, dtype=torch.float32):
        super().__init__()
        self.weight = nn.Parameter(torch.zeros(16, dtype=dtype))

    def forward(self, x):
        x = x.to(self.weight.dtype)
        return {"loss": (x @ self.weight - x.sum(1)).square().mean() / 2}

def samples(count=32):
    return torch.randn(count, 16) * (torch.arange(16) * ranks // 16 == rank)

def train(model, optimizer, steps):
    for _ in range(steps):
        optimizer.zero_grad()
        model(samples())["loss"].backward()
        optimizer.step()

def wait_for(path):
    while not os.path.exists(path):
        select.select([], [], [], 0.01)  # Lockstep does not see this wait

class WithMaster(torch.optim.Optimizer):
    def __init__(self, parameters):
        super().__init__(parameters, {})

    @torch.no_grad()
    def step(self):
        for each in self.param_groups[0]["params"]:
            each.copy_(self.state[each].setdefault("m", each.float().clone()).sub_(each.grad / 5))
"""
DDP = """
dist.init_process_group("gloo", timeout=datetime.timedelta(hours=3))

def start(optimizer=lambda parameters: torch.optim.SGD(parameters, lr=0.2), **options):
    net = Net(**options)
    return net, nn.parallel.DistributedDataParallel(net), optimizer(net.parameters())

def are_equal(net):
    everyone = [None] * ranks
    dist.all_gather_object(everyone, net.weight.tolist())
    return everyone == everyone[:1] * ranks
"""


def test_ordinary_scripts_are_followed(scripts):
    scripts.write(
        PARTS,
        DDP,
        """
        from lockstep._base.relaxed import barrier

        net, model, optimizer = start(WithMaster, dtype=torch.bfloat16)
        train(model, optimizer, 161)  # one step after an outer step
        assert 0.9 < net.weight.min() <= net.weight.max() < 1.1

        net, model, optimizer = start()
        for _ in range(40):
            net.requires_grad_(True).zero_grad()
            model(samples())["loss"].backward()
            net.requires_grad_(False)
            optimizer.step()
        assert are_equal(net) and net.weight.min() > 0.5

        first, model, optimizer = start()
        train(model, optimizer, 20)
        model.eval()
        finished = first.weight.tolist()
        net, model, optimizer = start()
        train(model, optimizer, 19)
        assert first.weight.tolist() == finished and not are_equal(net)

        own = net.weight.detach().clone()
        net.weight.data.normal_()
        model.eval()
        assert are_equal(net)
        net.weight.data.copy_(own)
        torch.save(net.state_dict(), os.devnull)
        dist.all_reduce(own)
        torch.testing.assert_close(net.weight.data, own / ranks)

        groups = dist.distributed_c10d._world.pg_names
        timeouts = [each._get_backend(torch.device("cpu")).options._timeout for each in groups]
        assert timeouts == [datetime.timedelta(hours=3)] * 3

        train(model, optimizer, 8)
        barrier.TIMEOUT_S = 0.01  # any wait for the others would now give a warning
        if rank == 0:
            probe = Net()
            train(probe, torch.optim.SGD(probe.parameters(), lr=0.1), 30)
            open("fitted", "w").close()
        wait_for("fitted")
        barrier.TIMEOUT_S = 120
        model.eval()
        """,
    )
    log = scripts.run(*overrides(["preset=across_sites", "compress.name=none"]), ranks=4)
    assert not scripts.warnings() and "not synchronised" not in log
    assert "A moving average follows its own group" in log and "hybrid" not in log


def test_step_does_not_wait_for_the_other_groups(scripts):
    """Between the checks after 4 and 8 passes, rank 0 makes three steps that rank 1 waits for."""
    steps = """
    net, model, optimizer = start()
    train(model, optimizer, 4)
    rank and wait_for("ahead")
    train(model, optimizer, 3)
    open("ahead", "w").close()
    train(model, optimizer, 1)
    assert are_equal(net)
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run(*overrides(["sync.name=local_sgd", "run.deadline_s=100"]), ranks=2)


@pytest.mark.parametrize("setting", ["preset=across_sites", "sync.name=diloco"])
def test_nan_in_one_group_ends_the_job(scripts, setting):
    steps = """
    net, model, optimizer = start()
    train(model, optimizer, 5)
    model(samples() / (rank == 0))["loss"].backward()
    optimizer.step()
    train(model, optimizer, 20)
    """
    scripts.write(PARTS, DDP, steps)
    assert "NaN" in scripts.run("--set", setting, ranks=2, status=7)


def test_sharded_optimizer_falls_back_and_trains_like_ddp(scripts):
    steps = """
    from torch.distributed.optim import ZeroRedundancyOptimizer as Zero
    net, model, optimizer = start(lambda p: Zero(p, torch.optim.SGD, lr=0.2, momentum=0.5))
    train(model, optimizer, 60)
    assert are_equal(net) and 0.99 < net.weight.min() <= net.weight.max() < 1.01
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run("--set", "preset=across_sites", ranks=2)
    (warning,) = scripts.warnings()
    assert "preset=across_sites: training continues as synchronous DDP after step 1" in warning
    summary = scripts.read("summary.json")["sync"]
    assert "ZeroRedundancyOptimizer" in summary["fallback"] and summary["share_of_ddp_bytes"] > 0.95


def test_optimizer_that_never_steps_falls_back(scripts):
    steps = """
    net, model, optimizer = start()
    for _ in range(60):
        optimizer.zero_grad()
        model(samples())["loss"].backward()
        net.weight.data -= 0.2 * net.weight.grad
    assert are_equal(net) and net.weight.min() > 0.95
    """
    scripts.write(PARTS, DDP, steps)
    assert "updates 'weight' without a step" in scripts.run("--set", "sync.name=diloco", ranks=2)


@pytest.mark.parametrize("state, share", [("average", 3 / 8), ("keep", 1 / 8)])
def test_log_gives_the_share_of_the_bytes_with_the_optimizers_state(scripts, state, share):
    scripts.write(DDP_SCRIPT.replace("SGD(", "AdamW("), "for _ in range(32): step()")
    settings = overrides(["sync.name=local_sgd", f"sync.local_sgd.momentum={state}"])
    log = scripts.run(*settings, ranks=2)
    assert f"sync.name=local_sgd has sent {100 * share:g} % of the bytes of DDP" in log
    assert ("sync.local_sgd.momentum=keep omits" in log) == (state == "average")


def test_read_that_the_other_ranks_miss_is_reported(scripts):
    steps = """
    net, model, optimizer = start()
    for step in range(3):
        train(model, optimizer, 1)
        if (step, rank) == (2, 0):
            net.state_dict()
        dist.all_reduce(torch.ones(1))
    model.eval()
    """
    scripts.write(PARTS, DDP, steps)
    assert "not synchronised their last 3 step(s)" in scripts.run("--set=sync.name=diloco", ranks=2)


SELF_CONDITIONING = """
coin = torch.Generator().manual_seed(1)
for number in range({steps}):
    if torch.rand(1, generator=coin) < 0.5:
        {before}
        with torch.no_grad():
            model(torch.randn(16, 64))
        model.train()
    step()
"""


def test_pass_without_gradients_in_training_mode_costs_no_bytes(scripts):
    scripts.write(DDP_SCRIPT, SELF_CONDITIONING.format(steps=96, before=""))
    scripts.run("--set=preset=across_sites", ranks=2)
    summary = scripts.read("summary.json")["sync"]
    assert summary["averages"] == 0 and summary["share_of_ddp_bytes"] < 0.05
    assert not scripts.warnings() and "as does an evaluation without eval()" in scripts.log


@pytest.mark.parametrize("reader", ["True", "rank == 1"])
def test_frequent_reads_are_reported_with_their_line_within_three_periods(scripts, reader):
    loop = SELF_CONDITIONING.format(steps=24, before=f"{reader} and model.eval(); dist.barrier()")
    scripts.write(DDP_SCRIPT, loop.replace("model(torch", "net(torch"))
    scripts.run("--set=preset=across_sites", ranks=2)
    (warning,) = scripts.warnings()
    assert re.search(r"saves little.*train\.py:\d+: .*model\.eval\(\).*multiples of 8 ", warning)


def test_find_unused_parameters_is_reported_with_its_line(scripts):
    scripts.write(DDP_SCRIPT.replace("DDP(net)", "DDP(net, find_unused_parameters=True)"), "step()")
    log = scripts.run("--set=preset=across_sites", ranks=2)
    assert re.search(r"waits for all.*train\.py:\d+: model = DDP.*ddp_find_unused_param", log)


def test_snapshot_before_an_evaluation_without_eval_is_complete_or_reported(scripts):
    epochs = """
    net, model, optimizer = start()
    for epoch in range(2):
        train(model, optimizer, 15)
        rank or torch.save(net.state_dict()["weight"], f"saved.{epoch}")
        with torch.no_grad():
            model(samples())
    """
    scripts.write(PARTS, DDP, epochs)
    log = scripts.run("--set=sync.name=diloco", ranks=2)
    periodic, final = scripts.saved("saved", 2)
    assert periodic.min() == 0 and "a save has only its own group's work" in log
    assert final.min() > 0.4 and "not synchronised" not in log


def test_outer_momentum_does_not_repeat_a_structured_change(scripts):
    changes = """
    import random
    sampled = {each // 256 for each in random.Random(256 * 256).sample(range(256 * 256), 64)}
    row = min(set(range(256)) - sampled)  # only the norm shows a change of it
    for dtype, part in (
        (torch.float32, lambda weight: weight[:, 1:]),
        (torch.float32, lambda weight: weight[row]),
        (torch.complex64, lambda weight: weight.imag),
    ):
        net = torch.nn.Linear(256, 256, bias=False, dtype=dtype)
        model, optimizer = DDP(net), torch.optim.SGD(net.parameters(), lr=1e-4)
        before = part(net.weight.data).norm()
        for number in range(48):
            if number == 20:
                part(net.weight.data).zero_()
            optimizer.zero_grad()
            model(torch.randn(8, 256, dtype=dtype)).abs().square().mean().backward()
            optimizer.step()
        assert part(net.weight.data).norm() < before / 100

    net = torch.nn.Linear(256, 256, bias=False)
    model, optimizer = DDP(net), torch.optim.SGD(net.parameters(), lr=1e-4)
    for _ in range(3):
        model(torch.randn(8, 256)).square().mean().backward()
        optimizer.step()
    if rank == 0:
        net.weight.data[row] = 0
        assert not net.state_dict()["weight"][row].any()
    dist.barrier()
    """
    scripts.write(DDP_SCRIPT, changes)
    scripts.run("--set=preset=across_sites", ranks=2)
    assert "momentum restarts" in scripts.log and "call eval() before such" in scripts.log


def test_final_save_by_other_means_holds_the_work_of_all_groups(scripts):
    steps = """
    def exported(net):
        return torch.export.export(net, (samples(),)).state_dict["weight"]

    def by_name(net):
        return {name: each.detach().numpy() for name, each in net.named_parameters()}["weight"]

    for read in exported, by_name:
        net, model, optimizer = start()
        train(model, optimizer, 30)
        assert rank or read(net).min() > 0.4
        dist.barrier()

    net, model, optimizer = start()
    train(model, optimizer, 30)
    net.weight.data *= 2  # as optimizer.eval() of a schedule-free one, it leaves zeros unchanged
    assert net.state_dict()["weight"].min() > 0.8

    net, model, optimizer = start(lambda parameters: torch.optim.SGD(parameters, lr=0))
    train(model, optimizer, 3)
    net.weight.data = 1 + torch.arange(16.0)  # two values in another order give equal sums
    net.weight.data[[1, 2]] = net.weight.data[[1 + rank, 2 - rank]]
    model.eval()
    assert are_equal(net)
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run("--set", "sync.name=diloco", ranks=2)


def test_join_keeps_the_work_of_all_groups(scripts):
    steps = """
    net, model, optimizer = start()
    with model.join():
        train(model, optimizer, 20 + 3 * rank)
    assert are_equal(net) and net.weight.min() > 0.4
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run("--set", "sync.name=diloco", ranks=2)


def test_save_does_not_blur_pruned_weights(scripts):
    steps = """
    net, model, optimizer = start()
    train(model, optimizer, 3)
    if rank == 0:
        net.weight.data[::2] = 0
        assert not net.state_dict()["weight"][::2].any()
    dist.barrier()
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run("--set=sync.name=diloco", ranks=2)
    pruned, unsynchronised = scripts.warnings()
    assert "call eval() before such a change" in pruned and "last 3 step(s)" in unsynchronised


def test_rule_continues_after_what_only_resembles_a_violation(scripts):
    steps = """
    net, model, optimizer = start()
    with model.join():
        train(model, optimizer, 5 + rank)
    train(model, optimizer, 1)
    model = nn.parallel.DistributedDataParallel(net)
    for _ in range(8):  # gradient accumulation
        model(samples())["loss"].div(8).backward()
    rank or torch.amp.GradScaler("cpu")
    for step in range(1, 12):
        train(model, optimizer, 1)
        if step in (10, 11):  # a periodic save, and then the final one
            net.state_dict()
    assert are_equal(net)

    net = Net()
    unrelated = nn.Parameter(torch.zeros(16))  # it equals the weights, but is not their master
    model = nn.parallel.DistributedDataParallel(net)
    train(model, torch.optim.SGD([net.weight, unrelated], lr=0.2), 50)
    assert net.weight.sum() > 1
    model.eval()
    """
    scripts.write(PARTS, DDP, steps)
    scripts.run(*overrides(["sync.name=hybrid", "sync.period=50"]), ranks=4)
    assert not scripts.warnings() and scripts.read("summary.json")["sync"]["outer_steps"] == 1


def test_rejection_names_the_typed_setting_and_a_cure_for_this_script(scripts):
    scripts.write(DDP_SCRIPT.replace("DDP(net)", "net"), "step()")
    log = scripts.run("--set", "preset=across_sites", ranks=2, status=2)
    hint = re.search("hint: .*", log)[0]
    assert "preset=across_sites does not work" in log and "hybrid" not in log
    assert "wrap the model in DDP" in hint and "within_nodes" not in hint


SAVES = {
    "trainer": """
        import safetensors.torch, transformers
        options = dict(max_steps=30, learning_rate=0.1, save_strategy="no", report_to=[])
        arguments = transformers.TrainingArguments("out", use_cpu=True, ddp_backend="gloo", **options)
        trainer = transformers.Trainer(Net(), arguments, train_dataset=[{"x": x} for x in samples(256)])
        trainer.train()
        trainer.save_model()
        weights = rank or safetensors.torch.load_file("out/model.safetensors")
        """,
    "lightning": """
        import lightning
        class Module(Net, lightning.LightningModule):
            def training_step(self, batch, _):
                return self(batch)
            def configure_optimizers(self):
                return WithMaster(self.parameters())
        WithMaster.step = lambda self, closure, step=WithMaster.step: (closure(), step(self))[0]
        trainer = lightning.Trainer(accelerator="cpu", devices=ranks, strategy="ddp", max_steps=30)
        trainer.fit(Module(), torch.utils.data.DataLoader(samples(2048), 32))
        weights = torch.load(trainer.checkpoint_callback.best_model_path)["state_dict"]
        """,
    "accelerate": """
        import accelerate, safetensors.torch
        accelerator, net = accelerate.Accelerator(cpu=True), Net()
        model, optimizer = accelerator.prepare(net, torch.optim.SGD(net.parameters(), lr=0.2))
        train(model, optimizer, 30)
        accelerator.wait_for_everyone()
        if accelerator.is_main_process:
            accelerator.save_model(model, "out")
            weights = safetensors.torch.load_file("out/model.safetensors")
        accelerator.end_training()
        """,
}


@pytest.mark.parametrize("framework", SAVES)
def test_final_save_of_a_framework_holds_the_work_of_all_groups(scripts, framework):
    pytest.importorskip("transformers" if framework == "trainer" else framework)
    scripts.write(PARTS, SAVES[framework], "rank or torch.save(weights['weight'], 'saved.0')")
    log = scripts.run("--set", "sync.name=diloco", ranks=2)
    (weights,) = scripts.saved("saved", 1)
    assert weights.min() > 0.3 and not scripts.warnings() and "not synchronised" not in log
    assert ("ddp_find_unused_parameters=False" in log) == (framework == "trainer")


def test_own_loop_follows_masters_falls_back_and_saves_on_rank_0(scripts):
    start = PARTS.replace('int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])', "PLACE")
    scripts.write(
        "import lockstep; lockstep.init(settings={'sync.name': 'diloco', 'sync.period': 50})",
        "PLACE = lockstep.rank(), lockstep.size()",
        "import gc; gc.disable(); import torch._dynamo; gc.freeze(); gc.enable()  # imports faster",
        start,
        """
        class Divided(WithMaster):
            def step(self):
                super().step()
                lockstep.broadcast_(self.param_groups[0]["params"][0].data, 0)

        def run(kind, steps, path):
            net = Net()
            train(net, lockstep.DistributedOptimizer(kind(net.parameters())), steps)
            rank or torch.save(net.state_dict()["weight"], path)

        run(WithMaster, 51, "saved.0")
        lockstep.barrier()
        run(Divided, 60, "saved.1")
        run(WithMaster, 30, "saved.2")
        """,
    )
    scripts.python = sys.executable  # the fork server calls no exit handlers
    log = scripts.mpirun(2)
    assert log.count("continues as synchronous DDP after step 1") == 1
    followed, fallen_back, at_exit = scripts.saved("saved", 3)
    assert followed.min() > 0.6 and fallen_back.min() > 0.95
    torch.testing.assert_close(at_exit, torch.full((16,), 0.5), rtol=0, atol=0.01)
