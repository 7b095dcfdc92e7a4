"""Check whether an event is already in a room before sending it again.

The specification does not say how long a homeserver remembers a transaction id, and Dendrite
forgets all of them when it restarts.
"""

from typing import TYPE_CHECKING

from corral.bridge.ports import Forbidden, Found, Problem, Sent

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.matrix.client import MatrixRooms


async def find_sent(
    client: "MatrixRooms", ghost: str, room_id: str, txn_id: str, age_s: float
) -> Sent | Problem | None:
    """Return the event if it was sent in the last `age_s` seconds, or None if it must be sent.

    If the homeserver refuses the search, only its transaction ids prevent a duplicate.
    """
    result = await client.find(ghost, room_id, txn_id, age_s)
    if isinstance(result, Found):
        return None if result.event_id is None else Sent(result.event_id)
    return None if isinstance(result, Forbidden) else result
