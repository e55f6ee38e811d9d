"""The torch.optim optimizer and scheduler of net.py give the weights of a plain loop, also across a
resume."""

import pytest
import torch
from conftest import DEVICE
from harness import BATCH, STEPS, Plain, assert_weights, hashes

ONE_CYCLE = """
    def optimizer(model, task):
        groups = [{"params": model[0].parameters()}, {"params": model[2].parameters(), "weight_decay": 0}]
        made = torch.optim.AdamW(groups, eps=1e-3, weight_decay=0.1, fused=task.args.get("fused"))
        return made, torch.optim.lr_scheduler.OneCycleLR(made, [0.03, 0.01], total_steps=task.steps)
"""
# The first run ends with an exception, so that both runs have the same length, on which the
# schedule depends.
INTERRUPTED = """
    def loss(model, batch, task=None):
        if task and task.step == 8 and os.path.exists("interrupt"):
            raise OSError("interrupted")
        return F.cross_entropy(model(batch[0]), batch[1])
"""


@pytest.fixture
def project(project):
    project.unset("optimizer", "rate")
    return project


def plain_loop(project, **args):
    plain = Plain(project, **args)
    optimizer, scheduler = plain.net["optimizer"](plain.model, plain.task)
    return plain.train(optimizer=optimizer, after_step=scheduler.step)


def interrupt_and_resume(project, *settings, ranks, resumed_ranks):
    (project.path / "interrupt").touch()
    assert "interrupted" in project.train(*settings, ranks=ranks, status=2)
    (project.path / "interrupt").unlink()
    return project.resume(ranks=resumed_ranks)


def rates(project):
    return [line["rate"] for line in project.read("run/metrics.jsonl") if line["event"] == "step"]


@pytest.mark.resident
@pytest.mark.basic
def test_one_cycle_with_parameter_groups_resumes_on_other_ranks(project):
    project.write(ONE_CYCLE, INTERRUPTED)
    interrupt_and_resume(project, "run.log_every=1", ranks=2, resumed_ranks=3)
    assert (
        "AdamW from optimizer() with lr 0.03; schedule OneCycleLR per step; loss loss()"
        in project.log
    )
    assert not project.warnings()
    assert max(rates(project)) == pytest.approx(0.03)
    assert_weights(project.weights(), plain_loop(project))


@pytest.mark.resident
def test_fused_adamw_gets_clipped_mean_gradients(project):
    project.write(ONE_CYCLE)
    project.train(
        "model.torch.args.fused=true", "train.clip_norm=0.2", "batch.microbatch=2", ranks=3
    )
    plain = Plain(project)
    optimizer, scheduler = plain.net["optimizer"](plain.model, plain.task)

    def clip(*_):
        assert torch.nn.utils.clip_grad_norm_(plain.model.parameters(), 0.2) > 0.2

    optimizer.register_step_pre_hook(clip)
    assert_weights(project.weights(), plain.train(optimizer=optimizer, after_step=scheduler.step))


@pytest.mark.parametrize(
    "setting", ["sync=local_sgd", "sync=diloco", "compress=topk", "sync=delayed", "train.ema=0.9"]
)
def test_resume_is_exact_under_other_rules(project, setting):
    project.write(ONE_CYCLE)
    settings = (
        setting,
        "sync.period=4" if "local" in setting or "diloco" in setting else "run.seed=1",
    )
    whole = project.train(
        *settings, "checkpoint.every_steps=8", "checkpoint.keep=9", "eval.every_steps=4", ranks=2
    )
    assert whole["eval"]["accuracy"] > 0.6
    for each in (project.path / "run/checkpoints").iterdir():
        if each.is_symlink() or int(each.name.removeprefix("step-")) > 8:
            each.rename(project.path / each.name)
    (project.path / "run/summary.json").unlink()
    assert hashes(project.resume(ranks=2)) == hashes(whole)
    assert "steps    8 to 20" in project.log


@pytest.mark.resident
def test_replicas_of_local_sgd_keep_their_own_momentum(project):
    project.write(
        "def optimizer(model): return torch.optim.SGD(model.parameters(), 0.05, momentum=0.9)"
    )
    project.train("sync=local_sgd", "sync.period=4", ranks=2)
    replicas = [Plain(project) for _ in range(2)]
    optimizers = [each.net["optimizer"](each.model) for each in replicas]
    for step in range(STEPS):
        for rank, (replica, optimizer) in enumerate(zip(replicas, optimizers)):
            optimizer.zero_grad()
            replica.loss(replica.batch("train", step % 7 * BATCH + 6 * rank, 6)).backward()
            optimizer.step()
        for first, second in (
            zip(*(each.model.parameters() for each in replicas)) if step % 4 == 3 else ()
        ):
            second.data.copy_(first.data.add_(second.data).div_(2))
    assert_weights(project.weights(), replicas[0].model)


