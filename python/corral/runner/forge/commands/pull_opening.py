"""`cowboy pr open`: create a branch's pull request at most once, or update it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint
from corral.core.errors import StorageError, UnavailableError, UsageError
from corral.core.text import printable
from corral.runner.crashpoints import OPEN_ANSWERED, OPEN_INTENDED, OPEN_RECORDED
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.commands import stacks, targets
from corral.runner.forge.commands.command_requests import CommandRequest
from corral.runner.forge.commands.pull_reports import describe_pull
from corral.runner.forge.comments.posting import wait_for_late_creation
from corral.runner.forge.facts import Pull
from corral.runner.forge.reading import screening
from corral.runner.forge.reading.quoting import quote_label
from corral.runner.forge.records import home_branches, own_texts
from corral.runner.forge.records.journal import (
    Entry,
    Step,
    read_entries,
    record_intent,
    record_result,
)
from corral.runner.forge.records.locks import hold_lock
from corral.runner.forge.routes import is_branch_name
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import Facts, make_status

TITLE_MAX_CHARS: Final = 240
BODY_MAX_CHARS: Final = 60_000
LOCK_TIMEOUT_S: Final = 90.0
_RETITLED: Final = (
    "That replaced its title. If this is an unrelated task, it belongs on a new branch from the "
    "base, and this pull request needs its old title and description back. The old title was:"
)


async def open_pull(forge: Forge, command: CommandRequest) -> str:
    """Create the branch's pull request or update its open one, and return the text to print."""
    await _validate(forge, command)
    if "follow_up" in forge.route:
        return await _correct_pull(forge, command)
    base_remark = ""
    if not command.base:
        base_remark = await targets.resolve_base(forge, command.branch)
    journal = forge.route["journal"]
    remark = ""
    async with _lock_branch(home_branches.locate_lock(forge.route, command.branch)):
        commit = await _read_head(forge, command)
        pull = await _find_pull_with_commit(forge, command, commit)
        if pull is None and await asyncio.to_thread(_has_unanswered_open, journal, command.branch):
            await wait_for_late_creation()
            pull = await _find_pull_with_commit(forge, command, commit)
        if pull is None:
            pull = await _create_pull(forge, command, commit)
            await asyncio.to_thread(own_texts.record_texts, forge.route, pull, has_body=True)
            outcome = "Opened."
            if base_remark:
                is_first = await asyncio.to_thread(targets.claim_remark, forge.route, pull)
                remark = base_remark if is_first else ""
        elif pull.state == "open":
            pull, remark = await _update_pull(forge, command, pull)
            outcome = "Updated."
        elif pull.state == "merged":
            outcome = "Nothing to open: there is no new commit."
        else:
            message = f"{printable(pull.url)} was closed without a merge"
            raise UsageError(message, hint="`cowboy pr show` may say why; a person can reopen it")
        crashpoint(OPEN_ANSWERED)
        opened = Entry(Step.OPENED, command.branch, url=pull.url)
        await asyncio.to_thread(record_result, journal, opened)
        crashpoint(OPEN_RECORDED)
    if command.is_draft and not pull.is_draft:
        outcome += " It is no draft: --draft applies only to a new pull request."
    return f"{outcome} {describe_pull(pull)}\n{remark}".strip()


def refuse_unpushed(command: CommandRequest, commit: str) -> None:
    """Raise `UsageError` if the clone has commits that the server's branch lacks.

    `commit` is the branch's commit on the server, or empty if it is not there.
    """
    branch = printable(command.branch)
    hint = f"first run: git push origin HEAD:refs/heads/{branch}"
    if not command.may_push:
        hint = "this conversation may not push it; name a pull request by its number"
    if not commit:
        raise UsageError(f"the branch {branch} is not pushed", hint=hint)
    if command.unpushed not in ("", commit):
        raise UsageError(f"commit {command.unpushed[:12]} is not pushed to {branch}", hint=hint)


async def _validate(forge: Forge, command: CommandRequest) -> None:
    """Raise `UsageError` if `cowboy pr open` is not allowed here, or has a bad argument."""
    follow_up = forge.route.get("follow_up")
    if follow_up and (command.base or command.branch != follow_up["branch"]):
        message = "a follow-up can change only the title and description of its own pull request"
        raise UsageError(message, hint=f"run it on {follow_up['branch']}, without --base")
    if not 0 < len(command.title) <= TITLE_MAX_CHARS:
        raise UsageError(f"--title needs 1 to {TITLE_MAX_CHARS} characters")
    if len(command.body or "") > BODY_MAX_CHARS:
        raise UsageError(f"--body can have at most {BODY_MAX_CHARS} characters")
    if not command.may_push:
        own = f"{forge.route['branch']}-NAME"
        raise UsageError(
            "the current branch is not one that this conversation may push",
            hint=f"run `git switch -c {own} && git push`. If the work builds on somebody's branch, "
            "then open it with `--base THEIR_BRANCH`",
        )
    if command.base == command.branch:
        raise UsageError("--base names the pull request's own branch")
    if command.base and not (
        is_branch_name(command.base) and await forge.read_branch(command.base)
    ):
        message = f"--base: the server has no branch {printable(command.base)}"
        raise UsageError(message, hint="name it without origin/")


