"""Check the records that limit a request, before it is admitted."""

from collections.abc import Callable

from corral.core.wire.steering import STEER_ID
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, DamagedRecordError


def find_damage(
    channel: Channel,
    request: PrepareRequest,
    check_homes: Callable[[Channel, PrepareRequest], None] | None,
) -> str:
    """Return the refusal of a request whose limits cannot be read, or "". Raises `OSError`."""
    if request.approval == STEER_ID:  # a query or correction starts no turn
        return ""
    try:
        channel.check_records(*records.LIMITS)
        channel.find_place(request.origin.place).check_records(*records.LIMITS)
        if not request.order.clears:
            channel.check_records(*records.LIMITS_OF_SESSION)
        if check_homes:
            check_homes(channel, request)
    except DamagedRecordError as error:
        return str(error)
    return ""
