"""The start of `lockstep run`: its division in the log, and a slow file system."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from array import array

import pytest
import torch
from conftest import ROOT, require_on_time, with_growing_margin

STEP = """
import json, os, sys, time, torch
weight = torch.nn.Parameter(torch.ones(1))
optimizer = torch.optim.SGD([weight], 0.1)
weight.sum().backward()
optimizer.step()
"""
# This script sleeps in the part that its first argument names.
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
    """Mounts the benchmark's slow file system anew.

    Yields the mount point, and a function that returns the numbers of reads and of other calls.
    """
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

    def count_calls():
        calls = array("q", counters.read_bytes())
        return calls[4], sum(calls) - calls[4]

    with subprocess.Popen([server, served, point, "500", counters]) as process:
        try:
            while not point.is_mount():
                assert process.poll() is None
                time.sleep(0.05)
            yield point, count_calls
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
    assert ("libtorch_cuda.so" in at_exit) == bool(torch.version.cuda)
    assert "libtorch_cpu.so" not in at_exit
