"""The logic of code that only a GPU runs, with stand-ins for CUDA's streams and pinned memory."""

import contextlib
import sys
from types import SimpleNamespace

import pytest
import torch
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._train import flags as _flags, staging as _staging  # noqa: E402

pytestmark = pytest.mark.basic


class Stream:
    """Completes its events only when told to."""

    def __init__(self, *_):
        self.events, self.awaited = [], []

    def record_event(self):
        event = SimpleNamespace(done=False)
        event.query, event.synchronize = lambda: event.done, self.synchronize
        self.events.append(event)
        return event

    def wait_event(self, event):
        self.awaited.append(event)

    def synchronize(self):
        for event in self.events:
            event.done = True


@pytest.fixture
def gpu(monkeypatch):
    """Tensors move to the meta device."""
    compute, recorded, empty = Stream(), [], torch.empty
    monkeypatch.setattr(
        torch, "empty", lambda *args, pin_memory=False, **kwargs: empty(*args, **kwargs)
    )
    monkeypatch.setattr(torch.Tensor, "record_stream", lambda _, stream: recorded.append(stream))
    monkeypatch.setattr(torch.cuda, "Stream", Stream)
    monkeypatch.setattr(torch.cuda, "stream", contextlib.nullcontext)
    monkeypatch.setattr(torch.cuda, "current_stream", lambda _: compute)
    monkeypatch.setattr(torch.cuda, "set_device", lambda _: None)
    uploader = _staging.Uploader(torch.device("cuda", 1))
    uploader.device = torch.device("meta")
    return SimpleNamespace(uploader=uploader, compute=compute, recorded=recorded)


class Graph:
    """Moves in place, like the batches of PyTorch Geometric."""

    def __init__(self, x):
        self.x = x

    def to(self, device):
        self.x = self.x.to(device)
        return self


def test_the_compute_stream_waits_for_the_copy_of_a_nested_batch(gpu):
    moved = gpu.uploader.upload(
        {"images": [torch.ones(2), torch.ones(3)], "graph": Graph(torch.ones(1)), "name": "a"}
    )
    assert (
        all(each.is_meta for each in (*moved["images"], moved["graph"].x)) and moved["name"] == "a"
    )
    assert gpu.recorded == [gpu.compute] * 2 and gpu.compute.awaited == gpu.uploader.stream.events
    assert not gpu.compute.awaited[0].done
    gpu.uploader.finish()
    assert gpu.compute.awaited[0].done


@pytest.mark.parametrize("wrap", [lambda x: x, Graph, lambda x: SimpleNamespace(x=x)])
def test_a_pinned_buffer_is_reused_only_after_the_gpu_has_caught_up(gpu, wrap):
    def upload_one():
        tensor = torch.frombuffer(gpu.uploader.buffers.lease(100), dtype=torch.uint8)
        gpu.uploader.upload(wrap(tensor))
        return tensor.data_ptr()

    busy = {upload_one() for _ in range(5)}
    assert len(busy) == 5
    gpu.compute.synchronize()
    upload_one()
    assert upload_one() in busy


@pytest.fixture
def cudnn(monkeypatch):
    flag = vars(type(torch.backends.cudnn))["benchmark"]
    monkeypatch.setattr(flag, "setter", flag.setter)
    monkeypatch.setattr(_flags, "_user_set_benchmark", False)
    _flags.watch_benchmark()
    yield torch.backends.cudnn
    torch.backends.cudnn.benchmark = False
    _flags.apply_precision("f32")


@pytest.mark.parametrize(
    "tune, chosen, shapes, expected",
    [(True, None, 8, True), (True, None, 9, False), (True, True, 9, True), (True, False, 1, False)]
    + [(False, None, 1, False), (False, True, 1, False)],
)
def test_cudnn_benchmark_follows_the_file_then_the_shapes(cudnn, tune, chosen, shapes, expected):
    if chosen is not None:
        cudnn.benchmark = chosen
    tuning = _flags.Tuning(tune)
    for step in range(30):
        tuning.observe((torch.ones(2, 1 + step % shapes), torch.ones(step)))
    assert cudnn.benchmark == expected
    assert len(tuning.notes) == (tune and chosen is None and not expected)


@pytest.mark.parametrize(
    "precision, expected",
    [("f32", ("highest", False)), ("tf32", ("high", True)), ("bf16", ("medium", True))],
)
def test_only_f32_and_tf32_override_the_files_tf32_flags(cudnn, precision, expected):
    torch.set_float32_matmul_precision("medium")
    cudnn.allow_tf32 = True
    _flags.apply_precision(precision)
    assert (torch.get_float32_matmul_precision(), cudnn.allow_tf32) == expected
