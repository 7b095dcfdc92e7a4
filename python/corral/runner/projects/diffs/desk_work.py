"""Let a chat's `!diff` include the work that a terminal did before it handed its session off."""

import asyncio
import contextlib
from datetime import datetime
from pathlib import Path
from typing import Any

from corral.runner.projects.attachments import provenance
from corral.runner.projects.diffs.diff_bases import choose_base
from corral.runner.projects.diffs.tree_search import (
    READ_ERRORS,
    START_TIMEOUT_S,
    TREES_MAX,
    build_start,
    find_trees,
)
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.working_tree import ABSENT
from corral.runner.storage import records
from corral.runner.storage.directories import Channel


async def build_records(
    git: Git, channel: Channel, root: Path, base_branch: str, began: datetime | None, until_ns: int
) -> dict[str, Any]:
    """Return the records with which the chat's session starts.

    The terminal's session `began` at that time. The changes up to `until_ns` become the chat's.
    """
    initial: dict[str, Any] = {}
    deleted = []
    starts = {}
    with contextlib.suppress(*READ_ERRORS):
        trees = find_trees(git, channel, root, is_private=False)
        async with asyncio.timeout(START_TIMEOUT_S):
            for tree in trees[:TREES_MAX]:
                await tree.open()
                start = await tree.read_head_at(began) if began else tree.head
                starts[tree.subfolder] = start
                initial[records.START] = build_start(trees, starts)
                if until_ns:
                    base = await choose_base(tree, start, base_branch)
                    changes = await tree.list_changes(base.commit)
                    deleted += [
                        tree.top / change.path for change in changes if change.new_mode == ABSENT
                    ]
    if until_ns:
        initial[records.FILES] = provenance.build_inheritance(until_ns, deleted)
    return initial
