"""What can start a job, and the rules that differ between these origins. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from corral.bridge.budgets import Account, accounts_of

UNPROMPTED_SHARE: Final = 0.5  # of each queue limit; the rest is kept for messages
# A queue may be full of turns that wait for the answer to a late question.
QUEUE_HEADROOM: Final = 32


class Origin(StrEnum):
    """What started a job."""

    MESSAGE = "message"
    SCHEDULE = "schedule"
    WEBHOOK = "webhook"
    LATE = "late"  # output that an agent sent after its turn
    PULL = "pull"  # a follow-up turn on a pull request, or a retry of one
    ISSUE = "issue"  # an issue task from `!issue`, or a retry of one
    LABEL = "label"  # likewise, from a label on the forge


ISSUE_ORIGINS: Final = (Origin.ISSUE, Origin.LABEL)
# Their jobs have no message, and keep their own conversation. As `bridge_is_forge_work` has them.
FORGE_ORIGINS: Final = (Origin.PULL, *ISSUE_ORIGINS)


@dataclass(frozen=True, slots=True, kw_only=True)
class OriginRules:
    """In `payer` and `header`, `{owner}` is the job's owner and `{name}` its origin's name."""

    has_event: bool = False  # a Matrix message started it, and its posts reply to that
    is_prompted: bool = False  # a person asked for it, so `unprompted_budget` does not apply
    can_wait: bool = False  # it is offered again, so it also waits while people fill the queue
    queue_headroom: int = 0  # places beyond each queue limit
    payer: str | None = "{owner}"  # None: no budget refuses it, because its work is done
    acts_for_owner: bool = False  # it runs only while its owner is in the room and has access
    header: str = ""  # begins its replies, notices and questions
    # Only a reply, or the question's code, answers its question. No other message depends on it.
    needs_reply: bool = False
    may_schedule: bool = False  # the agent's reply may create schedules

    def list_accounts(self, ghost: str, owner: str | None, name: str | None) -> list[Account]:
        """Return the accounts whose budgets must allow a job."""
        if self.payer is None:
            return []
        payer = self.payer.format(owner=owner or "", name=name)
        return accounts_of(ghost, payer, unprompted=not self.is_prompted)

    def fits(self, open_jobs: int, unprompted: int, capacity: int) -> bool:
        """Whether a queue takes another job. `unprompted` of its open jobs have no message."""
        if self.has_event and open_jobs < capacity:
            return True
        share = int(capacity * UNPROMPTED_SHARE) or 1
        if self.has_event:  # unprompted jobs beyond their share take no place from messages
            beyond_share = unprompted - share
            return open_jobs - beyond_share < capacity
        if self.can_wait:
            return open_jobs < share
        # Neither the queue's limit nor the unprompted share may be exceeded beyond the headroom.
        return max(open_jobs - capacity, unprompted - share) < self.queue_headroom


# The stored function `bridge_payer` charges usage to the same payers.
RULES_OF: Final[Mapping[str, OriginRules]] = {
    Origin.MESSAGE: OriginRules(has_event=True, is_prompted=True, may_schedule=True),
    Origin.SCHEDULE: OriginRules(
        can_wait=True, acts_for_owner=True, header="Schedule {name}:", needs_reply=True
    ),
    Origin.WEBHOOK: OriginRules(payer="webhook:{name}", header="Webhook {name}:", needs_reply=True),
    Origin.LATE: OriginRules(queue_headroom=QUEUE_HEADROOM, payer=None),
    Origin.PULL: OriginRules(
        queue_headroom=QUEUE_HEADROOM // 2,
        acts_for_owner=True,
        header="Pull request {name}:",
        needs_reply=True,
    ),
    Origin.ISSUE: OriginRules(
        is_prompted=True,
        can_wait=True,
        acts_for_owner=True,
        header="Issue {name}:",
        needs_reply=True,
    ),
    Origin.LABEL: OriginRules(
        can_wait=True, acts_for_owner=True, header="Issue {name}:", needs_reply=True
    ),
}
