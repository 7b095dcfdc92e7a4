"""Break reply loops between an agent and an auto-responder or another bot. No I/O.

A turn is a message that arrives within `gap_s` of a ghost's reply to its sender. After
`turns_max` turns in a row, the sender's messages in that room are refused until a gap has passed.
The state is kept in memory, like the rate limits, so a restart allows one more series.
"""

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.bridge.domain import RATE_LIMITS, Reason
from corral.bridge.incoming import Cancel, Classified, Ignored, Mention, Refusal, RoomNotice
from corral.bridge.limits import KEYS_MAX
from corral.bridge.matrix.fields import as_dict, as_id
from corral.bridge.matrix.messages import SEPARATE

REPEAT_TURNS: Final = 4  # what a repeated text counts as
LONG_CHARS: Final = 16  # people do repeat "continue", and answer "yes" in quick succession
UNANSWERED_MAX: Final = 32  # per room
_MESSAGES: Final = ("m.room.message", "m.room.encrypted")
_NEVER: Final = float("-inf")


@dataclass(slots=True)
class _Series:
    """One sender's turns in one room. Times are monotonic seconds."""

    wrote_s: float
    prompted_s: float = _NEVER  # when a ghost last replied to this sender
    turns: int = 0
    counted_event: str = ""  # of the latest turn
    counted_turns: int = 0  # what that one counted as
    text_hash: int = 0


class LoopBreaker:
    """`own` are the bridge's users. With a `turns_max` of 0, it refuses nothing."""

    def __init__(self, own: frozenset[str], turns_max: int, gap_s: float) -> None:
        self._own = own
        self._turns_max = turns_max
        self._gap_s = gap_s
        self._series: OrderedDict[tuple[str, str], _Series] = OrderedDict()
        # By event: the series that a request, or a ghost's reply to it, belongs to.
        self._events: OrderedDict[str, _Series | None] = OrderedDict()
        self._posted_s: OrderedDict[str, float] = OrderedDict()  # by room: messages to everyone
        self._unanswered: OrderedDict[str, list[_Series]] = OrderedDict()  # by room

    def observe(self, received: Sequence[Any], now_s: float) -> None:
        """Note the ghosts' messages in a transaction. Their relations are never encrypted."""
        if not self._turns_max:
            return
        for event in map(as_dict, received):
            if as_id(event.get("sender")) not in self._own or event.get("type") not in _MESSAGES:
                continue
            event_id = as_id(event.get("event_id"))
            room_id = as_id(event.get("room_id"))
            if event_id is None or room_id is None or event_id in self._events:
                continue
            relation = as_dict(event, "content", "m.relates_to")
            target = as_id((as_dict(relation, "m.in_reply_to") or relation).get("event_id"))
            series = self._events.get(target or "")
            _remember(self._events, event_id, series)
            if series is not None:
                series.prompted_s = now_s
            elif target is None:
                self._observe_plain(room_id, now_s)

    def _observe_plain(self, room_id: str, now_s: float) -> None:
        """A message without a relation replies only to those who still wait for a reply.

        Any further one comes from a schedule, a webhook or background work.
        """
        _remember(self._posted_s, room_id, now_s)
        for series in self._unanswered.pop(room_id, ()):
            # No ghost has replied since this sender's last message.
            if series.prompted_s <= series.wrote_s:
                series.prompted_s = now_s

    def apply(
        self, classified: tuple[Classified, ...], received: Sequence[Any], now_s: float
    ) -> tuple[Classified, ...]:
        """Refuse the requests of senders who are in a loop, and drop their other notices."""
        if not self._turns_max:
            return classified
        return tuple(self._check(item, received, now_s) for item in classified)

    def refund(self, answer: Mention) -> None:
        """A short answer to an agent's question is no turn."""
        series = self._series.get((answer.room_id, answer.sender))
        if series and series.counted_event == answer.event_id and len(answer.text) < LONG_CHARS:
            series.turns -= series.counted_turns
            series.counted_event = ""
            series.counted_turns = 0

    def _check(self, item: Classified, received: Sequence[Any], now_s: float) -> Classified:
        """Return the item, or what replaces it if its sender is in a loop."""
        request = item.mention if isinstance(item, Refusal) else item
        if isinstance(request, Mention):
            if _is_separate(received[request.position]):
                return item
            if not self._is_looping(request, request.event_id, request.text, now_s):
                return item
            if isinstance(item, Refusal) and item.reason not in RATE_LIMITS:
                return Ignored(request.event_id, Reason.LOOP, request.position)
            if len(request.text) >= LONG_CHARS:
                request.may_answer = False
            return Refusal(request, Reason.LOOP)

        notice = item.otherwise if isinstance(item, Cancel) else item
        if not isinstance(notice, RoomNotice) or notice.reply_to is None:
            return item
        if _is_separate(received[notice.position]):
            return item
        if not self._is_looping(notice, notice.reply_to, "", now_s):
            return item
        if command := notice.command or notice.asked:  # its sender must learn that it has not run
            return Refusal(replace(command, may_answer=False), Reason.LOOP)
        if isinstance(item, Cancel):
            return replace(item, otherwise=None)
        return Ignored(notice.reply_to, Reason.LOOP, notice.position)

    def _is_looping(
        self, message: Mention | RoomNotice, event_id: str, text: str, now_s: float
    ) -> bool:
        """Record a message, and return whether its sender has had too many turns in a row."""
        key = (message.room_id, message.sender)
        series = self._series.get(key)
        if series is None:
            series = _Series(wrote_s=_NEVER, prompted_s=self._posted_s.get(message.room_id, _NEVER))
        _remember(self._series, key, series)
        if event_id in self._events:  # a retry, or a message to several agents
            return self._is_over(series)
        _remember(self._events, event_id, series)
        waiting = self._unanswered.get(message.room_id, [])
        _remember(self._unanswered, message.room_id, [*waiting[-UNANSWERED_MAX:], series])

        active_s = series.prompted_s
        if self._is_over(series):
            # A responder may still be working through earlier messages, so its own count too.
            active_s = max(active_s, series.wrote_s)
        if now_s - active_s > self._gap_s:
            series.turns = 0
        elif series.prompted_s > series.wrote_s:
            repeats = len(text) >= LONG_CHARS and hash(text) == series.text_hash
            series.counted_event = event_id
            series.counted_turns = REPEAT_TURNS if repeats else 1
            series.turns += series.counted_turns
        series.wrote_s = now_s
        series.text_hash = hash(text)
        return self._is_over(series)

    def _is_over(self, series: _Series) -> bool:
        return series.turns > self._turns_max


def _is_separate(event: Any) -> bool:
    return bool(as_dict(event, "content").get(SEPARATE))


def _remember[Key, Value](recent: OrderedDict[Key, Value], key: Key, value: Value) -> None:
    recent[key] = value
    recent.move_to_end(key)
    if len(recent) > KEYS_MAX:
        recent.popitem(last=False)
