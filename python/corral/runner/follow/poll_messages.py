"""The input and output of the child process that polls a repository. No I/O."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from corral.runner.follow.quotas import Quota
from corral.runner.follow.snapshots import ReadDepth, Snapshot
from corral.runner.forge.api.rate_limits import RateLimit
from corral.runner.protocol.forge_route import ForgeRoute


class PollTarget(NamedTuple):
    """One pull request in a poll, and how much of it to read even if it looks unchanged."""

    number: int
    snapshot: Snapshot | None  # from the previous poll, if there was one
    depth: ReadDepth
    is_failing: bool = False  # its last read has failed, so it comes after the others
    can_wait: bool = False  # that reading gets only spare requests


class PollRequest(NamedTuple):
    """The instructions for one poll of a repository: what to read, and with how many API calls."""

    route: ForgeRoute
    targets: Sequence[PollTarget]  # the most overdue first
    requests_max: int  # after this many API requests, no further pull request is read
    spare_requests: int = 0  # up to this many, it also reads what can wait or is not due
    uses_list: bool = False  # first list the open pull requests, to learn which have changed
    may_fix: bool = False  # follow-up turns are on, so compare failed checks with the base's
    quotas: Mapping[str, Quota] = {}  # these end the poll too, and their upper halves are spare
    response_cache: str = ""  # the directory for conditional requests


class PollResult(NamedTuple):
    """What one poll of a repository has read, what that cost, and why it stopped early."""

    snapshots: Mapping[int, Snapshot | None] = {}  # by number; None if it does not exist
    checked: Sequence[int] = ()  # the pull requests whose checks were read, or count as current
    requests: int = 0  # all API requests that the poll made
    list_requests: int = 0  # those of them that listed the open pull requests
    is_complete: bool = False  # nothing that was due is left
    refusal: str = ""  # the error, if the forge refused the token
    wait_s: float = 0  # until the forge's rate limit ends
    limits: Mapping[str, RateLimit] = {}  # those that the forge has stated, and the poll's use
    unchanged: Sequence[int] = ()  # the pull requests that the forge's list shows as they were
    errors: Mapping[int, str] = {}  # why single pull requests could not be read, or only in part
    error: str = ""  # why the poll has ended early, unless that is a refusal or a rate limit

    @property
    def is_rate_limited(self) -> bool:
        """Whether the forge's rate limit has ended the poll early."""
        return bool(self.wait_s) and not (self.is_complete or self.error)
