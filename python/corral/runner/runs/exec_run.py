"""Exec and echo runs, from the start barrier to the result."""

import array
import asyncio
import contextlib
import fcntl
import os
import termios
from collections.abc import Callable
from dataclasses import replace
from pathlib import PurePath
from typing import TYPE_CHECKING

from corral.core.crashpoints import crashpoint, register
from corral.core.wire.attachments import AttachmentError
from corral.runner.protocol.messages import (
    REPLY_OUTCOMES,
    RunIdentity,
    RunOutcome,
    RunPhase,
    RunResult,
)
from corral.runner.protocol.plan import EchoPlan, ExecPlan, OutputRules
from corral.runner.replies import failure_cause
from corral.runner.replies.outcome import (
    SIGKILL,
    TAIL_MAX_BYTES,
    Cause,
    End,
    add_diagnostics,
    attachments_too_large,
    classify,
    notice,
    redact_reply,
    with_attachments,
)
from corral.runner.replies.quiet import QUIET_REPLY
from corral.runner.replies.redaction import Secrets
from corral.runner.runs.base_run import BaseRun
from corral.runner.storage.directories import OutputTooLargeError, TurnFiles
from corral.runner.supervision import spawn, termination
from corral.runner.supervision.containment import Containment, kill_all
from corral.runner.supervision.processes import Process
from corral.runner.supervision.spawn import Child
from corral.runner.tasks import report_errors

if TYPE_CHECKING:
    from corral.runner.spending.sources import Count

RUN_OVER = register("runner.run.over", "a run is proven gone, its result is not held yet")

READ_BYTES = 64 * 1024


