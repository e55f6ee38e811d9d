#!/usr/bin/env python3
"""real_limits.py LOCKSTEP [CASE...]: scripts under a memory limit and on a small disk, both
enforced by the kernel.

Each case gets a new child of this process's own memory cgroup, or a tmpfs in a private mount
namespace. It needs root and cgroup v1. The cases on Slurm run only if they are named:

    tests/cluster/slurm.sh --nodes 1 --cores true --memory -- \\
        python3 tests/cluster/real_limits.py LOCKSTEP slurm_leak
"""

import contextlib
import functools
import importlib.util
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

LOCKSTEP = Path(sys.argv[1]).resolve()
SCRIPT = Path(__file__).resolve().with_name("leaking_script.py")
OWN = re.search(r":memory:(.*)", Path("/proc/self/cgroup").read_text())
OWN_CGROUP = Path("/sys/fs/cgroup/memory" + (OWN[1] if OWN else "/missing"))
LIMIT_MIB = 1280  # two ranks begin with about half of it
LEAKING_STEPS = 3 * LIMIT_MIB // 4  # both ranks together keep 4 MiB per step
RUN = f"{LOCKSTEP} run -n 2 --run-dir run --checkpoints out"


def shell(command, status=0, directory="."):
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    options = dict(stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=900)
    done = subprocess.run(["bash", "-c", command], cwd=directory, env=environment, **options)
    assert done.returncode == status, f"`{command}` exited with {done.returncode}:\n{done.stdout}"
    return done.stdout


def expect(pattern, log):
    found = re.search(pattern, log)
    assert found, f"no `{pattern}` in:\n{log}"
    return found


def limited(command, status=0, limit_mib=LIMIT_MIB):
    """Returns the output, the kernel's peak in bytes, and the number of processes that it has
    killed."""
    group = OWN_CGROUP / f"lockstep-test-{os.getpid()}"
    group.mkdir()
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_mib << 20))
        (group / "memory.swappiness").write_text("0")
        log = shell(
            f"export TEST_CGROUP={group}; echo $$ >{group}/cgroup.procs && exec {command}", status
        )
        kills = int(re.search(r"oom_kill (\d+)", (group / "memory.oom_control").read_text())[1])
        return log, int((group / "memory.max_usage_in_bytes").read_text()), kills
    finally:
        for _ in range(100):  # until the last processes have ended
            with contextlib.suppress(OSError):
                group.rmdir()
                break
            time.sleep(0.1)


def weights(directory):
    import torch

    return {
        name: each.numpy().tobytes()
        for name, each in torch.load(f"{directory}/out/last.pt")["model"].items()
    }


def unlimited_weights():
    """Trains under torchrun without a memory limit and returns the weights. This also reads
    PyTorch's files, so that their cache is not charged to the test's cgroup."""
    os.mkdir("unlimited")
    package = LOCKSTEP.parent / "share/lockstep/python"
    torchrun = (
        f"PYTHONPATH={package} python3 -m torch.distributed.run --standalone --local-addr 127.0.0.1"
    )
    shell(
        f"{torchrun} --nproc-per-node 2 {SCRIPT} none --pause 0 --steps {LEAKING_STEPS}",
        directory="unlimited",
    )
    return weights("unlimited")


def compare_peaks(log, kernel_bytes):
    found = expect(r"used [\d.]+ of \d+ cores, ([\d.]+) (.)iB of", log)
    lines = Path("run/.usage/launches.jsonl")
    launches = [
        *(lines.read_text().splitlines() if lines.exists() else []),
        Path("run/.usage/node-0.json").read_text(),
    ]
    peak = max(json.loads(each)["peak_bytes"] for each in launches)
    assert abs(float(found[1]) - peak / (2**30 if found[2] == "G" else 2**20)) <= 0.051, found[0]
    assert abs(peak / kernel_bytes - 1) <= 0.1, (
        f"the peak is {peak}, and the kernel's {kernel_bytes}"
    )
    return f"peak {peak >> 20} MiB, the kernel's {kernel_bytes >> 20} MiB"


