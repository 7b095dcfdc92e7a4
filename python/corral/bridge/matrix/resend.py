"""Send an event once: every reply and notice is looked for in its room before it is sent again.

The specification does not say how long a homeserver remembers a transaction id, and Dendrite
forgets all of them when it restarts.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from corral.bridge.ports import Content, Forbidden, Found, Problem, Sent

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms

MESSAGE: Final = "m.room.message"


class Post(NamedTuple):
    """An event to send."""

    ghost: str
    room_id: str
    txn_id: str
    content: Content
    event_type: str = MESSAGE
    moved_from: tuple[str, str] | None = None  # the upgraded room, and the asker


async def send_once(client: MatrixRooms, post: Post, age_s: float | None) -> Sent | Problem:
    """Send the event, unless an attempt in the last `age_s` seconds did. None: there was none."""
    if age_s is not None:
        earlier = await find_sent(client, post.ghost, post.room_id, post.txn_id, age_s)
        if earlier:
            return earlier
    if post.moved_from is not None:
        return await client.send_moved(
            post.ghost, post.room_id, post.txn_id, post.content, post.moved_from
        )
    return await client.send(post.ghost, post.room_id, post.txn_id, post.event_type, post.content)


async def find_sent(
    client: MatrixRooms, ghost: str, room_id: str, txn_id: str, age_s: float
) -> Sent | Problem | None:
    """Return the event if it was sent in the last `age_s` seconds, or None if it must be sent.

    If the homeserver refuses the search, only its transaction ids prevent a duplicate.
    """
    result = await client.find(ghost, room_id, txn_id, age_s)
    if isinstance(result, Found):
        return None if result.event_id is None else Sent(result.event_id)
    return None if isinstance(result, Forbidden) else result
