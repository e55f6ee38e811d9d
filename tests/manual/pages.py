"""Reads the code blocks of a Markdown page, and the markers before them. tests/manual/README.md
describes both."""

from __future__ import annotations

import re
import shlex
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

INSTALLATIONS = ("source", "prefix", "wheel", "wheel-site", "conda")
LANGUAGES = ("sh", "python", "yaml", "text")
FLAGS = ("gpu",)
VALUED = ("skip", "exit", "installs", "only", "before", "run", "await", "interrupt", "varies")

MARKER = re.compile(r"<!-- test: *(\S*) *(.*?) *-->")
FENCE = re.compile(r"( *)(`{3,}|~{3,}) *(\S*)")
FILE_NAME = re.compile(r"# ([\w./-]+\.(?:py|yaml|sh))(, continued)?\n")
SLURM = re.compile(
    r"\b(sbatch|srun|salloc|squeue|scancel|scontrol|lockstep slurm)\b|--submit|--nodes"
)
# This pattern matches measurements and hashes, which vary. Other integers are compared, unless a
# marker says that they vary.
MEASURED = r"\b[0-9a-f]{16}\b|\d+(?:,\d{3})*\.\d+(?:e[-+]?\d+)?|\d+e[-+]\d+"
ANY_NUMBER = r"(?:[0-9a-f]{16}|\d+(?:,\d{3})*(?:\.\d+)?(?:e[-+]?\d+)?)"


class PageError(Exception):
    """A block is malformed, or has not done what the page says."""


@dataclass
class Block:
    place: str  # file and line
    language: str
    text: str
    markers: dict[str, str] = field(default_factory=dict)

    @property
    def file(self) -> re.Match[str] | None:
        """Returns a match with the name of the file that the block shows and whether the block
        continues that file, or None if it shows no file."""
        return FILE_NAME.match(self.text)

    def words(self, marker: str) -> list[str]:
        return shlex.split(self.markers.get(marker, ""))

    def commands(self) -> list[tuple[str, int]]:
        """Returns each complete shell command with the exit code that it must have."""
        commands = split_commands(self.text, self.place)
        codes = [int(each) for each in self.words("exit")]
        if len(codes) > len(commands):
            raise PageError(
                f"{self.place}: the marker has more exit codes than the block has commands"
            )
        return list(zip(commands, [0] * (len(commands) - len(codes)) + codes))


def split_commands(text: str, place: str) -> list[str]:
    commands: list[str] = []
    pending = ""
    for line in text.splitlines(keepends=True):
        if not pending and line.strip()[:1] in ("", "#"):
            continue
        pending += line
        syntax = subprocess.run(["bash", "-n"], input=pending, text=True, capture_output=True)
        if not line.endswith("\\\n") and syntax.returncode == 0 and not syntax.stderr:
            commands.append(pending)
            pending = ""
    if pending:
        raise PageError(f"{place}: this is not a complete command: {pending.strip()}")
    return commands


def validate(block: Block) -> None:
    markers = block.markers
    problems = [f"unknown marker '{name}'" for name in markers if name not in FLAGS + VALUED]
    problems += [f"the marker '{name}' needs a value" for name in VALUED if markers.get(name) == ""]
    named = block.words("installs") + block.words("only")
    problems += [f"unknown installation '{name}'" for name in named if name not in INSTALLATIONS]
    is_run = "skip" not in markers and "gpu" not in markers
    if is_run and block.language not in LANGUAGES:
        problems.append(f"the language of a block must be one of {', '.join(LANGUAGES)}")
    if is_run and block.language == "yaml" and not block.file and "run" not in markers:
        problems.append(
            "nothing uses this YAML block: name its file in the first line, or add a `run` marker"
        )
    if problems:
        raise PageError(f"{block.place}: {problems[0]}")


def parse(text: str, name: str) -> list[Block]:
    blocks: list[Block] = []
    markers: dict[str, str] = {}
    lines = enumerate(text.splitlines(), 1)
    for number, line in lines:
        if marker := MARKER.fullmatch(line.strip()):
            if marker[1] in markers:
                raise PageError(f"{name}:{number}: the marker '{marker[1]}' is repeated")
            markers[marker[1]] = marker[2]
        elif fence := FENCE.match(line):
            body = ""
            for _, inner in lines:
                if inner.strip() == fence[2]:
                    break
                body += inner.removeprefix(fence[1]) + "\n"
            else:
                raise PageError(f"{name}:{number}: the block is not closed")
            blocks.append(Block(f"{name}:{number}", fence[3], body, markers))
            validate(blocks[-1])
            markers = {}
        elif markers and line.strip():
            raise PageError(f"{name}:{number}: text stands between a marker and its block")
    if markers:
        raise PageError(f"{name}: the last marker has no block")
    return blocks


@dataclass
class Page:
    name: str  # from the root of the checkout
    text: str
    blocks: list[Block]

    @staticmethod
    def read(root: Path, name: str) -> Page:
        text = (root / name).read_text()
        return Page(name, text, parse(text, name))

    @property
    def stem(self) -> str:
        return Path(self.name).stem

    @property
    def uses_slurm(self) -> bool:
        run = [
            each
            for each in self.blocks
            if each.language == "sh" and not {"skip", "gpu"} & set(each.markers)
        ]
        return any(SLURM.search(each.text) for each in run)


def line_pattern(line: str, varying: list[str]) -> re.Pattern[str]:
    texts = sorted((each for each in [*varying, "..."] if each != "numbers"), key=len, reverse=True)
    wildcards = "|".join(
        each[1:-1] if re.fullmatch("/.+/", each) else re.escape(" ".join(each.split()))
        for each in texts
    )
    numbers = ANY_NUMBER if "numbers" in varying else MEASURED
    pieces = re.split(f"( ?(?:{wildcards}) ?)|({numbers})", " ".join(line.split()))
    pattern = ""
    for literal, wildcard, number in zip(pieces[::3], pieces[1::3] + [None], pieces[2::3] + [None]):
        pattern += re.escape(literal) + (".*" if wildcard else ANY_NUMBER if number else "")
    return re.compile(pattern)


def missing_line(shown: str, printed: str, varying: list[str]) -> str | None:
    """Returns the first shown line that was not printed after the shown lines before it, or None.
    Other lines may be printed in between."""
    lines = (" ".join(line.split()) for line in printed.splitlines())
    for line in shown.splitlines():
        if line.strip() not in ("", "...") and not any(
            map(line_pattern(line, varying).fullmatch, lines)
        ):
            return line
    return None
