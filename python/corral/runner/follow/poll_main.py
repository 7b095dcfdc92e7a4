"""The child process that polls a repository once.

It reads a `PollRequest` from standard input, and prints a `PollResult`. It is a process of its own
because the runner has no TLS, and so that nothing stays in memory between polls.

After a read has failed, the poll reads the repository itself. If that fails too, the fault is the
forge's or the network's, and the poll ends. Otherwise it concerns only that one pull request.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable
from dataclasses import replace
from http import HTTPStatus
from itertools import chain, zip_longest
from typing import Final

from corral.core import codec
from corral.core.clock import mono_s, wall_ms
from corral.runner.follow.poll_messages import (
    PollRequest,
    PollResult,
    PollTarget,
)
from corral.runner.follow.quotas import update_quotas
from corral.runner.follow.snapshots import ReadDepth, Snapshot, add_reviews
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import (
    SHAPE_ERRORS,
    ForgeError,
    IgnoreRefusal,
    convert_shape_errors,
)
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import serve_request
from corral.runner.forge.commands import stacks
from corral.runner.forge.facts import Pull
from corral.runner.forge.statuses import fact_readers
from corral.runner.forge.statuses.status import (
    ChecksResult,
    Facts,
    Status,
    identify_failures,
    make_status,
)

TIMEOUT_S: Final = 80.0
START_MAX_S: Final = 35.0  # no read starts later in a poll, so that its results are not held up
READ_TIMEOUT_S = 20.0  # for one pull request, or the list
RETRY_TIMEOUT_S = 35.0  # for one that has failed before, or is read alone
PROBE_TIMEOUT_S: Final = 10.0
SNAPSHOT_MAX_BYTES: Final = 1024 * 1024
REREAD_MARGIN_MS: Final = 5000
_READ_ERRORS: Final = (ForgeError, TimeoutError, RecursionError, ArithmeticError, *SHAPE_ERRORS)
# A forge sends these for a repository that has moved. Other redirects lead to a proxy's login page.
_MOVES: Final = (
    HTTPStatus.MOVED_PERMANENTLY,
    HTTPStatus.TEMPORARY_REDIRECT,
    HTTPStatus.PERMANENT_REDIRECT,
)
_ENDED_CHECKS: Final = (ChecksResult.PASSED, ChecksResult.FAILED)
_CHECK_FIELDS: Final = (
    "checks",
    "check_count",
    "failed",
    "cancelled",
    "running",
    "waiting",
    "missing",
    "unstarted",
    "reason",
    "remark",
)
_REVIEW_FIELDS: Final = (
    "approved_by",
    "may_be_approved",
    "changes_requested_by",
    "open_thread_count",
)


def main() -> None:
    serve_request(PollRequest, run_poll)


async def run_poll(request: PollRequest) -> PollResult:
    """Read the current status and reviews of the requested pull requests from the forge.

    After an error of the forge or the timeout, the result has what was read until then.
    """
    async with open_forge(request.route) as forge:
        poll = _Poll(forge, request)
        return poll.complete_result(await poll.run())


def _describe_failure(error: ForgeError | TimeoutError) -> PollResult:
    """Return the result of a poll that this error has ended."""
    if isinstance(error, TimeoutError):
        return PollResult(error="the forge does not respond in time")
    result = PollResult(wait_s=error.wait_s)
    if error.is_denied or error.status in _MOVES:
        return result._replace(refusal=str(error))
    if error.status != HTTPStatus.TOO_MANY_REQUESTS:
        return result._replace(error=str(error))
    return result


class BasePoll(ABC):
    """One poll in progress, with its limits of time and requests. Subclasses say what it reads."""

    def __init__(self, forge: Forge, request: PollRequest) -> None:
        self._forge = forge
        self._request = request
        self._started_s = mono_s()

    async def run(self) -> PollResult:
        """Read until the end, an error of the forge or the timeout. Return that with its cost."""
        self._forge.use_cache(self._request.response_cache)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                with convert_shape_errors(self._request.route):
                    result = await self._read_all()
        except (ForgeError, TimeoutError) as error:
            result = _describe_failure(error)
        client = self._forge.client
        wait_s = max(result.wait_s, client.wait_s)
        return result._replace(requests=client.requests, wait_s=wait_s, limits=client.limits)

    @abstractmethod
    async def _read_all(self) -> PollResult: ...

    def _has_time(self) -> bool:
        return mono_s() - self._started_s < START_MAX_S

    def _has_requests(self, requests_max: int, kept_share: float = 0) -> bool:
        """Whether the poll has made fewer requests than this, and has time and quota for more.

        `kept_share` of each limit's bucket must stay unused.
        """
        if not self._has_time():
            return False
        client = self._forge.client
        quotas = update_quotas(self._request.quotas, client.limits, wall_ms()).values()
        has_quotas = all(quota.level > quota.size * kept_share for quota in quotas)
        return has_quotas and client.requests < requests_max


class _Poll(BasePoll):
    """One poll in progress, which reads pull requests' status and reviews from the forge."""

    def __init__(self, forge: Forge, request: PollRequest) -> None:
        super().__init__(forge, request)
        self._snapshots: dict[int, Snapshot | None] = {}
        self._tried: set[int] = set()
        self._checked: list[int] = []
        self._unchanged: list[int] = []
        self._bases: dict[str, str] = {}
        self._base_failures: dict[str, set[tuple[str, str]]] = {}
        self._list_requests = 0
        self._refusal = ""
        self._errors: dict[int, str] = {}
        self._part_error = ""  # of the pull request that is being read

    def complete_result(self, result: PollResult) -> PollResult:
        """Add the pull requests read so far to the result of `run`.

        That says only how the poll has ended, so an error loses nothing that was read before it.
        """
        return result._replace(
            snapshots=self._snapshots,
            errors=self._errors,
            checked=self._checked,
            unchanged=self._unchanged,
            list_requests=self._list_requests,
            refusal=result.refusal or self._refusal,
        )

    async def _read_all(self) -> PollResult:
        """Read pull requests until the API calls run out. It is complete if all due were tried.

        The changed and the due ones alternate, so that neither kind starves the other. Then come
        those whose base has moved, those that can wait, and those that failed last time. At least
        one is read, whatever the limit, and one that has failed. Those that can wait get only spare
        requests, as do the checks of the rest.
        """
        request = self._request
        due = [target for target in request.targets if target.depth and not target.can_wait]
        if request.uses_list:
            due = await self._add_listed(due)
        failing = [target for target in due if target.is_failing]
        if not await self._read_due([target for target in due if not target.is_failing]):
            if failing and self._has_time():
                await self._read(failing[0])
            return PollResult()
        await self._read_spare(
            [target for target in request.targets if target.can_wait and target.depth]
        )
        if not await self._read_due(failing):
            return PollResult()
        await self._read_spare([one for one in request.targets if not _has_ended(one.snapshot)])
        return PollResult(is_complete=True)

    async def _read_due(self, targets: list[PollTarget]) -> bool:
        """Read those of the targets that are not read yet, and return whether all were tried."""
        for target in targets:
            if target.number in self._tried:
                continue
            if self._tried and not self._has_requests(self._request.requests_max):
                return False
            await self._read(target)
        return True

    async def _read_spare(self, targets: list[PollTarget]) -> None:
        """Read at least the checks of these targets, while there are spare requests."""
        for target in targets:
            if not self._has_spare_requests():
                return
            if target.number not in self._tried:
                await self._read(_deepen(target, ReadDepth.CHECKS))

    def _has_spare_requests(self) -> bool:
        return self._has_requests(self._request.spare_requests, kept_share=0.5)

    async def _add_listed(self, due: list[PollTarget]) -> list[PollTarget]:
        """Return the due pull requests, with those that the list or a moved base calls for.

        One pull request can spoil the list or its base's response. Then each is read by itself.
        """
        try:
            async with asyncio.timeout(READ_TIMEOUT_S):
                return [
                    *_alternate(await self._list_changed(), due),
                    *await self._list_on_moved_bases(),
                ]
        except _READ_ERRORS as error:
            if isinstance(error, ForgeError) and error.status == HTTPStatus.FORBIDDEN:
                raise
            await self._raise_unless_isolated(error)
        return [*due, *(_deepen(target, ReadDepth.PULL) for target in self._request.targets)]

    async def _raise_unless_isolated(self, error: Exception) -> None:
        """End the poll if this error is a rate limit, or the repository cannot be read either."""
        if isinstance(error, ForgeError) and (
            error.wait_s or error.status == HTTPStatus.UNAUTHORIZED
        ):
            raise error
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            repository = await self._forge.client.call("GET", "")
        if not isinstance(repository, dict) or "default_branch" not in repository:
            raise ValueError("no repository")  # `run` words this

    async def _list_changed(self) -> list[PollTarget]:
        """Return the pull requests that have changed or ended, by the forge's list of open ones."""
        try:
            pulls = {pull.number: pull for pull in await self._forge.list_open_pulls()}
        finally:
            self._list_requests = self._forge.client.requests
        changed = []
        for target in self._request.targets:
            if target.snapshot is None:
                continue
            if _has_changed(target.snapshot, pulls.get(target.number)):
                changed.append(target._replace(depth=ReadDepth.ALL))
            else:
                self._unchanged.append(target.number)
        return changed

    async def _list_on_moved_bases(self) -> list[PollTarget]:
        """Return the pull requests whose base branch has got new commits since the last poll.

        They may now conflict, which the list of open pull requests does not show.
        """
        moved = []
        for target in self._request.targets:
            snapshot = target.snapshot
            if snapshot is None or snapshot.status.pull is None or _has_ended(snapshot):
                continue
            if snapshot.base_commit != await self._read_base(snapshot.status.pull.base):
                moved.append(_deepen(target, ReadDepth.PULL))
        return moved

    async def _read_base(self, base: str) -> str:
        """Return a base branch's commit, or "" if there is none. Each is read once in a poll."""
        if base not in self._bases:
            self._bases[base] = await self._forge.read_branch(base) or ""
        return self._bases[base]

    async def _read(self, target: PollTarget) -> None:
        """Read one pull request's state from the forge, and keep it for the poll's result.

        An error that concerns only this one is noted, and does not hold up the others.
        """
        self._tried.add(target.number)
        self._part_error = ""
        may_take_long = target.is_failing or len(self._request.targets) == 1
        try:
            async with asyncio.timeout(RETRY_TIMEOUT_S if may_take_long else READ_TIMEOUT_S):
                snapshot = await self._read_snapshot(target)
            self._snapshots[target.number] = _validate(snapshot) if snapshot else None
            if snapshot is None and target.snapshot:
                self._part_error = "the forge says that it does not exist"
        except _READ_ERRORS as error:
            if _is_outage_with_wait(error) and (self._list_requests or self._snapshots):
                self._errors[target.number] = _describe_error(error)  # it comes last from now on
            await self._raise_unless_isolated(error)
            if isinstance(error, ForgeError) and error.status == HTTPStatus.FORBIDDEN:
                self._refusal = str(error)
            self._part_error = _describe_error(error)
        if self._part_error:
            self._errors[target.number] = self._part_error

    async def _read_snapshot(self, target: PollTarget) -> Snapshot | None:
        """Read a pull request's status and reviews, or return None if it does not exist."""
        pull = await self._forge.read_pull_state(target.number)
        if pull is None:
            return None
        pull = replace(pull, body="")
        if pull.state != "open":
            self._checked.append(target.number)  # it has nothing more to read
            if pull.state == "merged":
                return await self._read_merged(pull)
            return Snapshot(Status(pull.head, pull))
        pull = await self._add_size(target, pull)
        snapshot = await self._read_open(target, pull)
        # Only a turn depends on a scheduled merge, and a whole reading precedes each turn.
        if target.depth < ReadDepth.ALL and _is_same_status(target.snapshot, snapshot):
            return snapshot
        pull = await self._forge.add_scheduled_merge(pull)
        return replace(snapshot, status=replace(snapshot.status, pull=pull))

    async def _add_size(self, target: PollTarget, pull: Pull) -> Pull:
        """Add the size, if the forge has left it out. It is asked for only around a new commit."""
        known = target.snapshot.status.pull if target.snapshot else None
        if pull.additions is not None:
            return pull
        if known is None or (known.head, known.base) != (pull.head, pull.base):
            return await self._forge.add_size(pull)
        if target.depth is ReadDepth.ALL and not (known.additions or known.deletions):
            return await self._forge.add_size(pull)  # it may not have been counted yet
        return replace(pull, additions=known.additions, deletions=known.deletions)

    async def _read_merged(self, pull: Pull) -> Snapshot:
        """Read where a merge has taken the work. If the forge refuses, only the base is known."""
        snapshot = Snapshot(Status(pull.head, pull), is_stacked=True)
        with IgnoreRefusal():
            if await stacks.is_main_branch(self._forge, pull.base):
                return replace(snapshot, is_stacked=False)
            path = await stacks.trace_merge(self._forge, pull)
            return replace(snapshot, lacking_base=path.lacking)
        return snapshot

    async def _read_open(self, target: PollTarget, pull: Pull) -> Snapshot:
        """Read an open pull request's status and reviews.

        The parts that the target does not ask for are copied from the previous poll.
        """
        forge = self._forge
        snapshot = target.snapshot or Snapshot(Status(""))
        depth = ReadDepth.ALL if _has_changed(snapshot, pull) else target.depth
        facts = Facts(pull.head, pull)
        if depth is ReadDepth.ALL:  # the pull request's head can lag behind a push
            facts = facts._replace(commit=await forge.read_branch(pull.branch) or pull.head)
            reread_ms = _choose_reread_ms(snapshot, pull, forge.update_throttle_s)
            facts, reviews_error = await self._read_reviews(facts)
            snapshot = replace(snapshot, reread_ms=reread_ms, reviews_error=reviews_error)
        reads_checks = depth >= ReadDepth.CHECKS and not self._may_postpone_checks(target, facts)
        if reads_checks:
            facts = await self._read_if_allowed(fact_readers.add_checks(forge, facts), facts)
            if facts.checks is None:
                facts = await fact_readers.add_own_failure(forge, facts)
        if depth >= ReadDepth.CHECKS:
            self._checked.append(target.number)
            snapshot = replace(snapshot, has_postponed_checks=not reads_checks)
        status = make_status(facts)
        if not reads_checks:
            status = _copy_fields(snapshot.status, status, (*_CHECK_FIELDS, "caveat"))
        else:
            snapshot = replace(snapshot, fails_on_base=await self._fails_on_base(pull, facts))
        if facts.comments is None:
            status = _copy_fields(snapshot.status, status, _REVIEW_FIELDS)
        else:
            has_reviews = any(one.verdict or one.addresses_corral for one in facts.comments)
            own_login = await forge.read_own_login() if has_reviews else ""
            snapshot = add_reviews(snapshot, facts, own_login)
        return replace(snapshot, status=status, base_commit=self._bases.get(pull.base, ""))

    def _may_postpone_checks(self, target: PollTarget, facts: Facts) -> bool:
        """Whether to save the requests for a changed pull request's checks, because few are left.

        That is only if they have ended on this commit, as after a review. The next spare
        requests then read them.
        """
        if not target.can_wait or target.snapshot is None or facts.pull is None:
            return False
        if target.snapshot.has_postponed_checks:  # or steady comments would hide a rerun
            return False
        known = target.snapshot.status
        has_ended = known.checks in _ENDED_CHECKS and not known.running
        has_same_base = known.pull is not None and known.pull.base == facts.pull.base
        if not (has_ended and has_same_base and known.commit == facts.commit):
            return False
        return not self._has_spare_requests() and _has_changed(target.snapshot, facts.pull)

    async def _read_reviews(self, facts: Facts) -> tuple[Facts, str]:
        """Return the facts with their reviews, or unchanged and with the forge's refusal."""
        try:
            return await fact_readers.add_reviews(self._forge, facts), ""
        except ForgeError as error:
            self._accept_refusal(error)
            return facts, str(error)

    async def _read_if_allowed(self, reading: Awaitable[Facts], facts: Facts) -> Facts:
        """Return the result of `reading`, or the unchanged `facts` if the forge refuses that call.

        One missing permission thus hides neither the other parts nor other pull requests.
        """
        try:
            return await reading
        except ForgeError as error:
            self._accept_refusal(error)
            return facts

    def _accept_refusal(self, error: ForgeError) -> None:
        """Keep the refusal of one call for the operator's alert. Raise any other error again."""
        if not error.is_refusal:
            raise error
        if error.is_denied:
            self._refusal = str(error)
        else:
            self._part_error = error.message

    async def _fails_on_base(self, pull: Pull, facts: Facts) -> bool:
        """Whether every failed check also fails on the base, so the agent need not fix it.

        It is False without asking the forge if the project starts no turns anyway.
        """
        failures = identify_failures(facts.checks or ())
        if not (failures and self._request.may_fix):
            return False
        failures -= identify_failures([one for one in facts.checks or () if one.fails_on_base])
        if not failures:
            return True
        if pull.base not in self._base_failures:
            checks = []
            try:
                if commit := await self._read_base(pull.base):
                    checks = await self._forge.list_base_checks(commit, pull.base)
            except ForgeError as error:
                self._accept_refusal(error)
            self._base_failures[pull.base] = identify_failures(checks)
        return failures <= self._base_failures[pull.base]


