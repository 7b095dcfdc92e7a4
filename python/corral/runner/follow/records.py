"""The stored record of a followed pull request, and its JSON form. No I/O."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from corral.core import codec
from corral.core.ids import hex_id
from corral.runner.follow.snapshots import Review, Snapshot, name_fields_of_0_10, parse_time_ms
from corral.runner.protocol.names import decode_branch, encode_branch

REOPENING_WAIT_MS: Final = 30 * 86_400_000  # a closed pull request is polled for this long
RETENTION_MS: Final = 90 * 86_400_000  # a record that is not polled is deleted after this long
_QUIET_MAX_OF_0_10_MS: Final = 14 * 86_400_000  # release 0.10 then stops following
FORGE_LAG_MS: Final = 10_000  # a forge can take this long to show all parts of a change
ENDED: Final = "ended:"  # the condition of a merged or closed pull request
# The fields whose keys on disk differ from their names. Every release reads these keys.
_STORED_KEYS: Final = {
    "is_from_person": "is_persons",
    "conflict_unknown_since_ms": "comparing_ms",
    "first_seen_ms": "since_ms",
    "shown_comments": "shown",
    "last_rung_status": "rung",
    "turn_events": "issued",
    "started_events": "started",
}
# Release 0.10 fails on any other kind of condition in `reported`, so those have their own key.
_KINDS_OF_0_10: Final = (
    "ended",
    "conflict",
    "failed",
    "cancelled",
    "waiting",
    "review",
    "approved",
    "passed",
)


@dataclass(frozen=True, slots=True)
class Address:
    """Where a pull request's news goes: the chat and sender of the request that last pushed it."""

    home: str
    session: str = ""
    channel: str = ""  # empty if release 0.9 has left no record of it
    thread: str = ""
    sender: str = ""
    task: str = ""
    client: str = ""
    room: str = ""
    is_from_person: bool = False  # not from a schedule or webhook, so follow-up turns may start
    audience: tuple[str, ...] = ()  # see `core.wire.pulls.PullEvent`

    def to_json(self) -> dict[str, Any]:
        """Return the address in its stored form, which `parse_address` reads."""
        return _write_fields(codec.to_json(self))


