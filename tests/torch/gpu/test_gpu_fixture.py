"""The simulated GPU itself: it computes what a CPU does, and exposes the mistakes that a GPU
would."""

import signal
from pathlib import Path

import pytest
from conftest import launch

START = """
import copy, time, torch, simulated_gpu as gpu
from torch import nn
"""


def run(scripts, text, status=0):
    scripts.write(START, text)
    return launch([scripts.python, "train.py"], scripts.path, status=status)


def test_a_model_trains_to_the_weights_that_it_has_on_the_cpu(scripts):
    run(
        scripts,
        """
        layers = nn.Conv2d(3, 4, 3), nn.BatchNorm2d(4), nn.ReLU(), nn.MaxPool2d(2), nn.Flatten(2)
        start = nn.Sequential(*layers, nn.TransformerEncoderLayer(9, 3, 16, 0.0), nn.Flatten(), nn.Linear(36, 5))
        x, y, trained = torch.randn(8, 3, 8, 8), torch.randint(5, (8,)), []
        for device in "cpu", "cuda":
            model = copy.deepcopy(start).to(device)
            optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
            for _ in range(5):
                optimizer.zero_grad()
                nn.functional.cross_entropy(model(x.to(device)), y.to(device)).backward()
                nn.utils.clip_grad_norm_(model.parameters(), 1.0)
                optimizer.step()
            trained.append(model.cpu().state_dict())
        torch.testing.assert_close(*trained)
        assert (trained[1]["7.weight"] - start[7].weight).abs().max() > 0.01
        numbers = torch.arange(6, device="cuda")
        assert numbers[numbers > 2].tolist() == [3, 4, 5] and (numbers % 3).unique().tolist() == [0, 1, 2]
        assert numbers.equal(numbers.clone()) and not numbers.equal(numbers + 1)
        draws = [(torch.manual_seed(seed), torch.rand(4, device="cuda").tolist())[1] for seed in (1, 1, 2)]
        assert draws[0] == draws[1] != draws[2]
        """,
    )


@pytest.mark.parametrize("waits", [True, False])
def test_in_deferred_order_a_missing_wait_reads_old_data(scripts, waits):
    log = run(
        scripts,
        f"""
        gpu.configure(order=gpu.DEFERRED)
        x, side = torch.zeros(3, device="cuda"), torch.cuda.Stream()
        torch.cuda.synchronize()
        with torch.cuda.stream(side):
            x.add_(1)
        if {waits}:
            torch.cuda.current_stream().wait_stream(side)
        print("read", x.sum().item())
        """,
    )
    assert f"read {3.0 if waits else 0.0}" in log


def test_waits_copies_and_contexts_are_counted(scripts):
    run(
        scripts,
        """
        assert torch.cuda.device_count() == 8 and gpu.contexts() == []
        torch.cuda.set_device(3)
        pinned = torch.ones(10).pin_memory()
        before = gpu.counters()
        x = pinned.to("cuda", non_blocking=True) * 2
        assert gpu.counters(before)["host_waits"] == 0
        assert x[0].item() == 2
        counted = gpu.counters(before)
        assert (counted["host_waits"], counted["bytes_to_device"], counted["bytes_to_host"]) == (1, 40, 4), counted
        assert gpu.contexts() == [3]
        event = torch.cuda.current_stream().record_event()
        event.synchronize(), x.add_(1), event.synchronize()
        assert [gpu.counters(before)[name] for name in ("host_waits", "pacing_waits")] == [2, 1]
        """,
    )


def test_a_context_on_a_second_gpu_is_logged(scripts, further_contexts):
    run(scripts, "torch.ones(1, device='cuda:0'), torch.ones(1, device='cuda:3')")
    assert "a further context on GPU 3" in further_contexts.read_text()
    further_contexts.unlink()


def test_a_graph_replays_its_work_and_a_wait_breaks_its_capture(scripts):
    run(
        scripts,
        """
        import pytest
        x, graph = torch.ones(2, device="cuda"), torch.cuda.CUDAGraph()
        with torch.cuda.graph(graph):
            x.mul_(2)
        assert x.tolist() == [1, 1]
        graph.replay(), graph.replay()
        assert x.tolist() == [4, 4]
        with pytest.raises(RuntimeError, match="capture"), torch.cuda.graph(torch.cuda.CUDAGraph()):
            x[0].item()
        """,
    )


def test_a_full_device_raises_the_error_of_pytorchs_allocator(scripts):
    log = run(
        scripts,
        "gpu.configure(memory_mib=64)\ntorch.empty(100 << 20, dtype=torch.uint8, device='cuda')",
        1,
    )
    assert "OutOfMemoryError: CUDA out of memory. Tried to allocate 100.00 MiB" in log


def test_the_host_cannot_read_device_memory(scripts):
    if " ospke" not in Path("/proc/cpuinfo").read_text():
        pytest.skip("the CPU has no protection keys")
    text = (
        "import ctypes, faulthandler\nfaulthandler.disable()\nx = torch.ones(1, device='cuda')\n"
        "ctypes.string_at(x.data_ptr(), 4)"
    )
    run(scripts, text, status=128 + signal.SIGSEGV)


@pytest.mark.parametrize("ranks", [1, 3])
def test_the_collectives_of_nccl_equal_those_of_gloo(scripts, ranks):
    scripts.write(
        START,
        """
        import os, torch.distributed as dist
        torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        dist.init_process_group("cpu:gloo,cuda:nccl")
        rank, ranks = dist.get_rank(), dist.get_world_size()

        def results(device, dtype, size):
            torch.manual_seed(rank)
            x = torch.randint(8, (ranks * size,)).to(device, dtype)
            summed, largest, sent, exchanged = x.clone(), x.clone(), x.clone(), torch.empty_like(x)
            gathered, scattered = x.new_empty(ranks * len(x)), x.new_empty(size)
            dist.all_reduce(summed), dist.all_reduce(largest, dist.ReduceOp.MAX), dist.broadcast(sent, ranks - 1)
            dist.all_to_all_single(exchanged, x), dist.all_gather_into_tensor(gathered, x)
            dist.reduce_scatter_tensor(scattered, x)
            return [each.cpu() for each in (summed, largest, sent, exchanged, gathered, scattered)]

        for dtype, size in (torch.float32, 100_003), (torch.bfloat16, 7), (torch.int64, 1):
            torch.testing.assert_close(results("cuda", dtype, size), results("cpu", dtype, size), rtol=0, atol=0)
        before = gpu.counters()
        dist.all_reduce(torch.zeros(3000, device="cuda")), torch.cuda.synchronize()
        assert gpu.counters(before)["bytes_sent"] == 2 * (ranks - 1) * 12000 // ranks
        dist.destroy_process_group()
        """,
    )
    scripts.torchrun("train.py", ranks=ranks)
