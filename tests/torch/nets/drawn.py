"""The components from which test_departures.py draws a net.py. DRAW, which it appends, selects
among them."""

import copy
import random

import torch
from torch import nn, optim
from torch.optim import lr_scheduler as lr
from torch.utils import data

F = nn.functional
DRAW = {}


def rows(split, count):
    generator = torch.Generator().manual_seed(DRAW["seed"] + len(split))
    labels = torch.arange(count).remainder(3)[torch.randperm(count, generator=generator)]
    return data.TensorDataset(
        torch.randn(count, 4, generator=generator) + labels[:, None] - 1, labels
    )


def permutation(count, epoch):
    return random.Random(epoch).sample(range(count), count)


class Shuffled:
    epoch = 0

    def __init__(self, samples):
        self.samples = samples

    def set_epoch(self, epoch):
        self.epoch = epoch

    def __iter__(self):
        return iter(permutation(len(self.samples), self.epoch))


class Buckets(Shuffled):
    def __iter__(self):
        order = permutation(len(self.samples), self.epoch)
        return iter([order[:7], order[7:9], order[9:22], order[22:]])


class Stream(Shuffled, data.IterableDataset):
    def __iter__(self):
        return map(self.samples.__getitem__, super().__iter__())


class SizedStream(Stream):
    def __len__(self):
        return len(self.samples)


DATA = {
    "map": lambda samples: samples,
    "sampler": lambda samples: samples,
    "loader": lambda samples: data.DataLoader(samples, 10),
    "buckets": lambda samples: data.DataLoader(samples, batch_sampler=Buckets(samples)),
    "stream": Stream,
    "sized stream": SizedStream,
}


def dataset(split):
    if split == "train":
        return DATA[DRAW["data"]](rows(split, DRAW["samples"]))
    first, second = rows(split, 23), rows("other", 14)
    return {
        "one": first,
        "stream": Stream(first),
        "list": [first, second],
        "dict": {"a": first, "b": second},
    }[DRAW["sets"]]


def sampler(dataset):
    return Shuffled(dataset) if DRAW["data"] == "sampler" else None


def collate(samples, training):
    x, labels = data.default_collate(samples)
    return (
        0.7 * x if training and DRAW["collate"] and DRAW["data"] not in ("loader", "buckets") else x
    ), labels


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.net = nn.Sequential(nn.Linear(4, 5), nn.Tanh(), nn.Linear(5, 3))
        self.average = copy.deepcopy(self.net).requires_grad_(False) if DRAW["average"] else None
        self.net[0].requires_grad_(DRAW["loss"] != "unfreezes")

    def forward(self, x):
        return (self.net if self.training or self.average is None else self.average)(x)


def model(task):
    torch.manual_seed(DRAW["seed"])
    return Net()


def loss(model, batch, task):
    kind, (x, labels) = DRAW["loss"], batch
    if kind == "unfreezes":
        if task.epoch == 1 and task.step % task.steps_per_epoch == 0:
            model.net[0].requires_grad_(True)
    elif kind == "skips" and model.training and task.step % 3 == 1:
        return None
    elif kind == "count":
        return F.cross_entropy(model(x), labels, ignore_index=0, reduction="sum"), (
            labels != 0
        ).sum()
    weights = torch.tensor([1.0, 3, 2], device=x.device) if kind == "weighted" else None
    return F.cross_entropy(model(x), labels, weights) * (
        1 + task.epoch / 4 if kind == "epoch" else 1
    )


def metrics(model, batch):
    logits, labels = model(batch[0]), batch[1]
    weights = torch.cat([each.flatten() for each in model.parameters()])
    projections = torch.arange(4.0 * len(weights), device=weights.device).square().sin().view(-1, 4)
    values = {"weights": (lambda rows: rows[0], weights[None] @ projections / 2)}
    if "mean" in DRAW["metrics"]:
        values["confidence"] = logits.softmax(1).amax(1).mean()
    if "count" in DRAW["metrics"]:
        values["margin"] = (logits[:, 1] * (labels == 1)).sum(), (labels == 1).sum()
    if "function" in DRAW["metrics"]:
        values["spread"] = torch.std, logits
    if "not a mean" in DRAW["metrics"]:
        values["largest"] = logits.max()
    if "torchmetrics" in DRAW["metrics"]:
        from torchmetrics import PearsonCorrCoef

        values["pearson"] = PearsonCorrCoef(), logits[:, 2], labels.float()
    return values


