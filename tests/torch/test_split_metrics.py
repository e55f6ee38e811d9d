"""Metrics of the whole evaluation split, compared with their values for one batch that holds all of
it."""

import contextlib
import math

import re

import pytest
import torch
import torch.nn.functional as F
from harness import Plain

with contextlib.suppress(ImportError):
    import torchmetrics  # noqa: F401  (this way the fork server has it too)

SORTED = """
    def dataset(split):
        x, y = pairs(split)
        order = y.argsort(stable=True) if split == "test" else torch.arange(len(y))
        return torch.utils.data.TensorDataset(x[order], y[order])

    def auc(scores, positive):
        return (scores[positive][:, None] > scores[~positive]).float().mean()
"""


def trained(project):
    plain = Plain(project)
    plain.model.load_state_dict(project.weights())
    plain.model.eval().requires_grad_(False)
    return plain


def whole_split(project):
    """The file's metrics() on one batch."""
    plain = trained(project)
    values = plain.net["metrics"](plain.model, plain.batch())
    return {
        name: float(each[0] / each[1] if isinstance(each, tuple) else each)
        for name, each in values.items()
    }


def assert_values(result, expected, tolerance=1e-5):
    assert {name: result[name] for name in expected} == pytest.approx(
        expected, rel=tolerance, abs=1e-7
    )


def findings(project):
    return [
        (each["level"], each["text"])
        for each in project.read("run/checks.json")["findings"]
        if each["topic"] == "metrics"
    ]


@pytest.mark.resident
@pytest.mark.basic
def test_a_function_gets_the_tensors_and_lists_of_the_whole_split_in_order(project):
    project.write(
        SORTED,
        """
        def summary(words, rows, boxes, power):
            trend = sum(i * (len(word) + len(row) + box["area"].sum()) for i, (word, row, box) in
                        enumerate(zip(words, rows, boxes["all"])))
            return {"count": len(words) ** power, "trend": trend, "undefined": float("nan"), "text": "left out"}

        def metrics(model, batch, task):
            x, y = batch
            boxes = {"all": [{"area": row[: label + 1].round()} for row, label in zip(x, y)]}
            lists = ["a" * label for label in y.tolist()], [row[:label] for row, label in zip(x, y)], boxes
            return {"auc": (auc, model(x)[:, 2], y == 2), "lists": (summary, *lists, 2), "step": task.step}
        """,
    )
    results = [project.train("train.steps=5", ranks=3)["eval"]]
    assert "warning" not in project.log and results[0]["step"] == 5
    # The third rank has no microbatch.
    results.append(project.evaluate("batch.global=300", ranks=3))
    plain = trained(project)
    values = plain.net["metrics"](plain.model, plain.batch(), type("Task", (), {"step": 5}))
    expected = {name: values[name][0](*values[name][1:]) for name in ("auc", "lists")}
    for result in results:
        assert_values(
            result,
            {"auc": expected["auc"].item(), "lists/trend": expected["lists"]["trend"].item()},
        )
        assert (
            result["lists/count"] == 101**2
            and result["lists/undefined"] == "nan"
            and "lists/text" not in result
        )


@pytest.mark.resident
def test_an_error_in_the_function_ends_all_ranks(project):
    project.write("""
        def fails(labels): return 1 / (len(labels) - 101)
        def metrics(model, batch): return {"value": (fails, batch[1])}
    """)
    assert "ZeroDivisionError" in project.train("train.steps=1", ranks=3, status=2)


