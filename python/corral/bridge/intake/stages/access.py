"""Stage 2 of intake, authorise: decide whether a message may reach an agent. No I/O."""

from corral.bridge.domain import Reason
from corral.bridge.incoming import REFUSED
from corral.bridge.intake.stages.facts import Facts
from corral.bridge.limits import Policy, RoomRules


def find_refusal(facts: Facts, ghost: str, policy: Policy, rules: RoomRules) -> Reason | None:
    """Check the sender, room, age and device. Rate limits apply later, to requests."""
    if reason := policy.access_refusal(facts.message.sender, facts.message.room_id, ghost):
        return reason
    refused = facts.event.get(REFUSED)
    if refused == Reason.MAY_HAVE_RUN:  # it was not always too old
        return Reason.MAY_HAVE_RUN
    if rules.message_age_max_s > 0 and facts.age_s > rules.message_age_max_s:
        return Reason.MESSAGE_TOO_OLD
    return Reason(refused) if refused else None
