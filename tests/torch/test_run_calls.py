"""The collectives of any caller: the ledger, sums of gradients, and the changes of weights."""

import os
import re

import pytest
import torch
from conftest import require_on_time, with_growing_margin
from scripted import DDP_SCRIPT, SCRIPTS, compare_handles

DRAWS = int(os.environ.get("LOCKSTEP_DRAWS", 0))
LINK = "--set=debug.link=100Gbit,1us"  # each rank is a node
needs_tracing = pytest.mark.skipif(torch.__version__ < "2.2", reason="cannot trace gradients")
needs_backend = pytest.mark.skipif(torch.__version__ < "2.16", reason="needs Lockstep's backend")
OWN = """
import sys, torch, torch.distributed as dist
dist.init_process_group("gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
torch.manual_seed(0)
net = torch.nn.Sequential(torch.nn.Linear(64, 256), torch.nn.Tanh(), torch.nn.Linear(256, 64))
optimizer = torch.optim.AdamW(net.parameters(), lr=0.003)
torch.manual_seed(rank)

def step(prepare=lambda gradient: gradient, extra=0.0):
    x = torch.randn(16, 64)
    loss = (net(x) - x).square().mean()
    optimizer.zero_grad()
    loss.backward()
    flat = torch.cat([*(prepare(each.grad).flatten() for each in net.parameters()), torch.tensor([extra])])
    dist.all_reduce(flat)
    for each, part in zip(net.parameters(), flat[:-1].split([each.numel() for each in net.parameters()])):
        each.grad.copy_(part.view_as(each) / ranks)
    optimizer.step()
    return loss.item(), flat
"""
OWN_LINE = "train.py:16"
SAVE = "torch.save((results, list(net.parameters())), f'{sys.argv[1]}.{rank}')"


def shares(scripts):
    return [float(each) for each in re.findall(r"sends ([\d.]+) % of the bytes", scripts.log)]


def ledger(scripts):
    return {each["kind"]: each for each in scripts.read("summary.json")["bytes_per_step"]}


def draw_sums(scripts, name, count, *settings, ranks=2, **options):
    scripts.run(*settings, SCRIPTS / "drawn_sums.py", name, "0", str(count), ranks=ranks, **options)
    return scripts.saved(name, ranks)


def rounded_others(exact, own):
    pairs = zip(exact, own, strict=True)
    return [a[0] for a, b in pairs if not a[1] and not torch.equal(a[3], b[3])]


@pytest.mark.skipif(torch.__version__ < "2.9", reason="needs Gloo's reduce-scatter")
@pytest.mark.parametrize("ranks", [2, 3])
def test_only_gradients_are_rounded_in_drawn_scripts(scripts, ranks):
    count = DRAWS or 5
    scripts.torchrun(SCRIPTS / "drawn_sums.py", "exact", "0", str(count), ranks=ranks)
    settings = "--cpu-backend=gloo", "--set=compress.name=int4"
    all_own = draw_sums(scripts, "own", count, *settings, ranks=ranks)
    for exact, own in zip(scripts.saved("exact", ranks), all_own):
        assert not rounded_others(exact, own)
        for (label, _, is_plain, truth), (*_, result) in zip(exact, own):
            error = (result - truth).float().norm() / truth.float().norm()
            assert error < 0.35 and (error > 0.02 or not is_plain), label
    for (label, *_, first), (*_, last) in zip(all_own[0], all_own[-1]):
        assert "scatter" in label or "listed" in label or torch.equal(first, last), label
    if ranks == 2:
        control = draw_sums(scripts, "all", 5, *settings, env={"ROUND_EVERYTHING": "1"})[0]
        assert rounded_others(scripts.saved("exact", 1)[0][: len(control)], control)


@pytest.mark.basic
@needs_tracing
def test_own_all_reduce_keeps_a_metric_and_an_overflow_and_the_replicas(scripts):
    scripts.write(
        OWN,
        """
        results = [step(extra=0.1234567 * (rank + 1)) for _ in range(40)]
        spoil = lambda gradient: gradient.mul_(float("inf") if rank == 1 else 1)
        optimizer.step = lambda: None
        # The check samples only a few values, so a single one has to pass through the format.
        spoil_one = lambda gradient: (spoil(gradient.view(-1)[1234:1235]), gradient)[1]
        for each in spoil, spoil_one:
            assert not step(each)[1].isfinite().all() and step()[1].isfinite().all()
        """,
        SAVE,
    )
    scripts.run("train.py", "exact", ranks=3)
    assert ledger(scripts)["gradients"]["source"] == f"all-reduce in {OWN_LINE}"
    scripts.run("--set=compress.name=int4", "train.py", "own", ranks=3)
    assert 12 < shares(scripts)[-1] < 16 and not scripts.warnings()
    (exact, _), _, _ = scripts.saved("exact", 3)
    (own, weights), *others = scripts.saved("own", 3)
    torch.testing.assert_close([each[1] for each in others], [weights] * 2, rtol=0, atol=0)
    assert own[-1][1][-1] == pytest.approx(6 * 0.1234567, rel=1e-6)
    assert own[-1][0] == pytest.approx(exact[-1][0], rel=0.05)


