"""The start of `lockstep run`: its division in the log, --stage, and the caches of the
compilers."""

import contextlib
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
import zipfile
from array import array
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
from conftest import HUNG_S, PROGRAM, ROOT, launch, require_on_time, with_growing_margin

STEP = """
import json, os, sys, time, torch
weight = torch.nn.Parameter(torch.ones(1))
optimizer = torch.optim.SGD([weight], 0.1)
weight.sum().backward()
optimizer.step()
"""
# Sleeps in the part that its first argument names.
SLOW_PART = """
import sys, time, torch
pause = lambda part: time.sleep(float(sys.argv[2]) * (part == sys.argv[1]))
import helper

class Rows(torch.utils.data.Dataset):
    __len__ = lambda self: 2
    def __getitem__(self, index):
        pause("data" if index == 0 else "")
        return torch.ones(1)

class Model(torch.nn.Linear):
    def forward(self, x):
        pause("first_step")
        return super().forward(x)

model = Model(1, 1)
optimizer = torch.optim.SGD(model.parameters(), 0.1)
model(next(iter(torch.utils.data.DataLoader(Rows())))).sum().backward()
optimizer.step()
"""


@pytest.mark.parametrize("part", ["launch", "imports", "data", "first_step"])
def test_a_delay_before_step_1_is_charged_to_its_part(scripts, part):
    scripts.write(SLOW_PART)
    (scripts.path / "helper.py").write_text("import __main__; __main__.pause('imports')")
    python = scripts.path / "python"

    def attempt(factor):
        delay_s = 2 * factor
        python.write_text(f'#!/bin/sh\nsleep {delay_s * (part == "launch")}; exec {warm} "$@"\n')
        python.chmod(0o755)
        scripts.run("-n", "2", "train.py", part, delay_s)
        parts = scripts.read("summary.json")["startup_s"]
        assert parts[part] > 0.9 * delay_s, parts
        require_on_time(sum(parts.values()) < 2 * delay_s, f"the start took too long: {parts}")
        assert max(parts, key=parts.get) == part, parts

    warm, scripts.python = scripts.python, python
    with_growing_margin(attempt)
    assert (
        scripts.log.count("lockstep: step 1 ended after ") == 1
        and "slow file system" not in scripts.log
    )


@contextlib.contextmanager
def slow_file_system(directory, served):
    """A new mount of the benchmark's file system. Yields it, and a function that returns its reads
    and its other calls."""
    flags = subprocess.run(
        "pkg-config --cflags --libs 'fuse3 >= 3.12'", shell=True, capture_output=True, text=True
    )
    if (
        flags.returncode
        or not os.access("/dev/fuse", os.W_OK)
        or (os.geteuid() and not shutil.which("fusermount3"))
    ):
        pytest.skip("this machine cannot mount a FUSE file system")
    server, point, counters = (
        directory / name for name in ("slow_fs", "site-packages", "counters")
    )
    subprocess.run(
        ["cc", "-o", server, ROOT / "bench/starts/slow_fs.c", *flags.stdout.split()], check=True
    )
    point.mkdir(exist_ok=True)
    with subprocess.Popen([server, served, point, "500", counters]) as process:
        try:
            while not point.is_mount():
                assert process.poll() is None
                time.sleep(0.05)
            yield (
                point,
                lambda: ((calls := array("q", counters.read_bytes()))[4], sum(calls) - calls[4]),
            )
        finally:
            process.terminate()


def test_a_slow_file_system_is_named_and_a_staged_restart_spares_it(scripts):
    scripts.python = sys.executable
    scripts.write(STEP)
    calls = []
    for _ in range(2):
        with slow_file_system(scripts.path, os.path.dirname(torch.__path__[0])) as (point, counted):
            variables = {
                "PYTHONPATH": str(point),
                "PYTHONDONTWRITEBYTECODE": "1",
                "XDG_CACHE_HOME": str(scripts.path),
            }
            scripts.run("--stage-python", env=variables)
            calls.append(counted())
        assert calls[1:] or f"on a slow file system: {point} (fuse.slow_fs) takes " in scripts.log
    assert all(later < first / 2 for first, later in zip(*calls)), calls
    (blocks,) = scripts.path.glob("lockstep/python/*.blocks")
    at_exit = [os.path.basename(path) for path in json.loads(blocks.read_text())[1]]
    assert ("libtorch_cuda.so" in at_exit) == bool(
        torch.version.cuda
    ) and "libtorch_cpu.so" not in at_exit


