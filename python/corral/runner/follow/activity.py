"""Find the pull requests that are in use, from what the busy conversations have stored."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Final, NamedTuple

from corral.core.clock import wall_ms
from corral.runner.follow.record_store import RecordStore
from corral.runner.follow.records import Address, PullRecord
from corral.runner.follow.tracker import JournalTracker, is_same_task
from corral.runner.forge import conversations
from corral.runner.forge.records import sightings
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

SIGHTING_FRESH_MS: Final = 75_000  # a running `cowboy pr wait` reads more often than this


class BusyConversation(NamedTuple):
    """A conversation whose agent is running, and so may be working on a pull request.

    It runs a turn, or a background command, subagent or timer.
    """

    channel: Channel
    project: str
    has_turn: bool  # False if only background work goes on
    read_branch: Callable[[], Awaitable[str]]  # asks git for its clone's current branch


@dataclass
class LastRequest:
    """A conversation's last request. Each of its files is read once, when it is first needed."""

    channel: Channel
    tracker: JournalTracker

    @cached_property
    def home(self) -> str:
        return conversations.read_home(self.channel)

    @cached_property
    def followed_up(self) -> int | None:
        """The number of the pull request that the conversation follows up, if any."""
        follow_up = self.channel.find_record(records.FOLLOW_UP)
        return follow_up["number"] if follow_up else None

    @cached_property
    def address(self) -> Address | None:
        return self.tracker.read_address(self.channel)

    @cached_property
    def seen(self) -> sightings.Sightings:
        """The pull requests and comments that it has read."""
        return sightings.read_sightings(self.channel.locate_record(records.FORGE_SIGHTINGS))

    def is_about(self, record: PullRecord) -> bool:
        """Whether it has pushed, has read or follows up the pull request."""
        if self.followed_up == record.number:
            return True
        if self.address and is_same_task(self.address, record.address):
            return True
        return record.number in self.seen.comments

    def is_waiting_for(self, record: PullRecord) -> bool:
        """Whether a `cowboy pr wait` still reads the pull request."""
        is_fresh = wall_ms() - self.seen.at_ms < SIGHTING_FRESH_MS
        return is_fresh and record.number in self.seen.comments


class Activity:
    """What the busy conversations do at one moment. It may be asked about many pull requests."""

    def __init__(
        self, busy: Iterable[BusyConversation], tracker: JournalTracker, store: RecordStore
    ) -> None:
        self._requests = [(one, LastRequest(one.channel, tracker)) for one in busy]
        self._tracker = tracker
        self._store = store
        self._caught_up: set[int] = set()  # indexes of `_requests`

    async def is_in_use(self, record: PullRecord, *, asks_git: bool) -> bool:
        """Whether a request is working on this pull request, or is waiting for a retry to do so.

        Only the conversations of its project and home directory count. A turn works on it if its
        request is about it or, with `asks_git`, its clone is on that branch. Between turns, only a
        background `cowboy pr wait` counts.
        """
        if wall_ms() < record.held_until_ms:
            return True
        for index, (busy, request) in enumerate(self._requests):
            if (busy.project, request.home) != (record.project, record.address.home):
                continue
            if index not in self._caught_up:
                self._caught_up.add(index)
                self._tracker.catch_up(busy.channel)
            current = self._store.records.get(record.key, record)
            if not busy.has_turn:
                if request.is_waiting_for(current):
                    return True
            elif request.is_about(current) or (
                asks_git and await busy.read_branch() == current.branch
            ):
                return True
        return False