@pytest.mark.basic
@needs_tracing
def test_untraced_sum_stays_exact_and_names_its_declaration(scripts):
    scripts.write(OWN, "results = [step(lambda each: each.clamp(-1, 1)) for _ in range(30)]", SAVE)
    scripts.run("--set=compress.name=int8", "train.py", "own", ranks=2)
    (warning,) = scripts.warnings()
    assert "int8 is not applied" in warning and not shares(scripts)
    declaration = re.search(r"--set (\S+)", warning)[1]
    assert declaration == f"collectives.gradients={OWN_LINE}"
    scripts.run("--set=compress.name=int8", "--set", declaration, "train.py", "own", ranks=2)
    assert 25 < shares(scripts)[-1] < 28 and not scripts.warnings()
    wrong = "--set=collectives.gradients=train.py:1"
    scripts.run("--set=compress.name=int8", wrong, "train.py", "own", ranks=2)
    assert "collectives.gradients is not applied to train.py:1," in scripts.log


@needs_tracing
def test_a_step_for_each_group_of_parameters_causes_no_warning(scripts):
    scripts.write_engine(
        """
        class DeepSpeedEngine:
            def step(self, optimizer):
                optimizer.step(), optimizer.zero_grad(), [optimizer.step() for _ in range(7)]
        """
    )
    in_engine = OWN.replace("optimizer.step()", "DeepSpeedEngine().step(optimizer)")
    engine = "from deepspeed.runtime.engine import DeepSpeedEngine"
    scripts.write(in_engine, engine, "for _ in range(30): step()")
    scripts.run("--set=compress.name=int8", ranks=2)
    assert 25 < shares(scripts)[-1] < 28 and "not applied" not in scripts.log


@needs_tracing
def test_a_rank_that_takes_another_line_does_not_block_the_others(scripts):
    scripts.write(
        OWN,
        """
        results = [step() for _ in range(24)]
        results.append(step() if rank else (None, (dist.all_reduce(z := torch.zeros(33089)), z)[1]))
        """,
        SAVE,
    )
    scripts.run("--set=compress.name=int4", "train.py", "own", ranks=2)
    first, second = (each[0][-1][1] for each in scripts.saved("own", 2))
    assert first.any() and torch.equal(first, second)


def test_auto_leaves_the_weights_of_torchrun_on_a_fast_link(scripts):
    slow = "lambda each: (__import__('time').sleep(0.01), each)[1]"
    scripts.write(OWN, f"results = [step({slow}) for _ in range(24)]", SAVE)
    scripts.torchrun("train.py", "exact", ranks=2)
    scripts.run("--set=compress.name=auto", "train.py", "own", ranks=2)
    torch.testing.assert_close(
        *(scripts.saved(n, 1)[0][1] for n in ("exact", "own")), rtol=0, atol=0
    )


def run_auto_on_a_slow_link(scripts):
    """The probes and the saving must exceed the machine's own delays. Those show as a latency, or
    as a trial that its further rounds of messages have spoilt."""

    def attempt(factor):
        scripts.run("--set=compress.name=auto", f"--set=debug.link={4 / factor}Mbit,50us", ranks=2)
        latencies = re.findall(r"its latency is ([\d.]+) ms", scripts.log)
        is_delayed = any(float(each) >= factor for each in latencies) or "It returns" in scripts.log
        require_on_time(not is_delayed, scripts.log)

    with_growing_margin(attempt)