# Describes the tree at its first argument.
DESCRIBES = """
import hashlib, json, os, sys
top, found = sys.argv[1].removeprefix("--data="), {}
for directory, children, names in os.walk(top, followlinks=True):
    for path in (os.path.join(directory, name) for name in children + names):
        contents = hashlib.sha256(open(path, "rb").read(1 << 26)).hexdigest() if os.path.isfile(path) else "directory"
        found[os.path.relpath(path, top)] = contents, os.stat(path).st_mtime_ns
json.dump([sys.argv[1:], os.path.realpath(top), found], open(f"seen.{os.environ['RANK']}", "w"))
"""


class Data:
    def __init__(self, scripts):
        self.scripts, self.top, self.local = (
            scripts,
            scripts.path / "the data",
            scripts.path / "local",
        )
        for name in "cats", "dogs/puppies", "empty class":
            (self.top / name).mkdir(parents=True)
        self.local.mkdir()
        for number in range(700):  # more than one part holds
            (self.top / f"cats/{number}.jpg").write_bytes(os.urandom(number))
        (self.top / os.fsdecode(b"dogs/puppies/\xff\n.bin")).write_bytes(os.urandom((9 << 20) + 1))
        (scripts.path / "labels.csv").write_text("cat,dog")
        (self.top / "labels").symlink_to("../labels.csv")
        scripts.write(DESCRIBES)

    def run(self, *arguments, **options):
        return self.scripts.run(*arguments, env={"TMPDIR": str(self.local)}, **options)

    def seen(self, rank=0):
        return json.loads((self.scripts.path / f"seen.{rank}").read_text())

    def leftovers(self):
        """Unlike rglob(), os.walk() tolerates a removal in progress."""
        return [
            name
            for top in self.local.glob(".lockstep-stage-in-*")
            for _, _, names in os.walk(top)
            for name in names
        ]


@pytest.fixture
def data(scripts):
    return Data(scripts)


def test_the_script_reads_an_equal_copy_under_the_same_path_in_each_launch(data):
    data.run("train.py", data.top)
    original = data.seen()[2]
    assert "copied 702 files" in data.run(
        "-n", "2", "--stage", "the data", "train.py", "--data={stage}", "${stage}"
    )
    arguments, real, found = data.seen()
    assert data.seen(1) == data.seen() and found == original and len(found) == 706
    assert (
        real.startswith(f"{data.local}/")
        and real.endswith("/the data")
        and arguments[1] == "${stage}"
    )
    assert not data.leftovers() and not data.scripts.warnings()
    data.run("--stage", "the data/", "train.py", "--data={stage}", "${stage}")
    assert data.seen()[0] == arguments


def test_a_single_file_keeps_its_name(data):
    data.scripts.write(
        "import sys; assert sys.argv[1].endswith('/labels.csv'); print(open(sys.argv[1]).read())"
    )
    assert (
        "cat,dog" in (log := data.run("--stage", "labels.csv", "train.py", "{stage}"))
        and "copied 1 file " in log
    )


@pytest.mark.parametrize(
    "cause", ["of free space, but the dataset needs", "links to a directory that contains it"]
)
def test_data_that_cannot_be_copied_is_read_in_place(data, cause):
    if "space" in cause:
        with open(data.top / "sparse", "wb") as file:
            file.truncate(shutil.disk_usage(data.local).total + 1)
    else:
        (data.top / "dogs/all").symlink_to("..")
        data.scripts.write(DESCRIBES.replace("followlinks=True", ""))
    data.run("-n", "2", "--stage", "the data", "train.py", "{stage}")
    (warning,) = data.scripts.warnings()
    assert cause in warning and "in place" in warning and "copied" not in data.scripts.log
    assert (
        data.seen(0)[1] == data.seen(1)[1] == str(data.top) and (data.top / "cats/1.jpg").exists()
    )


