"""Deadlocks, hung jobs that the user ends, and the load that a hang report puts on rank 0."""

import collections
import contextlib
import re
import shutil
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import fork_server
import pytest
import torch.distributed as dist
from conftest import PROGRAM, ROOT
from scripted import DDP_SCRIPT
from test_run_supervision import DEADLINE, SHORTEN

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._base.library import COMMUNICATION, LockstepError  # noqa: E402
from lockstep._run.distributed import rendezvous  # noqa: E402
from lockstep._run.supervision import hangs, inquiries  # noqa: E402
from lockstep._run.supervision.positions import Position, Positions  # noqa: E402

UNEVEN = "for _ in range(rank): step()\ndist.barrier()"
DEADLOCKS = {
    "uneven": UNEVEN,
    "buckets": "model = DDP(net, bucket_cap_mb=0.001); step(); step()\n" + UNEVEN,
    "buffers": "net.append(torch.nn.BatchNorm1d(64)); model = DDP(net); step(); step()\n"
    "if rank == 1: model(torch.ones(2, 64))\ndist.barrier()",
    "groups": "other = dist.new_group()\n"
    "dist.all_reduce(torch.ones(1), group=other if rank else None)",
}


@pytest.mark.parametrize(
    "name, backend", [*((each, "lockstep") for each in DEADLOCKS), ("uneven", "gloo")]
)
def test_a_deadlock_is_named_at_the_deadline(scripts, name, backend):
    scripts.write(DDP_SCRIPT, SHORTEN, "step(); step(); shorten_deadline(4)", DEADLOCKS[name])
    log = scripts.run("--cpu-backend", backend, *DEADLINE, ranks=2, status=4)
    assert re.search("hint: this is a deadlock.*equally many batches", log), log
    assert "did not arrive" not in log and "increase" not in log


@pytest.mark.parametrize("cleanup", ["pass", "time.sleep(0.7)"], ids=["direct", "cleanup"])
def test_the_timeout_of_the_script_names_a_deadlock(scripts, cleanup):
    scripts.write(
        DDP_SCRIPT,
        "import time; from datetime import timedelta",
        "groups = [dist.new_group(), dist.new_group()]",
        "groups[0].set_timeout(timedelta(seconds=5))",
        f"try: dist.all_reduce(torch.ones(1), group=groups[rank])\nfinally: {cleanup}",
    )
    assert "hint: this is a deadlock" in scripts.run(ranks=2, status=4)


# The signal comes once both ranks are blocked.
SIGNAL_WHEN_BLOCKED = """
import threading
from lockstep._run.supervision import hangs as module, stop
module.BLOCKED_AT_A_STOP_S = 2
module.KILLED_AFTER_S = stop.TERMINATE_WITHIN_S = 1

def send(number):
    while not (os.path.exists("blocked-0") and os.path.exists("blocked-1")):
        if hangs.is_blocked and hangs.changed_at > began:
            open(f"blocked-{rank}", "w").close()
        time.sleep(0.05)
    time.sleep(1)
    os.kill(os.getpid(), number)

dist.barrier()
began = time.monotonic()
"""
HANDLER = "signal.signal(signal.SIGTERM, lambda *_: None)\n"
HUNG = {
    "term": ("SIGTERM", "step(); step()\n" + UNEVEN),
    "interrupt": ("SIGINT", "step(); step()\n" + UNEVEN),
    "handler": ("SIGTERM", HANDLER + "step(); step()\n" + UNEVEN),
    "first_step": ("SIGTERM", UNEVEN),
    "absent": ("SIGINT", "step()\nif rank == 1: time.sleep(3600)\ndist.barrier()"),
}


@pytest.mark.parametrize("name", HUNG)
def test_a_signal_ends_a_hung_job_with_the_line_of_each_rank(scripts, name):
    number, code = HUNG[name]
    sender = f"threading.Thread(target=send, args=[signal.{number}], daemon=True).start()"
    scripts.write(DDP_SCRIPT, SHORTEN, SIGNAL_WHEN_BLOCKED, sender, code)
    log = scripts.run(ranks=2, status=75)
    lines = dict(re.findall(r"  rank (\d) on .*train.py:\d+: (.*?)(?: \(in .*)?\n", log))
    other = "if rank == 1: time.sleep(3600)" if name == "absent" else "loss.backward()"
    assert lines == {"0": "dist.barrier()", "1": other}, log
    assert log.count("at the stop") == 1 and ("deadlock" in log) == (name != "absent")
    assert scripts.read("outcome.json")["reason"] == number


