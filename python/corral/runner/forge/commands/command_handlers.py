"""Serve the requests that `cowboy pr` and `cowboy issue` send from the sandbox to the proxy.

A request chooses only texts, a number and branches. It can change only the pull request of a branch
that its conversation may push.
"""

import asyncio
import json
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web

from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.commands import issue_outcomes, pull_opening, pull_reports
from corral.runner.forge.commands.command_requests import CommandRequest, parse_command_request
from corral.runner.forge.commands.references import Reference, parse_reference
from corral.runner.forge.comments import pull_replies
from corral.runner.forge.reading import screening
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.sightings import record_sighting
from corral.runner.forge.routes import ForgeRoute, hide_token, is_unattended
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import Facts, make_status


async def serve_pull_request(route: ForgeRoute, request: web.BaseRequest) -> web.Response:
    """Respond to `POST /pr/...` with the command's result or error."""
    if request.path not in (*_COMMANDS, issue_outcomes.PATH) or request.method != "POST":
        return web.Response(status=HTTPStatus.NOT_FOUND, text="Use `cowboy pr`.\n")
    try:
        result = await _run_command(route, request.path, await request.read())
    except CorralError as error:
        result = {"error": error.message, "hint": error.hint}
        result["is_usage"] = isinstance(error, UsageError)
        if isinstance(error, ForgeError) and error.is_temporary:
            result["retry_after_s"] = error.wait_s
    return web.json_response(body=hide_token(route, json.dumps(result).encode()))


async def _run_command(route: ForgeRoute, path: str, data: bytes) -> dict[str, Any]:
    if path == issue_outcomes.PATH:
        return await issue_outcomes.state_outcome(route, data)
    _check_route(route)
    stems = await asyncio.to_thread(home_branches.list_stems, route)
    command = parse_command_request(route, stems, data)
    async with open_forge(route) as forge:
        return await _COMMANDS[path](forge, command)


def _check_route(route: ForgeRoute) -> None:
    """Raise unless the route has a token and a branch of its own, which every command needs."""
    if not route["token"]:
        raise UnavailableError(f"{route['variable']} holds no token", hint="tell the operator")
    if not route["branch"]:
        raise UsageError("this sandbox has no branch of its own", hint="ask the agent in a chat")


async def _open(forge: Forge, command: CommandRequest) -> dict[str, Any]:
    """Serve `cowboy pr open`."""
    return {"text": await pull_opening.open_pull(forge, command)}


async def _comment(forge: Forge, command: CommandRequest) -> dict[str, Any]:
    """Serve `cowboy pr comment`."""
    return {"text": await pull_replies.post_reply(forge, command.body or "")}


async def _show_pull(forge: Forge, command: CommandRequest) -> dict[str, Any]:
    """Serve `cowboy pr show`, for the named pull request or else for the clone's branch."""
    if command.reference:
        return await _show_reference(
            forge, parse_reference(forge.route, command.reference, "pull"), command.page
        )
    facts = await _read_branch(forge, command._replace(unpushed=""))
    text = await pull_reports.build_pull_report(
        forge, command.branch, facts, command.page, may_push=command.may_push
    )
    if command.unpushed not in ("", facts.commit):
        text = f"Your commit {command.unpushed[:12]} is not pushed.\n{text}"
    return {"text": text}


async def _show_issue(forge: Forge, command: CommandRequest) -> dict[str, Any]:
    """Serve `cowboy issue show`."""
    return await _show_reference(
        forge, parse_reference(forge.route, command.reference, "issue"), command.page
    )


async def _show_reference(forge: Forge, reference: Reference, page: int) -> dict[str, Any]:
    """Return one page of the issue or pull request that a number or link names.

    Except on GitLab, the two share their numbers, so a reference to an issue may mean either.
    """
    if reference.kind == "issue":
        if issue := await forge.read_issue(reference.number):
            return {"text": await pull_reports.build_issue_report(forge, issue, page)}
        if forge.route["kind"] == "gitlab" or not await forge.read_pull_state(reference.number):
            repository = forge.route["repository"]
            raise UsageError(f"{repository} has no issue {reference.number} that can be shown")
    facts = await _read_numbered(forge, reference.number)
    return {"text": await pull_reports.build_pull_report(forge, "", facts, page)}


async def _read_checks(forge: Forge, command: CommandRequest) -> dict[str, Any]:
    """Serve one poll of `cowboy pr wait`: return the current state of a commit's checks."""
    if command.reference:
        reference = parse_reference(forge.route, command.reference, "pull")
        if reference.kind != "pull":
            raise UsageError("that link leads to an issue, which has no checks")
        facts = await _read_numbered(forge, reference.number)
    else:
        facts = await _read_branch(forge, command)
    if await screening.hides_checks(forge, facts.pull):
        raise UsageError("a task cannot read the checks of a non-writer's own commits")
    try:
        facts = await fact_readers.add_checks(forge, facts)
    except ForgeError as error:
        facts = await fact_readers.add_own_failure(forge, facts)
        if facts.checks is None or not error.is_refusal:
            raise
    if facts.pull:
        await asyncio.to_thread(record_sighting, forge.route["sightings"], facts.pull.number)
    status = make_status(facts)
    return {
        "commit": status.commit,
        "checks": status.checks,
        "has_conflict": status.has_conflict,
        "has_ended": not (status.running or status.waiting),
        "summary": pull_reports.describe_with_advice(status),
        "lines": pull_reports.list_check_lines(forge.route, facts.checks or ()),
        "text": pull_reports.format_checks(forge.route, facts),
    }


async def _read_branch(forge: Forge, command: CommandRequest) -> Facts:
    """Read the commit and pull request of the clone's branch from the forge.

    Raises `UsageError` if the branch's commits are not pushed.
    """
    if not command.branch:
        raise UsageError("the clone is on no branch", hint="name a pull request by its number")
    facts = await fact_readers.read_branch(forge, command.branch)
    if facts.pull and not facts.commit:  # a merge may delete its branch
        facts = facts._replace(commit=facts.pull.head)
    pull_opening.refuse_unpushed(command, facts.commit)
    return facts


async def _read_numbered(forge: Forge, number: int) -> Facts:
    """Read a pull request and its commit from the forge, by its number.

    Raises `UsageError` if there is none, or if this conversation may not read it.
    """
    pull = await forge.read_pull_state(number)
    if pull is None:
        message = f"{forge.route['repository']} has no pull request {number}"
        raise UsageError(message, hint=f"for an issue, run `cowboy issue show {number}`")
    if pull.is_fork and is_unattended(forge.route):  # even its checks are anybody's text
        raise UsageError("a follow-up cannot read a pull request from a fork")
    return await fact_readers.read_pull(forge, pull)


_COMMANDS: Final = {
    "/pr/open": _open,
    "/pr/comment": _comment,
    "/pr/show": _show_pull,
    "/pr/checks": _read_checks,
    "/pr/issue": _show_issue,
}