def test_a_killed_rank_leaves_no_copy(data):
    data.scripts.write("import os, sys; assert os.listdir(sys.argv[1]); os.kill(os.getpid(), 9)")
    assert "copied" in data.run("--stage", "the data", "train.py", "{stage}", status=137)
    while data.leftovers():
        time.sleep(0.05)
    assert (data.top / "cats/1.jpg").exists()


def test_data_that_changes_during_the_copy_is_read_in_place(data):
    (data.top / "busy").symlink_to(data.local)  # the copy itself changes that directory
    data.scripts.write("import os, sys; print('sees', os.path.realpath(sys.argv[1]))")
    log = data.scripts.run(
        "-n",
        "2",
        "--stage",
        "the data",
        "train.py",
        "{stage}",
        env={"SLURM_TMPDIR": str(data.local)},
    )
    assert log.count(f"sees {data.top}") == 2
    (warning,) = data.scripts.warnings()
    assert "have changed while they were copied" in warning and not data.leftovers()


# A disk that takes a minute for each call that concerns 12,345 bytes.
SLOW_DISK = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>
static void stall(size_t bytes) {
  if (bytes != 12345) return;
  close(creat("stalled", 0600));
  for (int i = 0; i < 600; ++i) usleep(100000);
  close(creat("waited", 0600));
}
#ifdef READING
ssize_t pread(int file, void* into, size_t bytes, off_t at) { return stall(bytes), syscall(SYS_pread64, file, into, bytes, at); }
#else
int fallocate(int file, int mode, off_t at, off_t bytes) { return stall(bytes), syscall(SYS_fallocate, file, mode, at, bytes); }
#endif
"""


STOPS = {
    "reading": ("READING", signal.SIGUSR1),
    "reserving": ("RESERVING", signal.SIGTERM),
    "ctrl_c": ("READING", signal.SIGINT),
}


@pytest.mark.parametrize("case", STOPS)
def test_a_stop_ends_the_copy_and_removes_it(data, case):
    home, (phase, number) = data.scripts.path, STOPS[case]
    shutil.rmtree(data.top / "cats")  # the removal has a time limit
    (data.top / "last").write_bytes(os.urandom(12345))
    subprocess.run(
        ["cc", "-shared", "-fPIC", f"-D{phase}", "-o", home / "disk.so", "-xc", "-"],
        input=SLOW_DISK,
        text=True,
        check=True,
    )
    command = [
        PROGRAM,
        "run",
        "-n",
        "2",
        "--python",
        sys.executable,
        "--run-dir",
        "run",
        "--stage",
        data.top,
        "train.py",
        "{stage}",
    ]
    if case != "ctrl_c":  # with cgroups, Slurm lets no process of a rank clean up after it
        (home / "rm").symlink_to(shutil.which("true"))
    variables = {
        **os.environ,
        "TMPDIR": str(data.local),
        "LD_PRELOAD": str(home / "disk.so"),
        "PATH": f"{home}:{os.environ['PATH']}",
    }
    with subprocess.Popen(
        command,
        cwd=home,
        env=variables,
        stdin=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
    ) as job:
        while not (home / "stalled").exists():
            assert job.poll() is None, job.stderr.read()
            time.sleep(0.05)
        assert data.leftovers()
        job.send_signal(number)
        log = job.communicate(timeout=HUNG_S)[1]
    assert (
        job.returncode == 75 and not (home / "waited").exists() and not list(home.glob("seen.*"))
    ), log
    assert (
        data.scripts.read("outcome.json")["status"] == "stopped"
        and f"stopped by {number.name} after 0 steps" in log
    )
    while list(data.local.glob(".lockstep-stage-in-*")):
        assert case == "ctrl_c"
        time.sleep(0.05)
    assert "copied 3 files" in data.run("--stage", "the data", "train.py", "{stage}")
    assert data.seen()[2]["last"][0] == hashlib.sha256((data.top / "last").read_bytes()).hexdigest()


def test_a_stop_between_the_copy_and_step_1_is_no_failure_of_the_script(data):
    shutil.rmtree(data.top / "cats")
    data.scripts.python = sys.executable
    data.scripts.write(
        "import os, signal, sys; os.kill(os.getpid(), signal.SIGTERM)",
        "while True: os.listdir(sys.argv[1])",
    )
    assert "Error" not in data.run(
        "-n", "2", "--stage", "the data", "train.py", "{stage}", status=75
    )
    assert not list(data.local.glob("*lockstep-stage-*"))


def test_mistakes_with_stage_are_reported(data, lockstep):
    assert "--stage needs {stage}" in data.run(
        "--stage", "the data", "train.py", "${stage}", status=2
    )
    assert "missing' does not exist" in data.run(
        "--stage", "missing", "train.py", "{stage}", status=3
    )
    assert "--stage needs {stage}" in lockstep(
        "slurm", "--stage", "the data", "--", "train.py", status=2
    )
    assert "only with --stage DIR" in lockstep("slurm", "--", "train.py", "{stage}")
    assert "only with --stage DIR" in data.run("train.py", "{stage}", status=None)
    missing = "--stage-python", "--stage", "missing", "--", "train.py", "{stage}"
    assert "'missing' does not exist" in lockstep("slurm", "--submit", *missing, status=3)
    job = lockstep("slurm", *missing)
    assert "--stage=missing --stage-python" in job and "'missing' does not exist" in job


def test_a_container_mounts_the_data_of_every_task_of_a_sweep(data, lockstep):
    options = (
        "--force",
        "--freeze",
        "off",
        "--container-command",
        "env",
        "--array",
        "kind=cats,dogs",
        "--stage",
        "the data/{kind}",
    )
    job = lockstep("slurm", *options, "--", "train.py", "{stage}", "{run}")
    mounted = [line for line in job.splitlines() if line.startswith("directories+=")]
    assert [("cats" in line, "dogs" in line) for line in mounted] == [
        (True, False),
        (False, True),
    ], job


def test_only_the_node_that_lacks_space_reads_in_place(data):
    hosts = ROOT / "tests/cluster/slow_link.sh"
    if subprocess.run([hosts, "--check"], capture_output=True).returncode:
        pytest.skip("this user may not create namespaces")
    shrink = (
        '[ "$OMPI_COMM_WORLD_RANK" != 1 ] || mount -t tmpfs -o size=1m none "$0"; TMPDIR=$0 exec '
        '"$@"'
    )
    own_disk = f'mount -t tmpfs none "$0" && {{ {shrink}; }}'
    rank = [
        "sh",
        "-c",
        own_disk,
        data.local,
        PROGRAM,
        "run",
        "--python",
        sys.executable,
        "--stage",
        data.top,
    ]
    log = launch(
        [
            hosts,
            "--hosts",
            "3",
            "--mbit",
            "0",
            "--",
            "mpirun",
            "-n",
            "3",
            *rank,
            "train.py",
            "{stage}",
        ],
        data.top.parent,
    )
    assert "on each of 2 nodes" in log and log.count("in place") == 1 and "counts as memory" in log
    arguments, real, found = zip(*map(data.seen, range(3)))
    assert arguments[0] == arguments[1] == arguments[2] and found[0] == found[1] == found[2]
    assert [each == str(data.top) for each in real] == [False, True, False]


CACHES = ["TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR"]


@pytest.fixture
def node(scripts, monkeypatch):
    """The local disk."""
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
    assert local == (CACHES if own is None else [] if own == CACHES[0] else CACHES[:1])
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


# Writes a kernel, and waits until the job "second" has written its own.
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
    mount = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        'mount -t tmpfs -o noexec none "$0" && exec "$@"',
        node,
    ]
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
