"""Compares the trace of a short run with that of the definition, and names the first value that differs."""

from __future__ import annotations

import re

import torch

from ..._base.messages import as_error
from ..._base.swallowed import raise_if_own_bug
from ..recipe.script import Script
from .lightning_replay import run_trainer
from .replay import Replay, lightning_package
from .trace import EPOCH_STEPS, Recorder, Trace

TOLERANCE = 1e-3  # relative to a number, or to how far training has moved a tensor
MARGIN = 20  # a difference must be this much larger than what rounding causes in the definition
Key = tuple[str, int]


def replay(script: Script, record: Recorder, nudged: bool) -> tuple[str, Trace]:
    """Returns the name of the definition too. Leaves the global variables of the file as they were."""
    variables = dict(vars(script.module))
    try:
        run = Replay(script, record, nudged)
        package, model = lightning_package(script)
        run_trainer(run, package, model) if package else run.run_loop()
        return "Lightning's Trainer" if package else "a plain loop", run.trace
    finally:
        vars(script.module).clear()
        vars(script.module).update(variables)


def deviation(key: Key, value: torch.Tensor, trace: Trace) -> float:
    """From the value in `trace`, relative. The f32 rounding of a tensor that has hardly moved does not count."""
    expected = trace.values[key].nan_to_num()
    if value.shape != expected.shape:
        return float("inf")
    name = re.match(r"'.*'", key[0])
    initial = trace.values.get((f"{name[0]} before step", 0)) if name else None
    moved = expected if initial is None or initial.shape != expected.shape else expected - initial.nan_to_num()
    floor = 1e-3 * float(expected.norm()) + (1e-30 if "learning rate" in key[0] else 1e-4)
    return float((value.nan_to_num() - expected).norm()) / (float(moved.norm()) + floor)


def describe(key: Key, record: Recorder, trace: Trace, definition: str) -> str:
    what, step = key
    actual, expected = record.trace.values[key], trace.values[key]
    places = ["the first of an epoch"] * (step > 0 and step % EPOCH_STEPS == 0)
    places += ["the first after a resume"] * (step > 0 and step == record.facts["first_resumed"])
    where = f"{what} {step + 1}" + "".join(f", {each}," for each in places[-1:])
    if what.startswith("'"):
        return f"{where} is off by {100 * deviation(key, actual, trace):.3g} % of its change in {definition}"
    numbers = (", ".join(f"{each:.6g}" for each in values.reshape(-1).tolist()) for values in (actual, expected))
    return "{} is {}, but {} in {}".format(where, *numbers, definition)


def compare(script: Script, directory: str) -> dict[str, str]:
    """The level, the text and the hint of a line of `lockstep check`."""
    record = Recorder.open(directory, resumes=False)
    if not record.training:
        return {"level": "skipped", "text": "the run does not start with a single microbatch per step"}
    if record.facts["has_halves"]:
        return {"level": "skipped", "text": "a plain loop has no f32 master weights for 16-bit parameters"}
    try:
        definition, trace = replay(script, record, nudged=False)
        common = [key for key in trace.values if key in record.trace.values]
        differing = [key for key in common if deviation(key, record.trace.values[key], trace) > TOLERANCE]
        nudged = replay(script, record, nudged=True)[1] if differing else trace
    except Exception as error:
        raise_if_own_bug(error)
        reason = as_error(error).message.splitlines()[0]
        return {"level": "skipped", "text": f"with epochs of {EPOCH_STEPS} steps, the plain loop fails: {reason}"}
    undecided = []
    for key in differing:
        noise = deviation(key, nudged.values[key], trace) if key in nudged.values else 0
        if noise < TOLERANCE and MARGIN * noise < deviation(key, record.trace.values[key], trace):
            hint = "keep all state in the model or the optimizer, and see the warnings above; or use `lockstep run`"
            return {"level": "FAILED", "text": describe(key, record, trace, definition), "hint": hint}
        if noise >= TOLERANCE and "the result '" not in key[0]:
            undecided.append(key)
    if undecided:
        cause = "even two runs of it differ there, by rounding or by a generator without a seed"
        return {"level": "skipped", "text": f"{describe(undecided[0], record, trace, definition)}, but {cause}"}
    steps = f"{len(record.training)} steps in epochs of {EPOCH_STEPS}"
    parts = ["evaluations"] * bool(record.evaluation) + ["a resume"] * (record.facts["first_resumed"] > 0)
    across = ", with " + " and ".join(parts) + "," if parts else ""
    return {"level": "ok", "text": f"{steps}{across} agree with {definition}"}