@needs_backend
def test_auto_shrinks_gradients_and_weights_without_an_optimizer(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        torch.manual_seed(0)
        net = torch.nn.Linear(256, 256, bias=False).bfloat16()
        own = net.weight.detach().chunk(2)[dist.get_rank()].float()
        for step in range(70):
            net.zero_grad()
            net(torch.randn(8, 256).bfloat16()).square().mean().backward()
            mean = torch.empty_like(own, dtype=torch.bfloat16)
            dist.reduce_scatter_tensor(mean, net.weight.grad, async_op=True).get_future().wait()
            dist.all_gather_into_tensor(net.weight.data, own.sub_(mean, alpha=0.001).bfloat16())
        """
    )
    run_auto_on_a_slow_link(scripts)
    entries = ledger(scripts)
    assert entries["weights"]["sent"] < 0.2 * entries["weights"]["exact"] == 0.2 * 65536
    assert entries["gradients"]["sent"] < 0.52 * entries["gradients"]["exact"] == 0.52 * 65536
    share = sum(each["sent"] for each in entries.values()) / (2 * 65536)
    assert scripts.read("summary.json")["compressed_share"] == pytest.approx(share, rel=0.01)


@needs_backend
def test_auto_predicts_the_gain_of_sums_that_recur_within_a_step(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        net = torch.nn.Linear(256, 128, bias=False)
        optimizer = torch.optim.AdamW(net.parameters(), 1e-4)
        for step in range(90):
            dist.all_reduce(torch.ones(2048))  # an earlier lane, which has nothing to compress
            for _ in range(4):
                net.zero_grad()
                net(torch.randn(256, 256)).square().mean().backward()
                dist.reduce_scatter_tensor(torch.empty(64, 256), net.weight.grad)
            optimizer.step()
        """
    )
    run_auto_on_a_slow_link(scripts)
    assert ledger(scripts)["gradients"]["sent"] < 0.15 * ledger(scripts)["gradients"]["exact"]
    assert scripts.read("summary.json")["compression_levels"][-1][1] in ("int4", "int2")


@needs_backend
def test_ledger_and_remedy_name_the_buffers_until_they_are_not_sent(scripts):
    buffers = "net.register_buffer('table', torch.ones(512, 64)); model = DDP(net)"
    scripts.write(DDP_SCRIPT.replace("model = DDP(net)", buffers), "for _ in range(20): step()")
    link = "--set=debug.link=50Mbit,50us"
    scripts.run(link, ranks=2)
    entries, counted = ledger(scripts), scripts.read("summary.json")["wire_bytes_per_step"]
    assert entries["buffers"]["sent"] == 4 * 512 * 64
    assert sum(each["sent"] for each in entries.values()) == pytest.approx(counted, rel=0.03)
    assert "a step sends DDP's buffers 131 kB" in scripts.log and "lossless=auto" in scripts.log
    scripts.run(link, "--set=collectives.lossless=true", ranks=2)
    assert "buffers" not in scripts.log and 25 < shares(scripts)[-1] < 30


@pytest.mark.parametrize("compressor", ["none", "int8"])
def test_ledger_of_several_nodes_leaves_out_a_model_within_one(scripts, compressor):
    node = "model = DDP(net, process_group=dist.new_subgroups(2)[0])"
    steps = "for _ in range(20): step(); dist.broadcast(torch.ones(4096), 0)"
    scripts.write(DDP_SCRIPT.replace("model = DDP(net)", node), steps)
    scripts.run(LINK, "--set=debug.ranks_per_node=2", f"--set=compress.name={compressor}", ranks=4)
    assert list(ledger(scripts)) == ["weights"]


@pytest.mark.basic
@pytest.mark.parametrize("compressor", ["none", "int8"])
def test_ledger_spreads_a_periodic_call_over_its_steps_and_omits_a_single_one(scripts, compressor):
    steps = """
    for number in range(1, 70):
        step()
        if number % 4 == 0:
            dist.broadcast(torch.ones(4096), 0)
        if number in (15, 68):
            exec(compile("dist.broadcast(torch.ones(9999), 0)", f"once{number}.py", "exec"))
    """
    scripts.write(OWN, steps)
    scripts.run(f"--set=compress.name={compressor}", ranks=2)
    entries = scripts.read("summary.json")["bytes_per_step"]
    assert [each["sent"] for each in entries if each["kind"] == "weights"] == [4096]


def draw_gathers(scripts, count, *settings, ranks, **options):
    arguments = SCRIPTS / "drawn_gathers.py", "0", str(count)
    scripts.run(
        LINK, "--set=collectives.lossless=true", *settings, *arguments, ranks=ranks, **options
    )
    return map(int, re.search(r"with (\d+) slots and (\d+) repairs", scripts.log).groups())


