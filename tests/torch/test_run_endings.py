"""All hosts of a job end alike, whenever a rank fails. Each host is a command on this machine."""

import os
import signal
import subprocess
import sys
import time

import pytest
from conftest import HUNG_S, PROGRAM
from test_run_hosts import free_port

# In the first attempt, the last rank evaluates the first argument at the moment that the second
# names, and the others evaluate the third at shutdown. The ranks are connected only at `atexit`.
SCRIPT = """
import atexit, ctypes, os, signal, sys, time
rank, ranks = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
attempt = os.environ["TORCHELASTIC_RESTART_COUNT"]
print(f"attempt {attempt} begins.")
action, moment, of_others = (*sys.argv[1:], "")[:3]
if rank < ranks - 1:
    action, moment = of_others, "shutdown"

def act():
    eval(action or "0")

def hang():
    while True:
        time.sleep(1)

def stop_this_host():
    ctypes.CDLL(None).signal(signal.SIGUSR1, None)  # so that the forwarded signal ends this rank
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGUSR1])
    os.kill(os.getppid(), signal.SIGUSR1)
    hang()

class Late:
    def __del__(self):
        act()

if attempt == "0" and moment == "exit_handler":
    libc = ctypes.CDLL(None)
    libc.on_exit(libc.abort, None)
elif attempt == "0" and moment == "atexit":
    atexit.register(act)
elif attempt == "0":
    sys.modules["late"] = Late()
"""
ABORTED = 128 + signal.SIGABRT


class Hosts:
    """The commands of one job."""

    def __init__(self, path):
        self.path, self.port, self.processes = path, str(free_port()), []
        (path / "train.py").write_text(SCRIPT)

    def start(self, way, restarts, *arguments):
        """Starts one host for each number in `restarts`, which is its --max-restarts."""
        nodes = len(restarts)
        for node, most in enumerate(restarts):
            options, variables = ["-n1", f"--nnodes={nodes}"], {}
            if way == "static":
                options += [f"--node-rank={node}", "--master-addr=127.0.0.1"]
                options += [f"--master-port={self.port}"]
            elif way == "c10d":
                options += ["--rdzv-backend=c10d", f"--rdzv-endpoint=127.0.0.1:{self.port}"]
                options += ["--rdzv-id=job", "--local-addr=127.0.0.1"]
            else:
                options, variables = [], dict(RANK=str(node), WORLD_SIZE=str(nodes))
                variables.update(MASTER_ADDR="127.0.0.1", MASTER_PORT=self.port)
            command = [PROGRAM, "run", "--python", sys.executable, f"--max-restarts={most}"]
            with open(self.path / f"log.{node}", "w") as log:
                process = subprocess.Popen(
                    [*command, *options, "train.py", *arguments],
                    cwd=self.path,
                    env={**os.environ, **variables},
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                )
            self.processes.append(process)

    @property
    def log(self):
        return "".join(each.read_text() for each in sorted(self.path.glob("log.*")))

    def await_text(self, text):
        deadline = time.monotonic() + HUNG_S
        while text not in self.log:
            assert time.monotonic() < deadline, self.log
            time.sleep(0.05)

    def codes(self):
        return [each.wait(HUNG_S) for each in self.processes]


@pytest.fixture
def hosts(tmp_path):
    job = Hosts(tmp_path)
    yield job
    for each in job.processes:
        each.kill()
        each.wait()


def test_an_abort_in_an_exit_handler_is_the_code_of_all_hosts(hosts):
    """The second host may not restart, because the first one cannot."""
    hosts.start("static", [0, 1], "", "exit_handler")
    assert hosts.codes() == [ABORTED] * 2, hosts.log
    assert f"the job's exit code is {ABORTED}, which comes from node 1" in hosts.log
    assert "another host has used up its --max-restarts" in hosts.log


@pytest.mark.slow
@pytest.mark.parametrize("way", ["static", "c10d", "platform"])
def test_all_hosts_restart_after_an_abort_in_an_exit_handler(hosts, way):
    hosts.start(way, [1, 1], "", "exit_handler")
    assert hosts.codes() == [0, 0] and hosts.log.count("attempt 1 begins.") == 2, hosts.log
    assert "warning" not in hosts.log


@pytest.mark.slow
@pytest.mark.parametrize(
    "action, moment, code",
    [
        ("os.abort()", "atexit", ABORTED),
        ("os._exit(3)", "atexit", 3),
        ("os._exit(3)", "shutdown", 3),
        ("os.kill(os.getpid(), 9)", "shutdown", 137),
        ("1 / 0", "atexit", 0),
    ],
)
def test_three_hosts_have_the_code_of_the_rank_that_fails(hosts, action, moment, code):
    hosts.start("static", [0, 0, 0], action, moment)
    assert hosts.codes() == [code] * 3, hosts.log


@pytest.mark.slow
def test_no_host_restarts_if_one_has_got_a_stop_signal(hosts):
    hosts.start("static", [1, 1], "os.abort()", "shutdown", "stop_this_host()")
    assert hosts.codes() == [ABORTED] * 2 and "restart 1 of" not in hosts.log, hosts.log


@pytest.mark.slow
def test_a_rank_that_hangs_after_a_failure_on_another_host_is_killed(hosts):
    hosts.start("static", [0, 0], "os._exit(3)", "shutdown", "hang()")
    assert hosts.codes() == [3, 3] and "killing the ranks" in hosts.log, hosts.log


@pytest.mark.slow
def test_a_signal_ends_the_wait_for_a_rank_that_hangs(hosts):
    hosts.start("static", [1, 1], "hang()", "shutdown")
    hosts.await_text("node 1 has a rank that has not exited yet")
    hosts.processes[0].send_signal(signal.SIGTERM)
    assert hosts.processes[0].wait(HUNG_S) == 75
    hosts.processes[1].send_signal(signal.SIGHUP)
    assert hosts.codes() == [75, 75] and "restart 1 of" not in hosts.log, hosts.log


@pytest.mark.slow
@pytest.mark.parametrize("lost", [0, 1])
def test_no_host_waits_for_one_that_is_lost_after_the_script(hosts, lost):
    actions = ["", ""]
    actions[lost] = "os.kill(os.getppid(), 9)"
    hosts.start("static", [1, 1], actions[1], "shutdown", actions[0])
    codes = hosts.codes()
    assert codes.pop(lost) == -signal.SIGKILL and codes == [0], hosts.log


# The first rank of the replacement starts so slowly that it reaches the first host's next store.
SLOW_PYTHON = """#!/bin/sh
if [ -n "$RANK" ] && mkdir delayed 2>/dev/null; then
  until grep -q "restart 1 of" log.0; do sleep 0.1; done
  sleep 20
fi
exec {python} "$@"
"""
KILL_THIS_HOST = "os.kill(os.getppid(), signal.SIGKILL), os.kill(os.getpid(), signal.SIGKILL)"


@pytest.mark.slow
def test_a_replacement_that_joins_the_ending_attempt_joins_the_next_one(hosts):
    hosts.start("static", [1, 1], KILL_THIS_HOST, "atexit")
    dead = hosts.processes[1]
    dead.wait(HUNG_S)
    python = hosts.path / "python"
    python.write_text(SLOW_PYTHON.format(python=sys.executable))
    python.chmod(0o755)
    command = [python if each == sys.executable else each for each in dead.args[:-2]]
    with open(hosts.path / "log.2", "w") as log:
        hosts.processes.append(
            subprocess.Popen([*command, "", "atexit"], cwd=hosts.path, stdout=log, stderr=log)
        )
    assert hosts.codes() == [0, -signal.SIGKILL, 0], hosts.log
