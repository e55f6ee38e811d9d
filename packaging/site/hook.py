"""An MkDocs hook that makes pages written for GitHub work as a website.

The files and directories outside docs/ that a page links to become pages under source/, so the site
needs no public repository. Headings get GitHub's anchors, and lists may be nested with two spaces.
The addresses of merged pages redirect to their new places.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote, unquote

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.exceptions import PluginError
from mkdocs.structure.files import File, Files, InclusionLevel

DOCS = "docs/"
SOURCE = "source/"
IN_NAVIGATION = ("CONTRIBUTING.md", "CHANGELOG.md")
NOT_LISTED = ("build", "runs", "__pycache__", ".git", ".cache")
IMAGES = (".gif", ".jpg", ".png", ".svg")
LANGUAGES = {
    ".cu": "cpp",
    ".cuh": "cpp",
    ".h": "cpp",
    ".sbatch": "sh",
    ".txt": "text",
    ".yml": "yaml",
}
UNSEARCHED = "---\nsearch:\n  exclude: true\n---\n"
REDIRECT = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<title>Moved</title>
<meta name="robots" content="noindex">
<meta http-equiv="refresh" content="0; url={link}">
<p>This page has <a href="{link}">moved</a>.</p>
</html>
"""

# Code blocks and code spans match first, so that their contents stay unchanged.
MARKUP = re.compile(
    r"^[ \t]*(?P<fence>`{3,}|~{3,}).*?^[ \t]*(?P=fence)[ \t]*$|`[^`\n]+`"
    r"|(?P<opening>\]\(|^\[[^\]^\n]+\]: +)(?P<target>[^\s<>)#:]+)(?P<anchor>#[^\s)]*)?(?=[\s)]|\Z)"
    r"|^(?P<nested>  )(?=- )",
    re.MULTILINE | re.DOTALL,
)


def is_text(path: Path) -> bool:
    return path.suffix not in IMAGES and b"\0" not in path.read_bytes()


def listing(root: Path, name: str) -> str:
    """Returns a page that lists a directory. Its links are relative to the parent, where the page
    is."""
    entries = sorted(each for each in (root / name).iterdir() if each.name not in NOT_LISTED)
    links = []
    for each in entries:
        label = each.name + "/" if each.is_dir() else each.name
        links.append(f"- [`{label}`]({quote(f'{Path(name).name}/{each.name}')})")
    return f"{UNSEARCHED}# `{name}/`\n\n" + "\n".join(links) + "\n"


def source_page(root: Path, name: str) -> str:
    """Returns a page that shows a file as a code block, with a fence that the file does not
    contain."""
    path = root / name
    text = path.read_text(encoding="utf-8", errors="replace")
    fence = "`" * max(map(len, ["``", *re.findall("`+", text)])) + "`"
    language = (
        "sh"
        if re.match(r"#!.*sh\n", text)
        else LANGUAGES.get(path.suffix, path.suffix[1:] or "text")
    )
    return f"{UNSEARCHED}# `{name}`\n\n{fence}{language}\n{text.rstrip()}\n{fence}\n"


class Site:
    """Adds linked files to the site. A `name` is a path in the repository, and a `uri` is a path in
    the site."""

    def __init__(self, files: Files, config: MkDocsConfig) -> None:
        self.files = files
        self.config = config
        self.root = Path(config.config_file_path).resolve().parent

    def add(self, name: str) -> str:
        """Returns the URI of a file or directory, after adding it and everything that it links
        to."""
        if name.startswith(DOCS):
            return name.removeprefix(DOCS)
        path = self.root / name
        is_page = path.is_dir() or is_text(path)
        uri = SOURCE + name + (".md" if is_page and path.suffix != ".md" else "")
        if self.files.get_file_from_path(uri) is not None:
            return uri
        file = File.generated(self.config, uri, content=b"", inclusion=InclusionLevel.NOT_IN_NAV)
        self.files.append(file)  # first, because pages may link to each other
        if path.is_dir():
            file.content_string = self.convert(listing(self.root, name), name, uri)
        elif path.suffix == ".md":
            file.content_string = self.convert(path.read_text(encoding="utf-8"), name, uri)
        elif is_page:
            file.content_string = source_page(self.root, name)
        else:
            file.content_bytes = path.read_bytes()
        return uri

    def convert(self, markdown: str, name: str, uri: str) -> str:
        """Returns the Markdown of the file `name` with links that work at `uri` in the site.

        Links without a target in the repository stay as they are, so that MkDocs reports them.
        """

        def replace(match: re.Match[str]) -> str:
            if match["nested"]:
                return match["nested"] * 2
            if not match["target"]:
                return match[0]
            target = posixpath.normpath(
                posixpath.join(posixpath.dirname(name), unquote(match["target"]))
            )
            if target == "." or target.startswith(("..", "/")) or not (self.root / target).exists():
                return match[0]
            link = posixpath.relpath(self.add(target), posixpath.dirname(uri) or ".")
            # Only Markdown pages keep their anchors, because source pages have no line anchors.
            anchor = match["anchor"] if target.endswith(".md") else ""
            return f"{match['opening']}{quote(link)}{anchor or ''}"

        return MARKUP.sub(replace, markdown)


def github_anchors() -> Callable[[str, str], str]:
    """Returns a `slugify` function for one page. Repeated anchors end with -1, -2, ..., as on
    GitHub."""
    used: set[str] = set()

    def slugify(title: str, separator: str) -> str:
        slug = anchor = re.sub(r"[^\w -]", "", title.lower()).replace(" ", separator)
        repeats = 0
        while anchor in used:
            repeats += 1
            anchor = f"{slug}-{repeats}"
        used.add(anchor)
        return anchor

    return slugify


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Converts the links of all pages, and adds the files that they lead to. MkDocs calls it
    once."""
    site = Site(files, config)
    for page in list(files.documentation_pages()):
        page.content_string = site.convert(page.content_string, DOCS + page.src_uri, page.src_uri)
    for name in IN_NAVIGATION:
        site.add(name)
    return files


def on_page_markdown(markdown: str, config: MkDocsConfig, **_: object) -> str:
    """Gives each page its own set of anchors. MkDocs calls it before it renders the page."""
    config.mdx_configs["toc"]["slugify"] = github_anchors()
    return markdown


def on_post_build(config: MkDocsConfig) -> None:
    """Writes a redirect for each entry of `extra.redirects`. Raises PluginError if one would
    replace a page, or if its target does not exist."""
    site = Path(config.site_dir)
    for old, new in config.extra["redirects"].items():
        source = old.replace(".md", ".html")
        target, separator, anchor = new.replace(".md", ".html").partition("#")
        if (Path(config.docs_dir) / old).exists():
            raise PluginError(f"{old} is redirected, but still exists")
        if not (site / target).exists():
            raise PluginError(f"{old} is redirected to {new}, which does not exist")
        if anchor and f'id="{anchor}"' not in (site / target).read_text(encoding="utf-8"):
            raise PluginError(f"{old} is redirected to {new}, which has no such heading")
        link = posixpath.relpath(target, posixpath.dirname(source) or ".") + separator + anchor
        (site / source).write_text(REDIRECT.format(link=link), encoding="utf-8")