@pytest.mark.resident
def test_lbfgs_evaluates_the_global_batch_again(project):
    project.write(
        "def optimizer(model): return torch.optim.LBFGS(model.parameters(), 0.1, max_iter=3)"
    )
    project.train("train.steps=2", "batch.microbatch=3", ranks=3)
    assert not project.warnings()
    plain = Plain(project)
    optimizer = plain.net["optimizer"](plain.model)
    for step in range(2):

        def closure(step=step):
            optimizer.zero_grad()
            (loss := plain.loss(plain.batch("train", step * BATCH, BATCH))).backward()
            return loss

        optimizer.step(closure)
    assert_weights(project.weights(), plain.model, 2e-4)


@pytest.mark.parametrize("sparse", ["torch.optim.SparseAdam", "RowWise"])
def test_two_optimizers_with_sparse_and_unused_parameters(project, sparse):
    net = """
        class RowWise(torch.optim.Adagrad):
            def step(self):
                assert self.param_groups[0]["params"][0].grad.is_sparse
                super().step()
        class Net(nn.Module):
            def __init__(self):
                super().__init__()
                self.table, self.net, self.rare = nn.Embedding(40, 6, sparse=True), network(), nn.Linear(6, 3)
            def forward(self, x):
                y = self.net(x + self.table((x[:, 0].abs() * 10).long().clamp(max=39)))
                rare = x[:, 1] > 2.2
                return y + rare[:, None] * self.rare(x) if rare.any() else y
        def model(task): return Net()
        def optimizer(model):
            dense = [*model.net.parameters(), *model.rare.parameters()]
            return SPARSE([model.table.weight], 0.01, eps=1e-3), torch.optim.SGD(dense, 0.1, 0.9)
    """
    project.write(net, f"SPARSE = {sparse}")
    project.train(ranks=3)
    plain, unused = Plain(project), 0
    optimizers = plain.net["optimizer"](plain.model)
    for step in range(STEPS):
        plain.model.zero_grad()
        plain.loss(plain.batch("train", step % 7 * BATCH, BATCH)).backward()
        unused += plain.model.rare.bias.grad is None
        for each in optimizers:
            each.step()
    assert 0 < unused < STEPS
    assert_weights(project.weights(), plain.model)


def test_bfloat16_parameters_are_stepped_through_their_master_weights(project):
    project.write("""
        def model(task):
            net = nn.Linear(6, 1).bfloat16()
            nn.init.ones_(net.bias)
            return net
        def loss(model, batch): return model.bias.sum() + 0 * model(batch[0].bfloat16()).mean()
        def optimizer(model): return torch.optim.SGD(model.parameters(), 0.001)  # less than bfloat16 resolves at 1
    """)
    project.train()
    assert project.weights()["bias"].item() == pytest.approx(0.98, abs=0.002)


@pytest.mark.resident
def test_plateau_scheduler_follows_the_evaluations_across_a_resume(project):
    scheduler = """
        def optimizer(model):
            made = torch.optim.SGD(model.parameters(), 0.1)
            return made, torch.optim.lr_scheduler.ReduceLROnPlateau(made, patience=1, factor=0.5, threshold=0.9)
    """
    project.write(scheduler)
    project.train("eval.every_steps=2", "run.log_every=1", "train.steps=7", "eval.best=accuracy")
    project.resume("train.steps=12")
    assert rates(project) == pytest.approx([0.1] * 6 + [0.05] * 4 + [0.025] * 2)