@pytest.mark.skipif(torch.__version__ < "2.6", reason="needs Gloo's single gather")
@pytest.mark.parametrize("ranks, per_node", [(2, 1), (3, 2), (4, 2)])
def test_drawn_gathers_and_broadcasts_keep_their_bits(scripts, ranks, per_node):
    nodes = f"--set=debug.ranks_per_node={per_node}"
    slots, repairs = draw_gathers(scripts, DRAWS or 30, nodes, ranks=ranks)
    assert slots > 5 and repairs == 0
    assert "sends the other tensors whole" in scripts.log


@pytest.mark.skipif(torch.__version__ < "2.6", reason="needs Gloo's single gather")
def test_a_damaged_copy_is_caught_and_repaired(scripts):
    _, repairs = draw_gathers(scripts, 20, ranks=3, env={"DAMAGE": "1"})
    assert repairs > 5 and "has replaced a damaged copy" in scripts.log


@pytest.mark.skipif(torch.__version__ < "2.2", reason="needs bf16 in Gloo")
def test_frozen_tensors_of_one_size_keep_their_own_copies(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        first, second = torch.randn(2, 8192).bfloat16()
        weight = torch.ones(1, requires_grad=True)
        optimizer = torch.optim.SGD([weight], lr=0.001)
        for step in range(40):
            dist.broadcast(first, 0)
            weight.sum().backward()
            dist.broadcast(second, 0)
            optimizer.step()
        """
    )
    scripts.run(LINK, "--set=collectives.lossless=true", ranks=2)
    assert shares(scripts)[-1] < 1


def test_a_view_of_a_parameter_is_gathered_as_in_nanochat(scripts):
    scripts.write(
        """
        import torch, torch.distributed as dist
        dist.init_process_group("gloo")
        weight = torch.zeros(2, 8192, requires_grad=True)
        optimizer = torch.optim.SGD([weight], lr=0.001)
        for step in range(16):
            weight.sum().backward()
            with torch.no_grad():
                own = weight[dist.get_rank() :][:1].add_(1 + dist.get_rank())
                dist.all_gather_into_tensor(weight, own)
            optimizer.zero_grad()
            optimizer.step()
        assert weight[:, -1].tolist() == [16, 32]
        """
    )
    scripts.run(LINK, "--set=collectives.lossless=true", ranks=2)
    assert list(ledger(scripts)) == ["weights"]


def test_lossless_setting_without_nodes_says_that_it_is_not_applied(scripts):
    scripts.write(DDP_SCRIPT, "for _ in range(13): step()", "print('still training')")
    scripts.run("--set=collectives.lossless=true", ranks=2)
    before = (scripts.path / "run/rank-0.log").read_text().partition("still training")[0]
    assert "collectives.lossless is not applied" in before


def test_dashes_after_the_script_are_dropped_once_as_under_torchrun(scripts):
    scripts.write("import sys; print('arguments', sys.argv[1:])")
    assert "arguments ['--depth=2', '--', 'x']" in scripts.run(
        "train.py", "--", "--depth=2", "--", "x"
    )


def test_forked_ranks_are_told_that_they_lack_the_settings(scripts):
    scripts.write(
        """
        import torch.multiprocessing as mp
        if __name__ == "__main__":
            mp.start_processes(print, nprocs=2, start_method="fork")
        """
    )
    scripts.run("--set=compress.name=auto")
    assert "`LOCKSTEP=compress.name=auto python`" in scripts.warnings()[0]


@needs_tracing
def test_a_later_call_or_a_barrier_completes_a_gather(scripts):
    settings = "debug.link=100Mbit,1us", "compress.name=int8", "collectives.lossless=true"
    scripts.run(*(f"--set={each}" for each in settings), SCRIPTS / "last_handle.py", "cpu", ranks=2)
    [weights] = (
        e for e in scripts.read("summary.json")["bytes_per_step"] if e["kind"] == "weights"
    )
    assert weights["sent"] == 0  # so Lockstep has executed the gathers


def test_each_method_of_a_handle_gives_what_gloos_gives(scripts):
    assert len(compare_handles(scripts, "cpu", "")) == 11


def test_handles_of_the_cpu_backend_give_what_gloos_give(scripts):
    script = SCRIPTS / "handles.py", "cpu", ""
    scripts.torchrun(*script, "plain", ranks=2)
    assert "Lockstep's backend" in scripts.run(*script, "own", ranks=2)
    for (plain, *_), (own, *_) in zip(scripts.saved("plain", 2), scripts.saved("own", 2)):
        results = ({use: each[:2] for use, each in seen.items()} for seen in (own, plain))
        torch.testing.assert_close(*results, rtol=0, atol=0)
