"""Compression of the gradients of unchanged DDP and HSDP scripts."""

import re

import pytest
import torch
from scripted import DDP_SCRIPT, SCRIPTS

TRAIN = """
losses = [step() for _ in range(30)]
weights = [(each.full_tensor() if hasattr(each, "full_tensor") else each).detach() for each in net.parameters()]
torch.save((losses, weights), f"{sys.argv[1]}.{rank}")
"""
DOUBLE = "torch.manual_seed(0); torch.set_default_dtype(torch.float64)"
AS_ON_GPUS = (
    "import lockstep._run.compression.device_exchange as exchange; exchange.DEVICE_TYPES.add('cpu')"
)
HSDP = """
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import fully_shard
torch.manual_seed(0)
model = net = torch.nn.Sequential(torch.nn.Linear(64, 96), torch.nn.Tanh(), torch.nn.Linear(96, 64))
mesh = init_device_mesh("cpu", (2, 2), mesh_dim_names=("replicas", "shards"))
for layer in net[0], net:
    fully_shard(layer, mesh=mesh)
optimizer = torch.optim.SGD(net.parameters(), lr=0.5)
torch.manual_seed(rank)
"""


def train(scripts, name, *settings, ranks):
    scripts.run(
        *[word for each in settings for word in ("--set", each)], "train.py", name, ranks=ranks
    )
    (losses, weights), *others = scripts.saved(name, ranks)
    torch.testing.assert_close(
        [each[1] for each in others], [weights] * len(others), rtol=0, atol=0
    )
    return losses, weights


def percent_sent(scripts):
    return float(re.search(r"sends ([\d.]+) % of the bytes", scripts.log)[1])


@pytest.mark.parametrize(
    "model, ranks",
    [
        pytest.param("", 3, marks=pytest.mark.basic),
        (
            "model = DDP(net, bucket_cap_mb=0.001, gradient_as_bucket_view=True, "
            "find_unused_parameters=True)",
            2,
        ),
        pytest.param(
            HSDP,
            4,
            marks=pytest.mark.skipif(torch.__version__ < "2.9", reason="needs PyTorch 2.9"),
        ),
    ],
    ids=["ddp", "buckets", "hsdp"],
)
def test_compressors_save_bytes_and_keep_the_replicas_equal(scripts, model, ranks):
    scripts.write(DDP_SCRIPT.replace("DDP(net)", "None") if model else DDP_SCRIPT, model, TRAIN)
    exact_losses, exact = train(scripts, "exact", ranks=ranks)
    assert "of the bytes" not in scripts.log

    # Top-k with all elements loses nothing, so this checks the scale and the place of every
    # gradient.
    _, dense = train(scripts, "dense", "compress.name=topk", "compress.topk.density=1", ranks=ranks)
    torch.testing.assert_close(dense, exact, rtol=1e-4, atol=1e-5)
    assert "so it saves nothing" in scripts.warnings()[0]

    losses, weights = train(
        scripts, "low", "compress.name=powersgd", "compress.powersgd.rank=4", ranks=ranks
    )
    assert percent_sent(scripts) < 20 and scripts.warnings()
    assert all("powersgd loses small gradients" in each for each in scripts.warnings())
    assert not torch.allclose(weights[0], exact[0], atol=1e-4)
    assert losses[-1] - exact_losses[-1] < (exact_losses[0] - exact_losses[-1]) / 3


@pytest.mark.parametrize(
    "layout, ranks", [pytest.param("one node", 3, marks=pytest.mark.basic), ("two nodes", 4)]
)
def test_compressors_for_gpus_agree_with_those_of_the_library(scripts, layout, ranks):
    settings = "--set", "compress.name=int8", "--set", "compress.rules=['h?a*=none']"
    assert (
        scripts.run(*settings, SCRIPTS / "device_compression.py", layout, ranks=ranks).count(
            "compared"
        )
        == ranks
    )


RESUMES = """
if os.path.exists(saved := f"{sys.argv[1]}.{rank}"):
    for each, weights in zip(net.parameters(), torch.load(saved)[1]):
        each.data.copy_(weights)
"""


@pytest.mark.parametrize(
    "model, ranks",
    [
        (RESUMES, 3),
        ("model = DDP(net, gradient_as_bucket_view=True, static_graph=True)", 2),
        (HSDP, 4),
    ],
    ids=["resumed", "static", "hsdp"],
)
def test_script_trains_alike_with_the_compressors_for_gpus(scripts, model, ranks):
    settings = "compress.name=int8", "compress.exact_steps=2"
    results = []
    for name, patch in ("library", ""), ("device", AS_ON_GPUS):
        start = DDP_SCRIPT if model == RESUMES else DDP_SCRIPT.replace("DDP(net)", "None")
        scripts.write(patch, start, model, TRAIN.replace("30", "9"))
        for _ in range(2 if model == RESUMES else 1):
            _, weights = train(scripts, name, *settings, ranks=ranks)
        results.append((weights, percent_sent(scripts)))
    # The exact sums have different orders. A few values therefore round to the next level of
    # int8, which moves a weight by up to 1e-4.
    library, device = (torch.nn.utils.parameters_to_vector(weights) for weights, _ in results)
    difference = (device - library).abs()
    assert difference.quantile(0.9) < 1e-6 and difference.max() < 1e-4
    assert results[1][1] == pytest.approx(results[0][1], abs=2)


