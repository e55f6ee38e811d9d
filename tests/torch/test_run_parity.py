"""Small scripts end with the same status, output and files under `lockstep run` as under
torchrun."""

import re
import textwrap
from typing import NamedTuple

import pytest
from conftest import launch

START = """
import atexit, os, signal, subprocess, sys, threading, time
rank = int(os.environ["RANK"])
def say(*values):
    sys.stdout.write(f"<{' '.join(map(str, values))}>\\n")
"""
GROUP = """
import torch, torch.distributed as dist
from datetime import timedelta
dist.init_process_group("gloo")
def attempt(call):
    try:
        say("returned", call())
    except RuntimeError:
        say("raised")
"""
FORK = """
print("<once", end=">")
if child := os.fork():
    say("status", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
else:
    atexit.register(say, "handler of the child")
    file = open("result", "w")
    file.write("unflushed")
    {}
"""
STOP = """
import lockstep
lockstep.should_stop()
os.kill(os.getpid(), signal.SIGTERM)
while not lockstep.should_stop():
    time.sleep(0.01)
"""
PROCESSES = """
import multiprocessing
def work(status):
    say("worker", os.environ["RANK"])
    sys.exit(status)
if __name__ == "__main__":
    context = multiprocessing.get_context("{}")
    for target, argument, action in (work, 3, "is_alive"), (time.sleep, 3600, "terminate"):
        process = context.Process(target=target, args=[argument])
        process.start()
        time.sleep(0.3)
        getattr(process, action)()
        process.join()
        say(process.exitcode)
    with context.Pool(1) as pool:
        say(pool.map(abs, [-1]))
"""
WORKERS = """
import torch.distributed as dist, torch.multiprocessing
def work(index):
    dist.init_process_group("gloo")
    dist.barrier()
    say("met", index, dist.get_rank())
if __name__ == "__main__":
    torch.multiprocessing.start_processes(work, start_method="{}")
"""


class Case(NamedTuple):
    """Output counts if it is in angle brackets. Each case shows something: output, a failure or the
    file `result`."""

    script: str
    ranks: int = 1
    status: object = None  # Lockstep's documented exit code, where that is not the script's
    # If `warm` is set, torchrun may use the fork server, which has imported PyTorch but differs in
    # its streams and exit handling.
    warm: bool = False


