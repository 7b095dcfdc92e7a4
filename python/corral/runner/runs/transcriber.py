"""Run a source's transcriber on a message's audio, contained like any other run."""

import asyncio
import os
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from corral.core import logs
from corral.core.http import proxies
from corral.core.wire.attachments import Attachment
from corral.runner.network.plan import Egress
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.protocol.plan import (
    DEFAULT_ENVIRONMENT,
    TOKEN_VARIABLE,
    ExecPlan,
    OutputRules,
    VoicePlan,
)
from corral.runner.replies.outcome import Cause, notice
from corral.runner.runs.exec_run import ExecRun
from corral.runner.sandbox.confinement import Grant
from corral.runner.storage.directories import remove_tree, write_attachments
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.store import RecordPhase
from corral.runner.voice import audio, voice_texts
from corral.runner.voice.voice_texts import Hearing

TRANSCRIPT_MAX_BYTES: Final = 64 * 1024
# Of the agent's variables, a transcriber gets these and `transcriber_variables`.
INHERITED: Final = (
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "LANG",
    "LC_ALL",
    "TZ",
    "TMPDIR",
    "XDG_CACHE_HOME",
)

_log = logs.get("cowboy.runner")


class Transcriber:
    """`leaders` has the pids of its running processes, which only their own run may reap."""

    def __init__(
        self, plan: VoicePlan, environment: Mapping[str, str], launcher: Launcher, scratch: Path
    ) -> None:
        self.plan = plan
        self.leaders: set[int] = set()
        self._environment = environment
        self._launcher = launcher
        self._scratch = scratch.absolute()

    def enter_home(self, environment: Mapping[str, str], launcher: Launcher) -> Transcriber:
        transcriber = Transcriber(self.plan, environment, launcher, self._scratch)
        transcriber.leaders = self.leaders
        return transcriber

    async def hear(
        self, file: Attachment, timeout_s: float, stop: asyncio.Event
    ) -> tuple[Hearing, bytes]:
        """Transcribe a file, and return the end of the program's stderr too.

        When this returns, all of its processes are gone. `stop` kills them.
        """
        problem = await asyncio.to_thread(voice_texts.check_length, file, self.plan.audio_max_s)
        if problem:
            return Hearing(file, problem=problem), b""
        token = secrets.token_hex(16)
        directory = self._scratch / f"{token}.audio"
        try:
            copy = Attachment("base64", file.body, f"audio{audio.choose_suffix(file)}")
            (path,) = write_attachments(directory, [copy])
            result = await self._run(path, token, timeout_s, stop)
        except OSError as error:
            result = notice(RunOutcome.START_FAILED, error.strerror or "")
        finally:
            remove_tree(directory)
        if result.outcome == RunOutcome.COMPLETED:
            transcript = voice_texts.clean_transcript(result.reply)
            problem = "" if transcript else voice_texts.NO_SPEECH
            return Hearing(file, transcript, problem), result.stderr_tail
        if not stop.is_set():
            _log.warning("transcriber_failed", outcome=result.outcome, detail=result.detail)
        problem = self._describe_failure(result)
        return Hearing(file, problem=problem, is_fault=True), result.stderr_tail

    async def _run(
        self, path: Path, token: str, timeout_s: float, stop: asyncio.Event
    ) -> RunResult:
        rules = OutputRules(envelope=False, reply_max_bytes=TRANSCRIPT_MAX_BYTES)
        names = (*INHERITED, *self.plan.variables)
        if self._launcher.network:
            names += proxies.VARIABLES  # for its proxy
        variables = {name: value for name, value in self._environment.items() if name in names}
        command = self.plan.command or ()
        plan = ExecPlan((*command, str(path)), variables, timeout_s, rules)
        encoded = {os.fsencode(name): os.fsencode(value) for name, value in variables.items()}
        environment = {**DEFAULT_ENVIRONMENT, **encoded, TOKEN_VARIABLE: token.encode()}
        record = self._launcher.record(f"transcriber-{token}", 1, token).at(RecordPhase.WENT)
        exceeded = self._launcher.limits.watch()
        writable = [path.parent]
        if self._launcher.directory:
            writable.append(self._launcher.directory)
        child, containment, record = self._launcher.launch(
            record, plan.command, environment, grant=Grant(writable, egress=Egress())
        )
        self.leaders.add(child.pid)
        over = asyncio.Event()
        run = ExecRun(plan, b"", child, containment, over.set, exceeded=exceeded)

        async def kill_on_stop() -> None:
            await stop.wait()
            run.end(Cause.KILL, "")

        killer = asyncio.create_task(kill_on_stop())
        run.go()
        await over.wait()
        killer.cancel()
        self.leaders.discard(child.pid)
        self._launcher.store.remove(record)
        return run.result or notice(RunOutcome.KILLED)

    def _describe_failure(self, result: RunResult) -> str:
        match result.outcome:
            case RunOutcome.TIMEOUT:
                limit = f"transcriber_timeout_s is {self.plan.timeout_s:g} s"
                return f"the transcriber ran out of time; {limit}"
            case RunOutcome.START_FAILED:
                return f"the transcriber could not be started: {result.detail}"
            case RunOutcome.REPLY_TOO_LARGE | RunOutcome.OUTPUT_INVALID:
                return f"the transcriber's output was {result.detail}"
        return f"the transcriber failed: {result.detail}"
