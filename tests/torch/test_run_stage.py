"""`lockstep run --stage` copies the data to each node, and leaves no copy behind."""

import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time

import pytest
from conftest import HUNG_S, PROGRAM, ROOT, launch

# This script writes a description of the tree that its first argument names.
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
    """A dataset with awkward names, and a local directory to which it can be staged."""

    def __init__(self, scripts):
        self.scripts = scripts
        self.top = scripts.path / "the data"
        self.local = scripts.path / "local"
        for name in "cats", "dogs/puppies", "empty class":
            (self.top / name).mkdir(parents=True)
        self.local.mkdir()
        for number in range(700):  # more files than the broadcast sends in one part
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
        """Returns the staged files that remain. Unlike rglob(), os.walk() tolerates their
        removal."""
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
    log = data.run("--stage", "labels.csv", "train.py", "{stage}")
    assert "cat,dog" in log and "copied 1 file " in log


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


# This library simulates a disk that takes a minute for each call that concerns 12,345 bytes.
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
    command = [PROGRAM, "run", "-n", "2", "--python", sys.executable, "--run-dir", "run"]
    command += ["--stage", data.top, "train.py", "{stage}"]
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
    run = [PROGRAM, "run", "--python", sys.executable, "--stage", data.top, "train.py", "{stage}"]
    cluster = [hosts, "--hosts", "3", "--mbit", "0", "--", "mpirun", "-n", "3"]
    log = launch([*cluster, "sh", "-c", own_disk, data.local, *run], data.top.parent)
    assert "on each of 2 nodes" in log and log.count("in place") == 1 and "counts as memory" in log
    arguments, real, found = zip(*map(data.seen, range(3)))
    assert arguments[0] == arguments[1] == arguments[2] and found[0] == found[1] == found[2]
    assert [each == str(data.top) for each in real] == [False, True, False]
