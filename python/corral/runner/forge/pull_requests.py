"""The proxy's side of `cowboy pr` and `cowboy issue`.

A request chooses only texts, a number and branches. It can change only the pull request of a branch
that its conversation may push.
"""

import asyncio
import json
from http import HTTPStatus
from typing import Any, Final

from aiohttp import web

from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.runner.forge import home_branches, openings, pull_reports, readings
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.orders import Order, parse_order
from corral.runner.forge.references import Reference, parse_reference
from corral.runner.forge.routes import ForgeRoute, hide_token
from corral.runner.forge.sightings import record_sighting
from corral.runner.forge.status import Facts, make_status


async def serve_pull_request(route: ForgeRoute, request: web.BaseRequest) -> web.Response:
    """Respond to `POST /pr/...` with the command's result or error."""
    command = _COMMANDS.get(request.path)
    if command is None or request.method != "POST":
        return web.Response(status=HTTPStatus.NOT_FOUND, text="Use `cowboy pr`.\n")
    try:
        _check_route(route)
        stems = await asyncio.to_thread(home_branches.list_stems, route)
        order = parse_order(route, stems, await request.read())
        async with open_forge(route) as forge:
            result = await command(forge, order)
    except CorralError as error:
        result = {"error": error.message, "hint": error.hint}
        result["is_usage"] = isinstance(error, UsageError)
        if isinstance(error, ForgeError) and error.is_temporary:
            result["retry_after_s"] = error.wait_s
    return web.json_response(body=hide_token(route, json.dumps(result).encode()))


def _check_route(route: ForgeRoute) -> None:
    if not route["token"]:
        raise UnavailableError(f"{route['variable']} holds no token", hint="tell the operator")
    if not route["branch"]:
        raise UsageError("this sandbox has no branch of its own", hint="ask the agent in a chat")


async def _open(forge: Forge, order: Order) -> dict[str, Any]:
    return {"text": await openings.open_pull(forge, order)}


async def _show_pull(forge: Forge, order: Order) -> dict[str, Any]:
    if order.reference:
        return await _show(forge, parse_reference(forge.route, order.reference, "pull"), order.page)
    facts = await _read_branch(forge, order._replace(unpushed=""))
    text = await pull_reports.build_pull_report(
        forge, order.branch, facts, order.page, may_push=order.may_push
    )
    if order.unpushed not in ("", facts.commit):
        text = f"Your commit {order.unpushed[:12]} is not pushed.\n{text}"
    return {"text": text}


async def _show_issue(forge: Forge, order: Order) -> dict[str, Any]:
    return await _show(forge, parse_reference(forge.route, order.reference, "issue"), order.page)


async def _show(forge: Forge, reference: Reference, page: int) -> dict[str, Any]:
    """Where issues and pull requests share their numbers, a link to an issue may mean either."""
    if reference.kind == "issue":
        if issue := await forge.read_issue(reference.number):
            return {"text": await pull_reports.build_issue_report(forge, issue, page)}
        if forge.route["kind"] == "gitlab" or not await forge.read_pull(reference.number):
            repository = forge.route["repository"]
            raise UsageError(f"{repository} has no issue {reference.number} that can be shown")
    facts = await _read_numbered(forge, reference.number)
    return {"text": await pull_reports.build_pull_report(forge, "", facts, page)}


async def _poll(forge: Forge, order: Order) -> dict[str, Any]:
    if order.reference:
        reference = parse_reference(forge.route, order.reference, "pull")
        if reference.kind != "pull":
            raise UsageError("that link leads to an issue, which has no checks")
        facts = await _read_numbered(forge, reference.number)
    else:
        facts = await _read_branch(forge, order)
    facts = await readings.add_checks(forge, facts)
    if facts.pull:
        await asyncio.to_thread(record_sighting, forge.route["sightings"], facts.pull.number)
    status = make_status(facts)
    return {
        "commit": status.commit,
        "checks": status.checks,
        "has_conflict": status.has_conflict,
        "has_ended": not (status.running or status.waiting),
        "summary": pull_reports.advise(status),
        "lines": pull_reports.list_check_lines(forge.route, facts.checks or ()),
        "text": pull_reports.format_checks(forge.route, facts),
    }


async def _read_branch(forge: Forge, order: Order) -> Facts:
    if not order.branch:
        raise UsageError("the clone is on no branch", hint="name a pull request by its number")
    facts = await readings.read_branch(forge, order.branch)
    if facts.pull and not facts.commit:  # a merge may delete its branch
        facts = facts._replace(commit=facts.pull.head)
    openings.refuse_unpushed(order, facts.commit)
    return facts


async def _read_numbered(forge: Forge, number: int) -> Facts:
    pull = await forge.read_pull(number)
    if pull is None:
        message = f"{forge.route['repository']} has no pull request {number}"
        raise UsageError(message, hint=f"for an issue, run `cowboy issue show {number}`")
    if pull.is_fork and "follow_up" in forge.route:  # even its checks are anybody's text
        raise UsageError("a follow-up cannot read a pull request from a fork")
    return await readings.read_pull(forge, pull)


_COMMANDS: Final = {
    "/pr/open": _open,
    "/pr/show": _show_pull,
    "/pr/checks": _poll,
    "/pr/issue": _show_issue,
}