CASES = {
    "exit_status": Case("say('before'); sys.exit(3)"),
    "exit_message": Case("sys.exit('<no data>')"),
    "exit_empty_message": Case("sys.exit('')"),
    "exit_float": Case("sys.exit(0.0)"),
    "exit_negative": Case("sys.exit(-1)"),
    "exit_256": Case("say('before'); sys.exit(256)"),
    "exit_message_of_one_rank": Case(
        GROUP + "dist.barrier(); sys.exit('<why>' if rank else 1)", ranks=2
    ),
    "exit_at_once": Case(
        "atexit.register(say, 'never'); print('<partial', end='>'); os._exit(0)", ranks=2
    ),
    "stop_then_message": Case(GROUP + STOP + "sys.exit('<could not save>')"),
    "stop_then_failure": Case(GROUP + STOP + "sys.exit(3)", warm=True),
    "stop_then_143": Case(GROUP + STOP + "sys.exit(143)", status=75, warm=True),
    "143_without_stop": Case("sys.exit(143)"),
    "thread_outlives_failure": Case("threading.Timer(0.3, say, ['saved']).start(); sys.exit(3)"),
    "except_hook": Case(
        "sys.excepthook = lambda kind, *_: say(kind.__name__)\n" + GROUP + "1 / 0", status=2
    ),
    "fork_returns": Case(FORK.format("pass"), ranks=2),
    "fork_exits": Case(FORK.format("sys.exit(75)")),
    "fork_exits_with_message": Case(FORK.format("sys.exit('<child failed>')")),
    "fork_raises": Case(FORK.format("raise ValueError('<' + 'in the child>'.upper())")),
    "fork_leaves_store": Case(
        FORK.format("sys.exit()") + GROUP + "dist.barrier(); say('met')", ranks=2
    ),
    "streams": Case(
        """
        say(sys.stdout.name, sys.stdout.mode, sys.stderr.fileno(), sys.stdout is sys.__stdout__, repr(sys.stdin.read()))
        print("<a", end="")
        os.system("printf b")
        sys.stdout.buffer.write(b"c")
        os.write(1, b"d>\\n")
        """
    ),
    "incomplete_line": Case(
        "print('<dots', end='>'); time.sleep(1); os.write(1, b'<later>')", ranks=2
    ),
    "subprocesses": Case(
        """
        command = ["sh", "-c", 'echo "<$RANK $WORLD_SIZE>"; exit 3']
        say(subprocess.run(command).returncode, os.system("exit 4"), os.popen("echo 5").read().strip())
        say(os.waitpid(os.posix_spawnp("sh", command, os.environ), 0)[1], os.spawnvp(os.P_WAIT, "sh", command))
        for number in signal.SIGTERM, signal.SIGINT:
            child = subprocess.Popen(["sleep", "3600"])
            child.send_signal(number)
            say(child.wait())
        """
    ),
    **{
        f"multiprocessing_{each}": Case(PROCESSES.format(each))
        for each in ("fork", "spawn", "forkserver")
    },
    **{
        f"workers_{each}": Case(WORKERS.format(each), warm=each == "fork")
        for each in ("fork", "spawn")
    },
    "wait_timeout": Case(
        GROUP
        + textwrap.dedent("""
        other = dist.new_group()
        if rank == 0:
            work = dist.all_reduce(value := torch.ones(1), async_op=True)
            attempt(lambda: work.wait(timedelta(seconds=0.1)))
        dist.barrier(other)
        if rank == 1:
            work = dist.all_reduce(value := torch.ones(1), async_op=True)
        attempt(lambda: (work.wait(timedelta(seconds=900 * rank)), value.item()))
        """),
        ranks=2,
        warm=True,
    ),
    "shortened_timeout": Case(
        GROUP
        + textwrap.dedent("""
        other = dist.new_group()
        if hasattr(dist, "set_timeout"):
            dist.set_timeout(timedelta(seconds=0.2), other)
        if rank == 0 and hasattr(dist, "set_timeout"):
            try:
                dist.all_reduce(torch.ones(1), group=other)
            except RuntimeError:
                print("<timed out>")
        dist.barrier()
        print("<end>")
        """),
        ranks=2,
        warm=True,
    ),
    "collective_timeout": Case(
        GROUP
        + textwrap.dedent("""
        other = dist.new_group()
        options = dist.AllreduceOptions()
        options.timeout = timedelta(seconds=0.2)
        if rank == 0:
            attempt(lambda: other.allreduce([torch.ones(1)], options).wait())
        dist.barrier()
        """),
        ranks=2,
        warm=True,
    ),
}
BASIC = ("exit_message", "fork_exits", "workers_fork", "wait_timeout")
# torchrun itself exits with 1 after any failure.
TORCHRUN = """
import sys
from torch.distributed.elastic.multiprocessing.errors import ChildFailedError
from torch.distributed.run import main
try:
    main(sys.argv[1:])
except ChildFailedError as error:
    print("worker status", error.get_first_failure()[1].exitcode)
sys.exit(0)
"""


def observe(scripts, log, ranks):
    """With several ranks, only the number of times that each text appears is certain."""
    own = re.sub(r"(?m)^(lockstep: | +(File|raise) ).*$", "", log)
    output = re.findall(r"<.*?>+", own)
    result = scripts.path / "result"
    text = result.read_text() if result.exists() else None
    result.unlink(missing_ok=True)
    return output if ranks == 1 else sorted(output), text


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.basic] * (name in BASIC)) for name in CASES]
)
def test_script_behaves_as_under_torchrun(scripts, name):
    case = CASES[name]
    scripts.write(START, case.script)
    (scripts.path / "torchrun.py").write_text(TORCHRUN)
    worker = ["--no-python", scripts.python] if case.warm else []
    options = [
        f"--nproc-per-node={case.ranks}",
        "--standalone",
        "--local-addr=127.0.0.1",
        "--monitor-interval=0.1",
    ]
    log = launch([scripts.python, "torchrun.py", *options, *worker, "train.py"], scripts.path)
    status = int(found[1]) if (found := re.search(r"worker status (\d+)", log)) else 0
    expected = observe(scripts, log, case.ranks)
    assert status or any(expected), log

    scripts.run(ranks=case.ranks, status=case.status or status)
    assert observe(scripts, scripts.log, case.ranks) == expected, scripts.log