class ExecRun(BaseRun):
    """Runs a program. ``on_over`` is called once, after it and all its descendants have exited."""

    def __init__(
        self,
        plan: ExecPlan,
        prompt: bytes,
        child: Child,
        containment: Containment,
        on_over: Callable[[], None],
        files: TurnFiles | None = None,
        exceeded: Callable[[], str | None] = lambda: None,
        secrets: Secrets | None = None,
        list_processes: termination.Find = list,
        count: Count | None = None,
    ) -> None:
        super().__init__(on_over)
        self.identity = RunIdentity(child.pid, child.start_ticks, containment.group)
        self._plan = plan
        self._prompt = memoryview(prompt)
        self._may_give_cause = not failure_cause.has_marked_line(prompt)
        self._child = child
        self._containment = containment
        self._files = files
        self._exceeded = exceeded
        self._secrets = secrets
        self._list_processes = list_processes
        self._count = count
        self._starting: asyncio.Task[None] | None = None
        self._is_at_cap = False
        self._terminating: asyncio.Task[None] | None = None
        self._output = bytearray()
        self._stderr_tail = b""
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._collecting: asyncio.Task[None] | None = None
        self._loop.add_reader(child.pidfd, self._on_leader_exit)

    @property
    def ending(self) -> bool:
        """Whether the leader has exited or was killed. Its descendants may still be alive."""
        return self._cause is not None or self._collecting is not None

    def replace_prompt(self, prompt: bytes) -> None:
        """Call before `go`."""
        self._prompt = memoryview(prompt)

    def go(self) -> None:
        """Start the program, unless its task may spend nothing."""
        if self._count is None:
            self._release_barrier()
        elif not self.ending:
            self.phase = RunPhase.RUNNING
            self._starting = report_errors(self._loop.create_task(self._start_counted(self._count)))

    async def _start_counted(self, count: Count) -> None:
        if not await count.start(self._end_at_cap):
            self._end_at_cap()
        elif not self.ending:
            self._release_barrier()

    def _end_at_cap(self) -> None:
        if not self.ending:
            self._is_at_cap = True
            self.end(Cause.KILL, "")

    def _release_barrier(self) -> None:
        """Let the program start, once. Does nothing if the leader was killed while waiting."""
        try:
            os.write(self._child.barrier, spawn.GO)
        except BrokenPipeError:
            return
        finally:
            self._child.close("barrier")
        self.phase = RunPhase.RUNNING
        self._timer = self._loop.call_later(self._plan.turn_timeout_s, self._on_timeout)
        self._loop.add_reader(self._child.stdout, self._read_output)
        self._loop.add_reader(self._child.stderr, self._read_stderr)
        self._feed_prompt()

    def end(self, cause: Cause, note: str) -> None:
        """Kill the run, after SIGTERM for a cancel or a timeout. An exited run keeps its result."""
        if self.ending or spawn.has_exited(self._child):
            return
        self._cause = cause
        self._note = note
        if self.phase is RunPhase.RUNNING and cause in (Cause.KILL, Cause.TIMEOUT):
            self._terminating = report_errors(self._loop.create_task(self._terminate()))
        else:
            self._containment.kill()

    def list_processes(self) -> list[Process]:
        """Raises `OSError`."""
        return [] if self.phase is RunPhase.FINISHED else self._list_processes()

    def stop(self, reason: str) -> None:
        """End the run at a limit, without a grace period."""
        if self.phase is RunPhase.RUNNING:
            self.end_at_limit(reason)
            kill_all(self._containment)

    async def _terminate(self) -> None:
        with contextlib.suppress(OSError):  # without a list of processes, only the kill is left
            await termination.terminate(self._list_processes)
        self._containment.kill()

    def _on_timeout(self) -> None:
        self.end(Cause.TIMEOUT, f"after {self._plan.turn_timeout_s:g} s")

    def _feed_prompt(self) -> None:
        try:
            while self._prompt:
                written = os.write(self._child.stdin, self._prompt)
                self._prompt = self._prompt[written:]
        except BlockingIOError:
            self._loop.add_writer(self._child.stdin, self._feed_prompt)
            return
        except BrokenPipeError:
            pass  # the program need not read its prompt
        self._close_pipe("stdin")

    def _read_output(self) -> None:
        # One byte beyond the limit proves that the output is too large.
        wanted = self._plan.output.read_max_bytes + 1 - len(self._output)
        try:
            data = os.read(self._child.stdout, min(READ_BYTES, wanted))
        except BlockingIOError:
            return
        self._output += data
        if not data:
            self._close_pipe("stdout")
        elif len(data) == wanted:
            self._close_pipe("stdout")
            self.end(Cause.TOO_LARGE, "")

    def _read_stderr(self) -> None:
        try:
            data = os.read(self._child.stderr, READ_BYTES)
        except BlockingIOError:
            return
        self.stderr_bytes += len(data)
        self._stderr_tail = (self._stderr_tail + data)[-TAIL_MAX_BYTES:]
        if not data:
            self._close_pipe("stderr")

    def _on_leader_exit(self) -> None:
        self._loop.remove_reader(self._child.pidfd)
        if self._timer is not None:
            self._timer.cancel()
        if self._terminating is None:  # otherwise the descendants keep their grace period
            self._containment.kill()
        self._read_buffered_output()
        if self._child.stderr >= 0:
            self._read_stderr()
        for name in ("stdin", "stdout", "stderr", "barrier"):
            self._close_pipe(name)
        self._collecting = report_errors(self._loop.create_task(self._collect_result()))

    def _read_buffered_output(self) -> None:
        """Read only the buffered output: other processes may still hold the pipe's write end."""
        if self._child.stdout < 0 or self.phase is RunPhase.PREPARED:
            return
        buffered = array.array("i", [0])
        fcntl.ioctl(self._child.stdout, termios.FIONREAD, buffered)
        if buffered[0]:
            self._output += os.read(self._child.stdout, buffered[0])

    async def _collect_result(self) -> None:
        if self._terminating is not None:
            await self._terminating
        await self._containment.prove_gone()
        crashpoint(RUN_OVER)
        self._containment.release()
        start_error = self._child.start_error()
        if start_error is not None:
            start_error = f"{PurePath(self._plan.command[0]).name}: {start_error}"
        exit_status, signal = spawn.reap(self._child)
        if self._terminating is not None:  # a handler's exit status does not make it a reply
            exit_status = None
            signal = SIGKILL
        self._child.close_all()
        end = End(
            exit_status=exit_status,
            signal=signal,
            cause=self._cause,
            note=self._note,
            start_error=start_error,
            went=self.phase is RunPhase.RUNNING,
        )
        output = bytes(self._output)
        result = self._collect_files(classify(self._plan.output, end, output))
        result = self._name_refused_hosts(result)
        if self._secrets is not None:
            self._secrets.reload()
            result = redact_reply(self._plan.output, result, self._secrets)
        if result.outcome is RunOutcome.EXIT_NONZERO and self._may_give_cause:
            result = failure_cause.add_cause(result, self._stderr_tail, self._read_secrets())
        self._output.clear()
        if self._count is not None and self._starting is not None:
            await self._starting
            is_cancelled = self._cause in (Cause.KILL, Cause.STOP) and not self._is_at_cap
            result = await self._count.complete(result, is_cancelled=is_cancelled)
        self._finish(add_diagnostics(result, output, self._stderr_tail, self._exceeded))

    def _name_refused_hosts(self, result: RunResult) -> RunResult:
        if self._files is None or not os.path.lexists(self._files.refused):
            return result
        from corral.runner.network import refusals

        line = refusals.describe_refusals(refusals.take_refusals(self._files.refused))
        reply = b"%s\n\n%s" % (result.reply.rstrip(), line.encode())
        is_shown = result.outcome in REPLY_OUTCOMES and QUIET_REPLY.encode() not in result.reply
        if is_shown and len(reply) <= self._plan.output.reply_max_bytes:
            return replace(result, reply=reply)
        return result

    def _read_secrets(self) -> Secrets:
        secrets = self._secrets or Secrets(self._plan.environment)
        secrets.reload()
        return secrets

    def _collect_files(self, result: RunResult) -> RunResult:
        """Attach the files that the run returned, and remove its directories."""
        if self._files is None:
            return result
        rules = self._plan.output
        try:
            if result.outcome not in REPLY_OUTCOMES:
                return result
            return with_attachments(rules, result, self._files.collect(rules.attachments_max_bytes))
        except OutputTooLargeError:
            return attachments_too_large(rules)
        except AttachmentError as error:
            return notice(RunOutcome.OUTPUT_INVALID, str(error))
        finally:
            self._files.remove()

    def _close_pipe(self, name: str) -> None:
        fd: int = getattr(self._child, name)
        if fd >= 0:
            self._loop.remove_reader(fd)
            self._loop.remove_writer(fd)
            self._child.close(name)


class EchoRun(BaseRun):
    """Replies with its prompt. It has no process, so it cannot be killed halfway."""

    def __init__(self, plan: EchoPlan, prompt: bytes, on_over: Callable[[], None]) -> None:
        super().__init__(on_over)
        self._plan = plan
        self._prompt = prompt

    def go(self) -> None:
        self._finish(classify(self._plan.output, End(exit_status=0), self._prompt))

    def end(self, cause: Cause, note: str) -> None:
        self._cause = cause
        self._finish(classify(self._plan.output, End(cause=cause, note=note, went=False), b""))


class RefusedRun(EchoRun):
    """A request that must not run. It fails with its text, so that nothing takes it for done."""

    def go(self) -> None:
        self._finish(RunResult(RunOutcome.FAILED, self._prompt, "", went=True))


def reply_at_once(
    text: bytes, on_over: Callable[[], None], kind: type[EchoRun] = EchoRun
) -> EchoRun:
    rules = OutputRules(envelope=False, reply_max_bytes=len(text))
    return kind(EchoPlan(rules), text, on_over)
