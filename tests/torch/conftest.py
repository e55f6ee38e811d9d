"""Fixtures for the tests of PyTorch models. LOCKSTEP_PROGRAM names the executable, LOCKSTEP_DEVICE
cpu or cuda."""

import contextlib
import os
import subprocess
from fnmatch import fnmatchcase
from pathlib import Path

import fork_server
import pytest

ROOT = Path(__file__).resolve().parents[2]
PROGRAM = Path(os.environ.get("LOCKSTEP_PROGRAM", ROOT / "build/release/lockstep")).absolute()
DEVICE = os.environ.get("LOCKSTEP_DEVICE", "cpu")
REDIRECT_LIBRARY = PROGRAM.parent / "lib/liblockstep_redirect.so"
HUNG_S = 1800  # no healthy wait comes near it, even on an overloaded machine

os.environ["LOCKSTEP_TEST_STRICT"] = "1"  # see python/lockstep/_base/swallowed.py

collect_ignore = (
    ["gpu/test_gpu_train.py"] * (DEVICE != "cuda")
    if "SIMULATED_GPU_BUILD" in os.environ
    else ["gpu"]
)

pytest.register_assert_rewrite("checked", "harness")


@pytest.hookimpl(tryfirst=True)  # before -m selects
def pytest_collection_modifyitems(config, items):
    """Marks the cases of tests/slow.txt."""
    whole_files = (
        not any("::" in argument for argument in config.args) and "LOCKSTEP_DRAWS" not in os.environ
    )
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


def launch(command, cwd, ranks=1, status=0, env=None):
    """Returns stdout and stderr together. Python scripts can import lockstep. A `status` of None
    accepts any."""
    launcher = ["mpirun", "--bind-to", "none", "-n", str(ranks)] if ranks > 1 else []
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


def with_growing_margin(attempt):
    """For a test that needs a real duration to exceed the machine's own delays, such as a deadline
    that only the planted fault may miss. Calls `attempt` with 1, 4 and 16 as the factor for that
    duration, until it passes."""
    for factor in 1, 4:
        with contextlib.suppress(AssertionError):
            return attempt(factor)
    return attempt(16)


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
    """As `warm_python`, for `lockstep check`."""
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


@pytest.fixture
def project(tmp_path, warm_python):
    from harness import Project

    return Project(tmp_path, warm_python)


@pytest.fixture
def scripts(tmp_path, warm_python):
    from scripted import Scripts

    return Scripts(tmp_path, warm_python)
