"""The branches that a home's conversations have pushed, which its chats may all continue.

A home has a folder with one journal for each conversation's branch, `corral/ID`, which also covers
`corral/ID-…`. Proxies append to them, and no sandbox sees them.
"""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from corral.runner.forge import journal
from corral.runner.forge.journal import Entry, Step
from corral.runner.forge.routes import ForgeRoute, find_stem
from corral.runner.storage.directories import make_private

_SHARED_STEPS: Final = (Step.PUSHING, Step.REPLACING)


class Commits(NamedTuple):
    """The commits that a branch has had at Corral's pushes, oldest first."""

    ours: list[str]
    others: list[str]


def list_stems(route: ForgeRoute) -> list[str]:
    """Return the conversation's own branch and, if it serves a chat, the others of its home."""
    stems = [route["branch"]]
    if os.path.lexists(route["chat_mark"]):
        with contextlib.suppress(OSError):
            stems += [unquote(path.name) for path in Path(route["home"]).iterdir()]
    return stems


def share_entries(home: str | Path, entries: Sequence[Entry]) -> None:
    """Record the intent of a push for the whole home. Raises `OSError`."""
    shared = [entry for entry in entries if entry.step in _SHARED_STEPS]
    for stem in {find_stem(entry.branch) for entry in shared}:
        path = _locate_journal(home, stem)
        known = journal.read_entries(path)[0]
        new = [one for one in shared if find_stem(one.branch) == stem and one not in known]
        if new:
            make_private(path.parent)
            journal.record_intent(path, *new)


def drop_foreign(home: Path, entries: Sequence[Entry]) -> list[Entry]:
    """Leave out the entries of branches that only other homes have. Raises `OSError`."""
    foreign = set()
    for stem in {find_stem(entry.branch) for entry in entries if entry.branch}:
        path = _locate_journal(home, stem)
        if not path.exists() and any(home.parent.glob(f"*/{path.name}")):
            foreign.add(stem)
    return [entry for entry in entries if find_stem(entry.branch) not in foreign]


def read_history(route: ForgeRoute, stem: str) -> list[Entry]:
    """Return the home's entries for this branch, and then all of the conversation's own."""
    shared, _ = journal.read_entries(_locate_journal(route["home"], stem))
    own, _ = journal.read_entries(route["journal"])
    return shared + own


def read_commits(route: ForgeRoute, branch: str) -> Commits:
    entries = [entry for entry in read_history(route, find_stem(branch)) if entry.branch == branch]
    ours = [entry.commit for entry in entries if entry.step is Step.PUSHING]
    replaced = [entry.commit for entry in entries if entry.step is Step.REPLACING]
    others = [commit for commit in dict.fromkeys(replaced) if commit not in ours]
    return Commits(ours, others)


def list_pushed(home: Path, branch: str) -> list[str]:
    """Return the commits that a home has pushed to the branch."""
    entries, _ = journal.read_entries(_locate_journal(home, find_stem(branch)))
    return [one.commit for one in entries if one.branch == branch and one.step is Step.PUSHING]


def locate_lock(route: ForgeRoute, branch: str) -> Path:
    """Return a file that all conversations which may push this branch have in common."""
    return _locate_journal(route["home"], find_stem(branch))


def _locate_journal(home: str | Path, stem: str) -> Path:
    return Path(home, quote(stem, safe=""))
