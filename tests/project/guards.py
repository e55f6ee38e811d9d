#!/usr/bin/env python3
"""guards.py [PATTERN]: disables each guard of the engine that serves a script's collectives, and
fails unless the guard's test then fails. Run it in the top directory, with PyTorch and the build of
$LOCKSTEP_PROGRAM. PATTERN selects guards by their purpose.

A guard is a piece of Python that keeps a call's contract, or keeps values from being rounded.
mutations.py does the same for every condition of the engine's C++.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

PACKAGE = Path("python/lockstep")
TESTS = [f"tests/torch/test_run_{each}.py" for each in ("guards", "contracts", "calls")]
HUNG_S = 60  # each of these tests takes a few seconds
TESTS_HAVE_FAILED = 1  # the exit code of pytest


class Guard(NamedTuple):
    purpose: str
    file: str  # below _run
    code: str
    disabled: str  # what replaces that code
    test: str  # an expression for `pytest -k`


DRAWN = "drawn_programs and few"
GUARDS = (
    Guard(
        "a group with an outside process is left alone",
        "distributed/context.py",
        "is_subgroup_of_world(group) and",
        "",
        "outside_the_job",
    ),
    Guard(
        "only sums and means are rounded",
        "calls/interception.py",
        "and call.reduction in (SUM, AVG)",
        "",
        "a_maximum",
    ),
    Guard(
        "doubles are not rounded",
        "calls/interception.py",
        "call.tensors[0].dtype in COMPRESSIBLE and",
        "",
        "a_maximum",
    ),
    Guard(
        "sparse tensors have no lane",
        "calls/call.py",
        "plain.layout != torch.strided",
        "False",
        "a_maximum",
    ),
    Guard(
        "strided tensors are not rounded",
        "calls/inspector.py",
        "each.is_contiguous() and",
        "",
        "a_maximum",
    ),
    Guard(
        "the script's own DDP hook stays exact",
        "calls/interception.py",
        "or any(each not in ddp.hooks for each in models)",
        "",
        "own_ddp_hook",
    ),
    Guard(
        "deferred calls precede a group's end",
        "calls/interception.py",
        "sys.exc_info()[0] in (None, SystemExit)",
        "False",
        "destroyed_only_after",
    ),
    Guard(
        "a destroyed group is freed",
        "calls/interception.py",
        "has_had_rounds = self._forget_lanes()",
        "has_had_rounds = False",
        "a_destroyed_group",
    ),
    Guard(
        "later calls queue up behind a deferred one",
        "calls/interception.py",
        "channel is None or channel.is_transparent",
        "True",
        "a_later_call",
    ),
    Guard(
        "an asynchronous call does not block",
        "calls/channel.py",
        "call.is_async and not is_callback",
        "False",
        "a_pipeline_may",
    ),
    Guard(
        "a callback executes its own call",
        "calls/channel.py",
        "and not is_callback",
        "",
        "a_callback",
    ),
    Guard(
        "a subclass runs none of its code",
        "calls/call.py",
        "return without_subclass(argument)",
        "return argument",
        DRAWN,
    ),
    Guard(
        "an observer fails alone",
        "calls/entry.py",
        "if not observer.subject:",
        "if True:",
        "an_observer and bytes",
    ),
    Guard(
        "each call is checked",
        "calls/sums.py",
        "and not self.inspector.confirms(site, call)",
        "and False",
        "sparse_counts",
    ),
    Guard("zeros prove nothing", "calls/sites.py", "and not is_unproven", "", "sparse_counts"),
    Guard(
        "other values of one rank are not rounded",
        "calls/sums.py",
        'call.device.type == "cuda" or doubts == len(self.ranks)',
        "True",
        DRAWN,
    ),
    Guard(
        "changed calls are observed again",
        "calls/observation.py",
        "lane_round - self.usual_round >= self.patience",
        "False",
        "observed_again",
    ),
    Guard(
        "a gradient may be None",
        "calls/witness.py",
        "gradient is not None and gradient.layout",
        "gradient.layout",
        "a_none_gradient",
    ),
    Guard(
        "a mismatched gather is the backend's",
        "calls/gathers.py",
        "or not call.is_regular",
        "",
        "mismatched",
    ),
    Guard(
        "a coalesced gather is the backend's",
        "calls/call.py",
        'self.signature.name == "allgather_coalesced"',
        "False",
        "several_inputs",
    ),
    Guard(
        "a root's tensor is not written",
        "calls/parts.py",
        "is_broadcast and rank == call.root",
        "False",
        "a_root_keeps",
    ),
    Guard(
        "strided results are written",
        "calls/gathers.py",
        "        parts.write_back()",
        "        pass",
        "strided_result",
    ),
    Guard(
        "the copies have a budget",
        "calls/budget.py",
        "int(MEMORY_SHARE * available) - usage.buffer_bytes",
        "1 << 40",
        "half_of_the_free",
    ),
    Guard(
        "unused copies are dropped",
        "calls/gathers.py",
        "delivery.copies.end_round(",
        "print(",
        "long_unused",
    ),
    Guard(
        "a damaged copy is repaired",
        "calls/delivery.py",
        "if not any(failures):",
        "if True:",
        "a_damaged_copy",
    ),
    Guard(
        "subgroups round alike",
        "compression/average.py",
        "if twin_kind:",
        "if False:",
        "tensor_parallel",
    ),
    Guard(
        "an exchange has its group's timeout",
        "distributed/context.py",
        '"run.deadline_s": deadline_s, ',
        "",
        "after_the_timeout and ddp",
    ),
)


def fails(program: Path, test: str, limit_s: float = HUNG_S) -> bool:
    """Returns whether the selected tests fail or hang. Raises an error if there are none."""
    command = ["tests/torch/run.sh", *TESTS, "-x", "-q", "-k", test]
    environment = {**os.environ, "LOCKSTEP_PROGRAM": str(program)}
    with subprocess.Popen(
        command, env=environment, stdout=subprocess.DEVNULL, start_new_session=True
    ) as pytest:
        try:
            status = pytest.wait(limit_s)
        except subprocess.TimeoutExpired:
            os.killpg(pytest.pid, signal.SIGTERM)
            return True
    if status not in (0, TESTS_HAVE_FAILED):
        sys.exit(f"pytest -k '{test}' has ended with code {status}")
    return status == TESTS_HAVE_FAILED


def main() -> bool:
    """Returns whether each guard is needed by its test."""
    guards = [each for each in GUARDS if re.search("".join(sys.argv[1:]), each.purpose)]
    built = Path(os.environ.get("LOCKSTEP_PROGRAM", "build/release/lockstep")).resolve()
    with tempfile.TemporaryDirectory() as directory:
        program = Path(shutil.copy(built, directory))
        for each in "lib", "share":
            shutil.copytree(built.parent / each, program.parent / each)
        engine = program.parent / "share/lockstep" / PACKAGE / "_run"
        if fails(program, " or ".join({f"({each.test})" for each in guards}), len(guards) * HUNG_S):
            sys.exit("the tests fail with all guards")
        needless = []
        for guard in guards:
            source = (engine / guard.file).read_text()
            if source.count(guard.code) != 1:
                sys.exit(f"{guard.file} must have `{guard.code}` once")
            (engine / guard.file).write_text(source.replace(guard.code, guard.disabled))
            is_needed = fails(program, guard.test)
            (engine / guard.file).write_text(source)
            print("tested:" if is_needed else "NO TEST NEEDS:", guard.purpose, flush=True)
            needless += [] if is_needed else [guard]
    print(f"{len(guards) - len(needless)} of {len(guards)} guards are tested")
    return not needless


if __name__ == "__main__":
    sys.exit(not main())