def test_a_stop_waits_for_a_rank_that_works_alone(scripts):
    scripts.write(
        DDP_SCRIPT,
        SHORTEN,
        SIGNAL_WHEN_BLOCKED,
        """
        import lockstep
        lockstep.should_stop()
        threading.Thread(target=send, args=[signal.SIGTERM], daemon=True).start()
        step()
        while rank == 0 and not (hangs.stopped_at and time.monotonic() > hangs.stopped_at + 3):
            threading.Event().wait(3)
        dist.barrier()
        print("saved", lockstep.should_stop())
        """,
    )
    log = scripts.run(ranks=2, status=75)
    assert log.count("saved True") == 2 and "note: at the stop" in log and "deadlock" not in log


def position(line, count, **fields):
    flags = "communicating", "ended", "gpu_busy", "runs_ahead", "in_backward"
    usual = dict.fromkeys(flags, False)
    return Position(line, 9, {"world": count}, **{**usual, "blocked_s": 60, "calls": (), **fields})


def on_gpu(line, *calls):
    marks = [("world", 7 + index, call) for index, call in enumerate(calls)]
    return position(line, 7 + len(calls), gpu_busy=True, calls=marks)


BARRIER = position("barrier", 8, communicating=True)


@pytest.mark.parametrize(
    "first, second, is_deadlock",
    [
        (BARRIER, position("backward", 8, in_backward=True), True),
        (BARRIER, position("backward", 7, in_backward=True), False),
        (BARRIER, position("all_reduce", 8, communicating=True, blocked_s=0), False),
        (BARRIER, BARRIER, False),
        (on_gpu("barrier", "barrier"), on_gpu("item", "allreduce", "allreduce"), True),
        (on_gpu("step", "allreduce"), on_gpu("item", "allreduce"), False),
    ],
)
def test_only_ranks_that_wait_in_different_collectives_are_a_deadlock(first, second, is_deadlock):
    positions = Positions({0: first, 1: second}, ["n1", "n2"], asker=0, is_hang=True)
    assert ("deadlock" in positions.hint()) == is_deadlock and not positions.stuck_gpus


class CountingStore:
    """Counts a thread's repeated reads of one key once, since their number depends on the load."""

    def __init__(self):
        self.store, self.requests = dist.HashStore(), []

    def __getattr__(self, name):
        def request(key, *arguments):
            entry = threading.get_ident(), name, key
            if name != "get" or entry not in self.requests:
                self.requests.append(entry)
            return getattr(self.store, name)(key, *arguments)

        return request


def requests_of_a_report(ranks, path, report):
    """Runs `report(watch, store)` for all ranks at once. Rank 0 has not arrived at a collective."""
    store, start = CountingStore(), threading.Barrier(ranks)

    def run(rank):
        count = SimpleNamespace(collectives=min(rank, 1), exact=True)
        groups = SimpleNamespace(everyone=range(ranks), hosts=["n1"] * ranks, lost_host=str)
        groups.world = SimpleNamespace(place=SimpleNamespace(rank=rank))
        groups.counts, groups.has_messages = lambda: {"world": count}, False
        options = SimpleNamespace(deadline_s=1, command=["train.py"], settings={})
        printed = []
        directory = SimpleNamespace(path=path, print=printed.append)
        server = SimpleNamespace(connection=lambda: contextlib.nullcontext(store))
        watch = hangs.Hangs(options, groups, directory, SimpleNamespace(count=0), server)
        watch.failed_at = hangs.traceback.extract_stack()
        start.wait()
        return [*filter(None, [report(watch, store)]), *printed]

    with ThreadPoolExecutor(ranks) as pool:
        texts = sum(pool.map(run, range(ranks)), [])
    assert texts and all("rank 0 on n1 did not arrive" in each for each in texts)
    assert not any("did not answer" in each for each in texts)
    return len(store.requests)


def at_the_deadline(watch, store):
    watch._investigate(store, 1)


