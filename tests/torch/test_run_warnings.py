"""Ranks whose weights differ on purpose get no warning. test_run_supervision.py has the mistakes
that do."""

import pytest
from scripted import DDP_SCRIPT

PLAIN = DDP_SCRIPT.replace("DDP(net)", "net")
AVERAGER = """
from torch.distributed.algorithms.model_averaging.averagers import PeriodicModelAverager
averager = PeriodicModelAverager(period=8, warmup_steps={})
for _ in range(20):
    step()
    averager.average_parameters(net.parameters())
"""
BY_HAND = """
for index in range(1, 21):
    loss = step()
    {}
    if index % 10 == 0:
        for each in net.parameters():
            dist.all_reduce(each.data.div_(2))
"""
POST_LOCAL = """
from torch.distributed.algorithms.ddp_comm_hooks import post_localSGD_hook as local
model.register_comm_hook(local.PostLocalSGDState(None, dist.new_subgroups(1)[0], 3), local.post_localSGD_hook)
"""
PIPELINE = """
for _ in range(6):
    step()
    dist.recv(torch.ones(1), 0) if rank else dist.send(torch.ones(1), 1)
"""
CORRECT = {
    "averager": PLAIN + AVERAGER.format(0),
    "by_hand": PLAIN + BY_HAND.format("pass"),
    "logs_its_loss": PLAIN
    + BY_HAND.format("dist.all_reduce(torch.tensor(loss)); time.sleep(0.1 * (index < 9))"),
    "no_sync": DDP_SCRIPT + "(local := model.no_sync()).__enter__()" + BY_HAND.format("pass"),
    "post_local": DDP_SCRIPT + POST_LOCAL + AVERAGER.format(3),
    "only_at_the_end": PLAIN + BY_HAND.format("pass").replace("% 10", "% 20"),
    "pipeline": PLAIN + PIPELINE,
}


@pytest.mark.parametrize("name", CORRECT)
def test_correct_script_gets_no_warning(scripts, name):
    scripts.write(CORRECT[name])
    scripts.run(ranks=2)
    assert not scripts.warnings()
    assert ("unless the script uses local SGD" in scripts.log) == (
        "have averaged their weights" in scripts.log
    )


FOLDS = """
import gc
def fold(steps, dtype=torch.float32):
    model = DDP(torch.nn.Linear(64, 64, bias=False, dtype=dtype))
    train(model, steps)
    return model

def train(model, steps):
    optimizer = torch.optim.SGD(model.parameters(), lr=0.1)
    for _ in range(steps):
        optimizer.zero_grad()
        model(torch.randn(16, 64, dtype=model.module.weight.dtype)).abs().mean().backward()
        optimizer.step()

del model
first = fold(3)
with first.join():
    train(first, 20 + 5 * rank)
train(first, 45)
kept, first = first if rank == 0 else None, None
gc.collect()
fold(70)

last = fold(0, torch.complex64)
last.module.weight.data.imag[0, 0] += rank
train(last, 3)
while "drifting" not in open("run/rank-1.log").read():  # the samples are compared in their order
    time.sleep(0.05)
"""


def test_drift_check_compares_the_same_model_at_the_same_step(scripts):
    """Only the last model differs between the ranks, in the imaginary part of one weight."""
    scripts.write(DDP_SCRIPT, FOLDS)
    scripts.run("--set=compress.name=int8", ranks=2)
    (warning,) = scripts.warnings()
    assert "at step 142: 'weight' differ between ranks 0 and 1" in warning


SAMPLE_DURING_POLL = """
from unittest import mock
from lockstep._run.supervision import drift

groups = mock.Mock(everyone=[0, 1])
groups.world.place.rank = 1
with mock.patch.object(drift, "Averaging"):
    check = drift.Drift(groups, mock.Mock())
check._compare = mock.Mock(return_value="")
first, second = (drift.Sample(0, step, str(step), True, [], {}, 0.0, False) for step in (1, 2))
check.samples.append(first)
for peek in lambda *_: check.samples.append(second), lambda *_: [[], []]:
    with mock.patch.object(drift, "peek", peek):
        check.poll(mock.Mock())
steps = [call.args[0].step for call in check._compare.call_args_list]
assert steps == [1, 2], steps
"""


def test_drift_check_keeps_the_order_of_a_sample_that_is_taken_during_a_poll(scripts):
    scripts.write(SAMPLE_DURING_POLL)
    scripts.run(ranks=1)


def test_ranks_that_never_average_get_a_note_at_once_and_a_warning_later(scripts):
    scripts.write(
        PLAIN,
        """
        for index in range(1, 1041):
            step()
            if index % 10 == 0:
                dist.all_reduce(torch.ones(1))
            if index in (5, 1040):
                print("reached", index)
        """,
    )
    scripts.run(ranks=2)
    early, late, _ = (scripts.path / "run/rank-0.log").read_text().split("reached")
    assert "note: unless the script uses local SGD, each of the 2 ranks trains alone" in early
    assert "warning" not in early and "warning: each of the 2 ranks trains alone" in late


@pytest.mark.parametrize(
    "start",
    [DDP_SCRIPT + "wrapper, model = model, net", PLAIN + "dist.destroy_process_group()"],
    ids=["bypasses_ddp", "has_no_group"],
)
def test_script_that_cannot_be_local_sgd_is_warned_at_once(scripts, start):
    scripts.write(start, "for _ in range(5): step()", "print('still training')")
    scripts.run(ranks=2)
    early = (scripts.path / "run/rank-0.log").read_text().partition("still training")[0]
    assert "warning: each of the 2 ranks trains alone" in early


@pytest.mark.basic
@pytest.mark.parametrize("ranks", [1, 2])
def test_supervision_causes_no_python_warning(lockstep, tmp_path, ranks):
    """With the real interpreter, because the fork server has pytest's warning filters."""
    (tmp_path / "train.py").write_text(DDP_SCRIPT + "for _ in range(6): step()\ntime.sleep(0.5)")
    assert "Warning" not in lockstep("run", "train.py", ranks=ranks)
