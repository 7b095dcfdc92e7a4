"""A turn whose audio is transcribed before its agent starts.

The agent waits at its barrier meanwhile, and the turn's record stays `prepared`. If the runner
dies, the turn has therefore executed nothing, and is dispatched again under every policy.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING

from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.runner.protocol.messages import (
    TRANSCRIPTION_OK,
    PrepareRequest,
    Progress,
    RunOutcome,
    RunPhase,
    RunResult,
)
from corral.runner.replies.outcome import Cause, add_facts, notice
from corral.runner.replies.quiet import QUIET_REPLY, is_quiet_word
from corral.runner.runs.base_run import BaseRun
from corral.runner.runs.exec_run import ExecRun
from corral.runner.runs.transcriber import Transcriber
from corral.runner.tasks import report_errors
from corral.runner.voice import audio, voice_texts
from corral.runner.voice.voice_texts import Hearing

if TYPE_CHECKING:
    from corral.runner.runs.acp_run import AcpRun

TRANSCRIBED = register(
    "runner.audio.transcribed", "the audio is transcribed, the agent has not started"
)


class VoiceRun(BaseRun):
    """Wraps the agent's run. Call `attach`, then `prepare_input`, and `go` once that has finished.

    Without a transcriber, it only tells the sender so.
    """

    def __init__(
        self,
        transcriber: Transcriber | None,
        request: PrepareRequest,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None],
    ) -> None:
        super().__init__(on_over)
        self._transcriber = transcriber
        self._request = request
        self._on_progress = on_progress
        self._heard = b""
        self._transcription = ""
        self._fault_stderr = b""
        self._refusal: RunResult | None = None
        self._stop = asyncio.Event()
        self._listening: asyncio.Task[None] | None = None

    def attach(self, run: ExecRun | AcpRun) -> None:
        """`run` must report to `on_agent_over` and `on_agent_progress`."""
        self._run = run
        self.identity = run.identity

    @property
    def ending(self) -> bool:
        return self._run.ending

    def prepare_input(self, on_ready: Callable[[], None]) -> None:
        """Start transcribing. `on_ready` is called if the agent should then get the message."""
        self.phase = RunPhase.RUNNING
        if self._transcriber is None:
            self._heard = voice_texts.format_problem(voice_texts.NO_TRANSCRIBER).encode()
            on_ready()
        else:
            listening = self._listen(self._transcriber, on_ready)
            self._listening = report_errors(asyncio.create_task(listening))

    def go(self) -> None:
        self._run.go()

    def end(self, cause: Cause, note: str) -> None:
        if self._cause is None:
            self._cause = cause
        self._stop.set()
        if self._run.phase is not RunPhase.FINISHED:
            self._run.end(cause, note)

    def on_agent_progress(self, progress: Progress) -> None:
        if not (progress.withdrawn or progress.task_cost):
            progress = replace(progress, text=(self._heard + b"\n\n" + progress.text).strip())
        self._on_progress(progress)

    def on_agent_over(self) -> None:
        self._stop.set()
        if self._listening is None:  # otherwise the transcriber's processes must be gone first
            self._report_result()

    async def _listen(self, transcriber: Transcriber, on_ready: Callable[[], None]) -> None:
        files = self._request.files
        deadline_s = mono_s() + transcriber.plan.timeout_s
        hearings: list[Hearing] = []
        stderr = b""
        fault = ""
        for file in filter(audio.is_audio, files):
            if self._stop.is_set():
                break
            hearing, tail = await transcriber.hear(file, deadline_s - mono_s(), self._stop)
            hearings.append(hearing)
            stderr = tail or stderr
            if hearing.is_fault and not fault and not self._stop.is_set():
                fault = hearing.problem
                self._fault_stderr = tail

        has_words = any(hearing.transcript for hearing in hearings)
        if fault:
            self._transcription = fault
        elif has_words:
            self._transcription = TRANSCRIPTION_OK
        self._listening = None
        if self._run.phase is RunPhase.FINISHED:
            self._report_result()
            return
        if self._run.ending:
            return

        crashpoint(TRANSCRIBED)
        is_answer = not isinstance(self._run, ExecRun) and self._run.is_answer
        has_more = is_answer or not voice_texts.is_only_audio(self._request.prompt, files)
        if has_more or has_words:
            self._pass_on(hearings)
            on_ready()
        else:  # nothing is left for the agent, so its run ends at the barrier
            refusal = notice(RunOutcome.AUDIO_NOT_UNDERSTOOD, fault or hearings[0].problem)
            refusal = add_facts(refusal, nothing_ran=bool(fault))
            self._refusal = replace(refusal, stderr_tail=self._fault_stderr or stderr)
            self._run.end(Cause.KILL, "")

    def _pass_on(self, hearings: list[Hearing]) -> None:
        """The files stay attached, and a message with files approves nothing."""
        self._run.replace_prompt(voice_texts.build_prompt(self._request.prompt, hearings))
        self._heard = voice_texts.format_heard(hearings)
        self._on_progress(Progress(self._request.turn, self._request.attempt, self._heard, b""))

    def _report_result(self) -> None:
        result = self._run.result
        self.stderr_bytes = self._run.stderr_bytes
        if self._refusal is not None and self._cause is None:
            result = self._refusal
        elif result is not None and not self._is_quiet(result):
            heard = b"\n\n".join(filter(None, [self._heard, result.heard]))
            result = replace(result, heard=heard)
        if result is not None:
            stderr = result.stderr_tail or self._fault_stderr
            result = replace(result, transcription=self._transcription, stderr_tail=stderr)
        self._finish(result)

    def _is_quiet(self, result: RunResult) -> bool:
        """Whether the producer asked for the quiet word, as a webhook may, and got it."""
        if result.outcome != RunOutcome.COMPLETED or result.attachments:
            return False
        is_asked = QUIET_REPLY.encode() in self._request.prompt
        return is_asked and (result.blank or is_quiet_word(result.reply.decode(errors="replace")))
