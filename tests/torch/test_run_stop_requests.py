"""Stop requests that arrive without a signal, or more than once."""

import re

import pytest
from conftest import launch
from scripted import DDP_SCRIPT

# The file exists from the start, and changes after step 8, which is later than its first poll.
TRAIN = """
def train(stop):
    for index in range(1, 10_000):
        step()
        time.sleep(0.1)
        if (rank, index) == (0, 8):
            os.utime("stop")
        if stop():
            break
    print("saved step", index, flush=True)
"""
STOP_FILE = {"LOCKSTEP_STOP_FILE": "stop"}


def assert_stopped_together(log, ranks):
    steps = [int(each) for each in re.findall(r"saved step (\d+)", log)]
    assert steps == steps[:1] * ranks and 8 <= steps[0] < 9999, log


@pytest.mark.parametrize(
    "request_, reason, script",
    [
        ("", "SIGUSR1", "import lockstep; train(lockstep.should_stop)"),
        (
            "TERM\n",
            "SIGTERM",
            "got = []; signal.signal(signal.SIGTERM, lambda *_: got.append(1)); train(lambda: got)",
        ),
    ],
    ids=["should_stop", "handler"],
)
def test_change_of_the_stop_file_stops_all_ranks(scripts, request_, reason, script):
    (scripts.path / "stop").write_text(request_)
    scripts.write(DDP_SCRIPT, TRAIN, "assert 'LOCKSTEP_STOP_FILE' not in os.environ", script)
    assert_stopped_together(scripts.run(ranks=2, status=75, env=STOP_FILE), 2)
    assert scripts.read("outcome.json")["reason"] == reason


def test_should_stop_reads_the_stop_file_without_the_command(scripts):
    (scripts.path / "stop").touch()
    start = (
        "import os, time, lockstep; lockstep.init(); rank = lockstep.rank(); step = lambda: None"
    )
    scripts.write(start, TRAIN, "train(lockstep.should_stop); lockstep.shutdown()")
    assert_stopped_together(
        launch([scripts.python, "train.py"], scripts.path, ranks=2, env=STOP_FILE), 2
    )


def test_duplicate_signals_call_each_handler_once(scripts):
    scripts.write(
        """
        import os, signal, time, lockstep
        from lockstep._run.supervision.handlers import DUPLICATE_WITHIN_S
        DUPLICATE_WITHIN_S.update({number: 3600 * seconds for number, seconds in DUPLICATE_WITHIN_S.items()})
        lockstep.should_stop()
        calls = []
        for number in signal.SIGINT, signal.SIGUSR1, signal.SIGTERM:
            signal.signal(number, lambda number, _: calls.append(signal.Signals(number).name))
        time.sleep(0.5)
        for number in signal.SIGINT, signal.SIGUSR1, signal.SIGTERM:
            for _ in range(2):
                os.kill(os.getpid(), number)
                while number.name not in calls:
                    time.sleep(0.01)
                time.sleep(0.05)
        assert lockstep.should_stop()
        print(sorted(calls))
        """
    )
    assert "['SIGINT', 'SIGTERM', 'SIGUSR1']" in scripts.run(status=75)
