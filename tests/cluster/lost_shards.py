#!/usr/bin/env python3
"""lost_shards.py LOCKSTEP [CASE...]: the second host is replaced before the first resume.

    tests/cluster/slow_link.sh --mbit 0 -- tests/cluster/lost_shards.py LOCKSTEP

The job must refuse to start if that host had the only copy of a shard, and otherwise resume.
"""

import sys
import tempfile
from pathlib import Path

from histories import HERE, Host, launch

PATH, SEARCH = ["--on-restart={checkpoint}"], []
# The files of both ranks, how the script finds them, how the first launch ends, and the refusal.
CASES = {
    "directory": ("step-5/part0.pt:step-5/part1.pt", PATH, "kill", "no disk has the shard"),
    "directory_search": ("step-5/part0.pt:step-5/part1.pt", SEARCH, "exit", "has lost a shard"),
    "files": ("last-0.pt:last-1.pt", PATH, "exit", "no disk has the shard"),
    "files_search": ("last-0.pt:last-1.pt", SEARCH, "kill", "has lost a shard"),
    "first_rank_only": ("step-5/rank0.pt:", PATH, "kill", ""),
    "first_rank_only_search": ("last_rank0.pt:", SEARCH, "exit", ""),
    "each_host": ("step-5/model.pt:step-5/model.pt", PATH, "kill", ""),
    "generators": (
        "step-5/model.pt,step-5/rng_state_0.pth:step-5/rng_state_1.pth",
        PATH,
        "kill",
        "",
    ),
}


def check(program, hosts, files, options, end, refusal):
    options = ["--checkpoints=ckpt", "--run-dir=run", *options]

    def run(end):
        return launch(program, hosts, options, HERE / "lost_shards_script.py", files, end, "none")

    for host in hosts:
        host.replace()
    codes, logs = run(end)
    assert set(codes) == ({0} if end == "exit" else {4, 137}), (codes, logs)
    hosts[1].replace()
    saved = {each: each.read_bytes() for each in hosts[0].files()}
    codes, logs = run("exit")
    if refusal:
        assert codes == [6, 6] and refusal in logs[0], (codes, logs)
        assert "begins at" not in "".join(logs), logs
        assert saved and saved == {each: each.read_bytes() for each in hosts[0].files()}
    else:
        assert codes == [0, 0] and all("begins at step 5." in each for each in logs), (codes, logs)


def main():
    program = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as root:
        (work := Path(root, "work")).mkdir()
        hosts = [Host(number, work, program) for number in (1, 2)]
        for host in hosts:
            host.connect()
        for name in sys.argv[2:] or CASES:
            check(program, hosts, *CASES[name])
            print(f"{name}: passed", flush=True)
        for host in hosts:
            host.server.communicate("\n")


if __name__ == "__main__":
    main()
