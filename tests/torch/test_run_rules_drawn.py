"""Drawn scripts under a rule have three outcomes: the oracle's model, DDP's after an announced
fallback, or a rejection before the first update.

The scripts of a launch share its rule. Only the last one may end the rule or the job.
"""

import json
import random
import re

import pytest
import torch
from harness import overrides
from rule_oracle import simulate
from scripted import SCRIPTS
from scripts.drawn_rules import CLASSES, OPTIMIZERS, SAVES, Net, samples

LAUNCHES, DRAWS_PER_LAUNCH = 30, 10
BEHAVIOURS = (
    "frozen_during_step frozen_layer added_parameter accumulation no_sync closure grad_scaler "
    "clipped_gradients schedule mask rollback group_skips logged_loss barrier_per_step ema ema_swap "
    "ema_swap_on_rank_0 evaluation evaluation_on_rank_0 checkpoint_on_rank_0 probe_on_rank_0 "
    "second_model"
).split()
VIOLATIONS = "divided", "master_in_numpy", "manual_update", "broadcast_weights"
LAST_SAVES = "while_exiting", "after_destroy"
ON_MASTERS = "master_as_parameter flat_master"
MASTERS = f"master_in_state master_in_attribute master_in_numpy {ON_MASTERS}"
# These pairs would be mistakes under DDP too, or the oracle would need to know the order of calls.
CONFLICTS = {
    "added_parameter": f"frozen_layer two_optimizers lookahead divided {MASTERS}",
    "closure": f"two_optimizers grad_scaler group_skips {ON_MASTERS}",
    "grad_scaler": f"clipped_gradients manual_update group_skips {ON_MASTERS}",
    "mask": MASTERS,
    "rollback": f"mask lookahead {MASTERS}",
    "group_skips": "barrier_per_step evaluation evaluation_on_rank_0 ema_swap ema_swap_on_rank_0 "
    f"lookahead {' '.join(VIOLATIONS)}",
}


def conflict(first, second):
    pairs = (first, second), (second, first)
    return any(other in CONFLICTS.get(one, "").split() for one, other in pairs)


