"""Runs the compressors for GPUs on CPU tensors, and compares each step with those of the
library."""

import copy
import dataclasses
import math
import sys
from unittest import mock

import torch
import torch.distributed as dist

from lockstep._run.compression import codecs, device_exchange, fsdp
from lockstep._run.compression.average import Average

SHAPES = {
    "a": (67, 131),
    "bias": (67,),
    "b": (33, 5, 3, 3),
    "head": (131, 67),
    "c": (67, 131),
    "small": (3, 5),
}
STEPS, INFINITE_STEP, ZERO_STEP = 9, 3, 5
dist.init_process_group("gloo")
rank, ranks = dist.get_rank(), dist.get_world_size()
job = fsdp._context
OLD_GLOO = torch.__version__ < "2.3"  # it may lack this collective, and bfloat16
if OLD_GLOO:
    dist.all_gather_into_tensor = lambda whole, part, **options: dist.all_gather(
        [*whole.chunk(ranks)], part, **options
    )


def gradients(step, dtype=torch.float32, of=rank):
    torch.manual_seed(100 * step + of)
    made = {name: torch.randn(shape) * torch.randn(shape).exp() for name, shape in SHAPES.items()}
    if step == INFINITE_STEP and of == 1:
        made["a"][3, 4], made["head"][0, 0] = math.inf, math.nan
    if step == ZERO_STEP:
        made["c"].zero_()
    return {name: each.to(dtype) for name, each in made.items()}


def average_with(name, on_device, dtype=torch.float32, **settings):
    """The job's own settings apply too."""
    plan = copy.deepcopy(job.options.compression)._replace(name=name)
    plan.on_device[name].update(settings, **({"normalise": False} if settings else {}))
    given = {f"compress.{name}.{key}": str(value).lower() for key, value in settings.items()}
    given = {**job.options.settings, "compress.name": name, **given}
    options = dataclasses.replace(job.options, compression=plan, settings=given)
    device_exchange.DEVICE_TYPES = {"cpu"} if on_device else set()
    average = Average(dataclasses.replace(job, options=options, averages=[]), dist.group.WORLD, job)
    average.create([gradients(0, dtype)])
    return average


def result_of(average, step, dtype=torch.float32):
    """It must have the same bits on all ranks."""
    made = gradients(step, dtype)
    average.send(made, complete=True)
    flat = torch.cat([each.view(-1) for each in made.values()])
    if step == INFINITE_STEP:
        assert not made["a"][3, 4].isfinite() and not made["head"][0, 0].isfinite()
        return torch.zeros_like(flat)
    first = flat.clone()
    dist.broadcast(first, 0)
    assert torch.equal(first, flat)
    return flat


def exact(step):
    made = [
        torch.cat([each.view(-1) for each in gradients(step, of=of).values()])
        for of in range(ranks)
    ]
    return torch.stack(made).mean(0) * (step != INFINITE_STEP)


def compare(name, tolerance, dtype=torch.float32, **settings):
    library = average_with(name, False, dtype, **settings)
    state = library.exchange.exchange.state_dict()["tensors"]  # for the same random start
    with mock.patch.object(
        codecs, "random_factor", lambda tensor, rank, _: state[f"0/powersgd/{tensor}/{rank}"]
    ):
        ours = average_with(name, True, dtype, **settings)
    assert isinstance(ours.exchange, device_exchange.DeviceExchange)
    for step in range(STEPS if name != "powersgd" else ZERO_STEP):
        # then they restart from different vectors
        actual, expected = (result_of(each, step, dtype).float() for each in (ours, library))
        error = (actual - expected).norm() / (expected.norm() + 1e-30)
        assert error <= tolerance, (name, settings, step, error)
    sent = [torch.tensor(e.meter.share() * sum(e.sizes.values())) for e in (ours, library)]
    for each in sent:
        dist.all_reduce(each)
    # the all-reduce algorithms differ
    assert 0.9 * dtype.itemsize / 4 < sent[0] / sent[1] < 1.1, (name, sent)


def check_feedback_loses_nothing(name, tolerance, **settings):
    """After enough steps with gradients of zero, the sum of the results is that of the means."""
    average = average_with(name, True, feedback=True, **settings)
    total = sum(result_of(average, step) - exact(step).nan_to_num(0, 0, 0) for step in range(STEPS))
    lost = total.norm()
    for _ in range(25):
        zeros = {key: torch.zeros(shape) for key, shape in SHAPES.items()}
        average.send(zeros, complete=True)
        total += torch.cat([each.view(-1) for each in zeros.values()])
    assert total.norm() < tolerance * lost, (name, total.norm(), lost)


def check_error_is_like_the_librarys(name, rotate):
    """The sums have different orders and stages, so only the size of the error is comparable."""
    ours, library = (
        (result_of(average_with(name, on_device, rotate=rotate), 0) - exact(0)).norm()
        for on_device in (True, False)
    )
    assert 0.8 < ours / library < 1.3, (name, rotate, ours, library)


def check_normalised_error_is_like_the_librarys(name, most):
    """The last step is after the filling. The library does not round a rank's own part."""
    errors = []
    for on_device in True, False:
        average = average_with(name, on_device)
        results = [result_of(average, step) for step in range(STEPS + 3)]
        errors.append((results[-1] - exact(STEPS + 2)).norm() / exact(STEPS + 2).norm())
    assert 0.9 < errors[0] / errors[1] < 1.3 and most / 3 < errors[0] < most, (name, errors)


def check_matrices_of_lower_rank_are_exact():
    average = average_with("powersgd", True, rank=4, feedback=False)
    for scale in 1, 1e-9, 1e9, 0, 1:
        torch.manual_seed(0)
        mean = {name: scale * torch.randn(67, 2) @ torch.randn(2, 131) for name in ("a", "c")}
        made = {name: each.clone() for name, each in mean.items()}
        average.send(made, complete=True)  # the other gradients are missing
        torch.testing.assert_close(made, mean, rtol=0, atol=1e-4 * scale)


if sys.argv[1] == "one node":
    compare("int8", 1e-6)
    compare("int8", 0.05, feedback=True)  # the stages share a residual, so they round differently
    for feedback in False, True:
        compare("powersgd", 1e-4, feedback=feedback, rank=3)
    # as in DDP, the uncompressed tensors are added in their own type
    compare("int8", 2**-10, torch.float16)
    for half, epsilon in [("bf16", 2**-8), ("fp16", 2**-11)][OLD_GLOO:]:
        compare(half, 2 * epsilon, feedback=True)
        compare(half, 2 * epsilon)
    check_matrices_of_lower_rank_are_exact()
    check_feedback_loses_nothing("powersgd", 0.01, rank=16, min_ratio=1)
else:
    job.groups.hosts = [f"n{each // 2}" for each in range(ranks)]
    assert (result_of(average_with("int8", True), 0) - exact(0)).norm() < 0.03 * exact(0).norm()
    check_feedback_loses_nothing("bf16", 0.03)
# Storing a residual in 8 bits changes it by 0.4 % per encoding.
check_feedback_loses_nothing("int8", 0.03)
check_feedback_loses_nothing("int4", 0.03)
for name, rotate in ("int4", True), ("int4", False), ("int8", True):
    check_error_is_like_the_librarys(name, rotate)
check_normalised_error_is_like_the_librarys("int4", 0.3)
check_normalised_error_is_like_the_librarys("int2", 0.7)
print("compared")
