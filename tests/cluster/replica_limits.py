#!/usr/bin/env python3
"""replica_limits.py LOCKSTEP: replicas in a mount point, and on a link that is too slow for them.

tests/cluster/slow_link.sh --mbit 8 -- tests/cluster/replica_limits.py LOCKSTEP
"""

import importlib.util
import json
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from disks_lab import HERE, Host, Launch
from hosts_lab import on, wait_until

SLOW_BYTES = 24 << 20  # 25 s on this link, which is 5 % of eight minutes
WARNING = "a replica would fill the link for"


def start(program, hosts, save_bytes):
    """Starts a launch, and waits for its save."""
    (hosts[0].disk / "end").unlink(missing_ok=True)
    script = HERE / "replica_limits_script.py", save_bytes
    launch = Launch(program, hosts, "--run-dir=run", "--checkpoints=ckpt", *script)
    launch.await_text("saved step")
    return launch


def finish(launch, hosts, first_step):
    """Lets the script end, and returns the log of the first host."""
    (hosts[0].disk / "end").touch()
    codes, logs = launch.finish()
    assert codes == [0, 0] and all(f"begins at step {first_step}." in e for e in logs), logs
    return logs[0]


def await_status(launch, host, condition):
    def has_come():
        assert not launch.has_ended(), launch.logs()
        file = host.disk / "run/status.json"
        return file.exists() and condition(json.loads(file.read_text()))

    wait_until(has_come, "the status")


def watch(program, host):
    command = ["on", host.name, f"cd {host.work} && COLUMNS=200 {program} watch run --once"]
    return subprocess.check_output(command, text=True)


def mount_new_disk(host):
    command = f"cd {host.work} && mkdir -p ckpt && mount -t tmpfs -o size=4m tmpfs ckpt"
    assert on(host.name, command).wait() == 0


def slow_link(program, hosts):
    launch = start(program, hosts, SLOW_BYTES)
    launch.await_text(WARNING)
    await_status(launch, hosts[0], lambda status: status["checkpoint"] and status["step"] > 50)
    assert "nothing yet, so a lost host may lose all saves" in watch(program, hosts[0])
    assert not [each for each in hosts[1].files() if each.suffix == ".pt"]
    log = finish(launch, hosts, 0)
    assert log.count(WARNING) == 1 and "the last checkpoint is complete in n1" in log, log


def mount_point(program, hosts):
    for host in hosts:
        mount_new_disk(host)
    launch = start(program, hosts, 0)
    await_status(launch, hosts[0], lambda status: status["replicated"]["step"] == 5)
    assert "would return the job to step 5 " in watch(program, hosts[0])
    assert list(hosts[1].disk.glob("ckpt/.lockstep-saves-*/*/replicas-*"))
    launch.kill(0)
    assert WARNING not in launch.finish()[1][0]
    mount_new_disk(hosts[0])
    finish(start(program, hosts, 0), hosts, 5)
    # Like `rm -r ckpt/*`, this leaves the stores.
    for each in (folder for host in hosts for folder in host.disk.glob("ckpt/step-*")):
        shutil.rmtree(each)
    finish(start(program, hosts, 0), hosts, 0)


def main():
    if importlib.util.find_spec("torch") is None:
        sys.exit(77)
    program = Path(sys.argv[1]).absolute()
    with tempfile.TemporaryDirectory() as root:
        (work := Path(root, "work")).mkdir()
        hosts = [Host(number, work, program, size="128m") for number in (1, 2)]
        for host in hosts:
            host.connect()
        for case in slow_link, mount_point:
            for host in hosts:
                host.replace()
            case(program, hosts)
            print(f"{case.__name__}: passed", flush=True)
        for host in hosts:
            host.server.communicate("\n")


if __name__ == "__main__":
    main()
