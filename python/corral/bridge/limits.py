"""Access policy, rate limits and attachment limits. No I/O: the time is an argument.

Rate limits are kept in memory. A restart resets them, which allows one extra burst.
"""

import re
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.bridge.domain import Reason
from corral.bridge.incoming import Attachment, Classified, Ignored, Mention, Refusal

KEYS_MAX: Final = 10_000  # buckets and cached verdicts; the oldest are evicted
PROMPT_DEFAULT_BYTES: Final = 128 * 1024
FILES_MAX: Final = 32  # what the gateway accepts in one message
PROMPT_SAFE_BYTES: Final = 7_168  # what a live session accepts, the smallest known limit
UNLISTED_SENDER: Final = "sender_not_on_list"
UNLISTED_ROOM: Final = "room_not_on_list"
_REASON_OF_UNLISTED: Final = {
    UNLISTED_SENDER: Reason.SENDER_NOT_ALLOWED,
    UNLISTED_ROOM: Reason.ROOM_NOT_ALLOWED,
}


@dataclass(frozen=True)
class Rate:
    """`per_minute` on average, `burst` at once. Zero per minute: no limit."""

    per_minute: float
    burst: int

    def __post_init__(self) -> None:
        if self.per_minute < 0 or self.burst < 1:
            raise ValueError(f"per_minute >= 0 and burst >= 1, not {self}")


@dataclass
class Bucket:
    """The token bucket of one sender or room. It starts full and holds at most `burst` tokens."""

    rate: Rate
    tokens: float
    at_s: float

    def refill(self, now_s: float) -> None:
        """Add tokens for the elapsed time. A clock that goes back changes nothing."""
        if now_s > self.at_s:
            self.tokens += (now_s - self.at_s) * self.rate.per_minute / 60
        self.tokens = min(self.rate.burst, self.tokens)
        self.at_s = now_s

    @property
    def has_token(self) -> bool:
        # Allow for rounding errors in sums of small fractions.
        return self.tokens >= 1 - 1e-9

    def take(self) -> None:
        self.tokens = max(0.0, self.tokens - 1)


class Buckets:
    """A bucket for each key. Beyond `keys_max`, the least recently used is evicted."""

    def __init__(self, rate: Rate, keys_max: int = KEYS_MAX) -> None:
        self._rate = rate
        self._keys_max = keys_max
        self._by_key: OrderedDict[str, Bucket] = OrderedDict()

    def __len__(self) -> int:
        return len(self._by_key)

    def get_bucket(self, key: str, now_s: float) -> Bucket | None:
        """Return the key's bucket, refilled, or None if there is no limit."""
        if not self._rate.per_minute:
            return None
        bucket = self._by_key.get(key)
        if bucket is None:
            bucket = self._by_key[key] = Bucket(self._rate, self._rate.burst, now_s)
            if len(self._by_key) > self._keys_max:
                self._by_key.popitem(last=False)
        self._by_key.move_to_end(key)
        bucket.refill(now_s)
        return bucket


@dataclass(frozen=True)
class AllowList:
    """Patterns with `*` wildcards, such as `@*:example.org`. An empty list allows everything."""

    patterns: tuple[str, ...] = ()
    _compiled: re.Pattern[str] | None = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        parts = [".*".join(map(re.escape, pattern.split("*"))) for pattern in self.patterns]
        compiled = re.compile("|".join(parts), re.DOTALL) if parts else None
        object.__setattr__(self, "_compiled", compiled)

    def allows(self, name: str) -> bool:
        return self._compiled is None or self._compiled.fullmatch(name) is not None

    def find_other_case(self, name: str) -> str | None:
        """Return a pattern that misses the name only by its case. It is for hints only."""
        if self.allows(name):
            return None
        for pattern in self.patterns:
            if AllowList((pattern.lower(),)).allows(name.lower()):
                return pattern
        return None


EVERYBODY: Final = AllowList()
REFUSAL_RATE: Final = Rate(6, 20)  # notices to one unauthorised sender


