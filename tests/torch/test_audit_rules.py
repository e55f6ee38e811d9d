"""The audit and the limits of `auto` on simulated trainings, in one process.

The exchange adds Gaussian noise of each level's variance. tests/project/mutations.py calls these
functions directly, so they take no fixtures. tests/comm/compress/audit*_test.cpp has the single
rules, on exact values.
"""

import math
import sys
import types
from unittest import mock

import torch
from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.audit import audit, levels, sampling  # noqa: E402
from lockstep._base.compression_plan import CompressionPlan  # noqa: E402

LEVELS = "none", "int8", "int4", "int2"
# Two ranks with similar gradients halve the error of one rounding.
VARIANCES = {"none": 0, "int8": 4.4e-5, "int4": 0.0058, "int2": 0.068, "topk": 2, "own": 0}
SETTINGS = {"none": {}, "own": {"class": "Mine", "feedback": False}}
SETTINGS |= {name: {"normalise": True, "rotate": True, "feedback": False} for name in LEVELS[1:]}
AUTO = CompressionPlan("auto", SETTINGS, levels=LEVELS)
FILLED, PROVEN = 1 + 4, 1 + 4 + 18 + 2  # steps: one exact, the filling, three windows, their delay


class Controller:
    """Stands for a link on which the fewest bytes are the fastest."""

    def __init__(self, name):
        self.name, self.is_on = name.replace("auto", "none"), name == "auto"
        self.parts, self.is_off, self.coarsest = 0, False, 3
        self.clock = types.SimpleNamespace(width=4, device=torch.device("cpu"))
        self.typical, self.costs = [], []

    def end_step(self, costs, is_typical):
        before = self.name
        self.typical.append(is_typical)
        if self.is_on:
            self.costs = costs()
            shares = [each["share"] for each in self.costs[: self.coarsest + 1]]
            self.name = LEVELS[shares.index(min(shares))]
        return self.name != before

    def follow(self, name):
        self.name = name

    def stop(self):
        self.is_on = False


class Training:
    def __init__(self, setting=AUTO, period=0, names="ab", shard=None):
        torch.manual_seed(0)
        self.tensors = {name: torch.empty(32, 32) for name in names} | {"bias": torch.empty(32)}
        self.log, self.history, self.audited = [], [], []
        self.choice, self.audit = Controller(setting.name), audit.Audit(lambda _: None, 1, shard)
        self.findings = levels.Findings()
        parts = self.choice, self.audit, self.findings, self.log.append
        self.levels = levels.Levels(setting, *parts, period)
        self.levels.optimizers = {"AdamW": True}
        self.audit.restart(self.levels.plan, self.tensors)

    def run(self, steps, factor=1, gradient=lambda each: each, result=lambda each, exact: each):
        """`factor` multiplies the variance for tensor a, and the functions change its values."""
        for _ in range(steps):
            compressors = self.audit.compressors
            self.history.append(compressors["a"])
            if self.audit.is_due:
                self.audited.append(self.audit.steps)
                exact = {name: torch.randn(each.shape) for name, each in self.tensors.items()}
                exact["a"], decoded = gradient(exact["a"]), {}
                for name, each in exact.items():
                    scale = factor if name == "a" else 1
                    scale = scale.get(compressors[name], 1) if isinstance(scale, dict) else scale
                    noise = torch.randn(each.shape) * (VARIANCES[compressors[name]] * scale) ** 0.5
                    decoded[name] = each + noise * (each != 0)
                decoded["a"] = result(decoded["a"], exact["a"])
                self.audit.before(exact)
                self.audit.after({name: each.view(-1) for name, each in decoded.items()}, 1)
            if self.levels.end_step(self.tensors):
                self.audit.restart(self.levels.plan, {})
                self.audit.restart(self.levels.plan, self.tensors)
        return self

    def changes(self):
        pairs = enumerate(zip(self.history, self.history[1:]), 1)
        return [(step, later) for step, (earlier, later) in pairs if earlier != later]

    def said(self, text):
        return sum(text in line for line in self.log)


def named(name, **fields):
    return CompressionPlan(name, SETTINGS, **fields)


