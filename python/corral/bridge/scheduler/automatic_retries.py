"""Start the automatic retries that are due. sql/automatic_retries.sql explains their states."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from corral.bridge import crashpoints, periodic
from corral.bridge.chat import retry_policy
from corral.bridge.connection import Connection
from corral.bridge.domain import RATE_LIMITS, Limits, Reason
from corral.bridge.incoming import Mention, Refusal
from corral.bridge.intake.commands.retries import GO_ON
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import automatic_retries, dependents, unprompted
from corral.bridge.ledger.spending import budgets
from corral.bridge.ledger.transactions import conversations
from corral.bridge.origins import FORGE_ORIGINS, ISSUE_ORIGINS, RULES_OF
from corral.core.crashpoints import crashpoint


@dataclass(frozen=True)
class AutomaticRetries:
    """`read_request` reads failed jobs' messages. It returns None if the homeserver is down."""

    ledger: Ledger
    limits: Limits
    read_request: Callable[[Mention, list[str]], Awaitable[Mention | Refusal | None]]

    async def advance(self) -> None:
        async with self.ledger.connection() as connection:
            has_decided = await dependents.has_decided(connection)
        async with self.ledger.connection() as connection, connection.transaction():
            await automatic_retries.adopt_schedules(connection)
            waiting = await automatic_retries.list_waiting(connection)
            if has_decided or any(row["obstacle"] for row in waiting):
                await unprompted.lock_intake(connection)
                waiting = await automatic_retries.drop_obsolete(connection)
        turns = [_list_turn(waiting[index:]) for index, row in enumerate(waiting) if row["is_due"]]
        starts = [periodic.run_and_log_errors(partial(self._start, turn)) for turn in turns]
        await asyncio.gather(*starts)

    async def _start(self, turn: Sequence[Any]) -> None:
        """If anything has changed while the room was read, the next pass tries again."""
        head = turn[0]
        request = await self._read_turn(turn)
        if request is None:
            return
        crashpoint(crashpoints.RETRY_DUE)
        async with self.ledger.connection() as connection, connection.transaction():
            await unprompted.lock_intake(connection)
            waiting = await automatic_retries.drop_obsolete(connection)
            if any(row not in waiting for row in turn):
                return
            if isinstance(request, Refusal):
                await automatic_retries.give_up(connection, head, _explain_refusal(request))
            elif because := await self._find_objection(connection, head, request):
                await automatic_retries.give_up(connection, head, because)
            else:
                await automatic_retries.enqueue(connection, turn, request)
                await conversations.claim_retry(connection, head["job_id"], request)
            await dependents.settle_messages(connection)
            crashpoint(crashpoints.RETRY_WRITTEN)
        crashpoint(crashpoints.RETRY_QUEUED)

    async def _read_turn(self, turn: Sequence[Any]) -> Mention | Refusal | None:
        head = turn[0]
        command = _build_command(head)
        if head["origin"] not in FORGE_ORIGINS:
            return await self.read_request(command, [row["failed_job"] for row in turn])
        # It has no message. The worker words its prompt, and checks its owner.
        return replace(command, text=GO_ON, retry_of=head["failed_job"])

    async def _find_objection(
        self, connection: Connection, retry: Any, request: Mention
    ) -> str | None:
        if not retry["failed_early"] and retry_policy.has_slash_command(request.text):
            return retry_policy.SLASH_COMMAND  # after an edit, or from release 0.7
        if retry["origin"] in ISSUE_ORIGINS:  # its worker pauses the task instead
            return None
        spending = await budgets.read_spending(connection, self.limits.budgets)
        accounts = RULES_OF[retry["origin"]].list_accounts(request.ghost, request.sender, None)
        if spending.find_exhausted(accounts):
            return "a daily budget is used up"
        return None


def _list_turn(waiting: Sequence[Any]) -> list[Any]:
    """Return the first retry, and its sender's next ones whose requests have done no work."""
    head, *later = waiting
    turn = [head]
    if head["caused_by"]:  # of an agent's own turn, for which the later requests wait
        return turn
    for row in later:
        if row["ghost"] != head["ghost"] or row["key"] != head["key"]:
            continue
        if turn[-1]["has_dependents"]:  # those messages come first
            break
        is_same_place = all(row[name] == head[name] for name in ("sender", "thread_root"))
        if not (is_same_place and row["failed_early"]) or row["separate"] or head["separate"]:
            break
        turn.append(row)
    return turn


def _build_command(retry: Any) -> Mention:
    """Return the `!retry` that the sender would have written."""
    return Mention(
        event_id=retry["event_id"],
        room_id=retry["moved_to"] or retry["room_id"],
        sender=retry["sender"],
        ghost=retry["ghost"],
        text="",
        position=0,
    )


def _explain_refusal(refusal: Refusal) -> str:
    if refusal.reason == Reason.NOTHING_TO_RETRY:
        return "a message of it was deleted or cannot be read"
    if refusal.reason in RATE_LIMITS:
        return "a rate limit is reached"
    return "it is no longer allowed"