@dataclass
class BridgedUsers:
    """Keeps out people on bridged networks, who are local users, unless a list names them."""

    server_name: str
    names: AllowList | None  # users who are remote in every room
    listed: dict[str, AllowList]  # by agent; `@*:server_name` lists nobody
    _remote: OrderedDict[tuple[str, str], None] = field(default_factory=OrderedDict)

    def is_doubtful(self, sender: str) -> bool:
        """Whether it takes the room's state to tell if the sender is remote."""
        localpart, _, server = sender.partition(":")
        return "_" in localpart and server == self.server_name and not self._is_named(sender)

    def record(self, sender: str, room_id: str, *, remote: bool) -> None:
        self._remote.pop((sender, room_id), None)
        if remote:
            self._remote[sender, room_id] = None
            if len(self._remote) > KEYS_MAX:
                self._remote.popitem(last=False)

    def excludes(self, sender: str, room_id: str, ghost: str) -> bool:
        """Whether the sender is remote, and no list names them for this agent."""
        remote = self._is_named(sender) or (sender, room_id) in self._remote
        if not remote:
            return False
        is_listed = ghost in self.listed and self.listed[ghost].allows(sender)
        return not is_listed

    def _is_named(self, sender: str) -> bool:
        is_listed = self.names is not None and self.names.allows(sender)
        return is_listed and sender.partition(":")[2] == self.server_name


@dataclass(frozen=True)
class RoomRules:
    """Settings that apply to conversations in every room."""

    message_age_max_s: float
    attachment_max_bytes: int
    attachment_types: AllowList = EVERYBODY
    per_thread: frozenset[str] = frozenset()  # agents with one context per thread
    welcome: bool = True
    encryption: bool = False
    merge_messages: bool = False
    history_messages: Mapping[str, int] = field(default_factory=dict)  # by agent
    prompt_max_bytes: Mapping[str, int] = field(default_factory=dict)  # by agent, where known
    plain_direct_chats: bool = False
    encryption_device_wait_s: float = 600.0
    has_accounts: bool = False  # the agents are ordinary accounts, within a server's rate limits

    def refusal(self, files: Sequence[Attachment]) -> Reason | None:
        """Check the declared types and sizes. The download enforces the real size."""
        if not all(self.attachment_types.allows(file.media_type) for file in files):
            return Reason.ATTACHMENT_TYPE_REFUSED
        if sum(file.size for file in files) > self.attachment_max_bytes:
            return Reason.ATTACHMENT_TOO_LARGE
        return None


