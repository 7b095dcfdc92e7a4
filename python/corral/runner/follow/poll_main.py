"""One poll of a repository: read an `Order` from standard input, and print its `Outcome`.

It is a process of its own, because the runner has no TLS, and so that nothing stays in memory.
"""

import asyncio
import json
import re
import sys
from collections.abc import Awaitable
from http import HTTPStatus
from typing import Final

from corral.runner.follow.orders import Order, Outcome, Subject, parse_order
from corral.runner.follow.views import Depth, View, add_reviews
from corral.runner.forge import readings
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.forges import SHAPE_ERRORS, open_forge
from corral.runner.forge.facts import Pull
from corral.runner.forge.routes import hide_token
from corral.runner.forge.status import Facts, Status, make_status

TIMEOUT_S: Final = 50.0
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.NOT_FOUND)
_EVENT: Final = re.compile(r" \((push|pull_request\w*)\)\Z")  # ends a check's name on Gitea
_CHECK_FIELDS: Final = ("checks", "check_count", "failed", "cancelled", "running", "waiting")
_REVIEW_FIELDS: Final = (
    "approved_by",
    "may_be_approved",
    "changes_requested_by",
    "open_thread_count",
)


def main() -> None:
    order = parse_order(json.load(sys.stdin))
    outcome = asyncio.run(run_poll(order))
    sys.stdout.buffer.write(hide_token(order.route, json.dumps(outcome).encode()))


async def run_poll(order: Order) -> Outcome:
    """A failure or the timeout keeps what was read by then."""
    poll = None
    outcome = Outcome()
    try:
        async with open_forge(order.route) as forge, asyncio.timeout(TIMEOUT_S):
            poll = _Poll(forge, order)
            outcome = Outcome(is_complete=await poll.read_all())
    except ForgeError as error:
        is_refused = error.status in _REFUSALS or 300 <= error.status < HTTPStatus.BAD_REQUEST
        outcome = Outcome(refusal=str(error) if is_refused else "", wait_s=error.wait_s)
    except TimeoutError:
        pass
    return poll.complete(outcome) if poll else outcome


