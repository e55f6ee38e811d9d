"""Process sets and Horovod's other calls. One launch runs all of horovod_checks.py."""

from pathlib import Path

import pytest
from test_own_loop import run_checks

# Equal to the identity on one rank, in evaluation and in the plain loop.
IN_PASSES = """
    if "LOCKSTEP_PARENT_RANK" in os.environ:
        import lockstep as hvd

        try:
            hvd.add_process_set([0])
        except hvd.LockstepError as error:
            print(error)

    def through_all_ranks(x):
        if "LOCKSTEP_PARENT_RANK" not in os.environ:
            return x
        ranks = hvd.global_process_set.size()
        assert hvd.synchronize(hvd.allreduce_async(torch.tensor(hvd.rank()), op=hvd.Max)) == ranks - 1
        x = hvd.alltoall(hvd.alltoall(x.repeat(ranks, 1)))[: len(x)]
        return hvd.reducescatter(hvd.allgather(x))

    def loss(model, batch):
        return F.cross_entropy(through_all_ranks(model(batch[0])), batch[1])
"""


@pytest.mark.basic
def test_calls_match_values_computed_locally(tmp_path, warm_python):
    run_checks(Path(__file__).with_name("horovod_checks.py"), tmp_path, 3, warm_python)


def test_calls_work_in_the_passes_of_train(project):
    from harness import Plain, assert_weights

    project.write(IN_PASSES)
    project.train("train.steps=3", ranks=3)
    assert "process sets are not available under `lockstep train`" in project.log
    assert_weights(project.weights(), Plain(project).train(3))
