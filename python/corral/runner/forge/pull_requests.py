"""The proxy's side of `cowboy pr`. A request chooses only a text and one of its own branches."""

import asyncio
import contextlib
import fcntl
import json
import os
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Any, Final, NamedTuple

from aiohttp import web

from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError, StorageError, UnavailableError, UsageError
from corral.core.text import printable, storable
from corral.runner.crashpoints import OPEN_ANSWERED, OPEN_INTENDED, OPEN_RECORDED
from corral.runner.forge import pull_reports, targets
from corral.runner.forge.api.base import Forge, Pull
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.journal import Entry, Step, read_entries, record_intent, record_result
from corral.runner.forge.routes import ForgeRoute, hide_token, owns_branch

TITLE_MAX_CHARS: Final = 240
BODY_MAX_CHARS: Final = 60_000
LOCK_TIMEOUT_S: Final = 90.0
LOCK_POLL_S: Final = 0.1
LATE_CREATION_S: Final = 5.0


class Order(NamedTuple):
    """A command's request. `unpushed` is the clone's commit, unless git knows it to be pushed."""

    branch: str
    unpushed: str
    title: str
    body: str | None
    is_draft: bool


async def serve_pull_request(route: ForgeRoute, request: web.BaseRequest) -> web.Response:
    """Respond to `POST /pr/...` with the command's result or error."""
    command = {"/pr/open": _open, "/pr/show": _show, "/pr/checks": _poll}.get(request.path)
    if command is None or request.method != "POST":
        return web.Response(status=HTTPStatus.NOT_FOUND, text="Use `cowboy pr`.\n")
    try:
        order = _parse_order(route, await request.read())
        async with open_forge(route) as forge:
            result = await command(forge, order)
    except CorralError as error:
        result = {"error": error.message, "hint": error.hint}
        result["is_usage"] = isinstance(error, UsageError)
        if isinstance(error, ForgeError) and error.is_temporary:
            result["retry_after_s"] = error.wait_s
    return web.json_response(body=hide_token(route, json.dumps(result).encode()))


def _parse_order(route: ForgeRoute, data: bytes) -> Order:
    if not route["token"]:
        raise UnavailableError(f"{route['variable']} holds no token", hint="tell the operator")
    if not route["branch"]:
        raise UsageError("this sandbox has no branch of its own", hint="ask the agent in a chat")
    try:
        fields = json.loads(data)
        own = [name for name in fields["branches"] if owns_branch(route, name)]
        branch = own[0] if own else route["branch"]
        body = fields.get("body")
        return Order(
            branch=branch,
            unpushed="" if branch in fields["pushed_to"] else storable(fields["commit"]),
            title=" ".join(pull_reports.redact(route, fields.get("title", "")).split()),
            body=None if body is None else pull_reports.redact(route, body),
            is_draft=bool(fields.get("draft")),
        )
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        raise UsageError("the request is malformed", hint="use `cowboy pr`") from None


async def _read_head(forge: Forge, branch: str, unpushed: str = "") -> str:
    """Return the pushed commit. Raises `UsageError` if there is none, or the clone is ahead."""
    hint = f"first run: git push origin HEAD:refs/heads/{branch}"
    commit = await forge.read_branch(branch)
    if commit is None:
        pull = await forge.find_pull(branch)  # a merge may delete its branch
        if pull is None:
            raise UsageError(f"the branch {branch} is not pushed", hint=hint)
        commit = pull.head
    if unpushed not in ("", commit):
        raise UsageError(f"commit {unpushed[:12]} is not pushed to {branch}", hint=hint)
    return commit


async def _show(forge: Forge, order: Order) -> dict[str, Any]:
    commit = await _read_head(forge, order.branch)
    text = await pull_reports.build_report(forge, order.branch, commit)
    if order.unpushed not in ("", commit):
        text = f"Your commit {order.unpushed[:12]} is not pushed.\n{text}"
    return {"text": text}


async def _poll(forge: Forge, order: Order) -> dict[str, Any]:
    commit = await _read_head(forge, order.branch, order.unpushed)
    checks = await forge.list_checks(order.branch, commit)
    return {
        "result": pull_reports.judge_checks(checks),
        "seen": [commit, *sorted(f"{check.name} {check.status}" for check in checks)],
        "text": pull_reports.format_checks(forge, commit, checks),
    }


async def _open(forge: Forge, order: Order) -> dict[str, Any]:
    await targets.settle_target(forge, order.branch)
    if not 0 < len(order.title) <= TITLE_MAX_CHARS:
        raise UsageError(f"--title needs 1 to {TITLE_MAX_CHARS} characters")
    if len(order.body or "") > BODY_MAX_CHARS:
        raise UsageError(f"--body can have at most {BODY_MAX_CHARS} characters")
    journal = forge.route["journal"]
    async with _lock_journal(journal):
        commit = await _read_head(forge, order.branch, order.unpushed)
        pull = await _find_current(forge, order.branch, commit)
        if pull is None and await asyncio.to_thread(_has_unanswered_open, journal, order.branch):
            await asyncio.sleep(LATE_CREATION_S)  # the server may still be working on it
            pull = await _find_current(forge, order.branch, commit)
        if pull is None:
            pull = await _create_pull(forge, order, commit)
            outcome = "Opened."
        elif pull.state == "open":
            pull = await forge.update_pull(pull, order.title, order.body)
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
    return {"text": f"{outcome} {pull_reports.describe_pull(pull, order.branch)}"}


async def _find_current(forge: Forge, branch: str, commit: str) -> Pull | None:
    """Return the pull request that has this commit, even if it has ended."""
    pull = await forge.find_pull(branch)
    if pull and (pull.state == "open" or pull.head == commit):
        return pull
    return None


async def _create_pull(forge: Forge, order: Order, commit: str) -> Pull:
    journal = forge.route["journal"]
    await asyncio.to_thread(record_intent, journal, Entry(Step.OPENING, order.branch))
    crashpoint(OPEN_INTENDED)
    body = order.body or ""
    try:
        return await forge.create_pull(order.branch, order.title, body, is_draft=order.is_draft)
    except ForgeError as error:
        # The response may be lost, or somebody else was faster.
        if not error.wait_s and (pull := await _find_current(forge, order.branch, commit)):
            return pull
        if error.is_temporary:
            error.hint = error.hint or "repeat the command later; that makes no second pull request"
        else:
            await asyncio.to_thread(record_result, journal, Entry(Step.OPEN_FAILED, order.branch))
        raise


def _has_unanswered_open(journal: str, branch: str) -> bool:
    for entry in reversed(read_entries(journal)[0]):
        if entry.branch == branch and entry.step in (Step.OPENING, Step.OPENED, Step.OPEN_FAILED):
            return entry.step == Step.OPENING
    return False


@contextlib.asynccontextmanager
async def _lock_journal(journal: str) -> AsyncIterator[None]:
    """Exclude any other `open`: a forge's own check for duplicates need not be atomic."""
    try:
        with os.fdopen(os.open(journal, os.O_WRONLY | os.O_CREAT, 0o600), "ab") as file:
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