@dataclass(frozen=True, slots=True)
class PullRecord:
    """Everything that Corral stores about one followed pull request.

    That is its identity, the chat that gets its events, its state at the last poll, and what has
    been reported. A *condition* is something that is true of it, such as `failed:COMMIT` or
    `review:ID`.
    """

    project: str
    repository: str
    number: int
    branch: str
    url: str
    address: Address
    changed_ms: int  # when it was last pushed, or a poll last saw a change

    # What polling has seen.
    snapshot: Snapshot | None = None  # None until the first poll
    read_ms: int = 0  # when the snapshot's checks were read
    conflict_unknown_since_ms: int = 0  # 0 once the forge says whether it conflicts
    first_seen_ms: Mapping[str, int] = field(
        default_factory=dict
    )  # when each current condition was first seen

    # Who has last moved its branch; see `branch_moves`.
    own_commit: str = ""  # the last commit of Corral's that is known to have reached the branch
    is_own_commit_replaced: bool = False  # somebody else's commit has followed it
    is_moved_back: bool = False  # somebody else has reset the branch to a commit of Corral's

    # What the chat has been told.
    is_announced: bool = False  # the bridge has been told that events go to this address
    skips_past: bool = False  # the conditions that the next poll finds count as reported
    has_lost_access: bool = False  # the address's sender may no longer use that chat
    reported: Sequence[str] = ()  # the current conditions that an event has reported
    shown_comments: Sequence[str] = ()  # ids of the comments that the agent read before a reply
    last_rung_status: str = ""  # a digest of the status at the last notice that rang
    is_reported_unreadable: bool = False  # a notice has said that its reads fail
    event_count: int = 0
    last_event_ms: int = 0
    outgoing: Sequence[str] = ()  # events, as `late` frames, that may not be in the spool yet

    # Follow-up turns.
    turn_events: Mapping[str, Sequence[str]] = field(
        default_factory=dict
    )  # the latest turns' conditions, by event id
    started_events: Sequence[str] = ()  # those of `turn_events` whose turns have started
    turn_count: int = 0  # since a person's request last pushed it
    held_until_ms: int = 0  # events wait until then for the retry of a task that works on it
    held_by: str = ""  # that task

    # The totals of the tasks that have pushed it or followed it up, in micros of a US dollar.
    task_costs: Mapping[str, int] = field(default_factory=dict)
    has_unpriced_cost: bool = False  # they leave out calls whose price is unknown
    has_guessed_cost: bool = False  # some calls count at a price that is not their own

    @property
    def key(self) -> str:
        """The pull request's id, which names its file and appears in its events."""
        return derive_key(self.project, self.repository, self.number)

    @property
    def is_read_since_change(self) -> bool:
        """Whether a poll has read it since its last change, such as a push through Corral."""
        if self.snapshot is None or self.skips_past:
            return False
        return self.read_ms >= self.changed_ms

    @property
    def is_settled(self) -> bool:
        """Whether the last poll came long enough after the last change to have seen all of it.

        A forge can show the parts of one change at different times.
        """
        changed_ms = self.changed_ms
        pull = self.snapshot.status.pull if self.snapshot else None
        if pull and pull.updated:
            changed_ms = min(changed_ms, parse_time_ms(pull.updated))
        return self.is_read_since_change and self.read_ms - changed_ms >= FORGE_LAG_MS

    @property
    def is_closed(self) -> bool:
        """Whether it was closed without a merge, and no news of that is left to send."""
        pull = self.snapshot.status.pull if self.snapshot else None
        return pull is not None and pull.state == "closed" and ENDED in self.reported

    @property
    def is_long_closed(self) -> bool:
        """Whether polling has ended, because a poll found it still closed after 30 days.

        The clock alone proves nothing, because it may have been reopened while Corral was down.
        """
        return self.is_closed and self.read_ms - self.changed_ms > REOPENING_WAIT_MS

    def has_shown(self, review: Review) -> bool:
        """Whether the agent has read the review and all its unresolved comments, and replied."""
        return set(review.comment_ids) <= set(self.shown_comments)

    def to_json(self) -> dict[str, Any]:
        """Return the record in its stored form, which `parse_record` reads."""
        stored = _write_fields(codec.to_json(self))
        known = [one for one in self.reported if one.partition(":")[0] in _KINDS_OF_0_10]
        return stored | {
            "branch": encode_branch(self.branch),
            "address": self.address.to_json(),
            "reported": known,
            "also_reported": [one for one in self.reported if one not in known],
        }


def derive_key(project: str, repository: str, number: int) -> str:
    """Return the id of a pull request's record, which is the same after every restart."""
    return hex_id("cowboy/pull/1", project, repository, str(number))


def parse_address(stored: Mapping[str, Any]) -> Address | None:
    """Read an address from its stored form. Return None if it is malformed."""
    return codec.convert_or_none(_read_fields(stored, Address), Address)


def parse_record(fields: Mapping[str, Any]) -> PullRecord:
    """Read a record from its stored form. Unknown keys, as of a later release, are ignored.

    Raises `LookupError`, `TypeError` or `ValueError` if it is malformed.
    """
    named = _read_fields(fields, PullRecord)
    named["address"] = _read_fields(fields["address"], Address)
    named["reported"] = [*fields.get("reported", ()), *fields.get("also_reported", ())]
    if fields.get("view"):
        named["snapshot"] = name_fields_of_0_10(fields["view"])
    record = codec.convert(named, PullRecord)
    if fields.get("view") and record.read_ms - record.changed_ms > _QUIET_MAX_OF_0_10_MS:
        record = replace(record, skips_past=True)  # nobody expects a turn for it any more
    return replace(record, branch=decode_branch(record.branch))


def _write_fields(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Rename fields from their Python names to the keys that they have in the JSON file."""
    return {_STORED_KEYS.get(name, name): value for name, value in fields.items()}


def _read_fields(stored: Mapping[str, Any], kind: type[Address | PullRecord]) -> dict[str, Any]:
    """Pick the type's fields from a JSON file's content, and give them their Python names."""
    keys = {name: _STORED_KEYS.get(name, name) for name in kind.__annotations__}
    return {name: stored[key] for name, key in keys.items() if key in stored}
