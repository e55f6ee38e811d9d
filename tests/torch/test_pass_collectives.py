"""Collectives and SyncBatchNorm inside the passes of `lockstep train`, compared with one process on
the whole batch."""

import pytest
from harness import Plain, assert_weights, hashes

# `gather` and its relatives are replaced for the plain loop, which therefore runs none of
# Lockstep's code.
CONTRASTIVE = """
    if "LOCKSTEP_PARENT_RANK" in os.environ:
        import lockstep
        from lockstep import allgather, allreduce, rank

        lockstep.init(settings={"run.deadline_s": 1})
        assert rank() == RANK
    else:
        allgather = allreduce = lambda x: x
        rank = int

    def model(task):
        return nn.ModuleList([network(), network()])

    def loss(model, batch):
        queries, keys = model[0](batch[0]), model[1](batch[0].flip(1))
        keys = keys - allreduce(keys.mean(0)) / 2
        targets = torch.arange(len(keys), device=keys.device) + rank() * len(keys)
        return F.cross_entropy(queries @ allgather(keys).T, targets)
"""
NORMALISED = """
    def model(task):
        norm = nn.SyncBatchNorm if "LOCKSTEP_PARENT_RANK" in os.environ else nn.BatchNorm1d
        return network(norm(16), nn.Linear(16, 16), nn.Tanh(), norm(16, momentum=None, affine=False))
"""


def failing(condition, place):
    """Rank 1 raises in its fourth step, at `place`."""
    return f"""
    inner_loss, inner_model = loss, model

    def model(task):
        global TASK
        TASK = task
        fail("model")
        return inner_model(task)

    def fail(place):
        if RANK == 1 and place == "{place}" and {condition}:
            raise ValueError("deliberate")

    def loss(model, batch):
        fail("before")
        value = inner_loss(model, batch)
        fail("after")
        if value.requires_grad:
            value.register_hook(lambda _: fail("backward"))
        return value
    """


@pytest.mark.resident
@pytest.mark.parametrize("ranks", [1, 2, pytest.param(3, marks=pytest.mark.basic)])
def test_gathered_negatives_give_the_steps_of_the_whole_batch(project, ranks):
    project.write(CONTRASTIVE)
    # The ranks evaluate different numbers of microbatches.
    project.train("eval.every_steps=7", ranks=ranks)
    assert "warning" not in project.log
    assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
def test_local_negatives_give_other_steps(project):
    project.write(CONTRASTIVE, "allgather, rank = lambda x: x, int")
    project.train(ranks=3)
    with pytest.raises(AssertionError):
        assert_weights(project.weights(), Plain(project).train())


@pytest.mark.resident
def test_rank_and_size_are_real_except_in_evaluation(project):
    project.write("""
        import lockstep

        AT_IMPORT = lockstep.rank(), lockstep.size()
        lockstep.shutdown()

        def model(task):
            if lockstep.size() > 1:
                assert AT_IMPORT == (RANK, 3) == (lockstep.local_rank(), lockstep.local_size())
                assert lockstep.broadcast_object(RANK, 2) == 2
            return network()

        def loss(model, batch):
            ranks = [0, 1, 2] if model.training else [0]
            assert lockstep.allgather_object(lockstep.rank()) == ranks and lockstep.size() == len(ranks)
            assert lockstep.broadcast(torch.tensor(lockstep.rank()), ranks[-1]) == ranks[-1]
            return F.cross_entropy(model(batch[0]), batch[1])
    """)
    project.train("train.steps=2", ranks=3)
    project.evaluate(ranks=2)


@pytest.mark.resident
@pytest.mark.parametrize(
    "settings", [pytest.param([], marks=pytest.mark.basic), ["model.recompute=blocks"]]
)
def test_sync_batch_norm_equals_batch_norm_of_the_whole_batch(project, settings):
    block = (
        "def network(*middle): return nn.Sequential(nn.Linear(6, 16), nn.Sequential(*middle), "
        "nn.Linear(16, 3))"
    )
    project.write(NORMALISED, block if settings else "")
    project.train(*settings, ranks=3)
    actual, plain = project.weights(), Plain(project).train()
    if settings:  # as in PyTorch, recomputation updates the running statistics twice
        actual.update(plain.named_buffers())
    assert_weights(actual, plain, 1e-4)


@pytest.mark.basic
def test_compiled_model_communicates_between_its_graphs(project):
    compiled = """
    def model(task):
        norm = nn.SyncBatchNorm if "LOCKSTEP_PARENT_RANK" in os.environ else nn.BatchNorm1d
        return nn.ModuleList([network(norm(16)), network()])

    if "LOCKSTEP_PARENT_RANK" in os.environ:
        loss = torch.compile(loss, backend="eager")
    """
    project.write(CONTRASTIVE, compiled)
    project.train("train.steps=3", ranks=2)
    assert_weights(project.weights(), Plain(project).train(3))


