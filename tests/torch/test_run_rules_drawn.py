"""Drawn scripts under a rule have three outcomes: the oracle's model and bytes, DDP's model after
an announced fallback, or a rejection before the first update.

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
    "second_model overridden_methods activation_checkpointing pass_without_gradients "
    "evaluation_without_eval structured_pruning"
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
    "structured_pruning": f"frozen_layer mask rollback lookahead {MASTERS}",
    "group_skips": "barrier_per_step evaluation evaluation_on_rank_0 ema_swap ema_swap_on_rank_0 "
    f"lookahead {' '.join(VIOLATIONS)}",
}
# This precedes the script, whose variable `draw` it reads. It logs what crosses between the groups.
COUNTING = """
import torch.distributed
from lockstep._run.relaxed.links import TorchLinks
from torch.optim.optimizer import register_optimizer_step_pre_hook

trained = {}  # an average before the first step of a draw belongs to the previous one
register_optimizer_step_pre_hook(lambda *_: trained.update(draw))

def count(size):
    with open(f"bytes-{trained['seed']}", "a") as file:
        file.write(f"{size}\\n")

def all_reduce(tensor, *arguments, original=torch.distributed.all_reduce, **keywords):
    ranks = dist.get_process_group_ranks(keywords["group"]) if "group" in keywords else []
    if tensor.ndim and len({each // draw["members"] for each in ranks}) > 1:
        count(tensor.nbytes)
    return original(tensor, *arguments, **keywords)

def send_deltas(links, deltas, original=TorchLinks.send_deltas):
    count(sum(each.nbytes for each in deltas.values()))
    return original(links, deltas)

torch.distributed.all_reduce, TorchLinks.send_deltas = all_reduce, send_deltas
"""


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
    for each in generator.sample(BEHAVIOURS, generator.randint(4, 8)):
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


def weights_in(path):
    """Returns them under the names of a model without activation checkpointing."""
    return {k.replace("_checkpoint_wrapped_module.", ""): v for k, v in torch.load(path).items()}


def distance(first, second):
    return max((first[name] - second[name]).abs().max().item() for name in second)


def check(scripts, rule, draws, prelude=""):
    """Launches the scripts, and returns the outcome of each."""
    for each in scripts.path.glob("bytes-*"):
        each.unlink()
    (scripts.path / "draws.json").write_text(json.dumps(draws))
    scripts.write(COUNTING, prelude, (SCRIPTS / "drawn_rules.py").read_text())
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

    saved = {(path := f"model-{each['seed']}"): weights_in(scripts.path / path) for each in draws}
    wrong = dict(zip(saved, draws))
    for fallback in fallbacks:
        if wrong:
            expected = simulate(rule, draws, fallback)
        wrong = {
            path: each
            for path, each in wrong.items()
            if not distance(saved[path], expected[path][0]) < 2e-4
        }
    assert not wrong, f"{rule}\n{wrong}\n{log}"
    for each, outcome in zip(draws, outcomes):
        least, equal = expected[f"model-{each['seed']}"][1:]
        # A script's copy from the masters may leave the replicas different in the last bit.
        most = least + (equal if each["optimizer"] in ON_MASTERS.split() else 0)
        sent = sum(map(int, (scripts.path / f"bytes-{each['seed']}").read_text().split()))
        if outcome == "followed" and not least <= sent <= most:
            wrong[each["seed"]] = least, sent, most, each
    assert not wrong, f"{rule}\n{wrong}"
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
import contextlib, torch
from lockstep._base import drift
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
    "random_positions": (
        "drift._positions = lambda size, _: torch.arange(n := min(size, 64)) * (size // n)\n"
        "checks.foreach_norm = lambda tensors, precise: torch.ones(len(tensors))",
        dict(behaviours=["structured_pruning"]),
    ),
    "bytes": (
        "synchroniser.Synchroniser._warn_if_frequent = lambda self, _: self.links.average("
        "{'spare': torch.ones(1)})",
        dict(),
    ),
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
    "copied_steps_with_closure": (
        "fix(local_steps.LocalSteps, 'repeats_audit', False)",
        dict(behaviours=["broadcast_weights", "closure"]),
    ),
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