@pytest.mark.resident
@pytest.mark.parametrize("interval, steps", [("step", 2), ("epoch", 14)])
def test_scheduler_steps_with_its_interval_and_frequency(project, interval, steps):
    project.write(f"""
        def optimizer(model):
            made = torch.optim.SGD(model.parameters(), 0.1)
            halving = torch.optim.lr_scheduler.ExponentialLR(made, 0.5)
            return dict(optimizer=made, lr_scheduler=dict(scheduler=halving, interval="{interval}", frequency=2))
    """)
    project.train("run.log_every=1")
    assert rates(project) == pytest.approx([0.1 / 2 ** (step // steps) for step in range(STEPS)])


@pytest.mark.resident
def test_config_scales_the_rates_and_a_longer_run_follows_the_new_schedule(project):
    project.write("""
        def optimizer(model, task):
            return torch.optim.SGD(model.parameters(), 0.5), lambda step: 1 - step / task.steps
    """)
    project.train("train.steps=4", "rate.peak=0.1", "rate.warmup_steps=2", "run.log_every=1")
    project.resume("train.steps=8")
    assert rates(project) == pytest.approx([0.05, 0.075, 0.05, 0.025, 0.05, 0.0375, 0.025, 0.0125])


@pytest.mark.resident
def test_wrapped_scheduler_and_noisy_optimizer_resume_exactly(project):
    wrapped = """
        class Noisy(torch.optim.SGD):
            def step(self):
                super().step()
                self.steps = getattr(self, "steps", 0) + 1  # not in its state dict
                for each in self.param_groups[0]["params"]:
                    each.data.add_(torch.randn_like(each), alpha=1e-2 / self.steps)
        class Delayed:
            def __init__(self, inner): self.optimizer, self.inner, self.steps = inner.optimizer, inner, 0
            def state_dict(self): return {"inner": self.inner, "steps": self.steps}
            def load_state_dict(self, state): vars(self).update(state)
            def step(self):
                self.steps += 1
                if self.steps > 3:
                    self.inner.step()
        def optimizer(model):
            made = Noisy(model.parameters(), 0.1)
            return made, Delayed(torch.optim.lr_scheduler.ExponentialLR(made, 0.9))
    """
    project.write(wrapped, INTERRUPTED)
    assert hashes(interrupt_and_resume(project, ranks=2, resumed_ranks=2)) == hashes(
        project.train(run="whole", ranks=2)
    )


@pytest.mark.resident
def test_optimizer_of_the_config_wins_with_a_warning(project):
    project.write(ONE_CYCLE)
    project.train("optimizer=sgd", "train.steps=2")
    assert "optimizer() is not used, because the config names an optimizer" in project.warnings()[0]
    project.train("train.steps=2", run="own")
    assert "state of the file's optimizer" in project.resume(
        "optimizer.name=adamw", run="own", status=6
    )
    assert "optimizer.shard" in project.train(
        "optimizer.shard=true", run="sharded", ranks=2, status=2
    )


def test_half_an_update_is_not_saved(project):
    project.write("""
        class Failing(torch.optim.SGD):
            steps = 0
            def step(self):
                super().step()
                self.steps += 1
                assert self.steps < 6, "in the update"
        def optimizer(model): return Failing(model.parameters(), 0.1)
    """)
    assert "in the update" in project.train("checkpoint.every_steps=4", ranks=2, status=2)
    assert (project.path / "run/checkpoints/latest").resolve().name == "step-4"


@pytest.mark.resident
def test_skipped_step_leaves_the_weights_and_advances_the_schedule(project):
    project.write(
        ONE_CYCLE,
        """
        def loss(model, batch, task=None):
            return F.cross_entropy(model(batch[0]), batch[1]) * (torch.nan if task and task.step == 3 else 1)
        """,
    )
    project.train("train.on_nonfinite=skip", f"model.torch.args.fused={DEVICE == 'cuda'}")
    plain = Plain(project)
    optimizer, scheduler = plain.net["optimizer"](plain.model, plain.task)
    optimizer.register_step_pre_hook(
        lambda *_: optimizer.zero_grad() if plain.task.step == 3 else None
    )
    assert_weights(project.weights(), plain.train(optimizer=optimizer, after_step=scheduler.step))


@pytest.mark.resident
def test_a_learning_rate_on_the_device_changes_only_after_the_step_that_uses_it(project):
    project.write(
        """
        def optimizer(model, task):
            rate = torch.tensor(0.03, device=model[0].weight.device)
            made = torch.optim.AdamW(model.parameters(), rate, eps=1e-3, fused=True)
            return made, torch.optim.lr_scheduler.ExponentialLR(made, 0.8)
        """
    )
    project.train("run.log_every=1", ranks=2)
    assert_weights(project.weights(), plain_loop(project))
    assert rates(project) == pytest.approx([0.03 * 0.8**step for step in range(STEPS)], rel=1e-4)
