#!/usr/bin/env python3
"""Runs the manual as an ordinary user, on one installation. Needs root, Slurm, and the PyTorch of
the tests.

tests/manual/README.md explains the markers and the fixtures.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import os
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from installations import (
    FIXTURES,
    HOME,
    SCRATCH,
    install,
    prepare_containers,
    prepare_lab,
    require_in_guide,
)
from pages import INSTALLATIONS, Block, Page, PageError
from reader import Reader, check_options, reason_not_to_run
from shell import ROOT, Shell, give_to_user

LEAST_SHARE = 0.85  # of the blocks that need no GPU
NAMESPACES = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pages", nargs="*", help="the default is README.md and docs/guides/*.md")
    parser.add_argument("--installation", choices=INSTALLATIONS, default="source")
    parser.add_argument(
        "--build", type=Path, help="for `source`: use this finished build instead of building again"
    )
    parser.add_argument("--jobs", type=int, default=2, help="pages that run at the same time")
    parser.add_argument(
        "--lab", type=Path, default=Path("/var/tmp/lockstep-manual"), help="keeps the user's builds"
    )
    parser.add_argument("--in-namespaces", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.build and arguments.installation != "source":
        parser.error("--build applies only to the installation `source`")
    return arguments


class Trial:
    """The pages of the manual on one installation."""

    def __init__(self, installation: str, build: Path | None) -> None:
        self.installation = installation
        self.logs = ROOT / "build/manual" / installation
        self.logs.mkdir(parents=True, exist_ok=True)
        self.passed: list[Block] = []
        with open(self.logs / "installation.log", "w") as log:
            self.environment = install(installation, build, log)

    def follow(self, page: Page) -> None:
        directory = HOME / page.stem
        directory.mkdir()
        with open(self.logs / f"{page.stem}.log", "w") as log:
            with Shell(
                self.environment, give_to_user(directory), SCRATCH, log, page.uses_slurm
            ) as shell:
                shell.status(f"FIXTURES={FIXTURES}")
                if (fixture := FIXTURES / f"{page.stem}.sh").exists():
                    shell.run(f"bash -eu {fixture}", f"the fixture of {page.name}")
                check_options(page, shell)
                reader = Reader(shell, page.uses_slurm)
                reason = None
                for block in page.blocks:
                    # Output belongs to the block before it.
                    reason = reason_not_to_run(block, self.installation) or (
                        reason if block.language == "text" else None
                    )
                    if "installs" in block.markers:
                        require_in_guide(block)
                    elif not reason:
                        reader.follow(block)
                    if not reason:
                        self.passed.append(block)
                reader.finish(page)

    def passes(self, page: Page) -> bool:
        began, problem = time.monotonic(), ""
        try:
            self.follow(page)
        except PageError as error:
            problem = f"\n{error}".replace("\n", "\n    ")
        print(
            f"{'FAILED' if problem else 'ok':6} {time.monotonic() - began:5.0f} s  "
            f"{page.name}{problem}",
            flush=True,
        )
        return not problem

    def report(self, pages: list[Page]) -> float:
        """Lists the blocks that were not run. Returns the share of those without a GPU that some
        installation runs."""
        blocks = [each for page in pages for each in page.blocks]
        for block in blocks:
            if reason := reason_not_to_run(block, self.installation):
                print(f"not run: {block.place}: {reason}")
        code = [each for each in blocks if each.language != "text"]
        gpu, skipped = (sum(marker in each.markers for each in code) for marker in ("gpu", "skip"))
        other = (
            sum(bool(reason_not_to_run(each, self.installation)) for each in code) - gpu - skipped
        )
        outputs = sum(each.language == "text" for each in self.passed)
        print(
            f"{self.installation}: {len(self.passed) - outputs} of {len(code)} blocks passed, and "
            f"{outputs} outputs. Not run: {gpu} need a GPU, {skipped} cannot run here, {other} "
            f"are for other installations. Logs: {self.logs.relative_to(ROOT)}"
        )
        return 1 - skipped / max(len(code) - gpu, 1)


def read_pages(names: list[str]) -> list[Page]:
    paths = [ROOT / each for each in names] or [
        ROOT / "README.md",
        *sorted(ROOT.glob("docs/guides/*.md")),
    ]
    return [Page.read(ROOT, str(each.relative_to(ROOT))) for each in paths]


def run(arguments: argparse.Namespace) -> bool:
    pages = read_pages(arguments.pages)
    build = arguments.build and arguments.build.resolve()
    prepare_lab(arguments.lab)
    if any(page.stem == "containers" for page in pages):
        prepare_containers()
    trial = Trial(arguments.installation, build)
    with ThreadPoolExecutor(arguments.jobs) as pool:
        results = list(pool.map(trial.passes, sorted(pages, key=lambda page: not page.uses_slurm)))
    if (share := trial.report(pages)) < LEAST_SHARE and not arguments.pages:
        raise PageError(f"only {share:.0%} of the blocks that need no GPU are run")
    return all(results)


def run_in_namespaces(arguments: argparse.Namespace) -> int:
    """Runs this script again in new namespaces, which no mount or process outlasts, and returns its
    exit code. A shell is their first process, and collects orphans."""
    with contextlib.ExitStack() as stack:
        lab = arguments.lab
        if arguments.build:
            lab = stack.enter_context(
                tempfile.TemporaryDirectory(prefix="lockstep-manual-", dir="/var/tmp")
            )
        else:
            fcntl.flock(stack.enter_context(open(f"{lab}.lock", "w")), fcntl.LOCK_EX)
        command = [sys.executable, *sys.argv, f"--lab={lab}", "--in-namespaces"]
        return subprocess.call([*NAMESPACES, "sh", "-c", '"$@"; exit $?', "sh", *command])


def main() -> int:
    arguments = parse_arguments()
    if os.geteuid() != 0 or not shutil.which("sbatch"):
        sys.exit(
            "the manual's test needs root, and Debian's slurm-wlm, munge, python3-venv and rsync"
        )
    if not arguments.in_namespaces:
        return run_in_namespaces(arguments)
    try:
        return 0 if run(arguments) else 1
    except PageError as error:
        sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    sys.exit(main())
