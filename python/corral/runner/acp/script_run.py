"""The run of a project's environment script before one agent process."""

import asyncio
import contextlib
from typing import Final

from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.workplace import Workplace
from corral.runner.projects import environment_script
from corral.runner.replies.choices import escape
from corral.runner.replies.redaction import Secrets
from corral.runner.storage import records
from corral.runner.supervision import processes
from corral.runner.supervision.agent_process import AgentProcess
from corral.runner.supervision.processes import Process

CAUSE_MAX_CHARS: Final = 500
_FAILED: Final = (
    "The project's environment script {problem}, so the agent has started without it. "
    "`corral doctor` has the cause."
)
_FAILED_FOR_AGENT: Final = (
    "Note from the chat system: you lack the tools and variables of the project's environment "
    "script. If the cause is in your working directory, fix it, and then source the script in your "
    "commands. The script {script} {cause}"
)
_WITHHELD: Final = (
    "The agent and its commands ignore the environment script's changes to {names}, which could "
    "give its model another account or server."
)
_WITHHELD_FOR_AGENT: Final = (
    "Note from the chat system: your commands lack the changes that the project's environment "
    "script {script} makes to {names}. Any values that they have there are your own model's. "
    "If a command needs the project's values, set all of them in that command."
)


class ScriptRun:
    """The outcome of the script, and the servers that it has left running."""

    def __init__(self, workplace: Workplace) -> None:
        self._workplace = workplace
        self._version: object = None
        self._outcome = environment_script.Outcome()
        self._output = b""
        self._sessions: set[int] = set()  # of its servers

    def is_outdated(self) -> bool:
        return self._version != environment_script.identify_script(self._workplace.script)

    async def wait(self, process: AgentProcess, stdout: asyncio.StreamReader) -> None:
        """Return when the script has ended. The agent has not begun then. Raises `OSError`."""
        self._version = environment_script.identify_script(self._workplace.script)
        self._outcome = environment_script.parse_outcome(await stdout.readline())
        self._output = process.stderr_tail
        running = process.list_processes()
        self._sessions = {one.session for one in running}
        for one in running:
            # The sandbox and its proxy have the whole command in their arguments.
            if environment_script.PROGRAM in processes.read_arguments(one.pid):
                self._sessions.discard(one.session)

    def drop_servers(self, running: list[Process]) -> list[Process]:
        """A database's workers are no commands of the agent, so no stop may end them."""
        if not self._sessions:
            return running
        table = {one.pid: one for one in running}
        self._sessions &= {one.session for one in running}  # their numbers can be reused
        others = []
        for process in running:
            lineage = (process, *processes.list_ancestors(process, table))
            if not any(member.session in self._sessions for member in lineage):
                others.append(process)
        return others

    def report(self, transcript: Transcript, secrets: Secrets) -> None:
        """Tell the person, the model and the doctor of a failure."""
        workplace = self._workplace
        cause = secrets.redact_json(self._outcome.problem[:CAUSE_MAX_CHARS])
        if cause:
            transcript.note(_FAILED.format(problem=escape(cause)))
            if words := secrets.redact(self._output).decode(errors="replace").split():
                cause += f"; its output ends: {' '.join(words)[-CAUSE_MAX_CHARS:]}"
            workplace.add_note(_FAILED_FOR_AGENT.format(script=workplace.script, cause=cause))
        workplace.record_script_outcome(cause)
        if self._outcome.withheld:
            self._report_withheld(transcript, list(self._outcome.withheld))

    def _report_withheld(self, transcript: Transcript, names: list[str]) -> None:
        """Tell the model in each process, and the person once in a conversation."""
        workplace = self._workplace
        note = _WITHHELD_FOR_AGENT.format(script=workplace.script, names=", ".join(names))
        workplace.add_note(note)
        if workplace.channel.read_record(records.WITHHELD) != names:
            sentence = _WITHHELD.format(names=", ".join(f"`{name}`" for name in names))
            transcript.add_endnote(sentence)
            with contextlib.suppress(OSError):
                workplace.channel.write_record(records.WITHHELD, names, flush=False)
