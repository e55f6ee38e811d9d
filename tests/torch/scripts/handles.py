"""handles.py DEVICE ORDER NAME: uses every method of Work and of its future on sums and
gathers, and saves what the script then reads. It runs under torchrun too."""

import contextlib
import datetime
import os
import sys
import threading
import time

import torch
import torch.distributed as dist

device, order, name = sys.argv[1:]
rank, is_gpu = int(os.environ["RANK"]), device == "cuda"
if is_gpu:
    import simulated_gpu as gpu

    gpu.configure(order=getattr(gpu, order), link_mb_s=20)
    torch.cuda.set_device(rank)
dist.init_process_group("nccl" if is_gpu else "gloo", timeout=datetime.timedelta(seconds=1234))
gather = getattr(dist, "all_gather_single", None) or dist.all_gather_into_tensor


def poll(is_done):
    while not is_done():
        time.sleep(0.001)


def joined(outputs):
    """Gloo returns a gather in parts, and NCCL and Lockstep return it whole."""
    return torch.cat(outputs)


def on_side_stream(work, output):
    with torch.cuda.stream(torch.cuda.Stream()):
        work.wait()
        return output.cpu()


def with_timeout(work, output):
    """With a timeout, the host waits too."""
    assert work.wait(datetime.timedelta(seconds=600)) is True and work.is_completed()
    return output


def in_callback(work, _):
    caller = threading.current_thread()

    def read(future):
        if is_gpu:
            assert threading.current_thread() is caller and torch.cuda.current_device() == rank
        return joined(future.value())

    return work.get_future().then(read).wait()


def in_done_callback(work, _):
    seen = []
    work.get_future().add_done_callback(lambda future: seen.append(joined(future.value()).cpu()))
    poll(lambda: seen)
    return seen[0]


def after_done_future(work, _):
    future = work.get_future()
    assert future.done() and future.value()[0].is_cuda
    return future.wait()[0]


def after_result_code(work, output):
    future = work.get_future_result()
    poll(future.done)
    assert future.value() == 0
    return output


USES = {
    "wait": lambda work, output: (work.wait(), output)[1],
    "wait twice": lambda work, output: (work.wait(), work.wait(), output)[2],
    "timeout": with_timeout,
    "is_completed": lambda work, output: (poll(work.is_completed), output)[1],
    "is_completed or wait": lambda work, output: (work.is_completed() or work.wait(), output)[1],
    "result": lambda work, _: (work.wait(), joined(work.result()))[1],
    "future": lambda work, _: joined(work.get_future().wait()),
    "wait_all": lambda work, _: joined(torch.futures.wait_all([work.get_future()])[0]),
    "then": in_callback,
    "add_done_callback": in_done_callback,
    "get_future_result": after_result_code,
}
if is_gpu:
    USES |= {
        "synchronize": lambda work, output: (work.synchronize(), output)[1],
        "block_current_stream": lambda work, output: (work.block_current_stream(), output)[1],
        "side stream": on_side_stream,
        "done": after_done_future,
    }

USED = {"wait", "is_completed", "result", "get_future", "get_future_result"}
USED |= {"synchronize", "block_current_stream"}


def answers(work):
    """Returns what each further public method of a finished Work returns, unless it raises."""
    found = {}
    for method in {each for each in dir(dist.Work) if each[0] != "_"} - USED - {"unbox"}:
        with contextlib.suppress(RuntimeError, TypeError):
            value = getattr(work, method)
            value = value() if callable(value) else value
            found[method] = type(value).__name__ if method == "boxed" else repr(value)
    return found


weight = torch.nn.Parameter(torch.zeros(128, 128, device=device))
optimizer = torch.optim.SGD([weight], lr=0)
seen = {}
for step, use in enumerate(["wait"] * 12 + list(USES)):  # Lockstep serves calls that recur
    optimizer.zero_grad()
    (weight * (rank + step + 1.0)).sum().backward()
    work = dist.all_reduce(weight.grad, async_op=True)
    total = USES[use](work, weight.grad).cpu().clone()
    work.wait()
    optimizer.step()
    shard = torch.full((128 * 128,), rank + step + 1.0, device=device)
    whole = shard.new_zeros(2 * len(shard))
    gathering = gather(whole, shard, async_op=True)
    gathered = USES[use](gathering, whole).cpu().clone()
    gathering.wait()
    seen[use] = total, gathered, [type(each).__module__ for each in (work, gathering)]
torch.save((seen, answers(work), answers(gathering)), f"{name}.{rank}")
dist.destroy_process_group()
