"""Build the reply to a conversation's latest request, and show the agent's questions."""

from collections.abc import Callable
from functools import partial

from corral.core import logs
from corral.core.failures import texts
from corral.core.failures.kinds import Leftover
from corral.runner.acp.driver import Driver
from corral.runner.acp.machine import effects
from corral.runner.acp.output import shown_warnings
from corral.runner.acp.output.late_output import LateOutput
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.prompt import Prompt
from corral.runner.acp.questions import open_questions
from corral.runner.acp.questions.approvals import Permission
from corral.runner.acp.questions.forms import Form
from corral.runner.acp.questions.open_questions import Question, Questions, is_async
from corral.runner.acp.questions.unanswered import Record, Unanswered
from corral.runner.acp.tools.schedule_tool import ScheduleTool
from corral.runner.acp.work.record import SCHEDULES
from corral.runner.acp.workplace import Workplace
from corral.runner.protocol.messages import Progress
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.redaction import Secrets
from corral.runner.storage.spool import Spool

USE_SCHEDULES = "Use `!schedule` for later work."

_log = logs.get("cowboy.runner")


class Replies:
    """What one conversation says to its channel.

    `current` is the latest prompt. It outlives the turn that sent it while a question is open.
    """

    def __init__(
        self,
        *,
        plan: AcpPlan,
        driver: Driver,
        workplace: Workplace,
        secrets: Secrets,
        spool: Spool,
        questions: Questions,
        unanswered: Unanswered | None,
        schedules: ScheduleTool,
    ) -> None:
        self._plan = plan
        self._driver = driver
        self._workplace = workplace
        self._secrets = secrets
        self._spool = spool
        self._unanswered = unanswered
        self.questions = questions
        self.schedules = schedules
        self.current = Prompt(self.create_transcript(), driver.state.request)
        self.late = LateOutput(plan, spool, self.create_transcript, driver)

    def create_transcript(self) -> Transcript:
        place = self._workplace
        transcript = Transcript(place.output, self._secrets, place.workspace, place.roots)
        transcript.may_be_quiet = True  # as late output
        transcript.mark_shown = partial(shown_warnings.mark_shown, place.channel)
        return transcript

    def take_transcript(self) -> Transcript:
        """Return the prompt's output so far, which its reply will then not repeat."""
        taken = self.current.transcript
        fresh = self.create_transcript()
        fresh.may_be_quiet = taken.may_be_quiet
        fresh.todo = taken.todo
        fresh.adopt_tool_calls(taken)
        self.current.transcript = fresh
        return taken

    def add_note(self, sentence: str) -> None:
        self.current.transcript.note(sentence)

    def attach_schedule_requests(self) -> None:
        """Add to the reply what the agent has asked of the schedule tool."""
        self.current.transcript.add_schedule_requests(self.schedules.collect())

    def post_late(self) -> None:
        """Post a finished prompt's reply that no turn will collect."""
        self.attach_schedule_requests()
        self.late.post_transcript(self.current.transcript)

    def post_leftovers(self, leftovers: list[Leftover]) -> None:
        if leftovers and self.late.enabled:
            transcript = self.create_transcript()
            transcript.add_paragraph(texts.describe_leftovers(leftovers))
            self.late.post_transcript(transcript)

    def change_reply(self, effect: effects.ReplyEffect) -> None:
        transcript = self.current.transcript
        match effect:
            case effects.AddToReply(update):
                self.current.apply_update(update)
            case effects.SplitReply(is_own_turns):
                self.take_transcript()
                transcript.may_be_quiet |= is_own_turns
                self.late.post_transcript(transcript)
            case effects.DropEchoFromReply(error):
                transcript.remove_ending(error)
            case effects.NoteInReply(sentence):
                transcript.note(sentence)
            case effects.PassOnOpenCalls():
                self.late.transcript.adopt_tool_calls(transcript)
            case effects.PostReplyLate():
                self.post_late()
            case effects.RefuseTimer(because):
                self._refuse_timer(because)

    def _refuse_timer(self, because: str) -> None:
        sentence = f"timer will not fire, because {because}."
        self._workplace.add_note(f"Note from the chat system: your {sentence} {SCHEDULES}")
        transcript = self.current.transcript if self.current.is_running else self.late.transcript
        transcript.note(f"The agent's {sentence} {USE_SCHEDULES}")

    # ------------------------------------------------------------ questions

    def open_question(
        self,
        request: Permission | Form,
        turn: str,
        on_progress: Callable[[Progress], None],
        *,
        late: bool = False,
    ) -> Question:
        """Make the request the conversation's question. A `late` one belongs to no prompt."""
        question = self.questions.open(request, turn, on_progress, self.add_note)
        question.late = late
        question.is_requests = not late
        if late:
            question.asker = self._driver.state.background_origin.sender
            return question
        question.asker = self.current.asker
        if isinstance(request, Permission):
            request.known_instructions = self.current.instructions
        transcript = self.current.transcript
        for form in self.questions.list_async():
            transcript.remove_paragraph(form.echo)
        # A secret that is cut in two here would be redacted in neither part.
        may_cut_secret = self.current.is_running and transcript.may_end_in_secret
        if is_async(request) and not may_cut_secret:
            question.explanation, question.files = self.take_transcript().build_explanation()
        else:
            question.explanation = transcript.take_explanation()
        return question

    def change_question(self, effect: effects.QuestionEffect) -> None:
        question = self.questions.shown
        match effect:
            case effects.AskLate():
                self._ask_late()
            case effects.CancelRequests(keeps_async):
                self.questions.cancel_pending(keep_async=keeps_async)
            case _ if question is None:
                return
            case effects.RecordQuestion():
                self._record_question(question)
            case effects.DetachQuestion():
                question.late = True
            case effects.CloseQuestion(reason) if self._unanswered is not None:
                self._unanswered.close(question.approval_id, reason)
            case effects.DropQuestion(erases_record):
                _log.info("approval_closed", approval=question.id)
                self.questions.shown = None
                if erases_record and self._unanswered is not None:
                    self._unanswered.remove(question.approval_id)

    def _ask_late(self) -> None:
        while self.questions.shown is None and (request := self.questions.find_next()):
            self.late.flush()  # the agent's explanation comes first, and outlives the question
            turn = self._spool.new_id()
            question = self.open_question(request, turn, self._spool.send, late=True)
            result = open_questions.show_question(self._plan, question)
            if result.approval:
                self._record_question(question)
            else:  # it is too large to show, so nobody can approve it
                self.questions.shown = None
                request.allowed.set_result(False)
            self.late.post(turn, result)

    def _record_question(self, question: Question) -> None:
        if self._unanswered is not None:
            session = self._workplace.channel.session
            record = Record(question.approval_id, question.turn, session, question.expires_at_ms)
            self._unanswered.add(record)
