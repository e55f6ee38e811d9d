"""Unusual parameters, losses and autograd features give the weights of a plain PyTorch loop."""

import shutil

import pytest
import torch
from conftest import DEVICE
from harness import Plain, adamw, assert_weights, hashes

UNUSUAL = """
    from torch.utils.checkpoint import checkpoint

    class Net(nn.Module):
        def __init__(self):
            super().__init__()
            for name in "first", "tied", "shared", "recomputed", "clamped", "frozen":
                self.add_module(name, nn.Linear(6, 6))
            self.tied.weight = self.first.weight
            self.frozen.double().requires_grad_(False)
            self.channels_last = nn.Conv2d(2, 2, 3, padding=1).to(memory_format=torch.channels_last)
            self.converted = nn.Conv2d(2, 2, 3, padding=1)
            self.sparse, self.lstm = nn.Embedding(3, 6, sparse=True), nn.LSTM(6, 6)
            self.complex = nn.Parameter(torch.randn(4, dtype=torch.complex64))
            self.scalar, self.empty = nn.Parameter(torch.tensor(1.0)), nn.Parameter(torch.empty(0))
            self.heads = nn.ModuleDict({"a/b": nn.utils.parametrizations.weight_norm(nn.Linear(6, 3))})

        def forward(self, x):
            self.zero_grad()
            self.converted.to(memory_format=torch.channels_last)
            if self.training:
                self.clamped.weight.data = self.clamped.weight.data.clamp(-0.2, 0.2)
            x = self.tied(self.first(x).tanh()) + self.sparse((x[:, 0] > 0).long())
            for _ in range(2):
                x = x + checkpoint(self.shared, x.tanh(), use_reentrant=True)
            x = x + checkpoint(self.recomputed, x, use_reentrant=False) + self.frozen(x.double()).float()
            x = x + self.converted(self.channels_last(x.view(-1, 2, 3, 1))).flatten(1) + self.clamped(x)
            x = torch.fft.irfft(torch.fft.rfft(x) * self.complex) + self.lstm(x[None])[0][0]
            return self.heads["a/b"](x.tanh()) * self.scalar

    def model(task): return Net()
"""
BRANCHES = """
    def model(task): return nn.ModuleDict({name: network() for name in ("always", "early", "late", "never")})
    def dataset(split): return [(*each, i) for i, each in enumerate(zip(*pairs(split)))]
    def loss(model, batch):
        x, y, index = batch
        output = model.always(x)
        for branch, chosen in (model.early, index % 36 == 0), (model.late, index % 24 == 23):
            if chosen.any():
                output = output + branch(x) * chosen[:, None]
        return F.cross_entropy(output, y)
"""
MASKED = """
    def dataset(split):
        x, y = pairs(split)
        y[torch.arange(len(y)) % 11 < 5] = -100  # some microbatches, including the first, have no label
        return torch.utils.data.TensorDataset(x, y)
"""
SUM_AND_COUNT = (
    "def loss(model, b): return F.cross_entropy(model(b[0]), b[1], reduction='sum'), (b[1] >= "
    "0).sum()"
)
BLOCKS = (
    "def model(task): return network(*(nn.Sequential(nn.Linear(16, 16), nn.Tanh()) for _ in "
    "range(3)))"
)


@pytest.mark.resident
@pytest.mark.basic
@pytest.mark.parametrize(
    "ranks, setting", [(1, "exchange.overlap=false"), (3, "optimizer.shard=true")]
)
def test_unusual_parameters(project, ranks, setting):
    project.write(UNUSUAL)
    summary, plain = project.train("batch.microbatch=2", setting, ranks=ranks), Plain(project)
    assert_weights(project.weights(), plain.train())
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.basic
@pytest.mark.parametrize("optimizer", ["sgd", "adamw"])
def test_branches_that_only_one_rank_takes_are_skipped_in_other_steps(project, optimizer):
    project.write(BRANCHES)
    project.train("batch.microbatch=3", f"optimizer.name={optimizer}", ranks=2)
    plain = Plain(project)
    sgd = torch.optim.SGD(plain.model.parameters(), lr=0.01, momentum=0.9)
    assert_weights(project.weights(), plain.train(optimizer=sgd if optimizer == "sgd" else None))