def few_small(gradient):
    return gradient * torch.where(torch.arange(32) % 6 == 0, 1e-3, 1)


def test_two_bits_follow_three_windows_and_last():
    training = Training().run(1000)
    assert training.changes() == [(1, "int4"), (PROVEN, "int2")] and not training.log
    assert training.findings.level == "int2" and not training.findings.flagged
    assert (
        0.05 < training.findings.error_shares["a"] < 0.1
        and "bias" not in training.findings.error_shares
    )
    assert "bias" not in training.levels.limits.coarsest
    assert training.findings.steps == training.audit.evaluated > 150
    # The running RMS survives the second change, so only its first step is not typical.
    untypical = [step for step, each in enumerate(training.choice.typical) if not each]
    assert untypical == [*range(1, FILLED), PROVEN]
    assert [step for step in training.audited if step > 50][:3] == [56, 63, 70]


def test_a_tensor_without_room_for_more_error_never_gets_two_bits():
    def peaked(gradient):
        gradient[3, 5] = 1000
        return gradient

    sparse = {"gradient": lambda each: each.tril(16)}
    for options in {"factor": 3}, sparse, {"gradient": peaked}:
        training = Training().run(400, **options)
        assert training.changes() == [(1, "int4")] and training.audit.compressors["b"] == "int2"
        assert len(training.log) == training.said("keeps 4 bits for 'a', and checks again") == 1
        assert not training.findings.flagged
    assert training.run(200).history[-1] == "int2"


def test_the_windows_after_a_harmful_one_have_no_gaps():
    training = Training().run(100)
    assert training.history[-1] == "int2"
    assert training.run(42 + 42 + 20, 4).history[-1] == "int4"
    assert training.findings.flagged == {"a": "int4"} and training.said("make up") == 1


def test_a_tensor_moves_down_to_exact_and_back():
    assert Training().run(300, {"int4": 55}).history[-1] == "int8"
    training = Training(AUTO.without_rms()).run(100, gradient=few_small)
    assert training.said("keeps all bits for 'a'") == 1
    training.run(300)
    assert [name for _, name in training.changes()] == ["int8", "none", "int8", "int4"]
    assert training.changes()[2][0] > 200


def test_a_limit_follows_the_error_while_the_link_needs_no_coarser_level():
    training = Training()
    training.choice.coarsest = 1
    assert training.run(60, 80).levels.limits.coarsest == {"a": "int8", "b": "int4"}


def test_few_drowned_weights_count_only_without_a_running_rms():
    training = Training(AUTO.without_rms(), shard=0).run(200, gradient=few_small)
    assert [name for _, name in training.changes()][:2] == ["int8", "none"]
    assert training.audit.compressors["b"] == "int4" and training.said("drown the small gradients")
    assert training.findings.lost_weights["a"] > 0.04 > training.findings.lost_weights["b"]
    assert Training().run(200, gradient=few_small).history[-1] == "int2"
    sparse = Training(AUTO.without_rms()).run(60, gradient=lambda each: each.tril())
    assert sparse.history[-1] == "int4"


def test_a_resumed_exact_tensor_is_explained_and_tries_again():
    training = Training()
    training.levels.resume("int4", {"a": "none"})
    training.audit.restart(training.levels.plan, training.tensors)
    assert training.run(190).changes() == [] and training.said("before the stop") == 1
    assert training.run(20).history[-1] == "int8"
    assert not any(training.choice.typical[200:204]), "its running RMS is filled first"


def test_a_rule_overrides_the_limit_of_an_earlier_launch():
    training = Training(AUTO._replace(rules=[("a", "topk")]))
    training.levels.resume("int4", {"a": "int8", "b": "unknown"})
    training.audit.restart(training.levels.plan, training.tensors)
    assert set(training.run(60).history) == {"topk"} and not training.log
    assert training.audit.compressors["b"] == "int2"


def test_optimizers_bound_the_level():
    for optimizers, level in ({"AdamW": True, "Muon": False}, "int8"), ({}, "int4"):
        training = Training()
        training.levels.optimizers = optimizers
        assert training.run(60).history[-1] == level
        training.choice.coarsest = 0
        assert training.run(2).said("at least 8 bits, because 'Muon' may") == len(optimizers) // 2
    training = Training()
    training.levels.optimizers, training.choice.coarsest = {"Muon": False}, 0
    assert not training.run(3).log