@pytest.mark.resident
def test_sync_batch_norm_resumes_exactly(project):
    project.write(NORMALISED)
    unbroken = project.train(ranks=2, run="unbroken")
    project.train("train.steps=9", ranks=2)
    assert hashes(project.resume("train.steps=20", ranks=2)) == hashes(unbroken)


@pytest.mark.resident
def test_rank_without_labels_takes_part_in_backward(project):
    masked = """
    def dataset(split):
        x, labels = pairs(split)
        return torch.utils.data.TensorDataset(x, labels, torch.arange(len(x)) % 24 >= 4)

    def loss(model, batch):
        x, labels, mask = batch
        mean = (F.cross_entropy(model(x), labels, reduction="none") * mask).sum() / mask.sum()  # may be 0 / 0
        return mean * mask.sum(), mask.sum()
    """
    project.write(NORMALISED, masked)
    project.train("eval.microbatches=1", ranks=3)
    assert_weights(project.weights(), Plain(project).train(), 1e-4)


@pytest.mark.parametrize("place", ["before", "after", "backward"])
def test_error_on_one_rank_saves_the_finished_steps(project, place):
    project.write(CONTRASTIVE, failing("TASK.step == 3", place))
    log = project.train(ranks=3, status=2)
    assert log.count("Traceback") == 1 and "rank 1" in log and "ValueError: deliberate" in log
    project.write(CONTRASTIVE)
    assert_weights(project.weights(), Plain(project).train(3))


@pytest.mark.parametrize("place", ["model", "before"])
def test_error_before_the_first_collective_ends_all_ranks(project, place):
    project.write(CONTRASTIVE, failing("True", place))
    assert "ValueError: deliberate" in project.train(ranks=3, status=2)


def test_error_in_the_dataset_of_one_rank_keeps_its_exit_code(project):
    broken = """
    class Broken(torch.utils.data.TensorDataset):
        def __getitem__(self, i):
            return super().__getitem__(i) if i != 45 else 1 / 0

    def dataset(split):
        return Broken(*pairs(split))
    """
    project.write(NORMALISED, broken)
    assert "ZeroDivisionError" in project.train(ranks=3, status=3)


@pytest.mark.resident
def test_lost_rank_is_noticed_before_the_deadline(project):
    project.write(CONTRASTIVE, failing("TASK.step == 3 and os._exit(9)", "before"))
    with pytest.raises(AssertionError, match="step +1/20"):  # the exit code depends on the launcher
        project.train("run.deadline_s=3600", ranks=3)


def test_skipped_collective_is_reported(project):
    skipping = """
    def model(task):
        global TASK
        TASK = task
        return network()

    def loss(model, batch):
        if not (RANK == 1 and TASK.step == 2):
            allreduce(batch[0])
        return F.cross_entropy(model(batch[0]), batch[1])
    """
    project.write(CONTRASTIVE, skipping)
    log = project.train(ranks=2, status=2)
    assert "mismatched collectives" in log and "rank 1: the end of the forward" in log


@pytest.mark.resident
def test_accumulation_warns_and_survives_the_diagnosis_of_nan(project):
    poisoned = """
    inner = loss

    def loss(model, batch):
        value = inner(model, batch)
        return value + (torch.nan if model.training and (batch[0] == MARK).any() else 0)

    def dataset(split):
        x, labels = pairs(split)
        x[24, 0] = MARK  # only the first microbatch of one rank
        return torch.utils.data.TensorDataset(x, labels)

    MARK = 0.125
    """
    project.write(CONTRASTIVE, poisoned)
    project.train("batch.microbatch=3", "train.steps=4", "train.on_nonfinite=skip", ranks=2)
    assert "covers only the 6 samples" in project.log and "skipped step 2: rank 0" in project.log


@pytest.mark.parametrize(
    "code, setting, remedy",
    [
        (CONTRASTIVE, "sync=local_sgd", "set sync.name to bulk"),
        (NORMALISED, "batch.balance=true", "set batch.balance to false"),
        (CONTRASTIVE, "batch.microbatch=4", "a multiple of 2 x batch.microbatch"),
        ("import lockstep; lockstep.barrier()", "train.steps=1", "do not run together"),
    ],
    ids=["rule", "balance", "uneven", "import"],
)
def test_ranks_that_do_not_run_together_get_a_remedy(project, code, setting, remedy):
    project.write(code)
    assert remedy in project.train(setting, ranks=2, status=2)