def after_an_error(watch, store):
    return watch.explain(LockstepError("timed out", "", COMMUNICATION)).message


@pytest.mark.parametrize("report", [at_the_deadline, after_an_error])
def test_requests_to_the_store_grow_linearly(monkeypatch, tmp_path, report):
    monkeypatch.setattr(hangs, "LET_CAUSE_REPORT_S", 0)
    monkeypatch.setattr(inquiries, "ANSWER_WITHIN_S", 600)
    for ranks in 8, 64:
        requests = requests_of_a_report(ranks, tmp_path, report)
        print(f"{ranks} ranks: {requests} requests")
        assert requests <= 8 * ranks


def test_an_inquiry_that_is_never_closed_still_gives_a_report(monkeypatch):
    monkeypatch.setattr(inquiries, "ANSWER_WITHIN_S", 0)
    monkeypatch.setattr(inquiries, "RESULT_WITHIN", inquiries.timedelta(seconds=0.1))
    store = dist.HashStore()
    store.add("opened/1", 1), store.add("inquiries", 1)
    inquiries.Inquiries(1, 3, lambda: BARRIER).poll(store)
    assert inquiries.Inquiries(2, 3, lambda: BARRIER).ask(store).keys() == {1, 2}


@pytest.mark.parametrize("ranks", [8, 64])
def test_one_rank_per_node_probes_rank_0_whose_queue_is_short(monkeypatch, ranks):
    hosts = [f"n{rank // 2}" for rank in range(ranks)]
    barrier, values, one_at_a_time = threading.Barrier(ranks), [None] * ranks, threading.Lock()
    connections, reach = collections.Counter(), rendezvous.reach

    def counted_reach(address, port):
        with one_at_a_time:
            connections[address] += 1
            return reach(address, port)

    def choose(rank):
        def allgather_object(value):
            barrier.wait()
            values[rank] = value
            barrier.wait()
            return list(values)

        world = SimpleNamespace(place=SimpleNamespace(rank=rank), allgather_object=allgather_object)
        return rendezvous._choose_address(world, hosts)

    monkeypatch.setenv("MASTER_ADDR", "127.0.0.1")
    monkeypatch.setattr(socket, "gethostname", lambda: "127.0.0.1")
    monkeypatch.setattr(rendezvous, "_interfaces", dict)
    monkeypatch.setattr(rendezvous, "reach", counted_reach)
    listener = socket.create_server(("127.0.0.1", 0), backlog=2)
    monkeypatch.setattr(rendezvous, "_listen", lambda everywhere: listener)
    with ThreadPoolExecutor(ranks) as pool:
        assert set(pool.map(choose, range(ranks))) == {"127.0.0.1"}
    assert connections == {"127.0.0.1": ranks // 2}


THREADED = {
    "asynchronous": (
        [],
        "groups = [dist.new_group() for _ in range(2)]\n"
        "works = [dist.all_reduce(torch.ones(9), group=each, async_op=True) for each in groups]\n"
        "[each.wait() for each in works]",
    ),
    "rule": (["--set", "sync.name=local_sgd"], ""),
    "own_optimizer": (
        ["--set", "sync.name=local_sgd"],
        "import lockstep; lockstep.init(); model = net = torch.nn.Linear(64, 64)\n"
        "optimizer = lockstep.DistributedOptimizer(torch.optim.SGD(net.parameters()))",
    ),
}


@pytest.mark.skipif(not shutil.which("mpicc"), reason="needs MPI's compiler")
@pytest.mark.parametrize("case", THREADED)
def test_only_the_main_thread_creates_communicators(scripts, case):
    """Open MPI can deadlock if two threads of a process create communicators at once."""
    library = scripts.path / "threads.so"
    source = ROOT / "tests/torch/mocks/creating_threads.c"
    subprocess.run(["mpicc", "-shared", "-fPIC", "-o", library, source], check=True)
    options, code = THREADED[case]
    scripts.write(DDP_SCRIPT, code, "for _ in range(9): step()")
    with fork_server.preloading(library, "torch._dynamo") as scripts.python:
        log = scripts.run(*options, ranks=2)
    assert "MPI_Comm_idup on the main" in log and "MPI_Win_allocate_shared on the main" in log
    assert "another thread" not in log
