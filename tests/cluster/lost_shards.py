#!/usr/bin/env python3
"""lost_shards.py LOCKSTEP [CASE...]: a host is replaced before the first resume.

    tests/cluster/slow_link.sh --mbit 0 -- tests/cluster/lost_shards.py LOCKSTEP

The job must refuse to start if that host had the only copy of a shard, and otherwise resume.
"""

import sys
import tempfile
from pathlib import Path

from histories import HERE, Host, launch

PATH, SEARCH = ["--on-restart={checkpoint}"], []
PARTS, FLAT = "step-5/part0.pt:step-5/part1.pt", "last-0.pt:last-1.pt"
TRAINER = "step-5/model.pt,step-5/rng_state_0.pth:step-5/rng_state_1.pth"
NANOCHAT = "model_5.pt,meta_5.json,optim_5_rank0.pt:optim_5_rank1.pt"
# The files of both ranks, how the script finds them, how the first launch ends, the host that is
# then replaced, and the refusal.
CASES = {
    "directory": (PARTS, PATH, "kill", 1, "no disk has the shard"),
    "directory_search": (PARTS, SEARCH, "exit", 1, "has lost a shard"),
    "files": (FLAT, PATH, "exit", 1, "no disk has the shard"),
    "files_search": (FLAT, SEARCH, "kill", 1, "has lost a shard"),
    "files_kept": (FLAT, SEARCH, "kill", None, ""),
    "stages": ("step-5/encoder.pt:step-5/decoder.pt", PATH, "exit", 1, "like decoder.pt"),
    "first_rank_only": ("step-5/rank0.pt:", PATH, "kill", 1, ""),
    "first_rank_only_search": ("last_rank0.pt:", SEARCH, "exit", 1, ""),
    "each_host": ("step-5/model.pt:step-5/model.pt", PATH, "kill", 1, ""),
    "each_host_pruned": ("m-5.pt,m-3.pt:m-5.pt,m-4.pt", SEARCH, "exit", 1, ""),
    "trainer": (TRAINER, PATH, "kill", 1, ""),
    "trainer_without_model": (TRAINER, SEARCH, "exit", 0, "has lost a shard"),
    "accelerate": ("optimizer.bin,random_states_0.pkl:random_states_1.pkl", PATH, "exit", 1, ""),
    "nanochat": (NANOCHAT, PATH, "exit", 1, "no disk has the shard"),
    "nanochat_kept": (NANOCHAT, PATH, "exit", None, ""),
}


def check(program, hosts, files, options, end, lost, refusal):
    options = ["--checkpoints=ckpt", "--run-dir=run", *options]

    def run(end):
        return launch(program, hosts, options, HERE / "lost_shards_script.py", files, end, "none")

    def contents():
        return {each: each.read_bytes() for host in hosts for each in host.files()}

    for host in hosts:
        host.replace()
    codes, logs = run(end)
    assert set(codes) == ({0} if end == "exit" else {4, 137}), (codes, logs)
    if lost is not None:
        hosts[lost].replace()
    saved = contents()
    codes, logs = run("exit")
    if refusal:
        assert codes == [6, 6] and refusal in logs[0], (codes, logs)
        assert "begins at" not in "".join(logs), logs
        assert saved and saved == contents()
    else:
        assert codes == [0, 0] and all("begins at step 5." in each for each in logs), (codes, logs)
        assert lost is not None or len({len(host.files()) for host in hosts}) == 1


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
