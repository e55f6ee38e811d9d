"""The caches of Inductor and Triton are on a local disk, and follow a job to its next nodes."""

import json
import shutil
import subprocess
import sys
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import PROGRAM, launch
from test_run_starts import STEP

CACHES = ["TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"]


@pytest.fixture
def node(scripts, monkeypatch):
    """Returns the node's local directory, with none of the compilers' variables set."""
    for name in *CACHES, "TRITON_HOME":
        monkeypatch.delenv(name, raising=False)
    (scripts.path / "local").mkdir()
    monkeypatch.setenv("SLURM_TMPDIR", str(scripts.path / "local"))
    return scripts.path / "local"


@pytest.mark.parametrize("own", [None, *CACHES, "TRITON_HOME"])
def test_compiler_caches_are_local_unless_the_user_has_chosen(scripts, node, own):
    scripts.write(
        f"import json, os; json.dump([os.getenv(name, '') for name in {CACHES}], open('seen', 'w'))"
    )
    scripts.run(env={own: str(scripts.path / "own")} if own else {})
    seen = dict(zip(CACHES, json.loads((scripts.path / "seen").read_text())))
    local = [name for name in CACHES if seen[name].startswith(str(node))]
    assert local == {None: CACHES, CACHES[0]: []}.get(own, CACHES[:1])
    assert own not in seen or seen[own] == str(scripts.path / "own")


WRITES_A_KERNEL = """
kernel = os.environ["TRITON_CACHE_DIR"] + "/key/kernel.cubin"
print("cached:", os.path.exists(kernel) and open(kernel).read())
if not os.path.exists(kernel):
    os.makedirs(os.path.dirname(kernel))
    open(kernel, "w").write("code")
sys.exit(int(sys.argv[1]))
"""


def requeued(scripts, node, status):
    """Runs the script as a Slurm job on a node with an empty disk, and returns the log."""
    shutil.rmtree(node)
    node.mkdir()
    return scripts.run("train.py", status, status=status, env={"SLURM_JOB_ID": "17"})


def test_compiler_caches_reach_the_next_node_until_the_run_is_done(scripts, node):
    scripts.write(STEP, WRITES_A_KERNEL)
    assert "cached: False" in requeued(scripts, node, 75)
    assert "cached: code" in requeued(scripts, node, 75)
    (archive,) = scripts.path.glob("run/.compiler-cache-*")
    archive.write_bytes(archive.read_bytes().replace(b"code", b"cade"))
    assert "cached: False" in requeued(scripts, node, 75) and "cannot restore" in scripts.log
    assert "cached: code" in requeued(scripts, node, 0) and not archive.exists()


# This script writes a kernel, and waits until the job "second" has written its own.
BESIDE_ANOTHER_JOB = """
os.makedirs(cache := os.environ["TRITON_CACHE_DIR"], exist_ok=True)
open(f"{cache}/{sys.argv[1]}.cubin", "w").write("code")
open(sys.argv[1], "w").close()
while not os.path.exists("second"):
    time.sleep(0.05)
sys.exit(75)
"""


def test_the_archive_has_no_kernel_of_another_job_on_the_node(scripts, node):
    scripts.write(STEP, BESIDE_ANOTHER_JOB)
    with ThreadPoolExecutor() as pool:
        first = pool.submit(scripts.run, "train.py", "first", status=75, env={"SLURM_JOB_ID": "17"})
        while not ((scripts.path / "first").exists() or first.done()):
            time.sleep(0.05)
        scripts.run(
            "--run-dir", "other", "train.py", "second", status=75, env={"SLURM_JOB_ID": "18"}
        )
        first.result()
    for run, kernel in ("run", "first"), ("other", "second"):
        (archive,) = scripts.path.glob(f"{run}/.compiler-cache-*")
        assert zipfile.ZipFile(archive).namelist() == [f"triton/{kernel}.cubin"]
    assert not list(node.rglob("*.cubin"))


def test_runs_without_a_name_share_their_cache(scripts, node, lockstep):
    scripts.write(STEP, WRITES_A_KERNEL)
    for cached in "False", "code":
        assert f"cached: {cached}" in lockstep(
            "run", "--python", scripts.python, "train.py", "0", env={"SLURM_JOB_ID": "17"}
        )


def test_a_cache_above_the_limit_is_not_archived(scripts, node):
    scripts.write(
        STEP,
        "open(os.environ['TORCHINDUCTOR_CACHE_DIR'] + '/huge', 'w').truncate(2**30 + 1); "
        "sys.exit(75)",
    )
    requeued(scripts, node, 75)
    assert not list(scripts.path.glob("run/.compiler-cache-*"))


def test_ranks_start_if_only_some_have_the_variables_of_slurm(scripts, node):
    scripts.write(STEP)
    rank = [
        "sh",
        "-c",
        '[ "${OMPI_COMM_WORLD_RANK-$PMI_RANK}" != 0 ] || export SLURM_JOB_ID=17; exec "$@"',
        "sh",
        PROGRAM,
        "run",
    ]
    assert "step 1 ended" in launch(
        [*rank, "--python", scripts.python, "--run-dir", "run", "train.py"], scripts.path, ranks=2
    )


def test_a_disk_that_cannot_hold_libraries_gets_no_cache(scripts, node):
    noexec = 'mount -t tmpfs -o noexec none "$0" && exec "$@"'
    mount = ["unshare", "--map-root-user", "--mount", "sh", "-c", noexec, node]
    if subprocess.run([*mount, "true"], capture_output=True).returncode:
        pytest.skip("this user may not create namespaces")
    scripts.write("import os; print('cache:', os.getenv('TRITON_CACHE_DIR'))")
    assert "cache: None" in launch(
        [*mount, PROGRAM, "run", "--python", sys.executable, "train.py"], scripts.path
    )


def test_inductor_compiles_nothing_after_a_requeue(scripts, node):
    scripts.python = sys.executable
    scripts.write(
        """
        import sys, torch
        from torch._dynamo.utils import counters
        model = torch.nn.Sequential(torch.nn.Linear(4, 4), torch.nn.GELU())
        optimizer = torch.optim.SGD(model.parameters(), 0.1)
        torch.compile(model)(torch.ones(2, 4)).sum().backward()
        optimizer.step()
        print("misses:", counters["inductor"]["fxgraph_cache_miss"], "hits:", counters["inductor"]["fxgraph_cache_hit"])
        sys.exit(int(sys.argv[1]))
        """
    )
    assert "misses: 2 hits: 0" in requeued(scripts, node, 75)
    assert "misses: 0 hits: 2" in requeued(scripts, node, 0)
