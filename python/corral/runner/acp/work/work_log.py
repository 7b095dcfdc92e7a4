"""Keep the list of a prompt's tool calls, for the notice that it was interrupted.

The list is content. It is stored under the id of the running turn, or of the turn whose question
is open, until the daemon has committed the prompt's reply or notice. The model's version also has
the calls that were never approved; `interruptions` stores it.

With `auto_continue`, a mark beside the list says that no call is running. It names the boot, so
it needs no flush: after a power loss it does not count. Only an orderly reboot flushes it.
"""

import asyncio
import contextlib
import os
from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from corral.core import logs
from corral.core.clock import wall_ms
from corral.core.crashpoints import crashpoint
from corral.core.failures.kinds import Kind, RetryObstacle
from corral.core.shapes import as_object
from corral.core.wire.a2a import WORK_ENDING
from corral.core.wire.status_facts import Failure
from corral.runner import crashpoints
from corral.runner.acp.tools import tool_calls
from corral.runner.acp.work.interruptions import Interruptions
from corral.runner.replies.redaction import Secrets
from corral.runner.storage.directories import RETENTION_S, make_private, write_durably
from corral.runner.supervision.processes import boot_id

BATCH_S = 0.2
CALLS_KEPT_MAX = 1024
CALLS_SHOWN_MAX = 8  # under each heading
CALLS_TOLD_MAX = 32  # likewise, to the model
UNAPPROVED = "Never approved"
FINISHED = "Finished"
FAILED = "Failed"
STOPPED = "Stopped by the agent"
STARTED = "Started, result unknown"

_ANY_BOOT = b"flushed"
_FROM_MODEL = ("agent_message_chunk", "agent_thought_chunk", "tool_call")
_READ_ONLY = ("read", "search", "think", "switch_mode")
# By kind: the verb of a finished call, and of any other.
_VERBS = {
    "execute": ("ran ", ""),
    "edit": ("edited ", "editing "),
    "delete": ("deleted ", "deleting "),
    "move": ("moved ", "moving "),
}

_log = logs.get("cowboy.runner")


class WorkStore:
    """One source's lists. A failing disk costs a list, and never a turn."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.purge()

    def read(self, turn: str) -> bytes:
        with contextlib.suppress(OSError):
            return self._locate(turn).read_bytes()
        return b""

    def read_mark(self, turn: str) -> Failure:
        """Return since when every call of a dead runner's turn has ended, or else the obstacle."""
        mark = self._locate(f"{turn}.settled")
        obstacle = self.read(f"{turn}.obstacle").decode(errors="replace") or RetryObstacle.NO_PROOF
        with contextlib.suppress(OSError):
            if mark.read_bytes() in (boot_id().encode(), _ANY_BOOT):
                return Failure(kind=Kind.KILLED, safe_stop_ms=int(mark.stat().st_mtime * 1000))
            if mark.stat().st_size:
                obstacle = RetryObstacle.REBOOT
        return Failure(kind=Kind.KILLED, obstacle=obstacle)

    def set_mark(self, turn: str, obstacle: RetryObstacle | None) -> None:
        with contextlib.suppress(OSError):
            self._locate(f"{turn}.settled").unlink(missing_ok=True)
            self._locate(f"{turn}.obstacle").unlink(missing_ok=True)
            if obstacle is not RetryObstacle.NO_PROOF:  # that is what the lack of a file means
                make_private(self._directory)
                name = "obstacle" if obstacle else "settled"
                self._locate(f"{turn}.{name}").write_text(obstacle or boot_id())

    def flush_marks(self) -> None:
        """Let this boot's marks count in the next one. Call it once the agents are gone."""
        with contextlib.suppress(OSError):
            found = self._directory.glob("*.settled.txt")
            marks = [mark for mark in found if mark.read_bytes() == boot_id().encode()]
            if marks:
                os.sync()  # the sessions, and whatever the finished calls have written
            for mark in marks:
                stopped_ns = mark.stat().st_mtime_ns
                write_durably(mark, _ANY_BOOT)
                os.utime(mark, ns=(stopped_ns, stopped_ns))

    def write(self, turn: str, text: bytes) -> bool:
        """Return whether the list was stored."""
        self.purge()
        try:
            write_durably(self._locate(turn), text)
        except OSError as error:
            _log.warning("work_list_not_stored", turn_id=turn, error=error.strerror)
            return False
        return True

    def store_session(self, turn: str, session: str) -> None:
        """Let the next runner find the turn's conversation."""
        self.write(f"{turn}.session", session.encode())

    def read_session(self, turn: str) -> str:
        return self.read(f"{turn}.session").decode(errors="replace")

    def move(self, turn: str, next_turn: str) -> None:
        with contextlib.suppress(OSError):
            self._locate(turn).replace(self._locate(next_turn))

    def remove(self, turn: str) -> None:
        self.set_mark(turn, RetryObstacle.NO_PROOF)
        with contextlib.suppress(OSError):
            self._locate(f"{turn}.session").unlink(missing_ok=True)
            self._locate(turn).unlink()

    def _locate(self, turn: str) -> Path:
        return self._directory / f"{turn}.txt"

    def purge(self) -> None:
        """Delete expired lists, and those that a kill left half written."""
        with contextlib.suppress(OSError):
            for path in self._directory.iterdir():
                if path.suffix != ".txt" or path.stat().st_mtime < wall_ms() / 1000 - RETENTION_S:
                    path.unlink()