@pytest.mark.resident
def test_torchmetrics_objects_are_merged_and_reset(project):
    tm = pytest.importorskip("torchmetrics")
    project.write(
        SORTED,
        """
        import functools
        import torchmetrics as tm
        KIND = dict(task="multiclass", num_classes=3, average="macro")
        auroc, f1, shared = tm.AUROC(**KIND), tm.F1Score(**KIND), tm.MeanAbsoluteError()
        others = {"pearson": tm.PearsonCorrCoef(), "both": tm.MetricCollection([tm.Precision(**KIND), tm.Recall(**KIND)])}
        r2, LAZY = tm.R2Score(), {}

        def model(task):
            net = nn.ModuleDict({"net": network(), "kappa": tm.CohenKappa("multiclass", num_classes=3)})
            net["kappa"].persistent(True)
            return net

        def loss(model, batch): return F.cross_entropy(model["net"](batch[0]), batch[1])

        def metrics(model, batch):
            output, y = model["net"](batch[0]), batch[1]
            auroc.update(output.softmax(1), y)
            f1.update(output, y)
            model["kappa"](output, y)
            kappa = 100 * model["kappa"].compute().item()
            model["kappa"].reset()
            others["pearson"].update(output[:, 0], output[:, 1])
            r2.update(output[:, 0], y.float())  # its compute() rejects the last microbatch, which has one sample
            LAZY.setdefault("count", tm.SumMetric()).update(len(y))
            return {
                "auroc": auroc, "f1": f1.compute(), "kappa": kappa, "pearson": others["pearson"],
                "both": (others["both"], output, y), "count": LAZY["count"], "r2": r2.compute(),
                "recall": (tm.Recall("multiclass", num_classes=3, average=None), output, y),
                "first": shared(output[:, 0], y), "second": shared(output[:, 1], y),
            }
        """,
    )
    results = [project.train("train.steps=4", "eval.every_steps=2", ranks=3)["eval"]]
    assert "warning  " not in project.log and "[warning]" not in project.log
    results.append(project.evaluate("batch.global=300", ranks=3))
    plain, functions = trained(project), tm.functional
    x, y = plain.batch()
    output, kind = plain.model["net"](x), dict(task="multiclass", num_classes=3, average="macro")
    expected = {
        "auroc": functions.auroc(output.softmax(1), y, **kind),
        "f1": functions.f1_score(output, y, **kind),
        "kappa": 100 * functions.cohen_kappa(output, y, "multiclass", num_classes=3),
        "pearson": functions.pearson_corrcoef(output[:, 0], output[:, 1]),
        "both/MulticlassPrecision": functions.precision(output, y, **kind),
        "both/MulticlassRecall": functions.recall(output, y, **kind),
        "recall/2": (output.argmax(1)[y == 2] == 2).float().mean(),
        "first": (output[:, 0] - y).abs().mean(),
        "second": (output[:, 1] - y).abs().mean(),
        "count": 101,
        "r2": functions.r2_score(output[:, 0], y.float()),
    }
    for result in results:
        assert_values(result, {name: float(value) for name, value in expected.items()})


@pytest.mark.resident
@pytest.mark.basic
def test_values_that_are_no_means_are_computed_on_the_whole_split(project):
    project.write(
        SORTED,
        """
        def metrics(model, batch):
            output, y = model(batch[0]), batch[1]
            right = output.argmax(1) == y
            return {
                "auc": auc(output[:, 2], y == 2),
                "rmse": ((output[:, 0] - y).square().mean().sqrt() * len(y), len(y)),
                "accuracy": right.float().mean(),
                "recall": (right[y == 1].sum(), (y == 1).sum()),
            }
        """,
    )
    result = project.train("train.steps=5", ranks=3)["eval"]
    levels = {text.split("'")[1]: level for level, text in findings(project)}
    assert levels == {"auc": "corrected", "rmse": "corrected", "accuracy": "ok", "recall": "ok"}
    agreement = r"'accuracy' for a batch and for its parts differ by \S+ % \(tolerance 0.01 %\)"
    assert any(re.search(agreement, text) for _, text in findings(project))
    assert "warning" not in project.log
    expected = whole_split(project)
    for each in result, project.evaluate("batch.global=7"):
        assert_values(each, expected)


