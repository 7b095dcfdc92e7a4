"""The record of a followed pull request. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from corral.core.ids import hex_id
from corral.runner.follow.views import View, parse_time_ms, parse_view

QUIET_MAX_MS: Final = 14 * 86_400_000
KEPT_MS: Final = 90 * 86_400_000  # without a change
LAG_MS: Final = 10_000


class Address(NamedTuple):
    """The request that has last pushed a pull request. Its events go to that request's chat."""

    home: str
    session: str = ""
    channel: str = ""  # empty if release 0.9 has left no record of it
    thread: str = ""
    sender: str = ""
    task: str = ""
    client: str = ""
    room: str = ""
    is_persons: bool = False  # a person made the request, so turns may start
    audience: Sequence[str] = ()  # see `core.wire.pulls.PullEvent`


class Followed(NamedTuple):
    """One pull request, and what has been done about it.

    A *condition* is something that holds of it, such as `failed:COMMIT` or `review:ID`.
    """

    project: str
    repository: str
    number: int
    branch: str
    url: str
    address: Address
    changed_ms: int
    view: View | None = None
    read_ms: int = 0  # when the view's checks were read
    comparing_ms: int = 0  # since when the forge has not known whether it conflicts
    is_announced: bool = False  # the producer has been told of this address
    skips_past: bool = False  # what holds at its next reading causes no event
    has_lost_access: bool = False  # the sender of its address has
    since_ms: Mapping[str, int] = {}  # when each condition was first seen
    reported: Sequence[str] = ()  # the conditions that hold, and are in a turn or notice
    shown: Sequence[str] = ()  # the comments that a turn has printed before its reply
    rung: str = ""  # the status at the last notice that needed the person
    event_count: int = 0
    issued: Mapping[str, Sequence[str]] = {}  # the conditions of the latest turns, by event
    started: Sequence[str] = ()  # those of these events whose turns have started
    turn_count: int = 0  # since a person's push
    held_until_ms: int = 0  # the task that works on it waits for its retry
    held_by: str = ""  # that task
    outgoing: Sequence[str] = ()  # `late` frames that may not be in the spool yet

    @property
    def key(self) -> str:
        return derive_key(self.project, self.repository, self.number)

    @property
    def is_read(self) -> bool:
        """Whether it was read since its last change, such as a push through Corral."""
        return self.view is not None and self.read_ms >= self.changed_ms

    @property
    def is_settled(self) -> bool:
        """Whether it was read well after its last change, which a forge can show piece by piece."""
        changed_ms = self.changed_ms
        pull = self.view.status.pull if self.view else None
        if pull and pull.updated:
            changed_ms = min(changed_ms, parse_time_ms(pull.updated))
        return self.is_read and self.read_ms - changed_ms >= LAG_MS

    @property
    def is_quiet(self) -> bool:
        """Whether a reading has shown 14 days without a change. Downtime shows nothing."""
        return self.read_ms - self.changed_ms > QUIET_MAX_MS

    def is_dormant(self, now_ms: int) -> bool:
        """Whether it is no longer followed. A push through Corral revives it."""
        return self.has_lost_access or self.is_quiet or now_ms - self.changed_ms > KEPT_MS

    def to_json(self) -> dict[str, Any]:
        return self._asdict() | {"address": self.address._asdict()}


def derive_key(project: str, repository: str, number: int) -> str:
    return hex_id("cowboy/pull/1", project, repository, str(number))


def parse_address(fields: Mapping[str, Any]) -> Address:
    """Raises `TypeError`. Keys of a later release are ignored."""
    address = Address(**{key: fields[key] for key in Address._fields if key in fields})
    return address._replace(audience=tuple(address.audience))


def parse_followed(fields: Mapping[str, Any]) -> Followed:
    """Raises `LookupError`, `TypeError` and `ValueError`. Keys of a later release are ignored."""
    record = Followed(**{key: fields[key] for key in Followed._fields if key in fields})
    view = parse_view(fields["view"]) if record.view else None
    return record._replace(address=parse_address(fields["address"]), view=view)
