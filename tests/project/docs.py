#!/usr/bin/env python3
"""Checks the manual: its links, every mention of a page, the paths and commits that it cites, and
each guide's size.

docs.py ROOT        prints the problems of that tree, and fails if there are any
docs.py --controls  shows on a temporary tree that each check finds its mistake
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

INDEX = "docs/README.md"
GUIDES = "docs/guides/"
# A guide is read from top to bottom. The other pages are for look-up and have no size limit.
MAX_GUIDE_BYTES = 12_000
SOURCE_GUIDES = ("docs/architecture.md", "CONTRIBUTING.md") + tuple(
    f"{directory}/README.md" for directory in ("bench", "comm", "launch", "python", "trainer")
)
OUTPUT_DIRECTORIES = ("build", "runs")
# These tests name pages that exist only in their temporary trees.
FIXTURES = ("tests/project/docs.py", "tests/project/ci_")

FENCE = re.compile(r"^[ \t]*(`{3,}|~{3,}).*?^[ \t]*\1[ \t]*$", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`([^`\n]+)`")
HEADING = re.compile(r"^(#{1,6}) +(.*?) *$", re.MULTILINE)
# Inline links and images, reference definitions, and HTML attributes.
LINK = re.compile(
    r"""\]\(<?([^\s<>)]+)|^\[[^\]^]+\]: +(\S+)|<\w+ [^>]*?(?:src|href)="([^"]+)""", re.MULTILINE
)
URL = re.compile(r"\b[a-z][a-z0-9+]*://[^\s\"')>]+|\bmailto:\S+")
# A regular expression may escape the dot. A final dot ends the sentence.
MENTION = re.compile(r"(?<![\w.-])docs/[\w/-]*(?:\\?\.\w+)*(?:#[\w-]+)?")
SOURCE_PATH = re.compile(r"(?:\./)?([\w.-]+/[\w./-]*|[\w-]+\.sh)")
SOURCE_SUFFIXES = (".h", ".hpp", ".cpp", ".cu", ".cuh", ".py", ".sh", ".cmake", "/")
HEXADECIMAL = re.compile(r"\b[0-9a-f]{7,40}\b")


def list_files(root: Path) -> list[str]:
    """The files that git tracks, or in a copied tree all except outputs and caches."""
    if (root / ".git").exists():
        command = ["git", "-C", str(root), "ls-files", "-z"]
        try:
            names = subprocess.run(
                command, check=True, capture_output=True, text=True
            ).stdout.split("\0")
            return sorted(name for name in set(names) if (root / name).is_file())
        except (OSError, subprocess.CalledProcessError):
            pass  # git is missing, or the checkout is another user's or a copied worktree
    found: list[Path] = []
    for directory, children, names in os.walk(root):
        skipped = (".git", ".cache", "__pycache__") + (
            OUTPUT_DIRECTORIES if Path(directory) == root else ()
        )
        children[:] = [child for child in children if child not in skipped]
        found += [Path(directory, name) for name in names]
    return sorted(path.relative_to(root).as_posix() for path in found if path.is_file())


def read_text(path: Path) -> str:
    """Empty for a binary file, which may be a large dataset."""
    with path.open("rb") as file:
        start = file.read(4096)
        return "" if b"\0" in start else (start + file.read()).decode(errors="replace")


def blank(pattern: re.Pattern[str], text: str) -> str:
    """Removes the matches but not their line breaks, so that line numbers stay valid."""
    return pattern.sub(lambda match: "\n" * match[0].count("\n"), text)


def place(name: str, match: re.Match[str]) -> str:
    line = match.string.count("\n", 0, match.start()) + 1
    return f"{name}:{line}"


class Tree:
    def __init__(self, root: Path) -> None:
        self.root = root
        files = list_files(root)
        self.paths = set(files) | {
            parent.as_posix() for name in files for parent in Path(name).parents
        }
        self.texts = {name: read_text(root / name) for name in files}
        self.prose = {
            name: blank(FENCE, text) for name, text in self.texts.items() if name.endswith(".md")
        }
        self.pages = [name for name in self.prose if name.startswith("docs/")]

    def anchors(self, name: str) -> set[str]:
        """The anchors that GitHub gives to the headings. Repeated ones end with -1, -2, ..."""
        found: set[str] = set()
        for _, title in HEADING.findall(self.prose[name]):
            slug = re.sub(r"\]\([^)]*\)|[^\w -]", "", title.lower()).replace(" ", "-")
            candidates = [slug] + [f"{slug}-{count + 1}" for count in range(len(found))]
            found.add(next(candidate for candidate in candidates if candidate not in found))
        return found

    def links(self, name: str) -> Iterator[tuple[str, str, str]]:
        """Yields the place, the path from the root and the anchor of each relative link in a
        Markdown file."""
        for match in LINK.finditer(blank(CODE_SPAN, self.prose.get(name, ""))):
            target = match[1] or match[2] or match[3]
            if not URL.match(target):
                path, _, anchor = unquote(target).partition("#")
                resolved = os.path.normpath(Path(name).parent / path) if path else name
                yield place(name, match), resolved, anchor

    def check_target(self, where: str, path: str, anchor: str = "") -> Iterator[str]:
        if os.path.normpath(path) not in self.paths:
            yield f"{where}: {path} does not exist"
        elif anchor and path in self.prose and anchor not in self.anchors(path):
            yield f"{where}: {path} has no heading #{anchor}"


def check_links(tree: Tree) -> Iterator[str]:
    for name in tree.prose:
        for link in tree.links(name):
            yield from tree.check_target(*link)


def check_mentions(tree: Tree) -> Iterator[str]:
    """Paths under docs/ in messages, comments, configs, scripts and the text of Markdown files."""
    for name, text in tree.texts.items():
        if "docs/" not in text or name.startswith(FIXTURES):
            continue
        text = blank(URL, blank(LINK, text) if name in tree.prose else text)
        for match in MENTION.finditer(text):
            path, _, anchor = match[0].replace("\\", "").partition("#")
            yield from tree.check_target(place(name, match), path, anchor)


def check_source_paths(tree: Tree) -> Iterator[str]:
    """Paths in backticks, which start at the root. x.cpp stands for a new file in its directory."""
    for name in SOURCE_GUIDES:
        for span in CODE_SPAN.finditer(tree.prose.get(name, "")):
            for match in filter(None, map(SOURCE_PATH.fullmatch, span[1].split())):
                path, top = match[1], match[1].partition("/")[0]
                if top not in OUTPUT_DIRECTORIES and (
                    top in tree.paths or path.endswith(SOURCE_SUFFIXES)
                ):
                    yield from tree.check_target(
                        place(name, span), re.sub(r"(?<=/)(\w+_)?x\.cpp$", "", path)
                    )


def check_index(tree: Tree) -> Iterator[str]:
    if INDEX not in tree.pages:
        yield f"{INDEX}, the index of the manual, does not exist"
        return
    linked = {INDEX} | {path for _, path, _ in tree.links(INDEX)}
    yield from (f"{INDEX} does not link to {name}" for name in tree.pages if name not in linked)


def own_commits(root: Path, words: list[str]) -> set[str]:
    """Returns the words that name a commit of this repository. The set is empty if the history is
    not available."""
    if not (root / ".git").exists():
        return set()
    command = ["git", "-C", str(root), "cat-file", "--batch-check=%(objecttype)"]
    try:
        types = subprocess.run(
            command, input="\n".join(words), check=True, capture_output=True, text=True
        ).stdout
    except (OSError, subprocess.CalledProcessError):
        return set()
    return {word for word, kind in zip(words, types.splitlines()) if kind == "commit"}


def check_commits(tree: Tree) -> Iterator[str]:
    """Users know releases. Commits of other projects may be cited, and the CHANGELOG gives that of
    each release."""
    found = [
        (name, match)
        for name in ("README.md", *tree.pages)
        for match in HEXADECIMAL.finditer(tree.prose[name])
    ]
    commits = own_commits(tree.root, [match[0] for _, match in found])
    for name, match in found:
        if match[0] in commits:
            yield (
                f"{place(name, match)}: {match[0]} is a commit of Lockstep: cite a release instead"
            )


def check_pages(tree: Tree) -> Iterator[str]:
    site = (tree.root / "mkdocs.yml").read_text().split()
    for name in tree.pages:
        if name.removeprefix("docs/") not in site:
            yield f"mkdocs.yml does not list {name}"
        size = (tree.root / name).stat().st_size
        if name.startswith(GUIDES) and size > MAX_GUIDE_BYTES:
            yield (
                f"{name} has {size} bytes, more than {MAX_GUIDE_BYTES}: split it, or move details "
                "to the reference"
            )
        titles = [level for level, _ in HEADING.findall(tree.prose[name])].count("#")
        if titles != 1:
            yield f"{name} has {titles} H1 headings instead of one"


def find_problems(root: Path) -> list[str]:
    tree = Tree(root)
    checks = (
        check_links,
        check_mentions,
        check_source_paths,
        check_index,
        check_commits,
        check_pages,
    )
    return [problem for check in checks for problem in check(tree)]


# It also holds what must not be reported: code, URLs, placeholders and outputs.
VALID_TREE = {
    ".gitignore": "/build/\n/runs/\n",
    "README.md": (
        "[a](docs/architecture.md) [b](docs/guides/use.md#the-run_dir-option-1) "
        "![c](docs/plot.png)\n"
    ),
    INDEX: "# Manual\n[a](architecture.md) [b](guides/use.md#use), tested with nanoGPT `3adf61e`\n",
    "CONTRIBUTING.md": (
        "`./test.sh -R X`, `core/`, `core/x.cpp`, `build/release/a.sh`, `HEAD/loss`, `[](a)`\n"
    ),
    "docs/architecture.md": (
        "# Design\n`core/a.cpp` [up](#design) [web](https://example.org/docs/gone.md)\n"
    ),
    "docs/guides/use.md": (
        "# Use\n## The `run_dir` option\n## The `run_dir` option\n```sh\n# [](comment)\n```\n"
    ),
    "docs/plot.png": "\0",
    "mkdocs.yml": "nav:\n- Overview: README.md\n- architecture.md\n- guides/use.md\n- new.md\n",
    "core/a.cpp": "// See docs/guides/use.md#use, or docs/architecture.md.\n",
    "test.sh": "grep '^docs/guides/use\\.md$'\n",
    "build/a.md": "[a](gone.md)",
    "runs/a.log": "docs/gone.md",
}
# A file, the text appended to it, and the only problem that this must cause.
MISTAKES = [
    (
        "docs/guides/use.md",
        "[a](architecture.md)",
        "use.md:7: docs/guides/architecture.md does not exist",
    ),
    ("docs/guides/use.md", "[a](#comment)", "has no heading #comment"),
    (
        "README.md",
        "[a](docs/guides/use.md#the-run_dir-option-2)",
        "has no heading #the-run_dir-option-2",
    ),
    ("README.md", "[a](build/a.md)", "build/a.md does not exist"),
    ("README.md", "![a](gone.png)", "gone.png does not exist"),
    ("README.md", '<img alt="a" src="gone.svg">', "gone.svg does not exist"),
    ("README.md", "[a]: gone.md", "gone.md does not exist"),
    ("README.md", "`docs/gone.md`", "docs/gone.md does not exist"),
    ("examples/README.md", "[`a`](gone.py)", "examples/gone.py does not exist"),
    ("core/a.cpp", 'hint("see docs/use.md.");', "a.cpp:2: docs/use.md does not exist"),
    ("configs/a.yaml", "# docs/architecture.md#gone", "has no heading #gone"),
    (".ci/run", "'^docs/use\\.md$'", "docs/use.md does not exist"),
    ("docs/architecture.md", "`core/b.cpp`", "core/b.cpp does not exist"),
    ("docs/architecture.md", "`gone/x.cpp`", "gone/ does not exist"),
    ("CONTRIBUTING.md", "`./gone.sh --all`", "gone.sh does not exist"),
    ("docs/new.md", "# New", "docs/README.md does not link to docs/new.md"),
    ("docs/architecture.md", "# Second", "has 2 H1 headings"),
    ("docs/guides/use.md", " " * MAX_GUIDE_BYTES, "bytes, more than 12000"),
]
GIT_IDENTITY = (
    "-c",
    "user.name=Test",
    "-c",
    "user.email=test@example.org",
    "-c",
    "commit.gpgsign=false",
)


def expect(
    additions: dict[str, str], problem: str | None, git: bool = False, without: str = ""
) -> None:
    """Exits unless the valid tree with `additions` has the expected `problem`. With `git`, the tree
    is committed, and {commit} in an addition becomes the commit's abbreviated hash."""
    with tempfile.TemporaryDirectory() as directory:
        for name in {*VALID_TREE, *additions} - {without}:
            path = Path(directory, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(VALID_TREE.get(name, "") + additions.get(name, ""))
        if git:
            subprocess.run(["git", "init", "-q", directory], check=True)
            subprocess.run(["git", "-C", directory, "add", "."], check=True)
            subprocess.run(
                ["git", "-C", directory, *GIT_IDENTITY, "commit", "-qnm", "Add the tree"],
                check=True,
            )
            commit = subprocess.check_output(
                ["git", "-C", directory, "rev-parse", "--short", "HEAD"], text=True
            )
            for path in (Path(directory, name) for name in additions):
                path.write_text(path.read_text().replace("{commit}", commit.strip()))
        found = find_problems(Path(directory))
    as_expected = len(found) == 1 and problem in found[0] if problem else not found
    if not as_expected:
        sys.exit(
            f"after changing {list(additions)}: expected {problem or 'no problem'}, found {found}"
        )


def run_controls() -> None:
    expect({}, None)
    for name, text, problem in MISTAKES:
        expect({name: text}, problem)
    expect({INDEX: "[a](new.md)", "docs/new.md": "## New"}, "has 0 H1 headings")
    expect(
        {"README.md": "[a](docs/new.md)", "docs/new.md": "# New"}, "does not link to docs/new.md"
    )
    expect(
        {INDEX: "[a](other.md)", "docs/other.md": "# A"}, "mkdocs.yml does not list docs/other.md"
    )
    expect({}, "the index of the manual, does not exist", without=INDEX)
    expect(
        {"docs/guides/use.md": " " * (MAX_GUIDE_BYTES - len(VALID_TREE["docs/guides/use.md"]))},
        None,
    )
    expect(
        {
            "docs/architecture.md": " " * MAX_GUIDE_BYTES,
            "docs/guides/plot.svg": " " * 2 * MAX_GUIDE_BYTES,
        },
        None,
    )
    expect({".git": "gitdir: gone", "a.md": "[a](gone.md)"}, "gone.md does not exist")
    if shutil.which("git"):
        expect({"a.md": "[a](gone.md)"}, "gone.md does not exist", git=True)
        expect({"a.md": "[a](gone.md)", ".gitignore": "a.md"}, None, git=True)
        expect(
            {"docs/architecture.md": "Measured at `{commit}`."}, "is a commit of Lockstep", git=True
        )
        expect({"CHANGELOG.md": "Commit {commit}."}, None, git=True)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if sys.argv[1] == "--controls":
        run_controls()
    else:
        sys.exit("\n".join(find_problems(Path(sys.argv[1]))) or 0)
