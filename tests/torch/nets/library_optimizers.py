"""Every optimizer and scheduler of four libraries. Each of NAMES, which the test appends, trains a
network of its own."""

import functools
import inspect

import pytorch_optimizer
import timm.optim
import timm.scheduler
import torch
import transformers.optimization
from torch import nn, optim

NAMES = []
STEPS, EPOCH_STEPS = 14, 3
# Values for the parameters that have no default, and for those whose default would hide something
# in a short run.
ARGUMENTS = {
    **dict.fromkeys(
        ["T_max", "total_steps", "t_max", "num_training_steps", "num_iterations"], STEPS + 1
    ),
    **dict.fromkeys(
        [
            "step_size",
            "step_size_up",
            "T_0",
            "warmup_steps",
            "num_warmup_steps",
            "k",
            "total_iters",
        ],
        3,
    ),
    **dict.fromkeys(
        ["first_cycle_steps", "num_decay_steps", "num_stable_steps", "update_proj_gap"], 5
    ),
    "lr": 0.01,
    "max_lr": 0.05,
    "base_lr": 0.01,
    "gamma": 0.8,
    "milestones": [2, 8],
    "lr_lambda": lambda step: 1 - 1 / (step + 4),
    "patience": 0,
    "threshold": 0.9,
    "num_data": 36,
    "poly_order": 0.5,
    "num_epochs": STEPS + 1,
    "base_optimizer": optim.Adam,
}


def create(function, *first, **given):
    parameters = list(inspect.signature(function).parameters.values())[len(first) :]
    wanted = [
        each.name
        for each in parameters
        if each.default is each.empty or each.name not in ("gamma", "threshold")
    ]
    wanted += ["threshold"] * ("Plateau" in function.__name__)
    return function(
        *first, **{name: ARGUMENTS[name] for name in wanted if name in ARGUMENTS} | given
    )


def classes(module, base):
    found = {
        name: each
        for name, each in vars(module).items()
        if isinstance(each, type) and issubclass(each, base)
    }
    return {
        name: each for name, each in found.items() if each is not base and not name.startswith("_")
    }


def sgd(net):
    return optim.SGD(net.parameters(), 0.1, momentum=0.5)


def any_optimizer(kind, net):
    """The first call that the class accepts."""
    matrices, others = (
        [each for each in net.parameters() if (each.ndim > 1) == wanted] for wanted in (True, False)
    )
    groups = [{"params": matrices, "use_muon": True}, {"params": others, "use_muon": False}]
    first = next(iter(inspect.signature(kind).parameters))
    if first == "optimizer":
        return create(kind, optim.Adam(net.parameters(), 0.01))
    if first == "model":
        return create(
            kind, net, *[net.parameters()] * ("params" in inspect.signature(kind).parameters)
        )
    for parameters in list(net.parameters()), groups:
        try:
            return create(kind, parameters)
        except Exception:
            continue
    return create(kind, matrices)


def any_scheduler(function, interval, net):
    made, parts = sgd(net), optim.lr_scheduler
    if function is parts.ChainedScheduler:
        scheduler = function([parts.ConstantLR(made, 0.5, 2), parts.ExponentialLR(made, 0.9)])
    elif function is parts.SequentialLR:
        scheduler = function(made, [parts.LinearLR(made), parts.ExponentialLR(made, 0.9)], [3])
    else:
        scheduler = create(
            function,
            made,
            **{"anneal_epochs": 4, "swa_lr": 0.01} if "SWA" in function.__name__ else {},
        )
    return {"optimizer": made, "lr_scheduler": scheduler, "interval": interval}


def timm_scheduler(name, on_epochs, net):
    options = dict(
        decay_epochs=1, decay_milestones=[1, 3], decay_rate=0.6, warmup_epochs=1, patience_epochs=0
    )
    options.update(
        step_on_epochs=on_epochs, updates_per_epoch=EPOCH_STEPS, noise=0.5, plateau_mode="min"
    )
    return (made := sgd(net)), timm.scheduler.create_scheduler_v2(
        made, name, num_epochs=5, **options
    )[0]


def adafactor(net):
    return (
        made := transformers.Adafactor(net.parameters())
    ), transformers.optimization.AdafactorSchedule(made)


def items():
    bind = functools.partial
    for library, module in ("torch", optim), ("pytorch_optimizer", pytorch_optimizer):
        for name, kind in classes(module, optim.Optimizer).items():
            yield f"{library} optimizer {name}", bind(any_optimizer, kind)
    for name in *timm.optim.list_optimizers(exclude_filters=["bnb*", "fused*"]), "lookahead_adam":
        yield (
            f"timm optimizer {name}",
            bind(timm.optim.create_optimizer_v2, opt=name, lr=0.01, weight_decay=0.01),
        )
    yield "transformers optimizer Adafactor", adafactor
    own = {
        name: each for name, each in vars(pytorch_optimizer.lr_scheduler).items() if callable(each)
    }
    schedulers = {
        "torch": classes(optim.lr_scheduler, optim.lr_scheduler.LRScheduler)
        | {"SWALR": optim.swa_utils.SWALR},
        "transformers": {
            key.value: each
            for key, each in transformers.optimization.TYPE_TO_SCHEDULER_FUNCTION.items()
        },
        "pytorch_optimizer": {
            name: each for name, each in own.items() if each.__module__.startswith("pytorch_opt")
        },
    }
    for interval in "step", "epoch":
        for library, functions in schedulers.items():
            for name, function in functions.items():
                yield (
                    f"{library} scheduler {name} per {interval}",
                    bind(any_scheduler, function, interval),
                )
        for name in "cosine", "tanh", "step", "multistep", "plateau", "poly":
            yield (
                f"timm scheduler {name} per {interval}",
                bind(timm_scheduler, name, interval == "epoch"),
            )


ITEMS = dict(items())


def dataset(split):
    x = torch.randn(36, 6, generator=torch.Generator().manual_seed(len(split)))
    return torch.utils.data.TensorDataset(x, x[:, :3].argmax(1))


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))


def model(task):
    return nn.ModuleList(network() for _ in NAMES)


def loss(model, batch):
    return sum(nn.functional.cross_entropy(each(batch[0]), batch[1]) for each in model)


def sketch(net):
    """Random projections of the weights, which differ about as much as the weights do."""
    weights = nn.utils.parameters_to_vector(net.parameters()).detach().cpu()
    return torch.randn(4, len(weights), generator=torch.Generator().manual_seed(0)) @ weights


def metrics(model, batch):
    return {
        f"weights{i}": (lambda rows: rows[0], sketch(each)[None]) for i, each in enumerate(model)
    }


def optimizer(model):
    return [ITEMS[name](each) for name, each in zip(NAMES, model)]