def test_costs_name_the_encoding_and_the_overlap():
    for device, overlaps, overlap in (
        ("cpu", True, False),
        ("meta", False, True),
        ("cpu", True, True),
    ):
        training = Training(AUTO._replace(overlap=overlap))
        training.choice.clock.device, training.levels.overlaps = torch.device(device), overlaps
        exact, coded, *_ = training.run(1).choice.costs
        assert exact["overlaps"] and coded["overlaps"] == (overlaps and overlap)
        assert coded["cpu_values"] == (2048 if device == "cpu" else 0)


def test_only_a_compressed_plan_has_parts():
    training = Training()
    training.choice.parts = 3
    assert training.levels.plan.parts == 0 and training.run(1).levels.plan.parts == 3


def test_rules_and_deltas_are_not_moved():
    ruled = Training(AUTO._replace(rules=[("a", "int4")])).run(60, 55)
    assert set(ruled.history) == {"int4"} and ruled.said(
        "warning: auto loses small gradients of 'a'"
    )
    deltas = Training(AUTO.without_rms(), period=4).run(60, gradient=few_small)
    assert deltas.changes() == [(1, "int4")] and not deltas.log
    assert not deltas.findings.error_shares


def test_a_named_compressor_warns_once_after_three_windows_in_a_row():
    training = Training(named("int4")).run(FILLED + 11, 55).run(100)
    assert not training.log and not training.findings.level
    assert not training.run(40, 55).run(100).log
    assert training.run(400, 55).said("warning: int4 loses") == len(training.log) == 1
    assert """'compress.rules=["a=none"]'""" in training.log[0]
    training.run(100).run(200, 55)
    assert len(training.log) == 1 and training.findings.flagged == {"a": "int4"}
    assert not Training(named("topk")).run(60).log


def test_exact_steps_are_not_typical_and_count_only_whole_steps():
    training = Training(named("none", exact_steps=2))
    for counts in True, False, True, True:
        training.levels.end_step({}, counts)
    assert training.choice.typical == [False, False, False, True]
    assert not training.run(9).audited


def test_a_step_is_not_typical_before_the_exchange_exists():
    training = Training(named("int4"))
    training.run(20).audit.restart(training.levels.plan, {})
    training.audit.end_step(False)
    assert not training.audit.is_typical


def test_the_running_rms_is_filled_again_after_exact_steps():
    training = Training().run(50)
    training.choice.coarsest = 0
    training.run(1).audit.restart(training.levels.plan, {})
    assert not training.audit.normalised
    exact = audit.Audit(lambda _: None, 1)
    exact.restart(named("int4"), training.tensors)
    exact.restart(named("none"), {})
    assert not exact.normalised


def test_a_cuda_graph_keeps_its_level():
    training = Training().run(20)
    with mock.patch.object(audit, "is_capturing", lambda: True):
        assert not training.audit.is_due
    with mock.patch.object(levels, "is_capturing", lambda: True):
        assert not training.levels.end_step({}) and not training.levels.end_step({})
    assert len(training.log) == training.said("the CUDA graph keeps compress.name=int4") == 1
    assert (
        not training.choice.is_on and not training.levels.end_step({}) and not training.audit.is_due
    )


def test_wrong_results_turn_the_compression_off_once():
    for fault in lambda each, _: 2 * each, lambda each, _: each + 1.5 * torch.randn_like(each):
        training = Training(named("int4")).run(50).run(20, result=fault)
        assert (
            training.said("is turned off, because the decoded values of 'a'")
            == len(training.log)
            == 1
        )
        assert training.history[-1] == "none" and training.findings.failure


def test_each_window_samples_other_places():
    own, tensors, sampled = audit.Audit(lambda _: None, 1), {"a": torch.randn(32, 32)}, []
    own.restart(named("int4", has_rms=False), tensors)
    for _ in range(12):
        own.before(tensors)
        own.after(tensors, 1)
        sampled.append(tuple(own.sample.inputs["a"][0].tolist()))
        own.end_step(waits=False)
    assert sampled == [sampled[0]] * 6 + [sampled[6]] * 6 and sampled[0] != sampled[6]