def _validate(snapshot: Snapshot) -> Snapshot:
    """Return the snapshot, or raise one of `SHAPE_ERRORS` if the runner could not store it."""
    text = codec.encode(snapshot)
    if len(text) > SNAPSHOT_MAX_BYTES:
        raise ValueError("the snapshot is too large")
    return codec.convert(codec.parse(text), Snapshot)


def _is_outage_with_wait(error: Exception) -> bool:
    """Whether this is a server's error with `Retry-After`, which allows no further request."""
    if not isinstance(error, ForgeError):
        return False
    return bool(error.wait_s) and error.status >= HTTPStatus.INTERNAL_SERVER_ERROR


def _describe_error(error: Exception) -> str:
    """Return why one pull request could not be read, for its chat and the log."""
    if isinstance(error, ForgeError):
        return error.message
    if isinstance(error, TimeoutError):
        return "the forge takes too long to send it"
    return "the forge's response has an unexpected form"


def _has_ended(snapshot: Snapshot | None) -> bool:
    """Whether the last poll has found the pull request closed or merged."""
    return snapshot is not None and not snapshot.status.is_open


def _alternate(changed: list[PollTarget], due: list[PollTarget]) -> list[PollTarget]:
    """Return a changed pull request and a due one in turn. One that is both counts as changed."""
    numbers = {target.number for target in changed}
    unchanged = [target for target in due if target.number not in numbers]
    return [target for target in chain(*zip_longest(changed, unchanged)) if target]


