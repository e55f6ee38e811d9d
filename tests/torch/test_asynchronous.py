"""Asynchronous groups under mpirun equal a plain PyTorch simulation that is fed their order of
arrivals."""

import pytest
import torch
from harness import Plain, adamw, assert_weights, hashes
from torch.nn.utils import parameters_to_vector, vector_to_parameters

ASYNCHRONOUS = ["sync.name=hybrid", "sync.hybrid.asynchronous=true", "batch.microbatch=2"]
STRAGGLER = ["debug.step_ms=4", "debug.straggler_rank=0", "debug.straggler_factor=3"]


def simulate(project, updates, batches, optimizer, look_ahead=0.0, server=None):
    """One server and no barrier. `batches` are the groups' samples per step."""
    groups = [Plain(project) for _ in batches]
    optimizers = [optimizer(each.model.parameters()) for each in groups]
    values = parameters_to_vector(groups[0].model.parameters()).detach()
    outer = torch.optim.SGD([values], **(server or {"lr": 1}))
    previous = [0 * values for _ in batches]
    epoch = len(groups[0].splits["train"]) // 12 * 12
    for update in updates:
        index = update["group"]
        group, size = groups[index], batches[index]
        read = parameters_to_vector(group.model.parameters()).detach()
        for step in range(update["steps"]):
            optimizers[index].zero_grad()
            for offset in range(0, size, 2):
                start = (2 * update["first"] + step * size + offset) % epoch
                (group.loss(group.batch("train", start, 2)) * 2 / size).backward()
            optimizers[index].step()
        delta = size / 12 * (read - parameters_to_vector(group.model.parameters()).detach())
        values.grad, previous[index] = delta + look_ahead * (delta - previous[index]), delta
        outer.step()
        vector_to_parameters(values.clone(), group.model.parameters())
    vector_to_parameters(values + look_ahead * sum(previous), groups[0].model.parameters())
    return groups[0].model


def sgd(parameters):
    return torch.optim.SGD(parameters, lr=0.01)


@pytest.mark.parametrize(
    "settings, twin",
    [
        (
            ["sync.hybrid.sizes=[1,2]", "sync.period=2"],
            dict(batches=[4, 8], optimizer=adamw, look_ahead=0.9**2 / 2),
        ),
        (
            [
                "sync.hybrid.groups=3",
                "sync.hybrid.momentum=0.9",
                "optimizer.name=sgd",
                "optimizer.sgd.momentum=0",
            ],
            dict(batches=[4, 4, 4], optimizer=sgd, server=dict(lr=3, momentum=0.7, nesterov=True)),
        ),
    ],
    ids=["unequal groups with AdamW", "asynchronous SGD with server momentum"],
)
def test_equals_a_simulation_of_the_logged_order(project, settings, twin):
    project.train(*ASYNCHRONOUS, *STRAGGLER, "sync.hybrid.servers=1", *settings, ranks=4)
    updates = sorted(project.read("run/arrivals.jsonl")[:-1], key=lambda each: each["versions"])
    weights = project.weights()
    assert_weights(weights, simulate(project, updates, **twin))
    with pytest.raises(AssertionError):
        assert_weights(
            weights, simulate(project, sorted(updates, key=lambda each: each["group"]), **twin)
        )


@pytest.mark.parametrize("compressor", ["bf16", "int8", "topk"])
def test_a_resumed_run_equals_its_replay(project, compressor):
    project.write("def model(task): return network(nn.BatchNorm1d(16), nn.Dropout(0.1))")
    settings = [*ASYNCHRONOUS, f"compress={{name: {compressor}, min_elements: 0, exact_steps: 0}}"]
    early = project.train(*settings, *STRAGGLER, "train.steps=2", ranks=2)
    resumed = project.resume("train.steps=40", ranks=2)
    assert resumed["eval"]["loss"] < early["eval"]["loss"]
    replay = project.train(
        *settings, "train.steps=40", "sync.hybrid.replay=run", run="replay", ranks=2
    )
    assert hashes(replay) == hashes(resumed)