@dataclass
class Policy:
    """Decides who may use and invite each agent, and how often.

    Events from outside `senders` or `rooms` are not read and get no reply. Other refusals get a
    notice. A replayed transaction does not count against the rate limits again.
    """

    sender_rate: Rate
    room_rate: Rate
    senders: AllowList = EVERYBODY
    rooms: AllowList = EVERYBODY
    inviters: AllowList = EVERYBODY
    agent_senders: dict[str, AllowList] = field(default_factory=dict)
    keys_max: int = KEYS_MAX
    agent_rooms: dict[str, AllowList] = field(default_factory=dict)
    agent_inviters: dict[str, AllowList] = field(default_factory=dict)
    default_inviters: AllowList = EVERYBODY  # for agents without an entry in `agent_inviters`
    bridged: BridgedUsers | None = None  # None: they count as local users
    removed_users: frozenset[str] = frozenset()  # created by `create-users`, and no longer declared
    removed_agents: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        self._by_sender = Buckets(self.sender_rate, self.keys_max)
        self._by_room = Buckets(self.room_rate, self.keys_max)
        self._refusals = Buckets(REFUSAL_RATE, self.keys_max)
        # By event, ghost and sender: the reason for a refusal, or "" if tokens were taken.
        self._verdicts: OrderedDict[tuple[str, str, str], str] = OrderedDict()

    def unwelcome(self, sender: str, room_id: str) -> str | None:
        """Return why this sender's events in this room are not read, or None."""
        if not self.senders.allows(sender):
            return UNLISTED_SENDER
        return None if self.rooms.allows(room_id) else UNLISTED_ROOM

    def judge(self, classified: Iterable[Classified], now_s: float) -> tuple[Classified, ...]:
        """Apply the policy to each mention, in order. `now_s` is monotonic time."""
        return tuple(
            self.judge_mention(item, now_s) if isinstance(item, Mention) else item
            for item in classified
        )

    def may_invite(self, sender: str, room_id: str, ghost: str = "") -> bool:
        return (
            sender not in self.removed_users
            and ghost not in self.removed_agents
            and self.inviters.allows(sender)
            and self.rooms.allows(room_id)
            and self.agent_inviters.get(ghost, self.default_inviters).allows(sender)
            and self.agent_rooms.get(ghost, EVERYBODY).allows(room_id)
        )

    def explain_refused_invitation(self, sender: str, ghost: str) -> str:
        """Return the operator's next step."""
        for listed in (self.inviters, self.agent_inviters.get(ghost, self.default_inviters)):
            if other := listed.find_other_case(sender):
                return f"user ids are case-sensitive: did you mean {sender} instead of {other}?"
        return "to accept it, check --allow or allowed_senders, allowed_inviters and allowed_rooms"

    def access_refusal(self, sender: str, room_id: str, ghost: str) -> Reason | None:
        """Return why the sender may not use this agent in this room, or None.

        This is the one access check, for messages, commands, schedules, questions and late output.
        """
        if unlisted := self.unwelcome(sender, room_id):
            return _REASON_OF_UNLISTED[unlisted]
        if ghost in self.removed_agents:
            return Reason.AGENT_UNKNOWN
        if sender in self.removed_users:
            return Reason.SENDER_NOT_ALLOWED
        if not self.agent_senders.get(ghost, EVERYBODY).allows(sender):
            return Reason.SENDER_NOT_ALLOWED
        if self.bridged and self.bridged.excludes(sender, room_id, ghost):
            return Reason.SENDER_NOT_ALLOWED
        if not self.agent_rooms.get(ghost, EVERYBODY).allows(room_id):
            return Reason.ROOM_NOT_ALLOWED
        return None

    def refund(self, mention: Mention, now_s: float) -> None:
        """Return the tokens of a message that turned out to answer an agent's question."""
        if self._verdicts.get((mention.event_id, mention.ghost, mention.sender)) != "":
            return
        for buckets, key in ((self._by_sender, mention.sender), (self._by_room, mention.room_id)):
            if bucket := buckets.get_bucket(key, now_s):
                bucket.tokens += 1

    def judge_mention(
        self, mention: Mention, now_s: float, *, has_access: bool = False
    ) -> Classified:
        """`has_access`: the caller has just passed `access_refusal`."""
        key = (mention.event_id, mention.ghost, mention.sender)
        verdict = self._verdicts.get(key)
        if verdict is None:
            refusal = None if has_access else self._check_access(mention, now_s)
            verdict = refusal or self._take_tokens(mention, now_s)
            self._store_verdict(key, verdict)
        if verdict == UNLISTED_SENDER:
            return Ignored(mention.event_id, UNLISTED_SENDER, mention.position)
        # Callers compare by identity: the mention itself means that it is allowed.
        return Refusal(mention, verdict) if verdict else mention

    def mark_admitted(self, event_id: str, ghost: str, sender: str) -> None:
        """Keep a message from counting against the rates again, as it would after a restart."""
        self._store_verdict((event_id, ghost, sender), "")

    def _store_verdict(self, key: tuple[str, str, str], verdict: str) -> None:
        self._verdicts[key] = verdict
        if len(self._verdicts) > self.keys_max:
            self._verdicts.popitem(last=False)

    def _check_access(self, mention: Mention, now_s: float) -> str | None:
        """Return the verdict for a sender without access, or None if they have access."""
        reason = self.access_refusal(mention.sender, mention.room_id, mention.ghost)
        if not reason:
            return None
        if bucket := self._refusals.get_bucket(mention.sender, now_s):
            if not bucket.has_token:
                return UNLISTED_SENDER  # after too many notices, the sender is ignored
            bucket.take()
        return reason

    def _take_tokens(self, mention: Mention, now_s: float) -> str:
        """Take a token from both buckets and return "", or take none and return the reason."""
        sender = self._by_sender.get_bucket(mention.sender, now_s)
        room = self._by_room.get_bucket(mention.room_id, now_s)
        if sender is not None and not sender.has_token:
            return Reason.SENDER_RATE_LIMITED
        if room is not None and not room.has_token:
            return Reason.ROOM_RATE_LIMITED
        for bucket in (sender, room):
            if bucket is not None:
                bucket.take()
        return ""
