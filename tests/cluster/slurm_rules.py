#!/usr/bin/env python3
"""slurm_rules.py LOCKSTEP: a Lightning and a Trainer script are requeued five times under the
preset across_sites.

Each must keep its outer state, and end within 0.02 nats of an uninterrupted run. The jobs are
root's, whose Python may be private.

    tests/cluster/slurm.sh --nodes 4 -- python3 tests/cluster/slurm_rules.py build/release/lockstep
"""

import importlib.util
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from slurm_rows import HOME, LAUNCHERS, MINE, PATIENCE_S, Job, Row, judge, until
from slurm_scripts import as_root, await_training

FRAMEWORKS = {"srun": "trainer", "mpirun": "lightning"}
SCRIPT = Path(__file__).resolve().with_name("markov_model.py")
PRESET = "--set preset=across_sites"
REQUEUES = 5


def survives(lockstep: Path, launcher: str) -> str:
    name = FRAMEWORKS[launcher]
    slow = HOME / f"{name}.slow"
    slow.touch()
    options = f"--nodes 2 --launcher {launcher} --time 30 -J q --checkpoints {name} {PRESET}"
    submit = f"{lockstep} slurm {options} --run-dir runs/{name} --submit --parsable"
    job = Job(as_root(f"{submit} -- {SCRIPT} {name} {name}").strip())
    MINE.jobs.append(job)
    (HOME / f"runs/q-{job.number}").symlink_to(name)  # Job.run
    for restart in range(REQUEUES):
        await_training(job, f"restart {restart}:")
        time.sleep(1)
        as_root(f"scancel --batch --signal=USR1 {job.number}")  # the warning before a time limit
        until("the stop", lambda done=restart: job.log().count("exited with code 75") > done)
    slow.unlink()
    as_root(f"{lockstep} run -n 2 {PRESET} {SCRIPT} {name} {name}-whole")
    until("the end", lambda: job.show("JobState") in ("COMPLETED", "FAILED"), 2 * PATIENCE_S)
    assert job.show("ExitCode") == "0:0" and job.show("Restarts") == str(REQUEUES)
    assert job.log().count("continues with the outer state") == REQUEUES
    stops = re.findall(r"stopped by \w+ after (\d+) steps", job.log())
    loss, whole = (float((HOME / each / "loss").read_text()) for each in (name, f"{name}-whole"))
    assert abs(loss - whole) < 0.02, f"the loss is {loss:.4f} instead of {whole:.4f}"
    return (
        f"{name}: {loss:.4f} after launches of {', '.join(stops)} steps, {whole:.4f} without a stop"
    )


def main() -> int:
    if not all(map(importlib.util.find_spec, ("lightning", "transformers", "accelerate"))):
        print("python3 lacks Lightning, transformers or accelerate")
        return 77
    check = partial(survives, Path(sys.argv[1]).resolve())
    row = Row("rules", "five requeues: the loss of an uninterrupted run", check)
    with ThreadPoolExecutor() as pool:
        return 0 if all(list(pool.map(partial(judge, row), LAUNCHERS))) else 1


if __name__ == "__main__":
    sys.exit(main())