def draw_rule(generator):
    name = generator.choice(["local_sgd", "diloco", "hybrid"])
    ranks = generator.choice([4, 4, 6] if name == "hybrid" else [2, 3, 4])
    rule = dict(name=name, ranks=ranks, groups=ranks, rate=1, momentum=0, state="keep")
    rule["period"] = generator.choice([1, 2, 3, 5, 8, 8, 13, 100])
    if name == "local_sgd":
        rule["state"] = generator.choice(["average", "keep", "reset"])
    else:
        rule.update(rate=generator.choice([0.7, 1]), momentum=generator.choice([0.3, 0.6]))
    if name == "hybrid":
        rule["groups"] = generator.choice([2, ranks // 2])
    return rule


def settings_of(rule):
    own = {
        "local_sgd": {"momentum": rule["state"]},
        "diloco": {key: rule[key] for key in ("rate", "momentum")},
        "hybrid": {key: rule[key] for key in ("rate", "momentum", "groups")},
    }[rule["name"]]
    own = [f"sync.{rule['name']}.{key}={value}" for key, value in own.items()]
    return overrides([f"sync.name={rule['name']}", f"sync.period={rule['period']}", *own])


def script(rule, seed, optimizer="sgd", behaviours=(), save="by_all", steps=43):
    members = rule["ranks"] // rule["groups"]
    choices = dict(optimizer=optimizer, behaviours=list(behaviours), save=save, steps=steps)
    return dict(choices, seed=seed, members=members)


def draw_script(generator, rule, seed, ending):
    """`ending` is None unless the script is the last of its launch."""
    optimizer = generator.choice([each for each in OPTIMIZERS if each not in VIOLATIONS])
    chosen = [ending] if ending in OPTIMIZERS else [optimizer, *filter(None, [ending])]
    for each in generator.sample(BEHAVIOURS, generator.randint(3, 7)):
        if not any(conflict(each, other) for other in chosen):
            chosen.append(each)
    save = generator.choice([each for each in SAVES if each not in LAST_SAVES])
    if ending is not None:
        save = generator.choice(LAST_SAVES)
    return script(rule, seed, chosen[0], chosen[1:], save, generator.randint(38, 50))


def draw_launch(number):
    generator = random.Random(number)
    rule = draw_rule(generator)
    endings = [None] * (DRAWS_PER_LAUNCH - 1) + [[*VIOLATIONS, "", "own_hook"][number % 6]]
    seeds = range(number * DRAWS_PER_LAUNCH, (number + 1) * DRAWS_PER_LAUNCH)
    return rule, [draw_script(generator, rule, *pair) for pair in zip(seeds, endings)]


def worst_class_accuracy(weights):
    net = Net(0)
    net.load_state_dict(weights)
    labels = torch.arange(CLASSES).repeat(20)
    is_right = net(samples(labels, torch.Generator().manual_seed(0))).argmax(1) == labels
    return is_right.view(20, CLASSES).float().mean(0).min()


def distance(first, second):
    return max((first[name] - second[name]).abs().max().item() for name in second)


def check(scripts, rule, draws, prelude=""):
    """Launches the scripts, and returns the outcome of each."""
    (scripts.path / "draws.json").write_text(json.dumps(draws))
    scripts.write(prelude, (SCRIPTS / "drawn_rules.py").read_text())
    is_rejected = "own_hook" in draws[-1]["behaviours"]
    arguments = *settings_of(rule), "train.py", "draws.json"
    log = scripts.run(*arguments, ranks=rule["ranks"], status=2 if is_rejected else 0)
    outcomes = ["followed"] * len(draws)
    if is_rejected:
        assert "own DDP communication hook" in log
        outcomes[-1], draws = "rejected", draws[:-1]
    fallbacks = [None]
    if announced := re.search(r"continues as synchronous DDP after step (\d+), because", log):
        outcomes[-1] = "fallback"
        fallbacks = [(int(announced[1]), event) for event in (1, "step", "read", 2, 3)]
    last = {draws[-1]["optimizer"], *draws[-1]["behaviours"]}
    # These do no harm if the groups synchronise before each broadcast, or only for the save.
    harmless = {1: "broadcast_weights", 100: "master_in_numpy"}.get(rule["period"])
    assert harmless in last or bool(announced) == bool(last & set(VIOLATIONS)), log

    saved = {(path := f"model-{each['seed']}"): torch.load(scripts.path / path) for each in draws}
    wrong = dict(zip(saved, draws))
    for fallback in fallbacks:
        expected = simulate(rule, draws, fallback) if wrong else {}
        wrong = {
            path: wrong[path] for path in wrong if not distance(saved[path], expected[path]) < 2e-4
        }
    assert not wrong, f"{rule}\n{wrong}\n{log}"
    assert min(map(worst_class_accuracy, saved.values())) > 0.9
    assert "not synchronised" not in log and "timed out" not in log, log
    return outcomes


@pytest.mark.parametrize("number", range(LAUNCHES))
def test_drawn_scripts_have_one_of_three_outcomes(scripts, number):
    outcomes = check(scripts, *draw_launch(number))
    print(number, {each: outcomes.count(each) for each in set(outcomes)})
    assert outcomes.count("followed") >= 0.8 * len(outcomes)


def test_the_draws_cover_every_behaviour():
    draws = [each for number in range(LAUNCHES) for each in draw_launch(number)[1]]
    drawn = {
        name for each in draws for name in (each["optimizer"], each["save"], *each["behaviours"])
    }
    assert drawn == {*BEHAVIOURS, *OPTIMIZERS, *SAVES, *VIOLATIONS, "own_hook"}


SWITCHES = """
import contextlib
from lockstep._base.relaxed import checks, local_steps, optimizers, synchroniser

def fix(owner, name, value):
    setattr(owner, name, property(lambda self: value, lambda self, new: None))
"""
# The code that switches a check off, and a script that needs the check.
CHECKS = {
    "step_starts_from_parameter": (
        "fix(checks.Checks, 'has_returned', False)",
        dict(optimizer="master_in_numpy"),
    ),
    "masters": (
        "optimizers.Survey.moving_masters = contextlib.nullcontext",
        dict(optimizer="master_in_state"),
    ),
    "earlier_weights": (
        "fix(optimizers.Survey, 'has_earlier_weights', False)",
        dict(optimizer="lookahead"),
    ),
    "jump": ("checks.JUMP = 1e30", dict(behaviours=["rollback"])),
    "edit_after_average": (
        "checks.Checks.is_edited = lambda _: False",
        dict(behaviours=["ema_swap"]),
    ),
    "replaced_on_some": (
        "synchroniser.would_spoil_edits = lambda _: False",
        dict(behaviours=["ema_swap_on_rank_0"]),
    ),
    "optimizer_is_local": ("fix(checks.Checks, 'communicating', '')", dict(optimizer="divided")),
    "copied_steps": ("checks.FEWEST_VALUES = 99", dict(behaviours=["broadcast_weights"])),
    "updated_without_step": (
        "checks.Checks.watch = lambda *_: None",
        dict(behaviours=["manual_update"]),
    ),
}


@pytest.mark.parametrize("name", CHECKS)
def test_the_property_fails_without_any_one_check(scripts, name):
    rule = dict(name="diloco", ranks=2, groups=2, period=5, rate=0.7, momentum=0.6, state="keep")
    switch, choices = CHECKS[name]
    draws = [script(rule, 0, **choices)]
    check(scripts, rule, draws, SWITCHES)
    with pytest.raises(AssertionError):
        check(scripts, rule, draws, SWITCHES + switch)
    assert scripts.read("outcome.json")["exit_code"] == 0  # not a crash
