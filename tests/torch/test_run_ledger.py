"""The Python side of the ledger, in one process. tests/comm/ledger_test.cpp has its rules."""

import gc
import sys
import weakref
from concurrent.futures import ThreadPoolExecutor

from conftest import PROGRAM

sys.path.insert(0, str(PROGRAM.parent / "share/lockstep/python"))
from lockstep._run.calls.ledger import GRADIENTS, OTHER, Entry, Ledger  # noqa: E402


def counting():
    ledger = Ledger()
    ledger.end_step(counts_next=True)
    return ledger


def test_bytes_and_shares_may_follow_after_the_step_from_other_threads():
    ledger, entries, share = counting(), [], 1
    for _ in range(3):
        entries += [ledger.add(GRADIENTS, "DDP", 100, 10) for _ in range(8)]
        entries[-1].share = lambda: share  # noqa: B023
        ledger.end_step(counts_next=True)

    def transfer(entry):
        for _ in range(40):
            entry.counted += 1

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(transfer, entries))
    assert ledger.share() == 0.5 and ledger.is_only("DDP") and not ledger.is_only("another")
    share = 0.25
    row = {"kind": GRADIENTS, "source": "DDP", "exact": 800, "sent": 100}
    assert ledger.summary() == {"bytes_per_step": [row]} and ledger.by_kind() == {GRADIENTS: 100}


def test_a_share_is_released_with_its_entry():
    ledger, shares = counting(), weakref.WeakSet()
    for _ in range(10):
        entry = ledger.add(GRADIENTS, "DDP", 100)
        entry.share = lambda: 1
        shares.add(entry.share)
        ledger.end_step(counts_next=True)
    gc.collect()
    assert len(shares) == 3


def test_an_entry_outside_a_ledger_only_keeps_its_bytes():
    entry = Entry(OTHER, "")
    entry.counted += 8
    entry.share = lambda: 0.5
    assert entry.sent == 4


def test_a_source_may_be_in_a_file_with_any_name():
    ledger, source = counting(), "sum in é\udcff.py:1"
    for _ in range(2):
        ledger.add(OTHER, source, 5, 5)
        ledger.end_step(counts_next=True)
    assert ledger.text() == "other 5 bytes (sum in é?.py:1)" and ledger.is_only(source)
