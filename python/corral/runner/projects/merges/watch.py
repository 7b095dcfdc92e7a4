"""Decide when a conversation looks for a merge, when its clone moves, and who is told.

The remote is polled in the background, and only an agent's start waits for the response. The clone
moves just before a new request. A move is recorded first, so the next start completes or undoes it.
"""

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.runner import crashpoints
from corral.runner.projects.lineage import Lineage
from corral.runner.projects.merges import moves
from corral.runner.projects.merges.clone import UsedClone
from corral.runner.projects.merges.fates import Fate, FateFinder
from corral.runner.projects.merges.moves import Move
from corral.runner.projects.merges.pushes import Push, read_branches
from corral.runner.projects.repositories.fetching import FETCH_TIMEOUT_S
from corral.runner.projects.repositories.git import CommandError
from corral.runner.projects.repositories.working_tree import RepositoryError
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.choices import format_name
from corral.runner.tasks import report_errors

START_DELAY_MAX_S = 20.0
POLL_INTERVAL_S = 10.0
POLLS_MAX = 60  # after each turn
TOLD_MAX = 20

_ERRORS = (RepositoryError, CommandError, OSError)
_AFTER_MOVE = "Files may have changed, so read them again. New work needs a new pull request."
_AFTER_STAY = (
    "Further commits on that branch reach no open pull request. Put new work on top of the latest "
    "base, and discard nothing unless the user asks you to."
)
_PUSHED_AGAIN = "it has pushed later commits"
_NOT_WRITTEN = "git could not check out the new files"
_DAMAGED = (
    "Git failed while it moved the clone to the new base. Files may be old or incomplete, so check "
    "`git status` before the next commit."
)

_log = logs.get("cowboy.runner")


@dataclass(frozen=True, slots=True)
class _State:
    """What outlasts the agent's process."""

    push: Push | None = None
    move: Move | None = None  # until it is complete or undone
    may_hold_locks: bool = False
    task: str = ""  # of the latest request
    told: tuple[str, ...] = ()  # the pushes whose end was reported
    for_chat: str = ""
    for_model: str = ""


