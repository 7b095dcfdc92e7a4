"""The branches that a home's conversations have pushed, which its chats may all continue.

A conversation's branch `corral/ID` is the *stem* of itself and of each `corral/ID-…`. A home has a
folder with one journal for each stem. Proxies append to them, and no sandbox sees them.
"""

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote

from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.routes import ForgeRoute, find_stem
from corral.runner.storage.directories import make_private

_SHARED_STEPS: Final = (Step.PUSHING, Step.REPLACING)


def list_stems(route: ForgeRoute) -> list[str]:
    """Return the branch prefixes `corral/ID` that a conversation may push.

    That is its own and, if it serves a chat, those of all conversations in its home directory.
    """
    stems = [route["branch"]]
    if os.path.lexists(route["chat_mark"]):
        with contextlib.suppress(OSError):
            stems += [unquote(path.name) for path in Path(route["home"]).iterdir()]
    return stems


def share_entries(home: str | Path, entries: Sequence[Entry]) -> None:
    """Copy a conversation's push attempts to the log that its home directory shares.

    Raises `OSError`.
    """
    shared = [entry for entry in entries if entry.step in _SHARED_STEPS]
    for stem in {find_stem(entry.branch) for entry in shared}:
        path = _locate_journal(home, stem)
        known = journal.read_entries(path)[0]
        new = [one for one in shared if find_stem(one.branch) == stem and one not in known]
        if new:
            make_private(path.parent)
            journal.record_intent(path, *new)


def append_entries(home: str | Path, stem: str, entries: Sequence[Entry]) -> None:
    """Add to the home directory's log of a stem. Raises `OSError`."""
    journal.record_intent(_locate_journal(home, stem), *entries)


def drop_foreign(home: Path, entries: Sequence[Entry]) -> list[Entry]:
    """Return the log entries, except those of branches that only other homes have pushed.

    `home` is the folder with the journals of one home directory. Raises `OSError`.
    """
    foreign = set()
    for stem in {find_stem(entry.branch) for entry in entries if entry.branch}:
        path = _locate_journal(home, stem)
        if not path.exists() and any(home.parent.glob(f"*/{path.name}")):
            foreign.add(stem)
    return [entry for entry in entries if find_stem(entry.branch) not in foreign]


def has_attempts(homes: Path, stem: str) -> bool:
    """Whether any of the home directories in this folder has logged a push to the stem."""
    return any(_locate_journal(home, stem).exists() for home in homes.glob("*"))


def read_history(route: ForgeRoute, stem: str) -> list[Entry]:
    """Return the logged pushes to the branches with the prefix `stem`, such as `corral/ID`.

    Those of all conversations in the home directory come first, and then this conversation's
    whole log.
    """
    shared, _ = journal.read_entries(_locate_journal(route["home"], stem))
    own, _ = journal.read_entries(route["journal"])
    return shared + own


def read_own_commits(route: ForgeRoute, branch: str) -> list[str]:
    """Return the commits that conversations of this home directory tried to push to a branch."""
    return _select_pushed(read_history(route, find_stem(branch)), branch)


def read_foreign_tips(route: ForgeRoute, branch: str, current: str) -> dict[str, list[str]]:
    """Return the tips that other people have pushed to a branch, whose changes must not be lost.

    The branch is now at `current`. A tip is somebody else's if the branch had it without a push of
    ours. Each maps to the commits that we had pushed before it, oldest first, so that the caller
    can tell their changes from ours.
    """
    ours: list[str] = []
    foreign_tips: dict[str, list[str]] = {}
    history = dict.fromkeys(read_history(route, find_stem(branch)))  # both journals have ours
    for entry in (*history, Entry(Step.REPLACING, branch, current)):
        commit = entry.commit
        if entry.branch != branch or not commit.strip("0"):
            continue
        if entry.step is Step.PUSHING:
            ours.append(commit)
        elif entry.step is Step.REPLACING and commit not in ours:
            foreign_tips.setdefault(commit, ours.copy())
        elif entry.step is Step.REPLACING:
            # If the branch is back at a commit from before a tip, that tip has been withdrawn.
            foreign_tips = {
                tip: earlier for tip, earlier in foreign_tips.items() if commit not in earlier
            }
    return foreign_tips


def list_pushed(home: Path, branch: str) -> list[str]:
    """Return the commits that the conversations of one home directory pushed to the branch."""
    entries, _ = journal.read_entries(_locate_journal(home, find_stem(branch)))
    return _select_pushed(entries, branch)


def locate_lock(route: ForgeRoute, branch: str) -> Path:
    """Return the file to lock for a branch, which is the same for all who may push it."""
    return _locate_journal(route["home"], find_stem(branch))


def _select_pushed(entries: Sequence[Entry], branch: str) -> list[str]:
    """Return the commits of the logged attempts to push to this branch."""
    return [one.commit for one in entries if one.branch == branch and one.step is Step.PUSHING]


def _locate_journal(home: str | Path, stem: str) -> Path:
    """Return the file in which a home directory logs pushes to branches with this prefix."""
    return Path(home, quote(stem, safe=""))
