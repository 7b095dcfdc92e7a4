"""Decide which background work a stop means, and who may read its text. No I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from corral.bridge.a2a.queries import Work
from corral.bridge.context_keys import ContextKey


class Speaker(NamedTuple):
    """Who wrote a command, and the conversation that their message would have continued."""

    user: str
    key: str
    is_anchored: bool = False  # the message is in a thread, or replies to one of its messages


def is_here(work: Work, speaker: Speaker) -> bool:
    return work.conversation.key == speaker.key and not work.conversation.is_isolated


def choose_own(listed: Sequence[Work], speaker: Speaker) -> list[Work]:
    """Return the speaker's work in this conversation, including those that `!new` has ended.

    If there is none and the stop names no place, it means their oldest, as with open requests.
    """
    own = [work for work in listed if work.owner == speaker.user]
    if chosen := [work for work in own if is_here(work, speaker)]:
        return chosen
    if not own or speaker.is_anchored:
        return []
    oldest = max(own, key=lambda work: work.entry.age_s)
    return [work for work in own if work.conversation == oldest.conversation]


def may_read(work: Work, speaker: Speaker) -> bool:
    """The reply is posted for the whole room, so a former direct chat's text stays out of it."""
    if work.conversation.had_guest:
        return False
    return work.owner == speaker.user or is_here(work, speaker)


def is_anchored(key: str, event_id: str | None, thread_root: str | None) -> bool:
    """Outside threads, a conversation per thread starts at the message itself."""
    return bool(thread_root) or ContextKey.parse(key).thread_root not in ("", event_id)