def test_a_compressor_without_a_bound_fails_only_if_it_is_no_estimate():
    def fails(result, steps=12, names="a"):
        plan = named("none", rules=[("*", "own")])
        return bool(Training(plan, names=names).run(steps, result=result).findings.failure)

    unrelated = lambda each, _: torch.randn_like(each)  # noqa: E731
    assert fails(unrelated) and not fails(unrelated, steps=8) and not fails(unrelated, names="ab")
    assert fails(lambda each, _: 0 * each) and fails(lambda each, _: each / 127)
    assert not fails(lambda each, _: each) and not fails(lambda each, _: 1.5 * each)
    assert not fails(lambda each, _: torch.randn_like(each) * 9), "a sketch is longer"
    assert not fails(lambda each, _: torch.randn_like(each).tril() * 1.4), "it is sparse"


def test_different_replicas_fail_at_once():
    # The all-reduce adds nothing, as if the other rank's hash were 0.
    own, tensors = audit.Audit(lambda _: None, 2), {"a": torch.ones(32, 32)}
    own.restart(named("int4"), tensors)
    for waits in False, True:
        own.before(tensors)
        own.after(tensors, 1)
        own.end_step(waits)
    assert own.failure == audit.DIFFERENT and own.evaluated == 1


def test_steps_with_nan_do_not_hide_an_error():
    steps = iter(range(999))
    spoilt = lambda each: each * (math.nan if next(steps) % 3 == 0 else 1)  # noqa: E731
    assert Training().run(60, 55, gradient=spoilt).history[-1] == "int8"
    assert not Training().run(60, gradient=lambda each: each * math.nan).log


def test_an_audit_is_read_a_step_later_or_three_on_a_gpu():
    for is_on_gpu, waits, evaluated in (False, False, 4), (False, True, 5), (True, False, 2):
        own, tensors = audit.Audit(mock.Mock(), 1), {"a": torch.ones(32, 32)}
        own.restart(named("int4"), tensors)
        for _ in range(5):
            own.before(tensors)
            own.after(tensors, 1)
            with mock.patch.object(sampling.Sample, "is_on_gpu", is_on_gpu):
                own.end_step(waits)
        assert own.evaluated == evaluated
        assert [each.work is None for each in own.pending] == [True, True, False][
            evaluated - 2 and 2 :
        ][: 5 - evaluated]


def test_steps_without_results_or_out_of_turn_are_not_audited():
    training = Training(named("int4")).run(30)
    evaluated = training.audit.evaluated
    for has_results in [False] * 14 + [True] * 14:
        training.audit.before(training.tensors | {"a": torch.ones(32, 32)})
        if has_results:
            training.audit.after({"a": torch.ones(32, 32)}, 1)
        training.audit.end_step(waits=True)
    assert training.audit.evaluated - evaluated in (2, 3)


def test_an_audit_covers_all_buckets_of_a_step_without_their_padding():
    own, ones = audit.Audit(lambda _: None, 1), torch.ones(32, 32)
    own.restart(named("int4"), {"a": ones, "b": ones})
    own.before({"a": ones})
    own.before({"b": torch.cat([ones, 0 * ones])}, {"b": 1024})
    assert own.sample.inputs.keys() == {"a", "b"} and own.sample.inputs["b"][0].all()


def test_a_window_without_lossy_tensors_has_no_shares():
    assert not Training(named("none", rules=[("c", "int4")])).run(30).findings.error_shares


def test_a_failure_of_any_shard_is_reported():
    for first, second in ("far off", ""), ("", "far off"):
        findings = levels.Findings(failure=first)
        findings.merge(levels.Findings(failure=second))
        assert findings.failure == "far off"


def test_turning_off_names_the_compressor_if_there_is_one():
    for plan, label in (AUTO, "compression"), (named("int4"), "int4"):
        training = Training(plan)
        training.levels.turn_off("it must")
        assert training.log == [f"warning: {label} is turned off, because it must"]
