"""Every metric of torchmetrics that needs no download. CHOSEN, which the test appends, gives the
input of each."""

import importlib
import inspect

import torch
import torchmetrics

CHOSEN = {}
SAMPLES = 29
DOMAINS = (
    "aggregation audio classification clustering detection image nominal regression retrieval "
    "segmentation shape text"
)
DOWNLOADS = "Inception|Perceptual|BERT|InfoLM|ROUGE|DeepImage|ARNIQA|DeepNoise|NonIntrusive"
ARGUMENTS = {
    **dict.fromkeys(["num_classes", "num_labels"], 3),
    **dict.fromkeys(
        ["min_recall", "min_precision", "min_specificity", "min_sensitivity", "threshold"], 0.5
    ),
    "task": "multiclass",
    "beta": 2.0,
    "p": 3,
    "num_groups": 3,
    "data_range": 1.0,
    "things": {0, 1},
    "stuffs": {2},
    "metric_func": torchmetrics.functional.audio.signal_noise_ratio,
}
KINDS = {
    name: each
    for domain in DOMAINS.split()
    for name, each in vars(importlib.import_module(f"torchmetrics.{domain}")).items()
    if isinstance(each, type)
    and issubclass(each, torchmetrics.Metric)
    and not inspect.isabstract(each)
}
WRAPPERS = {
    "ClasswiseWrapper": lambda: torchmetrics.ClasswiseWrapper(
        torchmetrics.Accuracy("multiclass", num_classes=3, average=None)
    ),
    "MultioutputWrapper": lambda: torchmetrics.MultioutputWrapper(torchmetrics.R2Score(), 3),
    "MinMaxMetric": lambda: torchmetrics.MinMaxMetric(torchmetrics.MeanSquaredError()),
    "Running": lambda: torchmetrics.wrappers.Running(torchmetrics.MeanSquaredError(), 2),
    "LambdaInputTransformer": lambda: torchmetrics.wrappers.LambdaInputTransformer(
        torchmetrics.R2Score(), torch.sin
    ),
    "CompositionalMetric": lambda: torchmetrics.MeanSquaredError() + torchmetrics.R2Score(),
    "MetricCollection": lambda: torchmetrics.MetricCollection(
        [create("Precision"), create("Recall")]
    ),
}


def create(name):
    if name in WRAPPERS:
        return WRAPPERS[name]()
    kind = KINDS[name]
    parameters = inspect.signature(
        kind.__new__ if "__new__" in vars(kind) else kind.__init__
    ).parameters
    wanted = [
        key
        for key, each in parameters.items()
        if each.default is each.empty or key in ("num_classes", "data_range")
    ]
    return kind(**{key: ARGUMENTS[key] for key in wanted if key in ARGUMENTS})


def inputs():
    """The arguments of update() for all samples, in each form that some metric accepts."""
    generator = torch.Generator().manual_seed(0)

    def real(*shape):
        return torch.rand(SAMPLES, *shape, generator=generator) * 0.9 + 0.05

    def label(count, *shape):
        return (real(*shape) * count).long()

    def sentences():
        return [" ".join("abc"[each] for each in row) for row in label(3, 7).tolist()]

    def boxes(**more):
        corners = torch.cat([real(3, 2) * 20, 30 + real(3, 2) * 20], 2)
        return [{"boxes": each, "labels": torch.arange(3), **more} for each in corners]

    answers = [
        {"answers": {"answer_start": [0], "text": [each]}, "id": str(i)}
        for i, each in enumerate(sentences())
    ]
    return [
        (real(),),
        (real(3).softmax(1), label(3)),
        (real(), label(2)),
        (real(3), label(2, 3)),
        (real(), real()),
        (real(3), real(3)),
        (label(3), label(3)),
        (real(), label(2), label(3)),
        (real(4), label(2, 4), torch.arange(SAMPLES)[:, None].expand(-1, 4) // 2),
        (real(5, 3), label(3, 5)),
        (real(5, 3), real(5, 3)),
        (real(2, 600), real(2, 600)),
        (real(5), real()),
        (real(5, 4, 2), real(5, 4, 2)),
        (real(3, 16, 16),),
        (real(3, 16, 16), real(3, 16, 16)),
        (real(1, 48, 48), real(1, 48, 48)),
        (real(1, 176, 176), real(1, 176, 176)),
        (real(3, 32, 32), {"ms": real(3, 16, 16), "pan": real(3, 32, 32)}),
        (label(2, 3, 8, 8), label(2, 3, 8, 8)),
        (label(3, 8, 8, 2) * torch.tensor([1, 0]), label(3, 8, 8, 2) * torch.tensor([1, 0])),
        (sentences(), sentences()),
        (sentences(), [[each] for each in sentences()]),
        ([{"prediction_text": each, "id": str(i)} for i, each in enumerate(sentences())], answers),
        (boxes(scores=torch.tensor([0.9, 0.5, 0.2])), boxes()),
    ]


INPUTS = inputs()


def arguments(form, rows):
    def select(value):
        if isinstance(value, dict):
            return {key: select(each) for key, each in value.items()}
        return [value[i] for i in rows.tolist()] if isinstance(value, list) else value[rows.cpu()]

    return [select(each) for each in INPUTS[form]]


def dataset(split):
    return torch.utils.data.TensorDataset(
        torch.arange(SAMPLES) if split != "train" else torch.zeros(48).long()
    )


def model(task):
    return torch.nn.Linear(1, 1)


def loss(model, batch):
    return model(batch[0][:, None].float()).mean()


OBJECTS = {}


def metrics(model, batch):
    """In both forms: with the arguments, and as an object that the file updates."""
    for name, form in CHOSEN.items():
        OBJECTS[name].update(*arguments(form, batch[0]))
    given = {
        f"{name}_given": (create(name), *arguments(form, batch[0])) for name, form in CHOSEN.items()
    }
    return given | {f"{name}_updated": OBJECTS[name] for name in CHOSEN}
