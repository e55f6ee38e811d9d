#!/usr/bin/env python3
"""lost_shards.py LOCKSTEP [CASE...]: a host is replaced before the first resume.

    tests/cluster/slow_link.sh --mbit 0 -- tests/cluster/lost_shards.py LOCKSTEP

The job must refuse to start if that host had the only copy of a shard, and otherwise resume. The
option that a refusal names must start the script.
"""

import importlib.util
import shutil
import sys
import tempfile
from pathlib import Path

from disks_lab import HERE, Host, Launch

PATH, SEARCH = ["--on-restart={checkpoint}"], []
PARTS, FLAT = "step-5/part0.pt:step-5/part1.pt", "last-0.pt:last-1.pt"
TRAINER = "step-5/model.pt,step-5/rng_state_0.pth:step-5/rng_state_1.pth"
NANOCHAT = "model_5.pt,meta_5.json,optim_5_rank0.pt:optim_5_rank1.pt"
STAGES, UNKNOWN = "encoder_last.pt:decoder_last.pt", "another host may have added"
# The files of both ranks, how the script finds them, how the first launch ends, the host that is
# then replaced, and the refusal. `slow` is a kill on a link that has carried no replica.
CASES = {
    "directory": (PARTS, PATH, "kill", 1, ""),
    "directory_first_host": (PARTS, SEARCH, "kill", 0, ""),
    "directory_slow": (PARTS, PATH, "slow", 1, "no disk has part1.pt"),
    "directory_search_slow": (PARTS, SEARCH, "slow", 1, "no disk has part1.pt"),
    "directory_at_once": (PARTS, PATH, "at once", 1, UNKNOWN),
    "directory_at_once_kept": (PARTS, PATH, "at once", None, ""),
    "files": (FLAT, PATH, "exit", 1, ""),
    "files_slow": (FLAT, PATH, "slow", 1, "no disk has last-1.pt"),
    "files_search_slow": (FLAT, SEARCH, "slow", 1, "no disk has last-1.pt"),
    "files_kept": (FLAT, SEARCH, "kill", None, ""),
    "stages": ("step-5/encoder.pt:step-5/decoder.pt", PATH, "slow", 1, "no disk has decoder.pt"),
    "stages_side_by_side": (STAGES, SEARCH, "exit", 1, ""),
    "stages_side_by_side_slow": (STAGES, SEARCH, "slow", 1, "no disk has decoder_last.pt"),
    "first_rank_only": ("step-5/rank0.pt:", PATH, "slow", 1, ""),
    "first_rank_only_lost": ("step-5/rank0.pt:", PATH, "kill", 0, ""),
    "first_rank_only_search": ("last_rank0.pt:", SEARCH, "exit", 1, ""),
    "each_host": ("step-5/model.pt:step-5/model.pt", PATH, "slow", 1, ""),
    "each_host_pruned": ("m-5.pt,m-3.pt:m-5.pt,m-4.pt", SEARCH, "exit", 1, ""),
    "trainer": (TRAINER, PATH, "kill", 1, ""),
    "trainer_without_rng": (TRAINER, PATH, "slow", 1, "no disk has rng_state_1.pth"),
    "trainer_without_model": (TRAINER, SEARCH, "exit", 0, "would find"),
    "accelerate": ("optimizer.bin,random_states_0.pkl:random_states_1.pkl", PATH, "exit", 1, ""),
    "nanochat": (NANOCHAT, PATH, "kill", 1, ""),
    "nanochat_slow": (NANOCHAT, PATH, "slow", 1, "no disk has optim_5_rank1.pt"),
    "nanochat_kept": (NANOCHAT, PATH, "exit", None, ""),
}


def check(program, hosts, files, options, end, lost, refusal):
    def run(end, *more):
        script = HERE / "lost_shards_script.py", files, end
        return Launch(program, hosts, "--run-dir=run", *options, *more, *script).finish()

    def saved():
        return [{e: e.read_bytes() for e in host.files() if "ckpt" in e.parts} for host in hosts]

    for host in hosts:
        host.replace()
    codes, logs = run(end, "--checkpoints=ckpt")
    assert set(codes) == ({0} if end == "exit" else {4, 137}), (codes, logs)
    for host in hosts if end == "slow" else []:
        for each in host.disk.glob(".lockstep-saves-*/*/replicas-*"):
            shutil.rmtree(each)
    if lost is not None:
        hosts[lost].replace()
    before = saved()
    codes, logs = run("no save", "--checkpoints=ckpt")
    if not refusal:
        assert codes == [0, 0] and all("begins at step 5." in each for each in logs), (codes, logs)
        own = [sum(str(path).count("replicas-") == 0 for path in each) for each in saved()]
        assert own[0] == own[1], saved()
        return
    assert codes == [6, 6] and refusal in logs[0], (codes, logs)
    assert "begins at" not in "".join(logs), logs
    assert any(before) and before == saved()
    assert ("--start-from PATH" if options else "omit --checkpoints") in logs[0], logs
    first = "ckpt/" + files.split(":")[0].split(",")[0].split("/")[0]
    codes, logs = run("no save", *["--checkpoints=ckpt", f"--start-from={first}"] * bool(options))
    assert codes == [0, 0] and all("begins at" in each for each in logs), (codes, logs)


def main():
    if importlib.util.find_spec("torch") is None:
        sys.exit(77)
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