class _Poll:
    """The readings of one poll so far."""

    def __init__(self, forge: Forge, order: Order) -> None:
        self._forge = forge
        self._order = order
        self._views: dict[int, View | None] = {}
        self._tried: set[int] = set()
        self._checked: list[int] = []
        self._bases: dict[str, str] = {}
        self._base_failures: dict[str, set[str]] = {}
        self._list_requests = 0
        self._refusal = ""

    def complete(self, outcome: Outcome) -> Outcome:
        return outcome._replace(
            views=self._views,
            checked=self._checked,
            requests=self._forge.client.requests,
            list_requests=self._list_requests,
            refusal=outcome.refusal or self._refusal,
        )

    async def read_all(self) -> bool:
        """Read what has changed first, then what is due. Return whether nothing is left."""
        order = self._order
        client = self._forge.client
        changed = await self._list_changed() if order.uses_list else []
        due = [subject for subject in order.subjects if subject.depth]
        moved = await self._list_on_moved_bases() if order.uses_list else []
        for subject in (*changed, *due, *moved):
            if subject.number not in self._tried:
                if self._tried and client.requests >= order.requests_max:
                    return False
                await self._read(subject)
        for subject in order.subjects:
            if client.requests < order.spare_requests and subject.number not in self._tried:
                await self._read(subject._replace(depth=Depth.CHECKS))
        return True

    async def _list_changed(self) -> list[Subject]:
        try:
            pulls = {pull.number: pull for pull in await self._forge.list_open_pulls()}
        finally:
            self._list_requests = self._forge.client.requests
        return [
            subject._replace(depth=Depth.ALL)
            for subject in self._order.subjects
            if subject.view and _has_changed(subject.view, pulls.get(subject.number))
        ]

    async def _list_on_moved_bases(self) -> list[Subject]:
        """A new conflict changes nothing in the list."""
        moved = []
        for subject in self._order.subjects:
            view = subject.view
            if view is None or view.status.pull is None:
                continue
            if view.base_commit != await self._read_base(view.status.pull.base):
                moved.append(subject._replace(depth=Depth.PULL))
        return moved

    async def _read_base(self, base: str) -> str:
        if base not in self._bases:
            self._bases[base] = await self._forge.read_branch(base) or ""
        return self._bases[base]

    async def _read(self, subject: Subject) -> None:
        """A pull request on which the forge fails does not hold up the others."""
        self._tried.add(subject.number)
        try:
            self._views[subject.number] = await self._read_view(subject)
        except ForgeError as error:
            is_too_long = error.status == HTTPStatus.OK
            has_failed = error.status >= HTTPStatus.INTERNAL_SERVER_ERROR and not error.wait_s
            if not (is_too_long or has_failed):
                raise
        except SHAPE_ERRORS:
            pass

    async def _read_view(self, subject: Subject) -> View | None:
        pull = await self._forge.read_pull(subject.number)
        if pull is None:
            return None
        pull = pull._replace(body="")
        if pull.state != "open":
            return View(Status(pull.head, pull))
        return await self._read_open(subject, pull)

    async def _read_open(self, subject: Subject, pull: Pull) -> View:
        forge = self._forge
        view = subject.view or View(Status(""))
        depth = Depth.ALL if _has_changed(view, pull) else subject.depth
        facts = Facts(pull.head, pull)
        if depth is Depth.ALL:  # the pull request's head can lag behind a push
            facts = facts._replace(commit=await forge.read_branch(pull.branch) or pull.head)
            facts = await self._read_part(readings.add_reviews(forge, facts), facts)
        if depth >= Depth.CHECKS:
            facts = await self._read_part(readings.add_checks(forge, facts), facts)
            self._checked.append(subject.number)
        status = make_status(facts)
        if depth is Depth.PULL:
            status = _copy_fields(view.status, status, (*_CHECK_FIELDS, "caveat"))
        else:
            view = view._replace(fails_on_base=await self._fails_on_base(pull, status))
        if facts.comments is None:
            status = _copy_fields(view.status, status, _REVIEW_FIELDS)
            if depth is Depth.ALL:  # they could not be read
                status = status._replace(may_be_approved=True)
        else:
            has_reviews = any(comment.verdict for comment in facts.comments)
            view = add_reviews(view, facts, await forge.read_own_login() if has_reviews else "")
        return view._replace(status=status, base_commit=self._bases.get(pull.base, ""))

    async def _read_part(self, reading: Awaitable[Facts], facts: Facts) -> Facts:
        """A part that the token may not read hides neither the others nor other pull requests."""
        try:
            return await reading
        except ForgeError as error:
            if not error.is_refusal:
                raise
            if error.status in _REFUSALS:
                self._refusal = str(error)
            return facts

    async def _fails_on_base(self, pull: Pull, status: Status) -> bool:
        if not (status.failed and self._order.may_fix):
            return False
        if pull.base not in self._base_failures:
            facts = Facts(await self._read_base(pull.base))
            if facts.commit:
                facts = await self._read_part(readings.add_checks(self._forge, facts), facts)
            self._base_failures[pull.base] = _name_failures(make_status(facts))
        return _name_failures(status) <= self._base_failures[pull.base]


def _has_changed(view: View, pull: Pull | None) -> bool:
    known = view.status.pull
    if known is None or pull is None:
        return True
    return (pull.head, pull.updated) != (view.status.commit, known.updated)


def _copy_fields(earlier: Status, status: Status, names: tuple[str, ...]) -> Status:
    return status._replace(**{name: getattr(earlier, name) for name in names})


def _name_failures(status: Status) -> set[str]:
    return {_EVENT.sub("", name) for name in status.failed}
