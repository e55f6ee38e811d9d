"""Fixtures for the tests of PyTorch models. LOCKSTEP_PROGRAM names the executable, LOCKSTEP_DEVICE
cpu or cuda."""

import contextlib
import gc
import os
import subprocess
import warnings
from fnmatch import fnmatchcase
from pathlib import Path

import fork_server
import pytest

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = Path(os.environ.get("LOCKSTEP_PROGRAM", ROOT / "build/release/lockstep")).absolute()
DEVICE = os.environ.get("LOCKSTEP_DEVICE", "cpu")
# The program is at the top of a build directory, but in bin/ of an installation.
PREFIX = PROGRAM.parents[1] if PROGRAM.parent.name == "bin" else PROGRAM.parent
REDIRECT_LIBRARY = PREFIX / "lib/liblockstep_redirect.so"
HUNG_S = 1800  # no healthy wait comes near it, even on an overloaded machine

os.environ["LOCKSTEP_TEST_STRICT"] = "1"  # see python/lockstep/_base/swallowed.py

if "SIMULATED_GPU_BUILD" not in os.environ:
    collect_ignore = ["gpu"]
elif DEVICE != "cuda":
    collect_ignore = ["gpu/test_gpu_train.py"]

pytest.register_assert_rewrite("checked", "harness")


@pytest.hookimpl(hookwrapper=True)
def pytest_collection():
    """Keeps the garbage collector away from the imported libraries, which saves a third of the time
    that they take to import."""
    gc.disable()
    yield
    gc.freeze()
    gc.enable()


def pytest_unconfigure():
    gc.unfreeze()  # otherwise Triton reports leaks at exit


def selects_whole_files(config):
    names_cases = any("::" in argument for argument in config.args)
    return not names_cases and "LOCKSTEP_DRAWS" not in os.environ


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(config, items):
    """Marks the cases of tests/slow.txt."""
    whole_files = selects_whole_files(config)
    for line in (ROOT / "tests/slow.txt").read_text().splitlines():
        if not line.startswith("test_"):
            continue
        file, pattern, *kept = line.split()
        cases = [
            item for item in items if item.path.name == file and fnmatchcase(item.name, pattern)
        ]
        short = []
        for parameter in kept:
            found = [item for item in cases if fnmatchcase(item.name, f"*[[]{parameter}]")]
            if cases and whole_files and not found:
                raise pytest.UsageError(f"tests/slow.txt: {pattern} has no parameter {parameter}")
            short += found
        for item in cases:
            if item not in short:
                item.add_marker(pytest.mark.slow)


def shares_gpu():
    """Returns whether ranks may have to share a real GPU. The simulated ones suffice for all."""
    return DEVICE == "cuda" and "SIMULATED_GPU_BUILD" not in os.environ


def launch(command, cwd, ranks=1, status=0, env=None):
    """Returns stdout and stderr together. Python scripts can import lockstep. A `status` of None
    accepts any."""
    launcher = ["mpirun", "--bind-to", "none", "-n", str(ranks)] if ranks > 1 else []
    if ranks > 1 and shares_gpu() and command[:2] == [PROGRAM, "train"]:
        command = [*command[:2], "--set", "device.cuda.share=true", *command[2:]]
    path = os.pathsep.join(
        filter(None, [str(PROGRAM.parent / "share/lockstep/python"), os.environ.get("PYTHONPATH")])
    )
    done = subprocess.run(
        [*launcher, *map(str, command)],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": path, "OMP_NUM_THREADS": "1", **(env or {})},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=HUNG_S,
    )
    assert status in (None, done.returncode), done.stdout
    return done.stdout


class MissedDeadline(AssertionError):
    """The machine was too slow for a duration that the test had chosen."""


def require_on_time(is_on_time, what):
    """Makes with_growing_margin() repeat the attempt, unless `is_on_time` holds."""
    if not is_on_time:
        raise MissedDeadline(what)


def with_growing_margin(attempt):
    """Returns `attempt(factor)`, for a test whose durations must exceed the machine's own delays.

    The factor of those durations is 1. Only after a MissedDeadline does it grow to 4 and 16, with a
    warning in pytest's summary. Any other failure ends the test at once.
    """
    for factor in 1, 4:
        try:
            return attempt(factor)
        except MissedDeadline as missed:
            warnings.warn(f"repeating with a margin of {4 * factor}: {missed}", stacklevel=2)
    return attempt(16)


@pytest.fixture(autouse="SIMULATED_GPU_BUILD" in os.environ)
def further_contexts(tmp_path_factory, monkeypatch):
    """Fails a test on the simulated GPU in which a process has opened a second GPU. A test that
    does so on purpose removes the file that this yields."""
    log = tmp_path_factory.mktemp("contexts") / "log"
    monkeypatch.setenv("SIMULATED_GPU_CONTEXT_LOG", str(log))
    yield log
    assert not log.exists(), log.read_text()


@pytest.fixture
def lockstep(tmp_path):
    """Runs the command in the test's directory: lockstep("train", "net.py", ranks=2)."""
    return lambda *arguments, **options: launch([PROGRAM, *arguments], tmp_path, **options)


@pytest.fixture(scope="session")
def warm_python():
    """A value for model.torch.python that has already imported PyTorch."""
    with fork_server.running("fork" if DEVICE == "cpu" else "spawn") as interpreter:
        # CUDA does not survive a fork
        yield interpreter


@pytest.fixture(scope="session")
def preloaded_python():
    """Yields an interpreter like `warm_python` that also preloads the library that `lockstep check`
    needs."""
    with fork_server.preloading(
        REDIRECT_LIBRARY, "torch._dynamo", "torch.distributed.optim"
    ) as interpreter:
        yield interpreter


@pytest.fixture
def check(tmp_path, tmp_path_factory, preloaded_python):
    """Runs `lockstep check` in the test's directory, and returns its lines by their levels."""
    from checked import run_check

    temporary = tmp_path_factory.mktemp("t")

    def run(*arguments, python=preloaded_python, **options):
        return run_check(tmp_path, temporary, python, *arguments, **options)

    return run


@pytest.fixture(scope="session")
def shared_residents(warm_python):
    from resident import Residents

    with contextlib.closing(Residents(warm_python)) as result:
        yield result


@pytest.fixture
def project(request, tmp_path, warm_python):
    """Tests that are marked `resident` share their ranks, so their net.py may patch nothing. The
    `basic` tests never do, because they also run without mpi4py and with other MPI libraries."""
    from harness import Project
    from resident import PartlyResidentProject

    marks = {each.name for each in request.node.iter_markers()}
    if "resident" in marks and "basic" not in marks and DEVICE == "cpu":
        residents = request.getfixturevalue("shared_residents")
        return PartlyResidentProject(tmp_path, warm_python, residents)
    return Project(tmp_path, warm_python)


@pytest.fixture
def scripts(tmp_path, warm_python):
    from scripted import Scripts

    return Scripts(tmp_path, warm_python)
