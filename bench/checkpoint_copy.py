#!/usr/bin/env python3
"""checkpoint_copy.py LOCKSTEP [RANKS_PER_HOST]: copies a checkpoint of 2,000 files and 100 MB.

    tests/cluster/slow_link.sh --mbit 100 --latency-ms 50 -- bench/checkpoint_copy.py LOCKSTEP 3

It prints the time from the search for the checkpoint until its copy is in place, and the bytes
that the second host has received during the whole job, with the headers of its packets.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

FILES, FILE_BYTES = 2000, 50_000


def received_bytes() -> int:
    table = subprocess.check_output(["on", "n2", "cat /proc/net/dev"], text=True)
    return int(table.partition("eth0:")[2].split()[0])


def main(program: str, ranks: str = "1") -> None:
    with tempfile.TemporaryDirectory() as root:
        (save := Path(root, "0/ckpt/step-1")).mkdir(parents=True)
        Path(root, "1").mkdir()
        Path(root, "script.py").touch()
        for number in range(FILES):
            (save / f"part-{number}.bin").write_bytes(os.urandom(FILE_BYTES))
        run = f"{os.path.abspath(program)} run --nnodes 2 --master-addr n1 -n {ranks}"
        run += " --checkpoints 'ckpt/step-*' --on-restart {checkpoint}"
        before, times = received_bytes(), []
        first, second = (
            subprocess.Popen(
                [
                    "on",
                    f"n{node + 1}",
                    f"cd {root}/{node} && {run} --node-rank {node} ../script.py",
                ],
                stderr=subprocess.PIPE if node == 0 else None,
                text=True,
            )
            for node in (0, 1)
        )
        for line in first.stderr or ():
            if "is not shared" in line or "copied the checkpoint" in line:
                times.append(time.monotonic())
            print(line, end="")
        assert first.wait() == second.wait() == 0
        subprocess.run(["diff", "-r", save.parent, f"{root}/1/ckpt"], check=True)
        share = (received_bytes() - before) / (FILES * FILE_BYTES)
        print(f"{times[1] - times[0]:.1f} s; the link has carried {share:.3f} times the files")


if __name__ == "__main__":
    main(*sys.argv[1:])