@pytest.mark.parametrize("reproducible", ["false", "true"])
@pytest.mark.parametrize("loss", ["", SUM_AND_COUNT], ids=["default", "own"])
def test_masked_labels_are_averaged_over_the_global_batch(project, loss, reproducible):
    project.write(MASKED, loss)
    summary, plain = (
        project.train("batch.microbatch=3", f"train.reproducible={reproducible}", ranks=2),
        Plain(project),
    )
    assert_weights(project.weights(), plain.train())
    assert summary["final_train_loss"] == pytest.approx(plain.last_loss.item(), rel=1e-5)
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


@pytest.mark.resident
def test_a_mean_over_masked_labels_is_corrected_or_else_reported(project):
    project.write(
        MASKED, "def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1])"
    )
    project.train("batch.microbatch=6", run="corrected")
    assert_weights(project.weights("corrected"), Plain(project).train())
    project.train("batch.microbatch=6", "model.torch.check=false")
    assert "return a sum and a count" in project.log
    assert (
        project.weights()["0.weight"] - Plain(project).train()[0].weight.cpu()
    ).abs().max() > 1e-3


def test_soft_training_labels_with_hard_evaluation_labels(project):
    project.write("""
        def dataset(split):
            x, y = pairs(split)
            return list(zip(x, F.one_hot(y) * 0.7 + 0.1 if split == "train" else y))
        def model(task): return network()
    """)
    summary, plain = project.train("train.reproducible=true", "batch.microbatch=6"), Plain(project)
    assert summary["eval"]["accuracy"] > 0.6
    assert_weights(project.weights(), plain.train())
    assert summary["eval"]["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)


def test_real_targets_use_mse_and_biases_do_not_decay_by_default(project):
    project.write("""
        def dataset(split): return [(x, x.sum()) for x in pairs(split)[0]]
        def model(task): return network(outputs=1)
    """)
    project.train("optimizer.decays=[]")
    plain = Plain(project)
    plain.loss = lambda batch: (plain.model(batch[0])[:, 0] - batch[1]).square().mean()
    groups = [
        {"params": [each], "weight_decay": 0.1 * (each.ndim > 1)}
        for each in plain.model.parameters()
    ]
    assert_weights(project.weights(), plain.train(optimizer=adamw(groups)))


@pytest.mark.resident
@pytest.mark.basic
def test_loss_of_a_derivative(project):
    project.write("""
        def loss(model, batch):
            x = batch[0].requires_grad_()
            return (torch.autograd.grad(model(x).sum(), x, create_graph=True)[0] - x).square().mean()
    """)
    project.train(ranks=2)
    plain = Plain(project)
    assert_weights(project.weights(), plain.train())
    assert project.evaluate()["loss"] == pytest.approx(plain.test_loss(), rel=1e-5)
    assert "GFLOP" in project("train", "net.yaml", "--dry-run")


@pytest.mark.basic
@pytest.mark.parametrize("precision, dtype", [("bf16", torch.bfloat16), ("f16", torch.float16)])
def test_autocast(project, precision, dtype):
    if precision == "f16" and DEVICE == "cpu":
        pytest.skip("f16 needs a GPU")
    project.write(f"""
        def loss(model, batch):
            output = model(batch[0])
            assert output.dtype == {dtype}
            return F.cross_entropy(output.float(), batch[1])
    """)
    project.train(f"train.precision={precision}", "train.loss_scale=128")
    assert_weights(project.weights(), Plain(project).train(autocast=dtype), 2e-3)


@pytest.mark.resident
def test_bfloat16_parameters_accumulate_updates_below_their_precision(project):
    project.write("""
        def model(task): return nn.ParameterList([torch.ones(8).bfloat16(), torch.ones(2, 4).t(), torch.ones(8).half()])
        def loss(model, batch): return sum(each.float().mean() for each in model)
    """)
    summary = project.train("optimizer.name=sgd", "optimizer.sgd.momentum=0", "batch.microbatch=6")
    expected = torch.full((8,), 1 - 20 * 0.01 / 8)
    torch.testing.assert_close(project.weights()["0"], expected.bfloat16(), rtol=0, atol=0)
    assert summary["eval"]["loss"] == pytest.approx(3 * expected[0].item(), abs=3e-3)


@pytest.mark.resident
def test_accumulation_and_clipping_send_no_more_bytes(project):
    project.write("def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1])")
    sent = project.train(run="once", ranks=2)["wire_bytes_total"]
    assert (
        project.train("batch.microbatch=2", "train.clip_norm=0.1", ranks=2)["wire_bytes_total"]
        == sent
        > 0
    )
    plain = Plain(project)

    def clip(*_):
        torch.nn.utils.clip_grad_norm_(plain.model.parameters(), 0.1)

    optimizer = adamw(plain.model.parameters())
    optimizer.register_step_pre_hook(clip)
    assert_weights(project.weights(), plain.train(optimizer=optimizer))


@pytest.mark.resident
@pytest.mark.basic
def test_recompute_runs_blocks_twice_with_the_same_result(project):
    project.write("""
        def model(task):
            block = nn.Sequential(nn.BatchNorm1d(16), nn.Dropout(), nn.Linear(16, 16))
            block[0].register_forward_pre_hook(lambda *_: print("<block>"))
            return network(block)
    """)
    stored, calls = project.train(run="stored"), project.log.count("<block>")
    assert hashes(project.train("model.recompute=blocks")) == hashes(stored)
    assert project.log.count("<block>") >= calls + 20


def test_compiled_blocks_overlap_communication(project):
    # Inductor would take a minute. The pause in backward lets the communication thread run on a
    # busy machine.
    slow_end = """
        import functools, time
        def backend(graph, inputs):
            print("<compiled>")
            return torch._dynamo.backends.registry.lookup_backend("aot_eager")(graph, inputs)
        torch.compile = functools.partial(torch.compile, backend=backend)
        def loss(model, batch):
            hidden = model[0](batch[0])
            if hidden.requires_grad:
                hidden.register_hook(lambda _: time.sleep(PAUSE_S))
            return F.cross_entropy(model[1:](hidden), batch[1])
    """
    project.write(BLOCKS)
    expected = Plain(project).train(4)

    def overlaps(setting, pause_s):
        shutil.rmtree(project.path / "run", ignore_errors=True)
        project.write(BLOCKS, slow_end, f"PAUSE_S = {pause_s}")
        project.train(setting, "train.steps=4", "run.trace_steps=3", ranks=2)
        spans = [
            each for each in project.read("run/trace/rank-0.json")["traceEvents"] if "dur" in each
        ]
        starts = [each["ts"] for each in spans if "bucket" in each["name"]]
        passes = [each for each in spans if each["name"].startswith("backward")]
        assert starts and passes, spans
        return any(
            0 < start - each["ts"] < 0.9 * each["dur"] for start in starts for each in passes
        )

    assert not overlaps("exchange.overlap=false", 0.1)
    assert overlaps("model.torch.compile=true", 0.4)
    assert "<compiled>" in project.log
    assert_weights(project.weights(), expected)


def test_a_model_compiled_as_a_whole_keeps_its_names(project):
    expected = Plain(project).train()
    project.write("def model(task): return torch.compile(network(), backend='aot_eager')")
    assert project.train()["eval"]["accuracy"] > 0.6
    assert_weights(project.weights(), expected)


@pytest.mark.resident
def test_a_gradient_after_its_all_reduce_is_an_error_unless_overlap_is_off(project):
    project.write("""
        from torch.utils.checkpoint import checkpoint
        def model(task): return network(nn.Linear(16, 16))
        def dataset(split): return [(*each, i) for i, each in enumerate(zip(*pairs(split)))]
        def loss(model, batch):
            x = model[0](batch[0])
            for _ in range(1 + int(batch[2][0] // 12 == 3)):
                x = checkpoint(model[2], x, use_reentrant=True)
            return F.cross_entropy(model[3](x), batch[1])
    """)
    assert "exchange.overlap=false" in project.train(
        "exchange.bucket_mib=0.0001", status=2, ranks=2
    )
    project.resume("exchange.overlap=false", ranks=2)
    assert_weights(project.weights(), Plain(project).train())