def test_an_evaluation_finds_what_the_untrained_model_hides(project):
    """The inputs are too large to keep, but only the model reads them."""
    project.write(
        SORTED,
        """
        import sys
        for name, module in list(sys.modules.items()):
            if name.startswith("lockstep.") and hasattr(module, "MOST_BYTES"):
                module.MOST_BYTES = 20_000
        narrow = dataset
        def dataset(split): return [(x.repeat(100), y) for x, y in narrow(split)]

        def model(task):
            net = nn.Linear(600, 3)
            nn.init.zeros_(net.weight), nn.init.zeros_(net.bias)
            return net

        def metrics(model, batch):
            said, true = model(batch[0] * 1).argmax(1) == 2, batch[1] == 2
            return {"f1": 2 * (said & true).sum() / (said.sum() + true.sum()).clamp(min=1)}
        """,
    )
    result = project.train("train.steps=5", ranks=3)["eval"]
    assert [level for level, _ in findings(project)] == [
        "ok"
    ] and "'f1' is not a mean" in project.log
    assert_values(result, whole_split(project))
    assert result["f1"] > 0.5


def test_the_check_needs_no_pass_of_its_own(project):
    project.write("""
        def model(task):
            net = network()
            net[0].register_forward_hook(lambda *_: None if net.training else print("evaluation pass"))
            return net
        def metrics(model, batch): return {"largest": model(batch[0]).max()}
    """)
    project.train("train.steps=1")
    # loss() and metrics() each call the model, hence the factor 2.
    assert project.log.count("evaluation pass") == 2 * (1 + math.ceil(101 / 12))


@pytest.mark.parametrize("precision", ["f32", "bf16"])
def test_means_and_noise_raise_no_alarm(project, precision):
    project.write("""
        private = torch.Generator().manual_seed(1)
        def model(task): return network(nn.BatchNorm1d(16), nn.Dropout(0.5))
        def metrics(model, batch):
            (x, y), output = batch, model(batch[0])
            return {
                "accuracy": output.argmax(1).eq(y).float().mean(),
                "magnitude": output.abs().mean(),
                "centred": (output - output.mean(1, keepdim=True)).float().mean() if output.dtype == x.dtype else 0,
                "norm": model[0].weight.norm(),
                "noisy": (output - torch.randn_like(output)).square().mean(),
                "private": torch.rand(len(x), generator=private).mean(),
            }
    """)
    project.train("train.steps=4", "eval.every_steps=2", f"train.precision={precision}")
    assert "the metric" not in project.log


@pytest.mark.resident
@pytest.mark.parametrize(
    "code, message",
    [
        (
            """
            def collate(samples):
                x, y = torch.utils.data.default_collate(samples)
                return x, y, torch.ones(len(y), len(y))
            def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1])
            def metrics(model, batch): return {"value": model(batch[0]).std() * batch[2].mean()}
            """,
            "cannot correct that, because microbatches are padded to different shapes",
        ),
        (
            "def metrics(model, batch): return {'value': model(batch[0].repeat(2, 1)).std()}",
            "cannot correct that, because metrics() cannot run on the recorded outputs",
        ),
        (
            """
            seen = []
            def metrics(model, batch):
                seen.extend(model(batch[0])[:, 0].tolist())
                return {"value": sum(seen) / len(seen)}
            """,
            "depends on earlier calls",
        ),
    ],
    ids=["padded", "no_replay", "running_mean"],
)
def test_a_value_that_cannot_be_corrected_gets_one_warning(project, code, message):
    project.write(code)
    project.train("train.steps=2", "eval.every_steps=1")
    (line,) = [line for line in project.log.splitlines() if "'value'" in line]
    assert "warning" in line and message in line and "(function, tensor, ...)" in line


def test_a_last_batch_that_fails_is_reported_before_training(project):
    project.write(
        "def metrics(model, batch): return {'value': "
        "model(batch[0]).squeeze().argmax(1).float().mean()}"
    )
    assert "metrics() raised IndexError for a batch of 1" in project.train(
        "batch.global=10", "train.steps=1", status=2
    )


def mean_iou(said, true):
    classes = torch.cat([said, true]).unique()
    return sum(
        ((said == c) & (true == c)).sum() / ((said == c) | (true == c)).sum() for c in classes
    ) / len(classes)


def pairwise_auc(scores, positive):
    return (scores[positive][:, None] > scores[~positive]).float().mean()