def _deepen(target: PollTarget, depth: ReadDepth) -> PollTarget:
    """Return the target with at least this depth."""
    return target._replace(depth=max(target.depth, depth))


def _has_changed(snapshot: Snapshot, pull: Pull | None) -> bool:
    """Whether the pull request has a new commit or update time, or has ended or been reopened.

    `pull` is None unless it is open.
    """
    if _has_ended(snapshot):
        return pull is not None
    known = snapshot.status.pull
    if known is None or pull is None:
        return True
    return (pull.head, pull.updated) != (snapshot.status.commit, known.updated)


def _choose_reread_ms(snapshot: Snapshot, pull: Pull, throttle_s: int) -> int:
    """Return when the reviews, which are about to be read, must be read once more, or 0.

    A review that comes within `throttle_s` of the last update does not show in `Pull.updated`. That
    time counts from when Corral sees the update, because the forge's clock may differ.
    """
    known = snapshot.status.pull
    now_ms = wall_ms()
    if throttle_s and (known is None or known.updated != pull.updated):
        return now_ms + throttle_s * 1000 + REREAD_MARGIN_MS
    return snapshot.reread_ms if now_ms < snapshot.reread_ms else 0


def _is_same_status(earlier: Snapshot | None, snapshot: Snapshot) -> bool:
    """Whether a reading has found the status of the previous one. The poller adds `is_ours`."""
    return earlier is not None and replace(earlier.status, is_ours=None) == snapshot.status


def _copy_fields(earlier: Status, status: Status, names: tuple[str, ...]) -> Status:
    """Return `status` with the named fields taken from `earlier`."""
    return replace(status, **{name: getattr(earlier, name) for name in names})
