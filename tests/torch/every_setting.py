"""A value other than the default for each key of docs/reference/settings.md."""

import json
import re

from conftest import ROOT

# Keys whose type does not tell a valid value. Those that still do not fit a run are rejected.
VALUES = {
    "run.time_limit": "10h",
    "run.memory_gib": 500,
    "run.sinks": ["tensorboard"],
    "batch.global": 24,
    "batch.microbatch": 3,
    "train.steps": 7,
    "train.clip_norm": 0.01,
    "train.until": ["accuracy=0.99"],
    "optimizer.rates": ["*=0.5"],
    "optimizer.decays": ["*=2"],
    "model.mlp.hidden": [48],
    "data.size": 6,
    "eval.best": "loss",
    "compress.rules": ["*=bf16"],
    "compress.qsgd.bits": 4,
    "debug.link": "10Gbit,5us",
    "debug.unsent_from": 100,
    "allreduce.auto.schedule": "ring",
}
BY_TYPE = {
    "string": "other",
    "path": "other",
    "list of strings": ["other"],
    "list of integers": [1],
}


def other_number(default, kind, bounds):
    low, high = (float(each) for each in bounds[1:-1].split(",")) if bounds else (0, 1e9)
    if kind == "integer":
        return default + 1 if default + 1 <= high else default - 1
    return default / 2 if default / 2 > low else min(low + 0.25, (low + high) / 2)


def other_value(values, default):
    if values == "true or false":
        return default == "false"
    if number := re.fullmatch(r"(integer|number) ?([\[(].*)?", values):
        return other_number((int if number[1] == "integer" else float)(default), *number.groups())
    if values.startswith("list of numbers"):
        return [each / 2 for each in json.loads(default)] or [0.5]
    for kind, value in BY_TYPE.items():
        if values.startswith(kind):
            return value
    return next(each for each in values.split(", ") if each != default)


def all_settings():
    """Returns the text of a value by key. The names of components are not among the keys."""
    rows = re.findall(
        r"^\| `(\S+)` \| (.*?) \| `?(.*?)`? \|",
        (ROOT / "docs/reference/settings.md").read_text(),
        re.MULTILINE,
    )
    values = {key: VALUES.get(key) or other_value(*row) for key, *row in rows}
    return {
        key: each if isinstance(each, str) else json.dumps(each) for key, each in values.items()
    }


def noted_keys(log):
    return set(re.findall(r"'(\S+)' has no effect", log))