def leak():
    expected = unlimited_weights()
    log, peak, kills = limited(f"{RUN} --max-restarts 20 {SCRIPT} losses --steps {LEAKING_STEPS}")
    assert kills == 0 and weights(".") == expected, log
    expect("mostly in the ranks", log)
    return (
        f"{log.count('stopped by the memory limit')} stops, no kill, torchrun's weights; "
        f"{compare_peaks(log, peak)}"
    )


def slurm_job(arguments):
    """Returns the job's log, and the kernel's peak in bytes."""
    options = (
        f"--nodes 1 --ranks-per-node 2 --mem={LIMIT_MIB}M --time 20 --run-dir run --checkpoints "
        "out -J q"
    )
    job = shell(f"{LOCKSTEP} slurm {options} --submit --parsable -- {SCRIPT} {arguments}").split()[
        -1
    ]
    peak = 0
    while expect(r"JobState=(\w+)", shell(f"scontrol show job {job}"))[1] in ("PENDING", "RUNNING"):
        for file in Path(os.environ["SLURM_LAB"], "cgroup/memory").glob(
            f"*/*/job_{job}/memory.max_usage_in_bytes"
        ):
            with contextlib.suppress(OSError):
                peak = int(file.read_text())
        time.sleep(1)
    return Path(f"q-{job}.out").read_text(), peak


def slurm_kill():
    log, _ = slurm_job("sudden --victim rank")
    victim = f"The killed process, rank 1 \\(process {Path('victim').read_text()}\\)"
    expect(f"rank 1 on n1 was killed\n  hint: the kernel has killed .* {victim}.* Raise --mem", log)
    return expect(
        "(?s)after three launches.*(request --cpus-per-task=1 --mem=2560M for the next job)", log
    )[1]


def slurm_leak():
    expected = unlimited_weights()
    log, peak = slurm_job(f"losses --steps {LEAKING_STEPS}")
    assert weights(".") == expected, log
    assert (
        set(re.findall(r"exited with code (\d+)", log)) == {"75", "0"} and "oom-kill" not in log
    ), log
    expect(r"of 1.2 GiB of memory, \dm\d\ds of 20m00s in \d+ launches", log)
    request = expect(r"request (.*) for the next job", log)[1]
    expect("#SBATCH --mem=1536M", shell(f"{LOCKSTEP} slurm --nodes 1 {request} -- {SCRIPT} none"))
    return (
        f"{log.count('relaunch ') // 2} relaunches, no kill, torchrun's weights; "
        f"{compare_peaks(log, peak)}; {request}"
    )


def owner(kind, expected, limit_mib):
    """Checks that a leaking run without restarts is saved and stopped, and that the log attributes
    the leak to `expected`. Returns a summary."""
    log, peak, kills = limited(f"{RUN} {SCRIPT} {kind}", status=75, limit_mib=limit_mib)
    assert kills == 0 and Path("out/last.pt").exists(), log
    return expect(f"grows by .*, mostly in {expected}", log)[0] + "; " + compare_peaks(log, peak)


def plateau():
    log, peak, kills = limited(
        f"{RUN} --max-restarts 3 {SCRIPT} plateau --plateau-mib {0.9 * LIMIT_MIB:.0f}"
    )
    assert kills == 0 and "stopping" not in log and peak >= 0.89 * (LIMIT_MIB << 20), log
    return "never stopped; " + compare_peaks(log, peak)


def page_cache():
    log, peak, _ = limited(f"{RUN} {SCRIPT} cache --steps 120")
    assert "warning" not in log and peak >= 0.99 * (LIMIT_MIB << 20), log
    return "no warning, although the cache has filled the cgroup; " + expect("used .*", log)[0]


