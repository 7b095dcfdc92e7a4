"""Collect the site's pages, and the repository files and folders that they link to.

The site mirrors the repository's layout, so links need no rewriting.
"""

import ast
import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import unquote, urlsplit

import markup
from markdown_it.token import Token

INDEX = "docs/README.md"
START = "README.md"
CHANGES = "CHANGELOG.md"
RAW = "raw"
PICTURES = {".png", ".svg", ".jpg", ".gif"}

Nav = list[dict[str, "str | list[str | dict[str, list[str]]]"]]


def pages(root: Path) -> list[str]:
    """List all pages. Each must be in the navigation; `Tree.missing` finds those that are not."""
    below = sorted(path.relative_to(root).as_posix() for path in root.glob("docs/**/*.md"))
    beside = [path.name for path in root.glob("CONTRIBUTING.md")]
    return [START, *below, *beside, CHANGES]


@dataclass
class Tree:
    """The pages' texts. `named` maps each linked file or folder to the pages that link to it."""

    root: Path
    texts: dict[str, str] = field(default_factory=dict)
    named: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def of(cls, root: Path) -> "Tree":
        tree = cls(root, {page: (root / page).read_text() for page in pages(root)})
        for page, text in tree.texts.items():
            for token, _ in markup.inlines(text):
                for link in markup.links(token):
                    tree._name(page, link)
        for folder in [path for path in tree.named if (root / path).is_dir()]:
            for inside in entries(root / folder):
                tree.named.setdefault(inside.relative_to(root).as_posix(), [])
        return tree

    def _name(self, page: str, link: str) -> None:
        target = aim(page, link)
        # MkDocs reports missing targets itself, with the page and the link.
        if target and target not in self.texts and (self.root / target).exists():
            named = self.named.setdefault(target, [])
            if page not in named:
                named.append(page)

    def missing(self) -> list[str]:
        """The pages that are not in the navigation."""
        there = set(_leaves(self.nav()))
        return [page for page in self.texts if page not in there]

    def nav(self) -> Nav:
        """Build the navigation from the index page's sections and the order of their links."""
        found: dict[str, list[str | dict[str, list[str]]]] = {}
        section, seen = "", {START, INDEX, CHANGES}
        for token, _ in markup.inlines(self.texts[INDEX]):
            section = _section(token.content) or section
            for target in self._targets(INDEX, token):
                if not section or target in seen:
                    continue
                seen.add(target)
                if posixpath.basename(target) == "README.md":
                    found[markup.title(self.texts[target])] = list(self._folder(target))
                    seen.update(self._folder(target))
                else:
                    _group(found.setdefault(section, []), _prefix(token.content)).append(target)
        sections: Nav = [{name: content} for name, content in found.items()]
        return [{"Start": START}, *sections, {"All pages": INDEX}, {"Changes": CHANGES}]

    def _folder(self, readme: str) -> list[str]:
        """List a folder's README, then the sibling pages that it links to, in link order."""
        there = posixpath.dirname(readme)
        targets = [
            target
            for token, _ in markup.inlines(self.texts[readme])
            for target in self._targets(readme, token)
            if posixpath.dirname(target) == there
        ]
        return list(dict.fromkeys([readme, *targets]))

    def _targets(self, page: str, token: Token) -> Iterator[str]:
        """Yield the link targets that are pages or other files under `docs/`."""
        for link in markup.links(token):
            target = aim(page, link)
            if target in self.texts or (target in self.named and target.startswith("docs/")):
                yield target


def aim(page: str, link: str) -> str:
    """Resolve a link to a repository path. Return "" for an external or same-page link."""
    parts = urlsplit(link)
    if parts.scheme or parts.netloc or not parts.path:
        return ""
    target = posixpath.normpath(posixpath.join(posixpath.dirname(page), unquote(parts.path)))
    return "" if target.startswith(("/", "..")) else target


def entries(folder: Path) -> list[Path]:
    """List a folder's non-empty files."""
    return sorted(
        path
        for path in folder.iterdir()
        if path.is_file() and path.stat().st_size and path.suffix not in {".pyc", ""}
    )


def source_page(tree: Tree, path: str) -> str:
    """Build a file's page: the pages that link to it, and its text with line numbers."""
    text = (tree.root / path).read_text()
    count = text.count("\n")
    raw = _link("the file itself", f"{RAW}/{path}", path)
    words = [f"{count} lines", raw, *_backlinks(tree, path)]
    shown = markup.fenced(text, markup.language_of(Path(path)))
    return f"{_front(path)}# `{path}`\n\n{' · '.join(words)}\n\n{shown}\n"


def folder_page(tree: Tree, path: str) -> str:
    """Build a folder's page: its files, each with a summary."""
    rows = [
        f"| {_link(one.name, f'{path}/{one.name}', path)} | {first_words(one)} |"
        for one in entries(tree.root / path)
    ]
    table = "\n".join(["| file | |", "| --- | --- |", *rows])
    words = " · ".join([f"{len(rows)} files", *_backlinks(tree, path)])
    return f"{_front(path)}# `{path}/`\n\n{words}\n\n{table}\n"


def _front(path: str) -> str:
    """Build front matter that excludes the page from search, where code would bury the docs."""
    return f"---\ntitle: {posixpath.basename(path)}\nsearch:\n  exclude: true\n---\n"


def first_words(path: Path) -> str:
    """Return the first paragraph of a file's opening docstring or comment, or ""."""
    text = path.read_text()
    if path.suffix == ".py":
        said = ast.get_docstring(ast.parse(text)) or ""
    else:
        comment = re.match(r"(?:#!.*\n)?((?:(?:#|--) ?.*\n)+)", text)
        said = re.sub(r"^(?:#|--) ?", "", comment[1], flags=re.MULTILINE) if comment else ""
    paragraph = " ".join(said.split("\n\n")[0].split())
    return re.sub(r"([|<>\[\]])", r"\\\1", paragraph)


def _backlinks(tree: Tree, path: str) -> list[str]:
    links = [_link(markup.title(tree.texts[page]), page, path) for page in tree.named[path]]
    return [f"named in {', '.join(links)}"] if links else []


def _link(text: str, target: str, page: str) -> str:
    words = re.sub(r"([\[\]*_])", r"\\\1", text)
    return f"[{words}]({posixpath.relpath(target, posixpath.dirname(page) or '.')})"


def _section(text: str) -> str:
    """Return the section name from `**How to**` or `**Tutorials:** …`, or ""."""
    found = re.match(r"\*\*([^*:]+):?\*\*", text)
    return found[1] if found else ""


def _prefix(text: str) -> str:
    """Return the group name from an item such as `TAMQ: [the protocol](…)`, or ""."""
    found = re.match(r"(\w+): \[", text)
    return found[1][0].upper() + found[1][1:] if found else ""


def _group(section: list[str | dict[str, list[str]]], name: str) -> list[str]:
    if not name:
        return section  # type: ignore[return-value]  # both list types accept pages
    for one in section:
        if isinstance(one, dict) and name in one:
            return one[name]
    section.append({name: []})
    return _group(section, name)


def _leaves(nav: object) -> Iterator[str]:
    match nav:
        case str():
            yield nav
        case dict():
            yield from _leaves(list(nav.values()))
        case list():
            for one in nav:
                yield from _leaves(one)