class MergeWatch:
    """One agent process's watch on its clone's pushed branch. No failure here fails a turn.

    `is_busy` says whether background work or a terminal uses the clone. A branch that
    `is_followed` on its forge is not polled here.
    """

    def __init__(
        self,
        clone: UsedClone,
        lineage: Lineage,
        project: str,
        base_branch: str,
        is_busy: Callable[[], bool],
        is_followed: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._clone = clone
        self._lineage = lineage
        self._project = project
        self._base_branch = base_branch
        self._is_busy = is_busy
        self._is_followed = is_followed
        self._state = self._lineage.read_merge(self._project, _State)
        self._finder = FateFinder(clone)
        self._fate: Fate | None = None
        self._looks: set[asyncio.Task[None]] = set()  # all but one are cancelled
        self._timer: asyncio.TimerHandle | None = None
        self._polls_left = 0
        self._seen: list[str] | None = None  # HEAD and the push, at a look since the last request

    def read_branch(self) -> str:
        """Return the conversation's branch, which a move can change."""
        return self._lineage.read_holding(self._project).branch

    async def start(self) -> None:
        """Repair what a kill has left, and ask the remote. Call it before the agent starts."""
        if self._state.may_hold_locks and not self._is_busy():
            with contextlib.suppress(*_ERRORS):
                await self._clone.remove_locks()
                await self._settle_move()
        await self.look_now()

    async def look_now(self) -> None:
        """Ask the remote, and wait a while for its response."""
        self._cancel_looks()
        self._start_look()
        await asyncio.wait(self._looks, timeout=START_DELAY_MAX_S)

    async def begin_request(self, request: PrepareRequest, *, is_warm: bool) -> str:
        """Act on what is known by now, and return the news for the chat."""
        self._stop_polling()
        if fate := self._fate:
            self._cancel_looks()
            try:
                await self._follow(fate, request)
            except _ERRORS:
                self._report_stay(fate, "git could not inspect or change it")
            self._remember(replace(self._state, may_hold_locks=self._state.move is not None))
        if self._state.push:
            self._remember(replace(self._state, task=request.origin.task))
        if is_warm:
            self._cancel_looks()  # a poll may have asked just before the merge
            self._start_look()
        return self._state.for_chat

    def take_note(self) -> str:
        """Return the news for the model, once."""
        note = self._state.for_model
        self._remember(replace(self._state, for_model=""))
        return note

    def end_request(self, *, was_sent: bool, has_reply: bool) -> str:
        """Start polling. Return what the reply must add about a merge that was seen too late."""
        news = ""
        if was_sent:
            self._remember(replace(self._state, for_chat=""))
            if self._fate and has_reply:
                self._report_stay(self._fate, "this request had already begun")
                news = self._state.for_chat
                self._remember(replace(self._state, for_chat=""))
        self._stop_polling()
        self._polls_left = POLLS_MAX
        self._schedule_poll()
        return news

    async def close(self) -> None:
        self._stop_polling()
        self._cancel_looks()
        if self._looks:
            await asyncio.wait(self._looks)

    # ------------------------------------------------------------ asking the remote

    def _schedule_poll(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._polls_left:
            self._polls_left -= 1
            self._timer = asyncio.get_running_loop().call_later(POLL_INTERVAL_S, self._poll)

    def _poll(self) -> None:
        push = self._state.push
        if not (push and self._is_followed(push.name.partition("/")[2])):
            self._start_look()

    def _stop_polling(self) -> None:
        self._seen = None
        self._polls_left = 0
        if self._timer is not None:
            self._timer.cancel()

    def _start_look(self) -> None:
        if all(look.done() or look.cancelling() for look in self._looks):
            look = report_errors(asyncio.create_task(self._look()))
            self._looks.add(look)
            look.add_done_callback(self._looks.discard)
        else:  # the running one may have begun before the push
            self._schedule_poll()

    def _cancel_looks(self) -> None:
        for look in self._looks:
            if not look.cancelling():
                look.cancel()

    async def _look(self) -> None:
        """Polling ends when there is nothing to wait for, or the remote fails."""
        try:
            async with asyncio.timeout(FETCH_TIMEOUT_S):
                if not await self._is_unchanged():
                    await self._find_fate()
        except _ERRORS as error:  # git's own words may contain a secret
            _log.info("merge_check_failed", path=str(self._clone.root), error=type(error).__name__)
            return
        push = self._state.push
        if push and self._identify(push) not in self._state.told:
            self._schedule_poll()

    async def _is_unchanged(self) -> bool:
        """An idle poll ends here, at a cost that does not depend on the number of branches."""
        push = self._state.push
        if not (push and self._seen):
            return False
        if self._seen != await self._clone.find_commits("HEAD", f"refs/remotes/{push.name}"):
            return False
        return await self._finder.is_unchanged()

    async def _find_fate(self) -> None:
        seen: list[str] = []
        self._seen = seen  # a request that begins or ends meanwhile discards this list
        branches = await read_branches(self._clone)
        bases = branches.list_bases(self._base_branch)
        push = branches.find_push(self._clone, self.read_branch(), bases, self._state.push)
        self._remember(replace(self._state, push=push))
        self._report_overtaken(push)
        self._fate = await self._finder.find_fate(branches, push, bases) if push else None
        if push:
            commits = (branches.local.get(branches.current), branches.remote.get(push.name))
            seen += dict.fromkeys(filter(None, commits))

    # ------------------------------------------------------------ moving the clone

    async def _follow(self, fate: Fate, request: PrepareRequest) -> None:
        clone = self._clone
        if self._is_continuation(request):
            self._report_stay(fate, "this request continues an earlier one")
            return
        if self._is_busy():
            self._report_stay(fate, "background work or a terminal is using it")
            return
        branches = await read_branches(clone)
        if branches.remote.get(fate.push.name, fate.push.commit) != fate.push.commit:
            self._report_stay(fate, _PUSHED_AGAIN)
            return
        self._store(replace(self._state, may_hold_locks=True))
        await moves.update_refs(clone, fate)
        if obstacle := await moves.find_obstacle(clone, branches, fate):
            self._report_stay(fate, obstacle)
            return
        move = Move(
            old=branches.local[branches.current],
            new=fate.base_commit,
            branch=moves.choose_branch(branches, fate, self.read_branch()),
            pushed=fate.push.name,
            base=fate.base,
            event=_describe_fate(fate),
        )
        self._store(replace(self._state, move=move, push=fate.push))
        crashpoint(crashpoints.MOVING)
        try:
            await moves.check_out(clone, move)
        except CommandError, OSError:
            await clone.remove_locks()
        crashpoint(crashpoints.CHECKED_OUT)
        await self._settle_move()
        crashpoint(crashpoints.MOVED)
        if self._fate:
            self._report_stay(fate, _NOT_WRITTEN)

    def _is_continuation(self, request: PrepareRequest) -> bool:
        """Whether the request is a retry of any kind, or the answer to a question."""
        chat = request.origin
        if chat.task and chat.task == self._state.task:
            return True
        return is_repeat(request)

    async def _settle_move(self) -> None:
        """Complete the recorded move if git has made all of it, and otherwise undo it."""
        state = replace(self._state, move=None, may_hold_locks=False)
        if move := self._state.move:
            try:
                if await self._verify_move(move):
                    await moves.finish_move(self._clone, move)
                    holding = self._lineage.read_holding(self._project)
                    self._lineage.write_holding(self._project, replace(holding, branch=move.branch))
                    state = _add_news(replace(state, push=None), _describe_move(move), _AFTER_MOVE)
                    self._fate = None
            except _ERRORS:
                state = _add_news(state, f"{move.event} {_DAMAGED}", _AFTER_STAY)
                if state.push:  # no milder news may replace this
                    state = _add_told(state, self._identify(state.push))
        self._remember(state)

    async def _verify_move(self, move: Move) -> bool:
        """Undo a move that is incomplete. Raises `RepositoryError` if that leaves other files."""
        clone = self._clone
        branches = await read_branches(clone)
        head = branches.local.get(branches.current)
        if branches.current == move.branch and head == move.new:
            if await moves.has_files(clone, move.new, move.old):
                return True
            push = self._state.push
            await moves.switch_back(clone, move, push.local if push else move.branch)
        elif head != move.old:
            return False
        await moves.undo_move(clone, move)
        if not await moves.has_files(clone, move.old, move.new):
            raise RepositoryError("The move was not undone.")
        return False

    # ------------------------------------------------------------ the record

    def _report_stay(self, fate: Fate, reason: str) -> None:
        key = self._identify(fate.push)
        if key not in self._state.told:
            news = f"{_describe_fate(fate)} The clone keeps its base, because {reason}."
            self._remember(_add_news(_add_told(self._state, key), news, _AFTER_STAY))

    def _report_overtaken(self, push: Push | None) -> None:
        """A later push to the same branch hides its merge from all further looks."""
        fate = self._fate
        if fate and push and push.name == fate.push.name and push.commit != fate.push.commit:
            self._report_stay(fate, _PUSHED_AGAIN)

    def _identify(self, push: Push) -> str:
        """The conversation that takes over the clone after `!new` is told too."""
        return f"{self._lineage.read_holding(self._project).holder} {push.name} {push.commit}"

    def _store(self, state: _State) -> None:
        if state != self._state:
            self._lineage.write_merge(self._project, state)
            self._state = state

    def _remember(self, state: _State) -> None:
        with contextlib.suppress(OSError):  # on a full disk, the next process repeats the news
            self._store(state)
        self._state = state


def is_repeat(request: PrepareRequest) -> bool:
    """Whether an earlier turn has begun the request's work."""
    chat = request.origin
    return bool(chat.retry or chat.start_by_ms or request.resumed or request.approval)


def _add_news(state: _State, news: str, advice: str) -> _State:
    return replace(state, for_chat=news, for_model=f"Note from the chat system: {news} {advice}")


def _add_told(state: _State, key: str) -> _State:
    return replace(state, told=(*state.told, key)[-TOLD_MAX:])


def _describe_fate(fate: Fate) -> str:
    branch = f"The pushed branch {format_name(fate.push.name)}"
    if not fate.is_merged:  # it may have been, with changes
        return f"{branch} is gone from the remote."
    deleted = " and deleted" if fate.is_deleted else ""
    return f"{branch} was merged into {format_name(fate.base)}{deleted}."


def _describe_move(move: Move) -> str:
    return (
        f"{move.event} The clone now continues from {format_name(move.base)} at {move.new[:7]}, "
        f"on the branch {format_name(move.branch)}. It was at {move.old[:7]}."
    )
