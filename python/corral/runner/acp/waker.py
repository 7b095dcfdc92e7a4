"""Tell the agent, or else the person, that background work has ended.

A wake is a prompt that no request has sent. It counts as a turn of the agent's own: its text is
late output, its questions are asked late, and it ends with its task's other work.
"""

import asyncio
from collections import Counter
from dataclasses import replace
from typing import Final

from corral.core.wire.work import WorkKind
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.update_router import Parts
from corral.runner.acp.work.endings import describe_endings
from corral.runner.acp.work.items import Item, Origin
from corral.runner.acp.work_reactions import Reactions
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.outcome import AgentError
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.tasks import report_errors

WAKES_MAX = 5  # for one task
CANCEL_GRACE_S: Final = 3.0
NOTE: Final = "Note from the chat system: {ended}"
WAKE: Final = (
    f"{NOTE} Check the result, and do what you had planned to do then, such as report on it. "
    f"Repeat no finished step. If you have dealt with it already, reply only {QUIET_REPLY}."
)
EXHAUSTED: Final = "The agent was woken five times for this task, so it now waits for you."


class Waker:
    """The wakes of one agent process. Work that began by `retired_ms` gets only a notice."""

    def __init__(self, conversation: Parts) -> None:
        self._conversation = conversation
        self._account = conversation.account
        self._late = conversation.late
        self._requests: dict[Origin, PrepareRequest] = {}
        self._counts: Counter[object] = Counter()  # by task
        self._task: asyncio.Task[None] | None = None
        self.retired_ms = 0

    @property
    def is_waking(self) -> bool:
        return self._task is not None and not self._task.done()

    def begin_prompt(self, request: PrepareRequest) -> None:
        """Keep the sender and chat of the prompt that begins, while it may have work."""
        if not self._conversation.current.is_command:
            self._late.has_failed = False
        live = {item.origin for item in self._account.list_unreported()} | {self._account.starter}
        self._requests = {key: kept for key, kept in self._requests.items() if key in live}
        bare = replace(request, prompt=b"", attachments=None, resumed=False)
        self._requests[self._account.prompter] = bare

    def report_endings(self, *, has_program: bool) -> None:
        """Deal with one task's endings, once the agent is idle. Call it only between requests."""
        account = self._account
        is_busy = self.is_waking or account.list_items(WorkKind.TURN, WorkKind.GOAL)
        if is_busy or self._conversation.is_interrupted or not account.endings.are_due:
            return
        origin = account.endings.items[0].origin
        task = _name_task(origin)
        ended = account.endings.take(lambda item: _name_task(item.origin) == task)
        ended = [item for item in ended if not self._conversation.session.has_read(item.call_id)]
        request = self._requests.get(origin)
        if not ended:
            self._late.update_reservation()
        elif not (request and has_program and self._may_wake(ended, request)):
            self._post_notice(ended, request)
        else:
            self._counts[task] += 1
            if self._counts[task] <= WAKES_MAX:
                self._start_wake(ended, request)
            else:
                is_first = self._counts[task] == WAKES_MAX + 1
                self._post_notice(ended, request, EXHAUSTED if is_first else "")

    async def cancel(self) -> None:
        """End a running wake, because a session takes one prompt at a time."""
        if self._task is not None and self.is_waking:
            await self._conversation.stopper.cancel_turn()
            await asyncio.wait([self._task], timeout=CANCEL_GRACE_S)
            self._task.cancel()
            await asyncio.wait([self._task])

    def _may_wake(self, ended: list[Item], request: PrepareRequest) -> bool:
        conversation = self._conversation
        if not conversation.connection.plan.auto_continue or request.origin.unprompted:
            return False
        if any(item.is_abandoned or item.origin.asked_ms <= self.retired_ms for item in ended):
            return False
        # After a failure, only its retry or a person may continue the conversation.
        if self._late.has_failed:
            return False
        return not conversation.session.ends_in_terminal()

    def _post_notice(
        self, ended: list[Item], request: PrepareRequest | None, remark: str = ""
    ) -> None:
        sentence = describe_endings(ended)
        self._conversation.workplace.keep_note(NOTE.format(ended=sentence))
        self._late.post_ending(f"{sentence} {remark}".strip(), request)

    def _start_wake(self, ended: list[Item], request: PrepareRequest) -> None:
        turn = self._late.begin_wake(ended[0].origin, request)
        text = WAKE.format(ended=describe_endings(ended))
        self._task = report_errors(asyncio.create_task(self._wake(turn, request, text)))

    async def _wake(self, turn: Item, request: PrepareRequest, text: str) -> None:
        conversation = self._conversation
        prompt = Prompt(self._late.transcript, request.sender, request.origin)
        try:
            if not turn.is_stopped:
                plain = replace(request, chat=None)  # without the notes about a person's message
                await conversation.session.send_prompt(prompt, plain, text.encode(errors="replace"))
        except AgentError as error:
            if not (self._late.has_failed or turn.is_stopped):
                reactions = Reactions(
                    conversation.connection, self._account, self._late, conversation.workplace
                )
                reactions.post_error(error)
        except OSError:
            pass  # the agent is gone, which has its own notice
        finally:
            if not (conversation.connection.is_closing or conversation.has_died()):
                self._late.end_wake(turn)


def _name_task(origin: Origin) -> object:
    return origin.task or origin  # not every producer names tasks
