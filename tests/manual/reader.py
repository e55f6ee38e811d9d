"""Follows one page of the manual: types its commands, saves its files, and compares the output that
it shows."""

from __future__ import annotations

import re
import shlex

from pages import Block, Page, PageError, missing_line
from shell import Shell

JOB_LOGS = "find . -name '*.out' -exec tail -n 25 {} +"
HAS_JOBS = '[ -n "$(squeue --noheader)" ]'
HAS_BACKGROUND = '[ -n "$(jobs -r)" ]'


def reason_not_to_run(block: Block, installation: str) -> str | None:
    if "gpu" in block.markers:
        return "needs a GPU"
    if "skip" in block.markers:
        return block.markers["skip"]
    meant_for = block.words("installs") + block.words("only")
    return (
        None
        if installation in meant_for or not meant_for
        else f"is for the installation {', '.join(meant_for)}"
    )


class Reader:
    def __init__(self, shell: Shell, slurm: bool) -> None:
        self.shell = shell
        self.slurm = slurm
        self.printed = ""  # by the last block that was run

    def follow(self, block: Block) -> None:
        if block.language == "text":
            return self.compare(block)
        shell, place = self.shell, block.place
        self.wait(block)
        shell.status(
            f"BLOCK={shell.file('block.' + ('py' if block.language == 'python' else 'yaml'), block.text)}"
        )
        if before := block.markers.get("before"):
            shell.run(before, place)
        self.printed = ""
        if file := block.file:
            shell.run(f'cat "$BLOCK" {">>" if file[2] else ">"}{shlex.quote(file[1])}', place)
        elif block.language == "sh":
            self.type(block)
        elif "run" not in block.markers:
            self.printed = shell.run('python3 - <"$BLOCK"', place)
        if after := block.markers.get("run"):
            self.printed += shell.run(after, place)

    def type(self, block: Block) -> None:
        for command, code in block.commands():
            if (condition := block.markers.get("interrupt")) and "Ctrl-C" in command:
                self.shell.status(f"(until {condition}; do sleep 0.1; done; kill -INT 0) &")
            self.printed += self.shell.run(command, block.place, code)

    def compare(self, block: Block) -> None:
        if (line := missing_line(block.text, self.printed, block.words("varies"))) is not None:
            raise PageError(
                f"{block.place}: this line was not printed:\n{line}\nThe output was:\n"
                f"{self.printed}"
            )

    def wait(self, block: Block) -> None:
        """Waits as a reader would before the next block: for the condition of an `await` marker if
        there is one, and otherwise for the jobs."""
        if condition := block.markers.get("await"):
            hopeless = (
                f"{HAS_JOBS} || {HAS_BACKGROUND} || ready || {{ {JOB_LOGS}; return 1; }}; "
                if self.slurm
                else ""
            )
            self.shell.run(
                f"ready() {{ {condition}; }}; until ready; do {hopeless}sleep 0.2; done",
                block.place,
            )
        else:
            self.wait_for_jobs(block.place, "COMPLETED|CANCELLED")

    def wait_for_jobs(self, place: str, states: str) -> None:
        if not self.slurm:
            return
        code, _ = self.shell.status(f"while {HAS_JOBS}; do sleep 0.2; done")
        if code is None:
            raise PageError(f"{place}: the jobs that were submitted before have not ended")
        jobs = self.shell.status("squeue --noheader --states=all --format='job %i is %T'")[
            1
        ].splitlines()
        if wrong := [each for each in jobs if not re.search(f"({states})$", each)]:
            raise PageError(f"{place}: {', '.join(wrong)}\n{self.shell.status(JOB_LOGS)[1]}")

    def finish(self, page: Page) -> None:
        cancels = any(re.search(r"^scancel \d", each.text, re.MULTILINE) for each in page.blocks)
        self.wait_for_jobs(
            f"the end of {page.name}", "COMPLETED|CANCELLED" if cancels else "COMPLETED"
        )


def check_options(page: Page, shell: Shell) -> None:
    """Checks that the help lists each long option of the commands that are not run, both in blocks
    and in sentences."""
    unrun = [
        each.text
        for each in page.blocks
        if each.language == "sh" and {"gpu", "skip"} & set(each.markers)
    ]
    for text in unrun + re.findall(r"`(lockstep [^`]+)`", page.text):
        for match in re.finditer(
            r"\blockstep((?: [a-z][a-z0-9]*(?= |$))+)(.*?)(?: -- |#|$)", text, re.MULTILINE
        ):
            command = match[1].split()
            own = re.split(r" \S+\.py\b", match[2])[0] if command[0] == "run" else match[2]
            if not (options := re.findall(r"(?<= )--[a-z][\w-]*", own)):
                continue
            words = " ".join(command[: {"data": 3, "bench": 2}.get(command[0], 1)])
            passed_on = "; sbatch --help" if command[0] in ("slurm", "scale") else ""
            known = re.findall(
                r"--[\w-]+", shell.status(f"{{ lockstep {words} --help{passed_on}; }}")[1]
            )
            if unknown := [each for each in options if each not in [*known, "--help"]]:
                raise PageError(f"{page.name}: `lockstep {words}` has no option {unknown[0]}")