def kill(victim):
    log, _, kills = limited(f"{RUN} {SCRIPT} sudden --victim {victim}", status=137)
    process = (
        f"{'a loader worker of ' * (victim == 'worker')}rank 1 \\(process "
        f"{Path('victim').read_text()}\\)"
    )
    found = expect(
        f"hint: the kernel has killed .* The killed process, {process}, had ([\\d.]+) MiB", log
    )
    assert kills == 1 and float(found[1]) > 300, log
    expect(f"largest process +{process}", shell(f"{LOCKSTEP} report run"))
    return found[0]


def on_small_disk(command, status):
    mount = "mkdir disk && mount -t tmpfs -o size=10m tmpfs disk"
    return shell("unshare --mount bash -c " + shlex.quote(f"{mount} && {command}"), status)


def disk_of_script():
    Path("train.py").write_text(
        "import time, torch\n"
        "model = torch.nn.Linear(512, 512); optimizer = torch.optim.SGD(model.parameters(), "
        "lr=0.01)\n"
        "for step in range(20):\n"
        "    model(torch.ones(512)).sum().backward(); optimizer.step(); time.sleep(0.6)\n"
        "    torch.save(dict(model=model.state_dict(), step=step), f'disk/step_{step}.pt')\n"
    )
    log = on_small_disk(f"{LOCKSTEP} run --checkpoints disk train.py", status=2)
    expect(
        r"(?s)/disk \(tmpfs\) has .* Only 3 more will fit.* The next one will not "
        r"fit.*torch.save\(\) has failed",
        log,
    )
    return expect(
        r"hint: the file system \S+/disk \(tmpfs\), which holds 'disk/step_9.pt', is full.*", log
    )[0]


def disk_of_model():
    settings = (
        "--set checkpoint.every_steps=1 --set checkpoint.keep=1000 --set "
        "checkpoint.background=false"
    )
    log = on_small_disk(
        f"{LOCKSTEP} train quickstart --run-dir disk/run --steps 200 {settings}", status=6
    )
    expect(r"(?s)Only \d more will fit.*cannot save the checkpoint", log)
    return expect(r"checkpoint error.*the file system \S+/disk \(tmpfs\), .* is full.*", log)[0]


def stage_in_memory():
    Path("read.py").write_text("import os, sys; print('reads', os.path.realpath(sys.argv[1]))")
    command = f"env TMPDIR=/dev/shm {LOCKSTEP} run --stage data read.py '{{stage}}'"
    shell("mkdir data && truncate -s 1M data/small")
    expect("reads /dev/shm/", limited(command)[0])
    shell(f"truncate -s {LIMIT_MIB}M data/large")
    log, _, kills = limited(command)
    assert kills == 0 and "reads /dev/shm/" not in log, log
    return expect(r"--stage: .* in place: .* since it is a tmpfs.*", log)[0]


CASES = {
    "leak": leak,
    "list": functools.partial(owner, "list", "the loader workers", 1536),
    "batches": functools.partial(owner, "batches", "shared memory", LIMIT_MIB),
    "plateau": plateau,
    "page_cache": page_cache,
    "killed_rank": functools.partial(kill, "rank"),
    "killed_worker": functools.partial(kill, "worker"),
    "stage_in_memory": stage_in_memory,
    "disk_of_script": disk_of_script,
    "disk_of_model": disk_of_model,
}
SLURM_CASES = {"slurm_leak": slurm_leak, "slurm_kill": slurm_kill}


def main():
    if not os.access(OWN_CGROUP / "tasks", os.W_OK) or not importlib.util.find_spec("torch"):
        print("skipped: this needs PyTorch, and a writable memory cgroup of version 1")
        return 77
    failures = 0
    for name in sys.argv[2:] or CASES:
        with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:  # /tmp may be in memory
            os.chdir(directory)
            try:
                case = CASES.get(name) or SLURM_CASES[name]
                print(f"ok     {name}: {case()}", flush=True)
            except AssertionError as error:
                print(f"FAILED {name}: {error}", flush=True)
                failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
