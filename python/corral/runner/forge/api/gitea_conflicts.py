"""Find out whether a pull request on Gitea really conflicts with its base.

Gitea's `mergeable` is false for a conflict, but also for a draft and while it is still comparing.
So the files that both sides have changed are downloaded and merged here.
"""

import asyncio
import base64
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from corral.runner.forge.api.client import Client

FILES_MAX: Final = 30
MERGE_TIMEOUT_S: Final = 10
_CONFLICTS_MAX: Final = 127  # a higher exit status of `git merge-file` is an error


async def find_conflict(client: Client, head: str, base: str, merge_base: str) -> bool | None:
    """Whether the commits `head` and `base` conflict, by a trial merge of the files both changed.

    Return None if neither answer is proved, as for a file that one side may have renamed.
    """
    theirs = await _list_commits(client, head, base)
    if not theirs:
        return None if theirs is None else False
    ours = await _list_commits(client, base, head)
    if not ours:
        return None if ours is None else False
    if merge_base not in _list_parents(ours) & _list_parents(theirs):
        return None  # Gitea has not seen the last push yet
    our_changes = _list_changes(ours)
    their_changes = _list_changes(theirs)
    shared = sorted({path for path, _ in our_changes} & {path for path, _ in their_changes})
    we_added_files = any(status == "added" for _, status in our_changes)
    they_added_files = any(status == "added" for _, status in their_changes)
    is_certain = len(shared) <= FILES_MAX
    for path in shared[:FILES_MAX]:
        url = f"/contents/{quote(path)}"
        files = [await client.find(url, ref=commit) for commit in (head, merge_base, base)]
        our_file, _, their_file = files
        we_may_have_renamed = we_added_files and not our_file
        they_may_have_renamed = they_added_files and not their_file
        may_be_renamed = we_may_have_renamed or they_may_have_renamed
        has_conflict = await asyncio.to_thread(_merge_file, files, may_be_renamed=may_be_renamed)
        if has_conflict:
            return True
        if has_conflict is None:
            is_certain = False
    return False if is_certain else None


async def _list_commits(client: Client, start: str, end: str) -> list[Any] | None:
    """Return the commits that `end` has and `start` lacks, or None if the forge does not say."""
    options = {"files": "true", "verification": "false"}
    comparison = await client.read_if_allowed(f"/compare/{start}...{end}", **options)
    if comparison is None:
        return None
    return list(comparison["commits"] or [])


def _list_parents(commits: list[Any]) -> set[str]:
    return {parent["sha"] for commit in commits for parent in commit["parents"]}


def _list_changes(commits: list[Any]) -> set[tuple[str, str]]:
    """Return the path and kind of change, such as `added`, of each file that the commits touch."""
    return {(f["filename"], f["status"]) for commit in commits for f in commit["files"] or []}


def _merge_file(files: list[Any], *, may_be_renamed: bool) -> bool | None:
    """Whether merging one file gives a conflict; None if that cannot be told.

    `files` has the API's JSON for our version, the common ancestor's and theirs, with None where
    the file does not exist.
    """
    if any(isinstance(file, list) for file in files):
        return None  # a directory
    ours, common, theirs = (file and file["sha"] for file in files)
    if ours == theirs or common in (ours, theirs):
        return False
    if not ours or not theirs:
        return None if may_be_renamed else True
    if any(file and file["content"] is None for file in files):
        return None  # too large, or no regular file
    contents = [base64.b64decode(file["content"]) if file else b"" for file in files]
    if any(b"\0" in content[:8000] for content in contents):
        return True  # git merges no binary files
    with tempfile.TemporaryDirectory() as folder:
        names = ["ours", "common", "theirs"]
        for name, content in zip(names, contents, strict=True):
            Path(folder, name).write_bytes(content)
        command = ["git", "merge-file", "--quiet", *names]
        variables = {"PATH": os.environ.get("PATH", os.defpath)}
        try:
            status = subprocess.call(command, cwd=folder, env=variables, timeout=MERGE_TIMEOUT_S)
        except OSError, subprocess.TimeoutExpired:
            return None
    if not 0 <= status <= _CONFLICTS_MAX:
        return None
    return status > 0
