"""`cowboy pr open`: create a branch's pull request at most once, or update it."""

import asyncio
import contextlib
import fcntl
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint
from corral.core.errors import StorageError, UnavailableError, UsageError
from corral.core.text import printable
from corral.runner.crashpoints import OPEN_ANSWERED, OPEN_INTENDED, OPEN_RECORDED
from corral.runner.forge import home_branches, targets
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.facts import Pull
from corral.runner.forge.journal import Entry, Step, read_entries, record_intent, record_result
from corral.runner.forge.orders import Order
from corral.runner.forge.pull_reports import describe_pull
from corral.runner.forge.quoting import quote_label
from corral.runner.forge.routes import is_branch_name
from corral.runner.storage.directories import make_private

TITLE_MAX_CHARS: Final = 240
BODY_MAX_CHARS: Final = 60_000
LOCK_TIMEOUT_S: Final = 90.0
LOCK_POLL_S: Final = 0.1
LATE_CREATION_S: Final = 5.0
_RETITLED: Final = (
    "That replaced its title. If this is an unrelated task, it belongs on a new branch from the "
    "base, and this pull request needs its old title and description back. The old title was:"
)


async def open_pull(forge: Forge, order: Order) -> str:
    """Return what the command prints."""
    await _check_order(forge, order)
    if not order.base:
        await targets.settle_target(forge, order.branch)
    journal = forge.route["journal"]
    remark = ""
    async with _exclude_others(home_branches.locate_lock(forge.route, order.branch)):
        commit = await _read_head(forge, order)
        pull = await _find_current(forge, order.branch, commit)
        if pull is None and await asyncio.to_thread(_has_unanswered_open, journal, order.branch):
            await asyncio.sleep(LATE_CREATION_S)  # the server may still be working on it
            pull = await _find_current(forge, order.branch, commit)
        if pull is None:
            pull = await _create_pull(forge, order, commit)
            outcome = "Opened."
        elif pull.state == "open":
            pull, remark = await _update_pull(forge, order, pull)
            outcome = "Updated."
        elif pull.state == "merged":
            outcome = "Nothing to open: there is no new commit."
        else:
            message = f"{printable(pull.url)} was closed without a merge"
            raise UsageError(message, hint="`cowboy pr show` may say why; a person can reopen it")
        crashpoint(OPEN_ANSWERED)
        opened = Entry(Step.OPENED, order.branch, url=pull.url)
        await asyncio.to_thread(record_result, journal, opened)
        crashpoint(OPEN_RECORDED)
    if order.is_draft and not pull.is_draft:
        outcome += " It is no draft: --draft applies only to a new pull request."
    return f"{outcome} {describe_pull(pull)}\n{remark}".strip()


def refuse_unpushed(order: Order, commit: str) -> None:
    """`commit` is the branch's on the server, or empty. The clone must not be ahead of it."""
    branch = printable(order.branch)
    hint = f"first run: git push origin HEAD:refs/heads/{branch}"
    if not order.may_push:
        hint = "this conversation may not push it; name a pull request by its number"
    if not commit:
        raise UsageError(f"the branch {branch} is not pushed", hint=hint)
    if order.unpushed not in ("", commit):
        raise UsageError(f"commit {order.unpushed[:12]} is not pushed to {branch}", hint=hint)


async def _check_order(forge: Forge, order: Order) -> None:
    if "follow_up" in forge.route:
        raise UsageError("a follow-up only adds commits to its pull request", hint="run: git push")
    if not 0 < len(order.title) <= TITLE_MAX_CHARS:
        raise UsageError(f"--title needs 1 to {TITLE_MAX_CHARS} characters")
    if len(order.body or "") > BODY_MAX_CHARS:
        raise UsageError(f"--body can have at most {BODY_MAX_CHARS} characters")
    if not order.may_push:
        own = f"{forge.route['branch']}-NAME"
        raise UsageError(
            "the current branch is not one that this conversation may push",
            hint=f"run `git switch -c {own} && git push`. If the work builds on somebody's branch, "
            "then open it with `--base THEIR_BRANCH`",
        )
    if order.base == order.branch:
        raise UsageError("--base names the pull request's own branch")
    if order.base and not (is_branch_name(order.base) and await forge.read_branch(order.base)):
        message = f"--base: the server has no branch {printable(order.base)}"
        raise UsageError(message, hint="name it without origin/")


async def _read_head(forge: Forge, order: Order) -> str:
    commit = await forge.read_branch(order.branch)
    if commit is None:
        pull = await forge.find_pull(order.branch)  # a merge may delete its branch
        commit = pull.head if pull else ""
    refuse_unpushed(order, commit)
    return commit


async def _find_current(forge: Forge, branch: str, commit: str) -> Pull | None:
    """Return the pull request that has this commit, even if it has ended."""
    pull = await forge.find_pull(branch)
    if pull and (pull.state == "open" or pull.head == commit):
        return pull
    return None


async def _create_pull(forge: Forge, order: Order, commit: str) -> Pull:
    journal = forge.route["journal"]
    base = order.base or await forge.read_base()
    await asyncio.to_thread(record_intent, journal, Entry(Step.OPENING, order.branch))
    crashpoint(OPEN_INTENDED)
    body = order.body or ""
    try:
        return await forge.create_pull(
            order.branch, base, order.title, body, is_draft=order.is_draft
        )
    except ForgeError as error:
        # The response may be lost, or somebody else was faster.
        if not error.wait_s and (pull := await _find_current(forge, order.branch, commit)):
            return pull
        if error.is_temporary:
            error.hint = error.hint or "repeat the command later; that makes no second pull request"
        else:
            await asyncio.to_thread(record_result, journal, Entry(Step.OPEN_FAILED, order.branch))
        raise


async def _update_pull(forge: Forge, order: Order, before: Pull) -> tuple[Pull, str]:
    """Also return a remark if the title was replaced."""
    pull = await forge.update_pull(before, order.title, order.body, order.base)
    if pull.title == before.title:
        return pull, ""
    retitled = Entry(Step.RETITLED, order.branch)
    await asyncio.to_thread(record_result, forge.route["journal"], retitled)
    return pull, f"{_RETITLED}\n{quote_label(forge.route, before.title)}"


def _has_unanswered_open(journal: str, branch: str) -> bool:
    for entry in reversed(read_entries(journal)[0]):
        if entry.branch == branch and entry.step in (Step.OPENING, Step.OPENED, Step.OPEN_FAILED):
            return entry.step == Step.OPENING
    return False


@contextlib.asynccontextmanager
async def _exclude_others(lock: Path) -> AsyncIterator[None]:
    """Exclude any other `open`: a forge's own check for duplicates need not be atomic."""
    try:
        await asyncio.to_thread(make_private, lock.parent)
        with os.fdopen(os.open(lock, os.O_WRONLY | os.O_CREAT, 0o600), "ab") as file:
            async with asyncio.timeout(LOCK_TIMEOUT_S):
                while True:
                    with contextlib.suppress(BlockingIOError):
                        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                        break
                    await asyncio.sleep(LOCK_POLL_S)
            yield
    except TimeoutError:
        raise UnavailableError("another `cowboy pr open` still runs", hint="try later") from None
    except OSError as error:
        raise StorageError(f"nothing was opened: cannot record it: {error.strerror}") from None
