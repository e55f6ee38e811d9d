"""Delayed gradients at predicted weights equal a simulation with PyTorch's optimizers."""

import copy

import pytest
import torch
from harness import BATCH, STEPS, Plain, adamw, assert_weights, hashes
from torch.nn.utils import parameters_to_vector, vector_to_parameters

WARM_UP, CLIP = 3, 0.5
NET = "def model(task): return network(nn.Linear(16, 16), nn.Tanh())"
OWN_OPTIMIZER = """
def optimizer(model):
    return torch.optim.AdamW(model.parameters(), lr=0.01, eps=0.001, weight_decay=0.1)
"""
DELAYED = ["sync.name=delayed", f"sync.delayed.warmup_steps={WARM_UP}", f"train.clip_norm={CLIP}"]


class Muon(torch.optim.Optimizer):
    """Muon with the update size of AdamW. torch.optim.Muon would round to bf16."""

    def __init__(self, matrix):
        super().__init__([matrix], {})

    @torch.no_grad()
    def step(self):
        (weight,) = self.param_groups[0]["params"]
        momentum = self.state[weight].setdefault("momentum", torch.zeros_like(weight))
        x = weight.grad + 0.95 * momentum.mul_(0.95).add_(weight.grad)
        x = x / x.norm()
        for _ in range(5):
            gram = x @ x.T
            x = 3.4445 * x + (-4.7750 * gram + 2.0315 * gram @ gram) @ x
        weight -= 0.01 * (0.2 * max(weight.shape) ** 0.5 * x + 0.1 * weight)


def optimizers_of(name, model):
    if name == "sgd":
        return [torch.optim.SGD(model.parameters(), lr=0.01, momentum=0.9, nesterov=True)]
    if name == "adamw":
        return [adamw(model.parameters())]
    others = adamw([each for each in model.parameters() if each is not model[2].weight])
    others.param_groups[0]["betas"] = 0.9, 0.95
    return [Muon(model[2].weight), others]


def update(model, optimizers, gradients):
    """Takes a step, and returns how it has changed the weights."""
    before = parameters_to_vector(model.parameters()).detach()
    for parameter, gradient in zip(model.parameters(), gradients):
        parameter.grad = gradient.clone()
    torch.nn.utils.clip_grad_norm_(model.parameters(), CLIP)
    for each in optimizers:
        each.step()
    return parameters_to_vector(model.parameters()).detach() - before


def simulate(project, optimizer, ranks, delay=1, source="own gradient"):
    """Returns the model with the true weights."""
    plain = Plain(project)
    model, plain.model = plain.model, copy.deepcopy(plain.model)
    optimizers = optimizers_of(optimizer, model)
    in_flight, estimates = [], [[] for _ in range(ranks)]
    size = BATCH // ranks
    for step in range(STEPS):
        weights = parameters_to_vector(model.parameters()).detach()
        own = []
        for rank in range(ranks):
            vector_to_parameters(weights + sum(estimates[rank][-delay:]), plain.model.parameters())
            batch = plain.batch("train", step % 7 * BATCH + rank * size, size)
            own.append(torch.autograd.grad(plain.loss(batch), list(plain.model.parameters())))
        in_flight.append([sum(each) / ranks for each in zip(*own)])
        is_due = step < WARM_UP or len(in_flight) > delay
        last = update(model, optimizers, in_flight.pop(0)) if is_due else 0
        for rank in range(ranks if step >= WARM_UP else 0):
            if source == "own gradient":
                estimates[rank].append(update(*copy.deepcopy((model, optimizers)), own[rank]))
            elif source == "last update":
                estimates[rank].append(last)
    return model


@pytest.mark.resident
@pytest.mark.parametrize("ranks", [2, 3])
@pytest.mark.parametrize("optimizer", ["sgd", "adamw", "muon"])
def test_weights_equal_those_of_the_simulation(project, optimizer, ranks):
    project.write(NET)
    settings = {
        "sgd": "optimizer={name: sgd, sgd: {nesterov: true}}",
        "adamw": "optimizer.name=adamw",
        "muon": "optimizer={name: muon, muon: {epsilon: 0.001, weight_decay: 0.1}}",
    }
    # Gradient accumulation and the evaluations must change nothing.
    project.train(
        *DELAYED, settings[optimizer], "batch.microbatch=2", "eval.every_steps=6", ranks=ranks
    )
    weights = project.weights()
    assert_weights(weights, simulate(project, optimizer, ranks), 1e-5)
    for source in "last update", "nothing":
        with pytest.raises(AssertionError):
            assert_weights(weights, simulate(project, optimizer, ranks, source=source), 1e-5)


@pytest.mark.resident
def test_bounded_staleness_adds_an_estimate_for_each_update_in_flight(project):
    project.write(NET)
    rule = f"sync={{name: bounded_staleness, bounded_staleness: {{warmup_steps: {WARM_UP}}}}}"
    project.train(rule, f"train.clip_norm={CLIP}", ranks=2)
    assert_weights(project.weights(), simulate(project, "adamw", 2, delay=2), 1e-5)


@pytest.mark.resident
def test_own_optimizer_predicts_from_the_last_update_and_resumes(project):
    project.write(NET, OWN_OPTIMIZER)
    project.unset("optimizer", "rate")
    whole = project.train(*DELAYED, "checkpoint.every_steps=10", ranks=2)
    assert "predicted from the last update" in project.log
    assert_weights(project.weights(), simulate(project, "adamw", 2, source="last update"), 1e-5)
    (project.path / "run/checkpoints/step-20").rename(project.path / "removed")
    (project.path / "run/summary.json").unlink()
    assert hashes(project.resume(ranks=2)) == hashes(whole)


@pytest.mark.resident
def test_pass_that_changes_predicted_weights_stops_and_resumes_without_them(project):
    project.write("""
        def model(task):
            net = network(nn.BatchNorm1d(16))
            def clamp(*_):
                net[0].weight.data.clamp_(-0.41, 0.41)
            net.register_forward_pre_hook(clamp)
            return net
    """)
    # The moving average has training passes of its own, which may change its weights.
    said = project.train(*DELAYED, "train.ema=0.5", ranks=2, status=2)
    assert "set sync.delayed.predict=off" in said
    assert project.resume("sync.delayed.predict=off", ranks=2)["steps"] == STEPS
