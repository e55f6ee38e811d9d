"""A loss that depends on how the batch is divided is corrected or reported, and others raise no
alarm."""

import pytest
import torch
from conftest import DEVICE
from harness import BATCH, Plain, assert_weights, hashes

LOGITS = "logits, labels = model(batch[0]), batch[1]"
CORRECTED = {
    "class weights": (
        "F.cross_entropy(logits, labels, torch.tensor([1.0, 20, 3], device=labels.device))"
    ),
    "ignored class and a penalty": (
        "F.cross_entropy(logits, labels, ignore_index=1) + model[0].weight.square().sum() / 9"
    ),
    "division by a mask": (
        "(logits.square().sum(1) * (labels > 0)).sum() / (labels > 0).sum().clamp(min=1e-9)"
    ),
    "selected rows": "logits[labels > 0].square().mean()",
    "sum": "F.cross_entropy(logits, labels, reduction='sum')",
    "loss and accuracy": (
        "F.cross_entropy(logits, labels), (logits.argmax(1) == labels).float().mean()"
    ),
    "mean and count": "F.cross_entropy(logits, labels, ignore_index=1), (labels != 1).sum()",
}


def with_loss(expression):
    return f"def loss(model, batch):\n    {LOGITS}\n    return {expression}"


def levels(project, topic):
    return [
        each["level"]
        for each in project.read("run/checks.json")["findings"]
        if each["topic"] == topic
    ]


@pytest.mark.resident
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(each, marks=[pytest.mark.basic] * (each == "class weights"))
        for each in CORRECTED
    ],
)
def test_corrected_loss_trains_as_on_one_device(project, kind):
    project.write(with_loss(CORRECTED[kind]))
    project.train("train.steps=4", ranks=2)
    assert levels(project, "loss") == ["corrected"]
    summary = project.resume("train.steps=8", ranks=3)
    plain = Plain(project)
    plain.loss = lambda batch: torch.atleast_1d(plain.net["loss"](plain.model, batch))[0].sum()
    assert_weights(project.weights(), plain.train(8))
    expected = plain.test_loss() * (BATCH / 101 if kind == "sum" else 1)
    assert summary["eval"]["loss"] == pytest.approx(expected, rel=1e-4)
    if kind == "class weights":
        assert project.evaluate()["loss"] == pytest.approx(expected, rel=1e-4)


@pytest.mark.resident
def test_without_the_check_class_weights_train_differently(project):
    project.write(with_loss(CORRECTED["class weights"]))
    project.train("model.torch.check=false", ranks=3)
    with pytest.raises(AssertionError):
        assert_weights(project.weights(), Plain(project).train(), 1e-2)


@pytest.mark.resident
def test_class_that_is_absent_from_the_checked_batch_is_weighted_too(project):
    rare = """
        def dataset(split):
            x, labels = pairs(split)
            return torch.utils.data.TensorDataset(x, torch.where(torch.arange(len(x)) == 14, 2, 0))
    """
    project.write(rare, with_loss(CORRECTED["class weights"]))
    project.train("train.steps=3", ranks=3)
    assert_weights(project.weights(), Plain(project).train(3))


@pytest.mark.resident
@pytest.mark.parametrize(
    "expression, remedy",
    [
        (
            "F.cross_entropy(logits @ logits.T, torch.arange(len(logits)).to(labels))",
            "lockstep.allgather()",
        ),
        ("logits.square().sum() + 0.05 * model[0].weight.square().sum()", "return a mean"),
        (
            "logits.var(0).sum() * (1 + torch.distributed.is_initialized())",
            "torch.distributed is not initialised",
        ),
        (
            "F.cross_entropy(logits, labels, ignore_index=1) + logits.square().mean()",
            "means over different things",
        ),
    ],
)
def test_loss_that_cannot_be_corrected_gets_a_warning(project, expression, remedy):
    project.write(with_loss(expression))
    project.train("train.steps=1")
    (warning,) = project.warnings()
    assert (
        "loss() " in warning
        and "depends on the microbatch size" in warning
        and " % (tolerance 1 %)" in warning
        and remedy in warning
    )


@pytest.mark.resident
def test_noise_dropout_and_batch_norm_raise_no_alarm_and_hide_no_fault(project):
    net = """
        class Noisy(nn.Module):
            def __init__(self):
                super().__init__()
                self.attention = nn.TransformerEncoderLayer(4, 2, 8, dropout=0.3, batch_first=True)
                self.recurrent = nn.GRU(4, 4, 2, dropout=0.3, batch_first=True)
            def forward(self, x):
                x = x + torch.randn_like(x) * torch.rand(len(x), 1, device=x.device) * torch.rand(())
                x = x * x.new_empty(len(x), 1).bernoulli_(0.9)
                return self.recurrent(self.attention(x.view(-1, 4, 4)))[0].flatten(1)
        def model(task):
            block = nn.Sequential(nn.Linear(16, 16), nn.BatchNorm1d(16), nn.Dropout(0.5))
            return network(block, Noisy(), nn.BatchNorm1d(16, track_running_stats=False))
    """
    project.write(
        net,
        "def dataset(split): return torch.utils.data.TensorDataset(*(x[:84] for x in "
        "pairs(split)))",
    )
    project.train("train.steps=1", "model.recompute=blocks")
    assert levels(project, "loss") == ["ok"] and not project.warnings()
    project.write(net, with_loss("(logits - logits.mean(0)).square().mean()"))
    project.train("train.steps=1", run="faulty")
    assert len(project.warnings()) == 1


