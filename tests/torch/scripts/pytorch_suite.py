"""pytorch_suite.py NAME: runs the tests of torch.distributed that PyTorch's own package contains,
on the ranks of any launcher, and saves each rank's outcomes. Under Lockstep, no call is too small
to be served."""

import datetime
import os
import sys
import unittest
from pathlib import Path

import torch
import torch.distributed as dist

RESULTS = Path(sys.argv[1]).resolve()
os.environ.update(BACKEND="gloo", TEMP_DIR=str(RESULTS))  # the module reads them at its import
from torch.testing._internal.distributed import distributed_test  # noqa: E402

RANK, RANKS = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
TIMEOUT = datetime.timedelta(seconds=60)


class Suite(distributed_test.TestDistBackend, distributed_test.DistributedTest._DistTestBase):
    pass


def outcome_of(name):
    """Runs a test in its own directory and process group, as PyTorch's test runner would."""
    directory = RESULTS / name
    for each in "barrier", "test_dir", "init_dir":
        (directory / each).mkdir(parents=True, exist_ok=True)
    os.environ["TEMP_DIR"], distributed_test.Barrier.barrier_id = str(directory), 0
    test = Suite(name)
    test.rank, test.file_name = RANK, str(directory / "store")
    torch.manual_seed(0)
    dist.init_process_group("gloo", test.init_method, TIMEOUT, RANKS, RANK)
    try:
        getattr(Suite, name)(test)  # the instance's method would start further processes
    except (unittest.SkipTest, SystemExit):
        return "skipped"
    except Exception as error:
        return f"failed: {error!r}"
    return "passed"


def main():
    if lanes := sys.modules.get("lockstep._run.calls.lane"):
        lanes.SMALL_BYTES = 0
    RESULTS.mkdir(exist_ok=True)
    store, outcomes = dist.FileStore(str(RESULTS / "ends"), RANKS), {}
    for name in unittest.defaultTestLoader.getTestCaseNames(Suite):
        method = getattr(Suite, name)
        if vars(method).get("_skipped_reason") or vars(method).get("__unittest_skip__"):
            continue
        outcomes[name] = outcome_of(name)
        store.set(f"{name} {RANK}", "")
        store.wait([f"{name} {rank}" for rank in range(RANKS)], 2 * TIMEOUT)
        if dist.is_initialized():
            dist.destroy_process_group()
    torch.save(outcomes, f"{RESULTS}.{RANK}")


main()
