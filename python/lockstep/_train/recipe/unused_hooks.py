"""Warns of functions and variables in the user's file that look like a part of the recipe, but have
no effect."""

from __future__ import annotations

import ast
import difflib
import re

from ..._base.messages import finding
from .script import Script

HOOKS = {
    "dataset": "dataset(split)",
    "collate": "collate(samples)",
    "sampler": "sampler(dataset)",
    "loss": "loss(model, batch)",
    "metrics": "metrics(model, batch)",
    "predict": "predict(model, batch)",
    "optimizer": "optimizer(model, task)",
    "scheduler": "optimizer(model, task), which may return an optimizer and a scheduler,",
}
# These are the hooks' names in other frameworks, without a prefix such as get_ or a suffix such as
# _fn.
ALIASES = {
    "dataset": ("dataloader", "data_loader", "train_dataloader", "val_dataloader"),
    "collate": ("collator", "data_collator"),
    "sampler": ("batch_sampler", "train_sampler"),
    "loss": ("criterion", "objective", "training_step", "train_step"),
    "metrics": ("evaluate", "validate", "validation_step", "eval_step"),
    "predict": ("predict_step",),
    "optimizer": ("optim", "opt"),
    "scheduler": ("schedule", "lr_scheduler", "lr_schedule"),
}
AFFIXES = re.compile(r"^(get|make|build|create|configure|compute)_|_(fn|func|function)$")


def hook_meant_by(name: str) -> str:
    """Returns the hook that a name resembles, or an empty string."""
    words = {alias: hook for hook in HOOKS for alias in (hook, *ALIASES[hook])}
    matches = difflib.get_close_matches(AFFIXES.sub("", name), words, 1, cutoff=0.88)
    return words[matches[0]] if matches else ""


def names_used_in(script: Script) -> set[str]:
    """Returns the variables and attributes that the file reads. Attributes have a leading dot."""
    nodes = list(ast.walk(ast.parse(script.source)))
    variables = {
        each.id for each in nodes if isinstance(each, ast.Name) and isinstance(each.ctx, ast.Load)
    }
    attributes = [
        each for each in nodes if isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Load)
    ]
    return variables | {
        "." + each.attr for each in attributes if not ast.unparse(each).startswith("super(")
    }


def warn_of_unused_hooks(script: Script) -> None:
    defined = []
    for statement in ast.parse(script.source).body:
        if isinstance(statement, ast.FunctionDef):
            defined.append(statement.name)
        elif isinstance(statement, ast.Assign):
            defined += [each.id for each in statement.targets if isinstance(each, ast.Name)]
    used = names_used_in(script) | {name for name in HOOKS if script.defines(name)}
    if not script.defines("optimizer"):
        used -= {"scheduler"} - names_used_in(script)
    for name in dict.fromkeys(defined):
        if name in used or not hasattr(script.module, name):
            continue
        if hook := hook_meant_by(name):
            # With the real hook present, this is more likely a leftover or a helper for other
            # programs.
            if not script.defines(hook) or hook == "scheduler":
                finding(
                    "hooks",
                    "warning",
                    f"'{name}' in the file is not used: Lockstep calls {HOOKS[hook]} instead",
                )