class Sharp(optim.SGD):
    """Sharpness-aware minimisation."""

    @torch.no_grad()
    def step(self, closure=None):
        assert closure is not None
        moves = {
            each: 0.2 * each.grad
            for each in self.param_groups[0]["params"]
            if each.grad is not None
        }
        for each, move in moves.items():
            each += move
        self.zero_grad()
        closure()
        for each, move in moves.items():
            each -= move
        super().step()


class Optimistic(optim.SGD):
    """Keeps the last gradient without copying it, and takes an optional closure."""

    def step(self, closure=None):
        loss = closure() if closure else None
        for each in (each for each in self.param_groups[0]["params"] if each.grad is not None):
            last, self.state[each]["last"] = self.state[each].get("last", each.grad), each.grad
            each.grad = 2 * each.grad - last
        super().step()
        return loss


class Averaging(optim.SGD):
    """Like a schedule-free optimizer, it has other weights for evaluation."""

    @torch.no_grad()
    def step(self):
        super().step()
        for each in self.param_groups[0]["params"]:
            self.state[each].setdefault("mean", each.clone()).lerp_(each, 0.3)

    def eval(self):
        for each, state in self.state.items():
            state["training"] = each.detach().clone()
            each.data.copy_(state["mean"])

    def train(self):
        for each, state in self.state.items():
            each.data.copy_(state.pop("training"))


OPTIMIZERS = {
    "sgd": lambda net: [
        optim.SGD(net.parameters(), 0.1, momentum=0.9, nesterov=True, weight_decay=0.01)
    ],
    "adamw": lambda net: [
        optim.AdamW(
            [{"params": net[2].parameters(), "lr": 0.03}, {"params": net[0].parameters()}],
            0.01,
            eps=1e-3,
        )
    ],
    "rmsprop": lambda net: [optim.RMSprop(net.parameters(), 0.01, eps=1e-2, momentum=0.5)],
    "nadam": lambda net: [optim.NAdam(net.parameters(), 0.02, eps=1e-3)],
    "two": lambda net: [
        optim.Adagrad(net[2].parameters(), 0.05, eps=1e-2),
        optim.SGD(net[0].parameters(), 0.1, 0.5),
    ],
    "lbfgs": lambda net: [
        optim.LBFGS(net.parameters(), 0.1, max_iter=2, history_size=1, tolerance_change=0)
    ],
    "sharp": lambda net: [Sharp(net.parameters(), 0.1, momentum=0.5)],
    "optimistic": lambda net: [Optimistic(net.parameters(), 0.1)],
    "averaging": lambda net: [Averaging(net.parameters(), 0.1)],
}
SCHEDULERS = {
    "none": lambda made, steps: None,
    "step": lambda made, steps: lr.StepLR(made, 2, 0.6),
    "exponential": lambda made, steps: lr.ExponentialLR(made, 0.7),
    "cosine": lambda made, steps: lr.CosineAnnealingLR(made, steps),
    "restarts": lambda made, steps: lr.CosineAnnealingWarmRestarts(made, 2, 2),
    "one cycle": lambda made, steps: lr.OneCycleLR(made, 0.05, steps + 4, cycle_momentum=False),
    "lambda": lambda made, steps: lr.LambdaLR(made, lambda count: 1 / (1 + count)),
    "sequential": lambda made, steps: lr.SequentialLR(
        made, [lr.LinearLR(made, 0.3), lr.ExponentialLR(made, 0.8)], [2]
    ),
    "plateau": lambda made, steps: lr.ReduceLROnPlateau(
        made, factor=0.5, patience=DRAW["seed"] % 2, threshold=0.9
    ),
}


def update_average(model):
    for mean, each in zip(model.average.parameters(), model.net.parameters()):
        mean.data.lerp_(each.data, 0.4)


def scheduled(made, steps, **options):
    scheduler = SCHEDULERS[DRAW["scheduler"]](made, steps)
    options.update(scheduler=scheduler, interval=DRAW["interval"], frequency=DRAW["frequency"])
    return {"optimizer": made, "lr_scheduler": options} if scheduler else {"optimizer": made}


def optimizer(model, task):
    made = OPTIMIZERS[DRAW["optimizer"]](model.net)
    if DRAW["average"]:
        made[-1].register_step_post_hook(lambda *_: update_average(model))
    return [scheduled(each, task.steps) for each in made]
