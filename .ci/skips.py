#!/usr/bin/env python3
"""skips.py STAGE LOG...: fails if the logs show a skip that .ci/expected-skips does not allow in
that stage.

STAGE is `tests` for ./test.sh. A log is a JUnit report of CTest, the output of pytest or of a
script, or CTest's LastTest.log together with the tests.log that shows which of its tests were
skipped as a whole.
"""

from __future__ import annotations

import html
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

TEST = re.compile(r'\d+/\d+ Test: (\S+)|\s*<testcase name="(.*?)"')
SKIPPED_TEST = re.compile(
    r'#\d+: (\S+) .*\*\*\*(?:Skipped|Not Run)|<testcase name="(.*?)".*status="(?:notrun|disabled)'
)
# GoogleTest prints the reason on the next line. The others are pytest's summary, our scripts and
# unittest.
GOOGLE_TEST = re.compile(r":\d+: Skipped$")
REASON = re.compile(
    r"(?:^|<system-out>)(?:SKIPPED \[\d+\] \S+|skipped:) (.*)|(?:\bSKIPPED:|\.\.\. skipped) (.*)"
)


def skips(lines: list[str]) -> Iterator[str]:
    """Yields `TEST: REASON` for each skip."""
    test, skipped, explained = "-", set(), set()
    for line, following in zip(lines, [*lines[1:], ""]):
        if found := TEST.match(line):
            test = found[1] or found[2]
        if found := SKIPPED_TEST.search(line):
            skipped.add(found[1] or found[2])
        found = REASON.search(line)
        if found or GOOGLE_TEST.search(line):
            explained.add(test)
            yield f"{test}: {found[1] or found[2] if found else following}"
    yield from (f"{test}: no reason given" for test in sorted(skipped - explained))


def expected(stage: str) -> list[str]:
    """Returns the patterns of the skips that are expected in this stage on this machine."""
    patterns = []
    here = Path(__file__).resolve().parent
    for line in (here / "expected-skips").read_text().splitlines():
        if line and not line.startswith("#"):
            stages, pattern, *condition = re.split(" {2,}", line)
            if any(fnmatch(stage, each) for each in stages.split(",")):
                if (
                    not condition
                    or subprocess.run(["bash", "-c", *condition], cwd=here.parent).returncode == 0
                ):
                    patterns.append(pattern)
    return patterns


def main(stage: str, *logs: str) -> int:
    texts = [Path(log).read_text(errors="replace") for log in logs]
    if not all(texts):
        sys.exit(f"an empty log shows nothing: {' '.join(logs)}")
    found = Counter(skips(html.unescape("\n".join(texts)).splitlines()))
    patterns = expected(stage)
    unexpected = {
        skip: n
        for skip, n in found.items()
        if not any(re.search(pattern, skip) for pattern in patterns)
    }
    for skip, count in unexpected.items():
        print(f"unexpected skip ({count} x) in {skip}")
    print(
        f"{stage}: {sum(found.values())} skips, of which {sum(unexpected.values())} are not in "
        ".ci/expected-skips"
    )
    return 1 if unexpected else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) > 2 else __doc__)