def test_infinite_gradient_reaches_all_ranks_and_training_recovers(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        for _ in range(4): step()
        (model(torch.ones(1, 64)).sum() * (float("inf") if rank else 1)).backward()
        assert not net[0].weight.grad.isfinite().any()
        assert all(step() < 2 for _ in range(3))
        """,
    )
    scripts.run("--set", "compress.name=int8", ranks=2)


DISCARDS = """
scaler = torch.amp.GradScaler("cpu", init_scale=2.0**16)
norms = []
for number in range(34):
    optimizer.zero_grad()
    inputs = torch.randn(32, 64)
    loss = (model(inputs) - inputs).square().mean()
    spike = 1e9 if number == 12 else float("inf") if 20 <= number < 28 else 1
    scaler.scale(loss * (spike if rank == 1 else 1)).backward()
    scaler.unscale_(optimizer)
    norms.append(float(torch.nn.utils.clip_grad_norm_(net.parameters(), 1)))
    if number != 12:
        scaler.step(optimizer)
    scaler.update()
assert scaler.get_scale() == 2.0**8
print("outliers:", [number for number, norm in enumerate(norms) if not norm < 2 * norms[0]])
"""


@pytest.mark.skipif(torch.__version__ < "2.3", reason="needs the GradScaler for CPUs")
@pytest.mark.parametrize(
    "name, patch", [("int4", ""), ("int2", AS_ON_GPUS)], ids=["library", "device"]
)
def test_a_spike_and_eight_overflows_do_not_return(scripts, name, patch):
    scripts.write(patch, DDP_SCRIPT, DISCARDS)
    discarded = f"outliers: {[12, *range(20, 28)]}"
    assert discarded in scripts.run("--set", f"compress.name={name}", ranks=2)
    assert "turned off" not in scripts.log
    if name == "int4":
        settings = "--set", "compress.name=int4", "--set", "compress.int4.feedback=true"
        assert "outliers: [12, 13," in scripts.run(*settings, ranks=2)


@pytest.mark.parametrize(
    "script, warning",
    [
        ("import torch", "int8 is not applied"),
        (
            DDP_SCRIPT.replace("torch.manual_seed(0)", DOUBLE) + "for _ in range(5): step()",
            "without dense fp32",
        ),
        (
            DDP_SCRIPT
            + "from torch.distributed.algorithms.ddp_comm_hooks.debugging_hooks import noop_hook\n"
            "model.register_comm_hook(None, noop_hook)\nfor _ in range(5): step()",
            "the script registers its own DDP hook",
        ),
    ],
    ids=["no_model", "float64", "own_hook"],
)
def test_compressor_that_is_not_applied_says_so(scripts, script, warning):
    scripts.write(script)
    scripts.run("--set", "compress.name=int8", ranks=2)
    assert warning in scripts.warnings()[0]
    assert ("trains alone" in scripts.log) == ("noop_hook" in script)  # the script's hook has run


def test_unused_compressor_is_reported_once_in_the_first_steps(scripts):
    scripts.write(
        DDP_SCRIPT.replace("DDP(net)", "net"),
        "for each in net.parameters(): each.register_post_accumulate_grad_hook(lambda it: "
        "dist.all_reduce(it.grad))",
        "for _ in range(4): step()",
        "print('still training')",
    )
    scripts.run("--set", "compress.name=powersgd", ranks=2)
    assert (
        "powersgd is not applied"
        in (scripts.path / "run/rank-0.log").read_text().partition("still training")[0]
    )
    (warning,) = scripts.warnings()
    assert "other sums take only auto, bf16, fp16, int8, int4 or int2" in warning


@pytest.mark.parametrize("name", ["int8", "int4", "powersgd", "ef_sign", "sign_vote"])
def test_the_log_says_whether_masked_weights_change(scripts, name):
    scripts.write(
        DDP_SCRIPT,
        """
        mask = torch.arange(96 * 64).view(96, 64) % 5 == 0
        net[0].weight.data *= mask
        net[0].weight.register_hook(lambda gradient: gradient * mask)
        for _ in range(14): step()
        print("zeros are kept:", not net[0].weight[~mask].any())
        """,
    )
    scripts.run("--set", f"compress.name={name}", ranks=2)
    keeps = name.startswith("int")
    assert f"zeros are kept: {keeps}" in scripts.log
    assert (f"{name} can add noise to gradients that are zero" in scripts.log) != keeps


@pytest.mark.parametrize(
    "device, calls",
    [
        ("cpu", "send backward send finish"),
        ("cuda", "backward synchronize send send finish synchronize"),
    ],
)
def test_exchange_on_a_gpu_never_overlaps_other_nccl_calls(scripts, device, calls):
    scripts.write(
        f"""
        from unittest.mock import Mock
        import torch
        from lockstep._run.compression import library_exchange
        log = Mock()
        torch.cuda.synchronize = log.synchronize
        average = library_exchange.LibraryExchange(log, 2)
        log.channel.device = torch.device("{device}")
        log.buckets = [Mock(names=["a"]), Mock(names=["b"])]
        gradient = Mock(is_cpu=False)
        average.send({{"a": gradient}}, complete=False)
        log.backward()
        average.send({{"a": gradient, "b": gradient}}, complete=True)
        print("calls:", *(name for name, _, _ in log.method_calls))
        """
    )
    assert f"calls: {calls}\n" in scripts.run()


def test_the_kernels_of_the_cpu_agree_with_their_reference(scripts):
    log = scripts.run(SCRIPTS / "fused_kernels.py", env={"CUDA_VISIBLE_DEVICES": "-1"})
    assert "the kernels agree" in log