def test_rejection_sampling_ends(project):
    project.write("""
        def loss(model, batch):
            negatives = batch[1].clone()
            while (same := negatives == batch[1]).any():
                negatives = torch.where(same, torch.randint_like(negatives, 3), negatives)
            return model(batch[0]).gather(1, negatives[:, None]).mean()
    """)
    project.train("train.steps=1")
    # A GPU draws other numbers, with which the loop may end by itself.
    assert levels(project, "loss") in [["skipped"]] + [["ok"]] * (DEVICE == "cuda")


@pytest.mark.resident
def test_corrected_loss_keeps_its_count_when_a_term_is_added_and_metrics_have_no_graph(project):
    project.write("""
        def loss(model, batch, task=None):
            main = F.cross_entropy(model(batch[0]), batch[1], ignore_index=1)
            if task and task.step > 1:
                return main + 0 * F.cross_entropy(model(batch[0]), batch[1])
            return main
        def metrics(model, batch): return {"size": model(batch[0]).cpu().numpy().mean()}
    """)
    project.train("train.steps=5", ranks=2)
    assert_weights(project.weights(), Plain(project).train(5))


def test_denominator_that_torch_compile_hides_gets_a_warning(project):
    if not hasattr(torch.compiler, "set_stance"):
        pytest.skip("this PyTorch cannot run compiled functions eagerly")
    project.write(
        with_loss(CORRECTED["class weights"]), "loss = torch.compile(loss, backend='aot_eager')"
    )
    project.train("train.steps=1")
    assert "a sum and a count" in project.warnings()[0]


@pytest.mark.resident
def test_buffers_that_are_no_means_are_named(project):
    project.write("""
        class Router(nn.Module):
            def __init__(self):
                super().__init__()
                for name in "mean", "bias", "steps":
                    self.register_buffer(name, torch.zeros(16))
            def forward(self, x):
                if self.training:
                    self.mean.lerp_(x.detach().mean(0), 0.1)
                    self.bias += 0.01 * x.detach().mean(0).sign()
                    self.steps += 1
                return x + self.bias
        def model(task): return network(Router())
    """)
    project.train("train.steps=1")
    (warning,) = project.warnings()
    assert "the state '2.bias' depends" in warning
    project.train("train.steps=1", 'model.torch.buffers=["*bias=mean"]', run="accepted")
    assert not project.warnings()


@pytest.mark.resident
def test_counters_outside_the_model_count_steps_and_are_saved(project):
    project.write("""
        done, state, WIDTH = 0, {"scale": 1.0}, 16
        def loss(model, batch):
            global done
            if model.training:
                done += 1
                state["scale"] *= 0.9
            return F.cross_entropy(model(batch[0]), batch[1]) * state["scale"] * (1 + (done > 6))
    """)
    project.train("train.steps=5", "batch.microbatch=2", ranks=2)
    assert not project.warnings()
    project.resume("train.steps=10", ranks=3)
    assert_weights(project.weights(), Plain(project).train(10))


@pytest.mark.resident
def test_task_gives_the_step_and_the_epoch(project):
    project.write("""
        def model(task):
            global run
            run = task
            return network()
        def loss(model, batch):
            return F.cross_entropy(model(batch[0]), batch[1]) * (1 + run.epoch) * (1 - run.step / run.steps)
    """)
    project.train("batch.microbatch=3", ranks=2)
    assert_weights(project.weights(), Plain(project).train())


def test_check_adds_three_passes_and_a_restart_runs_none(project):
    project.write("""
        def model(task):
            net = network(nn.BatchNorm1d(16))
            net.register_forward_hook(lambda *_: print("pass") if task.step == 0 else None)
            return net
    """)

    def trial_passes():
        return project.log[: project.log.index("\nsteps ")].count("pass\n")

    whole = project.train("model.torch.check=false", run="whole")
    unchecked = trial_passes()
    project.train("train.steps=7")
    assert trial_passes() == unchecked + 3
    assert hashes(project.resume("train.steps=20")) == hashes(whole)
    assert trial_passes() == 0
    (project.path / "net.py").write_text((project.path / "net.py").read_text() + "# edited")
    project.resume("train.steps=21")
    assert trial_passes() == unchecked + 3


@pytest.mark.resident
def test_frozen_teacher_stays_in_evaluation_mode(project):
    project.write("""
        def model(task):
            teacher = network(nn.BatchNorm1d(16), nn.Dropout()).requires_grad_(False).eval()
            return nn.ModuleDict({"student": network(), "teacher": teacher})
        def loss(model, batch): return F.mse_loss(model.student(batch[0]), model.teacher(batch[0]))
    """)
    project.train(ranks=2)
    plain = Plain(project)
    plain.model.teacher.train = lambda mode: None
    assert_weights(project.weights(), plain.train())


@pytest.mark.resident
def test_default_loss_is_chosen_from_the_whole_split(project):
    project.write("""
        def dataset(split):
            x, labels = pairs(split)
            tags = F.one_hot(labels).float()
            tags[60:, 0] = 1
            return torch.utils.data.TensorDataset(x, tags)
        def model(task): return network()
    """)
    project.train(ranks=2)
    assert "loss binary_cross_entropy (chosen by Lockstep)" in project.log
    plain = Plain(project)
    plain.loss = lambda batch: torch.nn.functional.binary_cross_entropy_with_logits(
        plain.model(batch[0]), batch[1]
    )
    assert_weights(project.weights(), plain.train())


@pytest.mark.resident
def test_functions_that_look_like_hooks_get_a_warning(project):
    project.write("""
        def get_optimizer(model): pass
        criterion = nn.CrossEntropyLoss()
        def compute_metrics(output, labels): pass
        def collate_fn(samples): return torch.utils.data.default_collate(samples)
        collate = collate_fn
    """)
    project.train("train.steps=1")
    assert [each.split("'")[1] for each in project.warnings()] == [
        "get_optimizer",
        "criterion",
        "compute_metrics",
    ]
