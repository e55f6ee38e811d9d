"""model.torch.graph. On the CPU, nets/emulated_graphs.py stands in for CUDA graphs."""

from pathlib import Path

import pytest
from conftest import DEVICE
from harness import Plain, assert_weights, hashes

GRAPH = "model.torch.graph=true"
REPLAYS, EAGER = "run as CUDA graphs", "without CUDA graphs: "
EMULATION = (Path(__file__).parent / "nets/emulated_graphs.py").read_text() if DEVICE == "cpu" else ""
on_gpu = pytest.mark.skipif(DEVICE == "cpu", reason="needs real CUDA graphs")

COUNTED = """
    def model(task):
        net = network(nn.Linear(16, 16), nn.BatchNorm1d(16), nn.Tanh())
        net.register_forward_pre_hook(lambda module, _: print("<python>") if module.training else None)
        return net
"""


def assert_same_training(project, *settings, ranks=1):
    """Returns how often Python ran the model in the run with graphs, and in the one without."""
    eager = project.train(*settings, run="eager", ranks=ranks)
    eager_passes = project.log.count("<python>")
    replayed = project.train(*settings, GRAPH, ranks=ranks)
    assert REPLAYS in project.log and EAGER not in project.log, project.log
    assert hashes(replayed) == hashes(eager)
    assert replayed["final_train_loss"] == eager["final_train_loss"]
    return project.log.count("<python>"), eager_passes


@pytest.mark.parametrize(
    "ranks, settings",
    [
        (1, ["eval.every_steps=7", "train.ema=0.9"]),
        (2, ["batch.microbatch=3", "train.precision=bf16"]),
        (3, ["compress=powersgd", "compress.exact_steps=2"]),
        (2, ["sync=local_sgd", "sync.period=3"]),
        pytest.param(2, ["transport.name=nccl"], marks=on_gpu),
    ],
)
def test_replays_give_the_bits_of_eager_passes(project, ranks, settings):
    project.write(COUNTED, EMULATION)
    replayed, eager = assert_same_training(project, *settings, ranks=ranks)
    assert replayed <= eager - 16 * ranks


def test_each_rank_has_graphs_for_its_own_shapes_and_counts(project):
    ragged = """
        def dataset(split): return [(*each, i) for i, each in enumerate(zip(*pairs(split)))]
        def collate(samples):
            inputs, labels, indices = torch.utils.data.default_collate(samples)
            masked = (indices % 5 == 0) | (indices // 6 == 3)
            length = 1 + int(indices[0]) // 6 % 3
            return inputs[:, None].repeat(1, length, 1), labels.masked_fill(masked, -100)
        def loss(model, batch):
            inputs, labels = batch
            inputs *= 0.5
            return F.cross_entropy(model(inputs.sum(1)), labels, reduction="sum"), (labels != -100).sum()
    """
    project.write(COUNTED, ragged, EMULATION)
    replayed, eager = assert_same_training(project, "train.steps=40", ranks=2)
    assert replayed < eager - 40


def test_graphs_are_captured_again_when_evaluation_replaces_a_cache(project):
    cached = """
        class Scaled(nn.Module):
            def __init__(self):
                super().__init__()
                self.factor = None
            def forward(self, x):
                if self.factor is None or not self.training:
                    stale, self.factor = self.factor, torch.full_like(x[0], 0.5)
                    if stale is not None:
                        stale.zero_()  # as if its memory were reused
                return x * self.factor
        def model(task): return network(Scaled())
    """
    project.write(cached, EMULATION)
    assert_same_training(project, "eval.every_steps=8")


@pytest.mark.parametrize(
    "factor, reason",
    [
        ("1 + 0 * x.sum().item()", "waits for the GPU"),
        ("1 + 0 * random.random()", "draws random numbers on the host"),
        ("count_calls()", "assigns to 'CALLS'"),
        ("next(FACTORS)", "the loss differs"),
        ("Backwards.apply(x)", "the gradient of"),
    ],
)
def test_a_pass_that_a_graph_would_get_wrong_runs_eagerly(project, factor, reason):
    project.write(
        f"""
        import itertools, random
        CALLS, FACTORS = 0, itertools.cycle([1, 2, 3])
        def count_calls():
            global CALLS
            CALLS += 1
            return 1
        class Backwards(torch.autograd.Function):
            forward = staticmethod(lambda _, x: torch.ones_like(x))
            backward = staticmethod(lambda _, gradient: gradient * next(FACTORS))
        def loss(model, batch):
            x = model(batch[0])
            return F.cross_entropy(x * ({factor}), batch[1])
        """,
        EMULATION,
    )
    summary = project.train(GRAPH)
    assert EAGER in project.log and reason in project.log and REPLAYS not in project.log, project.log
    assert summary["steps"] == 20
    if "differs" not in reason and "gradient" not in reason:
        project.write()
        assert_weights(project.weights(), Plain(project).train())


@pytest.mark.skipif(DEVICE != "cpu", reason="tests the CPU")
def test_the_setting_has_no_effect_on_the_cpu(project):
    project.train(GRAPH, "train.steps=4")
    assert "model.torch.graph has no effect on the CPU" in project.log


@on_gpu
def test_replays_draw_the_dropout_masks_of_eager_passes(project):
    project.write("def model(task): return network(nn.Dropout(0.5))")
    assert_same_training(project)


@on_gpu
def test_training_continues_after_an_invalid_capture(project):
    project.write("""
        def model(task): return network(nn.Dropout(0.5))
        def loss(model, batch):
            torch.cuda.current_stream().record_event().synchronize()
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    replayed = project.train(GRAPH)
    assert EAGER in project.log
    assert hashes(replayed) == hashes(project.train(run="eager"))


@on_gpu
def test_the_log_suggests_graphs_only_for_a_launch_bound_step(project):
    project.write("def model(task): return network(*[nn.Linear(16, 16) for _ in range(100)])")
    project.train("train.steps=40")
    assert "set model.torch.graph=true" in project.log
    project.write("""
        def loss(model, batch):
            output = model(batch[0])
            if output.requires_grad:
                output.register_hook(lambda _: torch.cuda._sleep(10**8))
            return F.cross_entropy(output, batch[1])
    """)
    project.train("train.steps=40", run="busy")
    assert "model.torch.graph" not in project.log