BUILTIN = {
    "iou": (
        """
        def model(task): return nn.Conv2d(2, 3, 1)
        def dataset(split):
            x = torch.randn(29, 2, 4, 5)
            return torch.utils.data.TensorDataset(x, (x > 0).sum(1).masked_fill(x[:, 0] > 1.5, -100))
        """,
        lambda output, y: mean_iou(output.argmax(1)[y >= 0], y[y >= 0]),
    ),
    "iou of probabilities": (
        """
        def model(task): return nn.Sequential(nn.Conv2d(2, 1, 1), nn.Sigmoid())
        def dataset(split): return [(x, (x[:1] > 0).float()) for x in torch.randn(29, 2, 4, 5)]
        def loss(model, batch): return F.binary_cross_entropy(model(batch[0]), batch[1])
        """,
        lambda output, y: mean_iou((output > 0.5).flatten().long(), y.flatten().long()),
    ),
    "auroc": (
        "",
        lambda output, y: sum(pairwise_auc(output.softmax(1)[:, c], y == c) for c in range(3)) / 3,
    ),
    "mae": (
        """
        def dataset(split): return [(x, x[:3] ** 2) for x in torch.randn(29, 6)]
        def loss(model, batch): return F.huber_loss(model(batch[0]), batch[1])
        """,
        lambda output, y: 2 * (output - y).abs().mean(),
    ),
    "perplexity": (
        "def loss(model, batch): return F.cross_entropy(model(batch[0]), batch[1], "
        "label_smoothing=0.2)",
        lambda output, y: F.cross_entropy(output, y).exp(),
    ),
}


@pytest.mark.parametrize("case", BUILTIN)
def test_built_in_metrics_work_with_a_dataset_and_select_the_best_checkpoint(project, case):
    (code, reference), name = BUILTIN[case], case.split()[0]
    project.write("def model(task): return network()", code)
    settings = [f"metric={name}", *(["metric.mae.unit=2"] if name == "mae" else [])]
    result = project.train("train.steps=3", *settings, ranks=3 if name == "iou" else 1)["eval"]
    plain = Plain(project)
    x, y = plain.batch()
    expected = {name: reference(plain.train(3)(x), y).item(), "loss": plain.test_loss()}
    # The built-in AUROC uses histograms, so it needs a wider tolerance.
    assert_values(result, expected, 2e-3 if name == "auroc" else 1e-4)
    assert next(iter(result)) == name
    if name == "mae":
        assert_values(project.evaluate("batch.global=60", ranks=3), expected, 1e-4)


def test_a_built_in_metric_that_does_not_fit_is_rejected_before_training(project):
    assert "metric 'rmse' cannot compare an output of shape [12, 3]" in project.train(
        "metric=rmse", status=2
    )


@pytest.mark.resident
def test_a_transformers_style_batch_and_a_model_with_parts_are_replayed(project):
    """The loss in the output cannot be split into rows, so the model has to compute the parts for
    that metric."""
    project.write(
        SORTED,
        """
        def collate(samples):
            x, y = torch.utils.data.default_collate(samples)
            return {"x": x, "labels": y, "names": [f"class {label}" for label in y.tolist()]}

        class Net(nn.Module):
            def __init__(self):
                super().__init__()
                self.body, self.head = nn.GRU(6, 8, batch_first=True), nn.Linear(8, 3)
            def forward(self, x, labels, names):
                logits = self.head(self.body(x[:, None])[0][:, 0])
                return {"loss": F.cross_entropy(logits, labels), "logits": logits}

        def model(task): return Net()

        def metrics(model, batch):
            features, _ = model.body(batch["x"][:, None])
            output = model(**batch)
            positive = torch.tensor([name == "class 2" for name in batch["names"]], device=features.device)
            values = {"auc": auc(output["logits"][:, 2], positive), "spread": features.std()}
            return {**values, "entropy": output["loss"], "perplexity": output["loss"].exp(), "cube": output["loss"] ** 3}
        """,
    )
    result = project.train("train.steps=20", ranks=3)["eval"]
    (warning,) = [line for line in project.log.splitlines() if "warning" in line]
    assert "'cube' is not a mean" in warning
    assert_values(
        result, {name: value for name, value in whole_split(project).items() if name != "cube"}
    )