@dataclass(slots=True, eq=False)
class Call:
    facts: dict[str, str]  # see `tool_calls.summarise`
    state: str = STARTED
    approved: bool = False
    blocked: bool = False  # its permission request is open, or was not approved
    id: str = ""
    is_outlived: bool = False  # by work that it has started, whose end has not been reported
    is_draft: bool = False  # the model has not written the input that it needs to run

    @property
    def heading(self) -> str | None:
        """Where the call is listed. None leaves out a draft, and a read without an approval."""
        if self.is_outlived:
            return STARTED
        if self.approved:
            return self.state
        if self.blocked:
            return UNAPPROVED
        if self.is_draft or self.facts.get("kind") in _READ_ONLY:
            return None
        return self.state

    def describe(self) -> str:
        kind = self.facts.get("kind", "")
        title = self.facts.get("title", "unnamed tool")
        subject = self.facts.get("command", title) if kind == "execute" else self.facts.get("files")
        if kind not in _VERBS or not subject:
            return tool_calls.format_code(title)
        finished, unfinished = _VERBS[kind]
        verb = finished if self.heading == FINISHED else unfinished
        return verb + tool_calls.format_code(subject)


class WorkLog:
    """The calls of one conversation's prompt. `latest` names the last one to finish."""

    def __init__(self, secrets: Secrets, cwd: Path) -> None:
        self.latest = ""
        self.has_progress = False  # a call has ended since the last prompt was sent
        self._secrets = secrets
        self.cwd = cwd
        self.calls: deque[Call] = deque(maxlen=CALLS_KEPT_MAX)
        self._open: dict[str, Call] = {}  # by id
        self._store: WorkStore | None = None
        self._turn = ""
        self._stored = b""
        self._is_list_lost = False
        self._timer: asyncio.TimerHandle | None = None
        self._interruptions: Interruptions | None = None  # while a prompt runs
        self._may_continue = False
        self._veto: RetryObstacle | None = (
            RetryObstacle.NO_PROOF
        )  # None while a turn runs undisturbed
        self._marked: RetryObstacle | None = RetryObstacle.NO_PROOF
        self._has_fresh_failure = False
        self._has_other_work = False
        self._is_urgent = False

    def find_obstacle(self) -> RetryObstacle | None:
        """Return None if the prompt may be continued after a kill, because every call has ended.

        A kill can hit a command just before its agent, which then still reports it as failed. So a
        failed call counts as ended only once the model has gone on.
        """
        if not self._may_continue:
            return RetryObstacle.NO_PROOF
        running = [call for call in self._open.values() if not call.is_draft]
        if any(call.facts.get("kind") == "execute" and not call.blocked for call in running):
            return RetryObstacle.COMMAND
        if self._has_other_work:
            return RetryObstacle.BACKGROUND_WORK
        has_unknown_result = any(call.heading == STARTED for call in self.calls)
        if running or has_unknown_result or self._has_fresh_failure:
            return RetryObstacle.OPEN_CALL
        return None

    def drop_mark(self) -> None:
        """Call this when the turn begins to end. What a stop does to a call is no kill."""
        self._veto = RetryObstacle.NO_PROOF
        self._update_mark()

    def leave_mark(self, obstacle: RetryObstacle | None) -> None:
        """Without an obstacle or a new call, the next runner takes the agent's end for a kill."""
        self._veto = obstacle
        self.commit()

    def mark_preparation(self) -> None:
        """Let a kill before `begin_prompt` be retried, because the model has done nothing yet."""
        self._may_continue = True
        self._update_mark()

    def begin_prompt(self, interruptions: Interruptions, *, may_continue: bool = False) -> None:
        """Store the list for the model too, until `end_prompt`."""
        self._may_continue = may_continue
        self.has_progress = False
        interruptions.load()
        self._interruptions = interruptions
        if may_continue:
            self._commit_soon()
        elif self._marked is None:
            self._update_mark()

    def end_prompt(self, *, finished: bool) -> None:
        """Leave the list for the next prompt, unless the agent has finished this one."""
        if self._interruptions is None:
            return
        if finished:
            self._interruptions.finish()
        else:
            self.commit()
        self._interruptions = None

    def assign(self, store: WorkStore, turn: str) -> None:
        """Store the list under this turn from now on."""
        if self._store is not None:
            store.move(self._turn, turn)
        self._store = store
        self._turn = turn
        self._veto = None

    def clear(self, *, erase: bool = False) -> None:
        """End the prompt's list. Without `erase`, the stored copy waits for the daemon."""
        if erase and self._store is not None:
            self._store.remove(self._turn)
        self._store = None
        self._stored = b""
        self._is_list_lost = False
        self._may_continue = False
        self.latest = ""
        self.calls.clear()
        self._open.clear()
        self._has_fresh_failure = False

    def update(self, update: Mapping[str, Any], *, lacks_input: bool = False) -> None:
        """Apply a `session/update`, and leave it to `store`.

        A `pending` call counts as started, unless it `lacks_input`: Claude says no more.
        """
        key = str(update.get("toolCallId"))
        kind = update.get("sessionUpdate")
        if self._has_fresh_failure and kind in _FROM_MODEL:
            self._has_fresh_failure = False
            self._commit_soon()
        is_start = kind == "tool_call"
        is_known = key in self._open
        is_for_open_call = kind == "tool_call_update" and is_known
        if not (is_start or is_for_open_call):
            return
        call = self._merge(key, update, may_be_new=is_start and not self._is_blocked(key))
        was_draft = call.is_draft
        if is_start:
            call.is_draft = lacks_input and self._may_continue and not is_known
        elif _ends_draft(update, lacks_input=lacks_input):
            call.is_draft = False
        if update.get("status") in ("completed", "failed"):
            del self._open[key]
            if not (call.blocked or call.is_draft):
                call.state = _find_end_state(call, update)
                self.latest = call.facts.get("description") or call.facts.get("title", "")
                if call.state == FAILED:
                    self._has_fresh_failure = True
                if call.state != FAILED or call.heading:  # an outage also fails a compaction
                    self.has_progress = True
        can_change_mark = is_start or was_draft or key not in self._open
        self._is_urgent = self._may_continue and can_change_mark
        self._commit_soon()

    def observe(self, update: Mapping[str, Any], *, lacks_input: bool) -> None:
        """Take note of an update that is not listed, because its prompt is ending or over."""
        if update.get("status") == "completed":
            self.has_progress = True
        call = self._open.get(str(update.get("toolCallId")))
        if call is not None and _ends_draft(update, lacks_input=lacks_input):
            call.is_draft = False
        if update.get("sessionUpdate") == "tool_call":
            self._may_continue = False
        if self._marked is None:
            self._update_mark()

    def store(self) -> None:
        """Commit the last update at once, if it matters to the mark."""
        if self._is_urgent:
            self.commit()

    def summarise(self, update: Mapping[str, Any]) -> dict[str, str]:
        return tool_calls.summarise(update, self.cwd, self._secrets)

    def summarise_text(self, text: str) -> str:
        """Return one short line without secrets."""
        return self.summarise({"title": text}).get("title", "")

    def settle(self, call: Call, *, has_failed: bool = False) -> None:
        """Record the end of the work that has outlived a call."""
        call.is_outlived = False
        is_reported = call not in self._open.values()
        if has_failed:
            call.state = FAILED
            self._has_fresh_failure = call in self.calls
        elif is_reported and call.state == STARTED:
            call.state = FINISHED
        call.facts.pop("background", None)
        self._commit_soon()

    def settle_stopped(self, call: Call) -> None:
        """Record that the agent itself has ended that work."""
        call.state = STOPPED
        self.settle(call)

    def set_other_work(self, *, has_any: bool) -> None:
        """A kill leaves the result of any background work unknown, whichever request started it."""
        if has_any != self._has_other_work:
            self._has_other_work = has_any
            if has_any:
                self._update_mark()
            self._commit_soon()

    def block(self, key: str, tool_call: Mapping[str, Any]) -> Call:
        """Record that a call needs permission. Nothing that the agent reports overrides that."""
        known = self._open.get(key)
        has_asked = known is not None and (known.approved or known.blocked)
        call = self._merge(key, tool_call, may_be_new=has_asked)
        call.blocked = True
        call.is_draft = False
        self._update_mark()
        self._commit_soon()
        return call

    def approve(self, call: Call) -> None:
        """Commit an approved call. Only then may the agent be told."""
        call.blocked = False
        call.approved = True
        self.commit()
        crashpoint(crashpoints.APPROVED)

    def commit(self) -> bytes:
        """Flush the list to disk if it has changed, and return it."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._is_urgent = False
        if self._marked is None:  # a call's start removes the mark before anything slow
            self._update_mark()
        headings = (FINISHED, FAILED, STOPPED, STARTED)
        if self._interruptions is not None:
            self._interruptions.store(self._format((*headings, UNAPPROVED), CALLS_TOLD_MAX))
        text = self._format(headings, CALLS_SHOWN_MAX).encode()
        if self._store is not None and text != self._stored:
            self._is_list_lost = not self._store.write(self._turn, text)
            self._stored = text
        self._update_mark()
        return text

    def _update_mark(self) -> None:
        if self._store is None:
            return
        obstacle = self._veto or self.find_obstacle()
        if self._is_list_lost or not self._may_continue:
            obstacle = RetryObstacle.NO_PROOF
        if obstacle is not self._marked:
            self._store.set_mark(self._turn, obstacle)
            self._marked = obstacle

    def _is_blocked(self, key: str) -> bool:
        return key in self._open and self._open[key].blocked

    def _merge(self, key: str, fields: Mapping[str, Any], *, may_be_new: bool) -> Call:
        """Some models give every call the same id, so another subject can mean another call."""
        facts = self.summarise(fields)
        call = self._open.get(key)
        if call is None or (may_be_new and Call(facts).describe() != call.describe()):
            call = Call({}, id=key)
            self._open[key] = call
            self.calls.append(call)
        if len(self._open) > CALLS_KEPT_MAX:
            oldest = next(iter(self._open))
            del self._open[oldest]
        call.facts |= facts
        return call

    def _commit_soon(self) -> None:
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(BATCH_S, self.commit)

    def _format(self, headings: tuple[str, ...], calls_max: int) -> str:
        sentences = []
        for state in headings:
            calls = [call for call in self.calls if call.heading == state]
            if state == STARTED:  # calls that are only announced must not hide an approved one
                calls.sort(key=lambda call: call.approved)
            newest_first = list(dict.fromkeys(call.describe() for call in reversed(calls)))
            shown = list(reversed(newest_first[:calls_max]))
            if hidden := len(newest_first) - len(shown):
                shown.append(f"and {hidden} more")
            if shown:
                sentences.append(f"{state}: {', '.join(shown)}.")
        return " ".join([*sentences, WORK_ENDING]) if sentences else ""


def _ends_draft(update: Mapping[str, Any], *, lacks_input: bool) -> bool:
    """Whether a draft may have run. One that the agent gives up fails without further input."""
    is_abandoned = update.get("status") == "failed" and "rawInput" not in update
    return not (lacks_input or is_abandoned)


def _find_end_state(call: Call, update: Mapping[str, Any]) -> str:
    """Agents also say `completed` of a command that failed, or that goes on in the background."""
    output = as_object(update.get("rawOutput"))
    exit_status = output.get("exit_code") or as_object(output.get("metadata")).get("exit")
    if update["status"] == "failed" or exit_status:
        return FAILED
    return STARTED if "background" in call.facts else FINISHED