async def _read_head(forge: Forge, command: CommandRequest) -> str:
    """Return the branch's commit on the server. Raises `UsageError` if the clone is ahead."""
    commit = await forge.read_branch(command.branch)
    if commit is None:
        pull = await forge.find_pull(command.branch)  # a merge may delete its branch
        commit = pull.head if pull else ""
    refuse_unpushed(command, commit)
    return commit


async def _find_pull_with_commit(forge: Forge, command: CommandRequest, commit: str) -> Pull | None:
    """Return the pull request that has this commit, even if it has ended.

    A merged one does not count if its work has not reached the base that the command names.
    """
    pull = await forge.find_pull(command.branch)
    if pull is None or pull.state == "open":
        return pull
    if pull.head != commit:
        return None
    if pull.state == "merged" and await _needs_another(forge, command, pull):
        return None
    return pull


async def _needs_another(forge: Forge, command: CommandRequest, merged: Pull) -> bool:
    """Whether `--base` names a branch that the merge has not reached.

    Raises `UsageError` if the work is stranded and no base is named, or if its branch is gone.
    """
    path = await stacks.trace_merge(forge, merged)
    if path.lacking and not command.base:
        lacking = printable(path.lacking)
        raise UsageError(
            f"nothing was opened: pull request {merged.number} was merged into "
            f"{printable(merged.base)}, but {lacking} lacks the work",
            hint=f"repeat this command with --base {lacking}",
        )
    if not command.base or command.base in path.reached:
        return False
    refuse_unpushed(command, await forge.read_branch(command.branch) or "")
    return True


async def _create_pull(forge: Forge, command: CommandRequest, commit: str) -> Pull:
    """Log the attempt, and create the pull request. After an error, look if it exists anyway."""
    journal = forge.route["journal"]
    base = command.base or await forge.read_base()
    await asyncio.to_thread(record_intent, journal, Entry(Step.OPENING, command.branch))
    crashpoint(OPEN_INTENDED)
    body = command.body or ""
    try:
        return await forge.create_pull(
            command.branch, base, command.title, body, is_draft=command.is_draft
        )
    except ForgeError as error:
        # The response may be lost, or somebody else was faster.
        if not error.wait_s and (pull := await _find_pull_with_commit(forge, command, commit)):
            return pull
        if error.is_temporary:
            error.hint = error.hint or "repeat the command later; that makes no second pull request"
        else:
            await asyncio.to_thread(record_result, journal, Entry(Step.OPEN_FAILED, command.branch))
        raise


async def _update_pull(forge: Forge, command: CommandRequest, before: Pull) -> tuple[Pull, str]:
    """Update an open pull request. Return it, and a warning if its title was replaced."""
    old_title = quote_label(forge.route, before.title)
    if before.title != command.title:  # a stranger can open a pull request for a task's branch
        selection = await screening.select_texts(forge, before, ())
        if selection.description_reason:
            old_title = "(left out)"
    pull = await forge.update_pull(before, command.title, command.body, command.base)
    has_body = command.body is not None
    await asyncio.to_thread(own_texts.record_texts, forge.route, pull, has_body=has_body)
    if pull.title == before.title:
        return pull, ""
    retitled = Entry(Step.RETITLED, command.branch)
    await asyncio.to_thread(record_result, forge.route["journal"], retitled)
    return pull, f"{_RETITLED}\n{old_title}"


async def _correct_pull(forge: Forge, command: CommandRequest) -> str:
    """Replace the title and description for a follow-up turn, which never opens a pull request."""
    hint = "say in your reply what should change"
    async with _lock_branch(home_branches.locate_lock(forge.route, command.branch)):
        pull = await forge.read_pull(forge.route["follow_up"]["number"])
        if pull is None or pull.state != "open":
            raise UsageError("the pull request is no longer open")
        if not await asyncio.to_thread(own_texts.is_unedited, forge.route, pull):
            raise UsageError("a person may have changed the title or description", hint=hint)
        facts = await fact_readers.add_reviews(forge, Facts(pull.head, pull))
        if pull.merges_itself or make_status(facts).may_be_approved:
            raise UsageError("the pull request is approved, or set to merge by itself", hint=hint)
        pull, _ = await _update_pull(forge, command, pull)
    return f"Updated. {describe_pull(pull)}"


def _has_unanswered_open(journal: str, branch: str) -> bool:
    """Whether the last logged attempt to open the branch's pull request has no known outcome."""
    for entry in reversed(read_entries(journal)[0]):
        if entry.branch == branch and entry.step in (Step.OPENING, Step.OPENED, Step.OPEN_FAILED):
            return entry.step == Step.OPENING
    return False


@contextlib.asynccontextmanager
async def _lock_branch(lock: Path) -> AsyncIterator[None]:
    """Hold a file lock, so that only one `cowboy pr open` runs for a branch at a time.

    A forge's own check for duplicates need not be atomic.
    """
    try:
        async with hold_lock(lock, LOCK_TIMEOUT_S):
            yield
    except TimeoutError:
        raise UnavailableError("another `cowboy pr open` still runs", hint="try later") from None
    except OSError as error:
        raise StorageError(f"nothing was opened: cannot record it: {error.strerror}") from None
