"""What the copies of gathered weights cost on the simulated GPU, and when they are not used."""

import pytest
import torch
from scripted import SCRIPTS
from test_run_deferral import DEEPSPEED, compare_with_torchrun, needs_deepspeed

LOSSLESS = "--set=debug.link=100Gbit,1us", "--set=collectives.lossless=true"
PATHS = f"import sys; sys.path += {[DEEPSPEED] if DEEPSPEED else []}"
WITHOUT_NVRTC = """
from unittest import mock
from lockstep._run.compression import gpu_kernels
if rank: gpu_kernels.load_nvrtc = mock.Mock(side_effect=OSError())
"""
BROADCASTS = """
import torch, torch.distributed as dist
dist.init_process_group("nccl")
rank = dist.get_rank()
torch.cuda.set_device(rank)
weight = torch.nn.Parameter(torch.ones(1, device="cuda"))
optimizer = torch.optim.SGD([weight], lr=0)

def step():
    values = torch.arange(4096.0, device="cuda") * (rank == 0)
    dist.broadcast(values, 0)
    assert values[-1] == 4095
    optimizer.step()
"""


@pytest.mark.parametrize("per_node", [2, 4])
@pytest.mark.parametrize("style", ["fsdp2", pytest.param("zero3", marks=needs_deepspeed)])
def test_steady_gathers_stay_on_the_gpus_and_add_no_wait(scripts, style, per_node):
    # ZeRO-3 itself waits if the GPU is far behind. Here it never is, but each wait still counts.
    order = "import simulated_gpu as gpu; gpu.configure(order=gpu.IMMEDIATE)" * (style == "zero3")
    scripts.write(PATHS, order, (SCRIPTS / "steady_gathers.py").read_text())
    ranks, nodes = 2 * per_node, f"--set=debug.ranks_per_node={per_node}"
    scripts.torchrun("train.py", "plain", style, ranks=ranks)
    for place in "gpu", "pinned":
        scripts.run(*LOSSLESS, nodes, "train.py", place, style, place, ranks=ranks)
        results = zip(scripts.saved("plain", ranks), scripts.saved(place, ranks))
        for (expected, plain), (logits, own) in results:
            print(place, own)
            assert torch.equal(logits, expected) and own["host_waits"] <= plain["host_waits"]
            gathered = 2 * own["weights"]  # in the forward and the backward pass
            limit = gathered / per_node * 1.01 if place == "pinned" else gathered / 200
            for way in "bytes_to_host", "bytes_to_device":
                assert own[way] - plain[way] <= limit
            host_share = own["host_bytes"] * per_node / own["weights"]
            assert 1 < host_share <= 1.2 if place == "pinned" else host_share < 0.2


def test_the_kernels_write_the_code_of_the_cpu(scripts):
    scripts.write(
        """
        import torch
        from lockstep._run.calls import gpu_copies
        from lockstep._run.calls.copies import Copies, Layout, Part

        def last_message(copies, versions, device):
            for step, values in enumerate(versions):
                own = values.to(device).view(torch.uint8)
                [capacity] = copies.capacities([len(own)])
                header, code = own.new_zeros(32), own.new_zeros(capacity + 1024)[:capacity]
                copies.send(Part(own, header, code), Layout.of(values.dtype), step, step)
                copies.end_round(0, 1 << 30, 1 << 30)
            return header.cpu(), code[: header.cpu().view(torch.int64)[1]].cpu()

        torch.manual_seed(0)
        for dtype in torch.bfloat16, torch.float16, torch.float32:
            old = 0.02 * torch.randn(4 * 16384 + 384)
            new = old + 1e-4 * torch.randn_like(old)
            new[:16384], new[20000:22000] = old[:16384], old[20000:22000]
            old[30000:31000:2] = new[30000:31000:2] = 0
            old, new = old.to(dtype), new.to(dtype)
            new[32768:49152].view(torch.uint8).random_()
            versions, gpu = [old, old, old, new], torch.device("cuda:0")
            expected = last_message(Copies(0, 1 << 30), versions, "cpu")
            result = last_message(gpu_copies.looped(gpu, 1 << 30), versions, gpu)
            assert all(map(torch.equal, result, expected)), dtype
            assert new.nbytes / 4 < len(expected[1]) < 0.7 * new.nbytes
        """
    )
    scripts.run()


@pytest.mark.parametrize(
    "obstacle, reason",
    [
        (
            WITHOUT_NVRTC,
            "the GPU's kernels do not work",
        ),
        ("if rank: torch.cuda.max_memory_allocated = lambda _: 1 << 40", "MiB of GPU memory"),
        ("(dist.recv if rank else dist.send)(weight.data, 1 - rank)", "point-to-point messages"),
    ],
    ids=["kernels", "memory", "messages"],
)
def test_an_obstacle_on_one_rank_leaves_all_gathers_to_nccl(scripts, obstacle, reason):
    scripts.write(BROADCASTS, obstacle, "for _ in range(8): step()")
    scripts.run(*LOSSLESS, ranks=2)
    assert reason in scripts.warnings()[0] and "sends only the changes" not in scripts.log


def test_a_damaged_copy_ends_the_job_before_the_script_reads_it(scripts):
    damage = """
    import ctypes, gc, sys
    from lockstep._run.calls.delivery import Delivery
    sys.modules["lockstep._run.calls.budget"].Budget.gpu_bytes = lambda *_: 0
    for _ in range(10): step()
    [delivery] = (each for each in gc.get_objects() if type(each) is Delivery)
    [(size, _, address)] = delivery.copies.usage().slots
    ctypes.c_uint8.from_address(address + size - 1).value ^= rank
    step()
    """
    scripts.write(BROADCASTS, damage)
    log = scripts.run(*LOSSLESS, ranks=2, status=5)
    assert "a copy of gathered weights is damaged" in log and "AssertionError" not in log


@needs_deepspeed
def test_deferred_sums_give_the_gradients_of_torchrun(scripts):
    deferred = "import simulated_gpu as gpu; gpu.configure(order=gpu.DEFERRED)"
    cases = ["2+overlap+unused", "3+overlap+unused", "3+read"]
    compare_with_torchrun(scripts, "cuda", cases, ranks=4, per_node=2, prelude=deferred)
