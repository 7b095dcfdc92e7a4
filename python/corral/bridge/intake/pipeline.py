"""Take one message through the four stages of intake, which `stages` lists."""

from dataclasses import replace
from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import drop_arguments, drop_texts, issue_replies, keywords, stop_phrases
from corral.bridge.chat.room_text import split_issue_command
from corral.bridge.domain import Reason
from corral.bridge.incoming import (
    ANSWERED_BY,
    COMMAND_ANSWERED_BY,
    Cancel,
    Classified,
    Ignored,
    Mention,
    NoticeKind,
    Refusal,
    RoomNotice,
)
from corral.bridge.intake.commands import offers, retries, task_messages, typos, unclear_messages
from corral.bridge.intake.parsing import mentions, quotes
from corral.bridge.intake.rooms import visibility
from corral.bridge.intake.stages import access, intents, prompts, recipients
from corral.bridge.intake.stages.facts import Batch, Facts
from corral.bridge.intake.stages.intents import Answer, Command, Request, Stop
from corral.bridge.intake.stages.recipients import Recipient, Via
from corral.bridge.issues import arguments as issue_arguments
from corral.bridge.ledger.schedules import commands as schedule_commands
from corral.bridge.ledger.schedules.commands import is_creation
from corral.core.chat import commands
from corral.core.chat.grammar import parse_message
from corral.core.chat.spelling import correct_spelling

_OUTDATED: Final = (Reason.MESSAGE_TOO_OLD, Reason.MAY_HAVE_RUN)


async def resolve_message(batch: Batch, facts: Facts) -> list[Classified]:
    """Return what the ledger must store for the message. Empty if it is meant for no agent."""
    facts = await typos.correct_command(batch, facts)
    facts = await offers.complete_reply(batch, facts)
    results = []
    for recipient in recipients.find_recipients(facts, batch.ghosts, batch.rules):
        results += await _resolve_for(batch, facts, recipients.aim_correction(facts, recipient))
    if facts.links and stop_phrases.may_mean_stop(facts.text):
        results += _explain_stopping(batch, facts, results)
    return results or _explain_answering(batch, facts)


def _explain_answering(batch: Batch, facts: Facts) -> list[Classified]:
    """Return the hint for an asker's yes or no that addresses nobody, once for each question."""
    message = facts.message
    if message.reply_to or message.thread_root:
        return []
    for link in facts.open_requests:
        # Outside threads, a request is linked by its own event.
        is_in_room = link.event_id == link.request
        if not (link.asking and is_in_room and keywords.is_decision(facts.text)):
            continue
        if hint := _make_hint(batch, facts, link.ghost, NoticeKind.HOW_TO_ANSWER):
            question = f"{link.job_id} {link.input_generation}"
            return [replace(hint, notice_id=ids.room_notice(hint.kind, question, link.ghost))]
    return []


def _explain_stopping(batch: Batch, facts: Facts, results: list[Classified]) -> list[RoomNotice]:
    """Return the hint for a message that may mean stop, if its sender's work goes on."""
    message = facts.message
    earlier = [
        link
        for link in facts.open_requests
        if link.request != message.event_id and not link.is_issue_task
    ]
    if results:  # a later request cancels a waiting retry
        earlier = [link for link in earlier if not link.awaits_retry]
    asking = {link.ghost for link in earlier if link.asking}
    working = {link.ghost for link in earlier} - asking
    if results:
        requests = [item for item in results if isinstance(item, Mention)]
        working &= {
            item.ghost
            for item in requests
            if not (item.interrupts or item.retry_of or item.separate)
        }
    else:
        is_clear = keywords.is_stop(facts.text) or keywords.is_interruption(facts.text)
        if message.reply_to or not is_clear:
            return []  # people are talking to each other
    for ghost in sorted(working):
        if hint := _make_hint(batch, facts, ghost, NoticeKind.HOW_TO_STOP):
            return [hint]
    return []


def _make_hint(batch: Batch, facts: Facts, ghost: str, kind: NoticeKind) -> RoomNotice | None:
    """Return a hint in reply to the message, if its sender may use the agent now."""
    source = facts.message.to(ghost, "")
    refusal = access.find_refusal(facts, ghost, batch.policy, batch.rules)
    if refusal or batch.policy.judge_mention(source, batch.now_s) is not source:
        return None
    return RoomNotice.in_reply(kind, source)


async def _resolve_for(batch: Batch, facts: Facts, recipient: Recipient) -> list[Classified]:
    """Authorise, interpret and compose the message for one agent."""
    refusal = access.find_refusal(facts, recipient.ghost, batch.policy, batch.rules)
    if refusal is Reason.AGENT_UNKNOWN:
        message = facts.message.to(recipient.ghost, "")
        return [RoomNotice.in_reply(NoticeKind.AGENT_REMOVED, message)]

    intent = intents.interpret_message(facts, recipient)
    if refusal is Reason.MAY_HAVE_RUN and _was_answered(facts, recipient.ghost, intent):
        return []
    stop = task_messages.find_stop_all(facts, recipient.ghost, is_refused=bool(refusal))
    stop = stop or task_messages.find_stop_word(facts, is_answer=isinstance(intent, Answer))
    if stop and refusal not in _OUTDATED:
        return [stop] if refusal else [stop, *await _resolve_new(batch, facts, recipient)]
    if isinstance(intent, Stop) and refusal not in _OUTDATED:
        cancel = _make_cancel(facts, recipient, intent)  # stopping one's own work needs no access
        return [cancel] if refusal else [cancel, *await _resolve_new(batch, facts, recipient)]
    if refusal or isinstance(intent, Stop):
        return [_refuse(batch, facts.message.to(recipient.ghost, facts.text), refusal)]
    is_stop = isinstance(intent, Command) and intent.command is commands.CANCEL
    if results := await _resolve_choice_and_issue(batch, facts, recipient):
        return results
    if not is_stop and (
        why := await unclear_messages.explain_message(batch, facts, recipient.ghost)
    ):
        return [_explain_unclear(batch, facts, recipient.ghost, why)]
    if facts.is_stop and await _stops_background_work(batch, facts, recipient, intent):
        intent = Command(facts.text, commands.CANCEL)
    if isinstance(intent, Command) and intent.command is commands.RETRY:
        return await _resolve_retry(batch, facts, recipient, intent)

    request = await _compose_within_limits(batch, facts, recipient, intent)
    if not isinstance(request, Mention):
        return [request]
    may_be_typo = isinstance(intent, Request) and intent.may_answer
    if may_be_typo:
        hint = await typos.find_hint(batch, facts, recipient.ghost)
        if hint:
            return [hint]
    if isinstance(intent, Command):
        reply = await _resolve_command(batch, facts, request, intent)
        return [reply, *await _resolve_new(batch, facts, recipient)]
    if isinstance(intent, Request) and intent.starts_conversation:
        return [RoomNotice.in_reply(NoticeKind.NEW, request), request]
    return [request]


async def _resolve_new(batch: Batch, facts: Facts, recipient: Recipient) -> list[RoomNotice]:
    """Return the notice of a `!new` before a stop. It has its own id, as the stop may get one."""
    if not facts.typed.starts_conversation:
        return []
    intent = Command(commands.NEW.spellings[0], commands.NEW)
    request = await _compose_within_limits(batch, facts, recipient, intent)
    if not isinstance(request, Mention):
        return []
    notice_id = ids.room_notice(NoticeKind.NEW, request.event_id, request.ghost)
    return [replace(RoomNotice.in_reply(NoticeKind.NEW, request), notice_id=notice_id)]


def _explain_unclear(batch: Batch, facts: Facts, ghost: str, hint: str) -> Classified:
    """Return the hint for a message that cannot run as it is written, or a rate limit's refusal."""
    source = facts.message.to(ghost, "")
    source.is_command = True
    source.may_answer = False
    verdict = batch.policy.judge_mention(source, batch.now_s, has_access=True)
    return typos.make_hint(facts, ghost, hint) if verdict is source else verdict


async def _stops_background_work(
    batch: Batch, facts: Facts, recipient: Recipient, intent: object
) -> bool:
    """With no open request, the word "stop" is a command only while the agent is still at work."""
    message = facts.message
    if batch.work is None or isinstance(intent, Command):
        return False
    if not keywords.is_stop(facts.text) or quotes.extract_attachments(message.content):
        return False
    if intents.choose_request(facts, recipient):
        return False
    if any(link.is_issue_task for link in facts.open_requests):
        return True
    return await batch.work.may_have_work(
        message.room_id, recipient.ghost, message.event_id, message.sender
    )


def _was_answered(facts: Facts, ghost: str, intent: object) -> bool:
    """`!new` with a request gets two replies, and only the request's counts."""
    if ghost in facts.event.get(ANSWERED_BY, ()):
        return True
    return not isinstance(intent, Request) and ghost in facts.event.get(COMMAND_ANSWERED_BY, ())


def _refuse(batch: Batch, request: Mention, reason: Reason | None) -> Classified:
    """The policy limits the notices that a refused sender gets."""
    request.may_answer = False
    request.is_command = parse_message(request.text).is_only_command()
    if reason in _OUTDATED:
        return Refusal(request, reason)
    verdict = batch.policy.judge_mention(request, batch.now_s)
    return Refusal(request, reason) if reason and verdict is request else verdict


def _make_cancel(facts: Facts, recipient: Recipient, stop: Stop) -> Cancel:
    message = facts.message
    command = replace(message.to(recipient.ghost, ""), context_key=stop.target.context_key)
    return Cancel(
        event_id=message.event_id,
        room_id=message.room_id,
        sender=message.sender,
        target=stop.target.request or "",
        position=message.position,
        otherwise=RoomNotice.in_reply(NoticeKind.NOTHING_TO_CANCEL, command),
        ghost=recipient.ghost,
        only_ghost=recipient.is_named and stop.target.ghost == recipient.ghost,
        whole_turn=stop.target.request != message.reply_to,
        withdraws=True,
    )


async def _compose_within_limits(
    batch: Batch, facts: Facts, recipient: Recipient, intent: Command | Answer | Request
) -> Classified:
    """Return an authorised request, unless it is over a limit. Only then is the history read."""
    prompt = await prompts.compose_prompt(batch, facts, recipient, intent)
    if prompt is None:
        return Ignored(facts.message.event_id, "no_mention", facts.message.position)
    request = prompt.request
    verdict = batch.policy.judge_mention(request, batch.now_s, has_access=True)
    if request.attachments:
        reason = batch.rules.refusal(request.attachments)
        if reason:
            return Refusal(request, reason)
    if verdict is request:
        await prompts.add_conversation(batch, prompt, intent)
    return verdict


async def _resolve_command(
    batch: Batch, facts: Facts, request: Mention, intent: Command
) -> Classified:
    """Turn a bridge command into the room notice that runs it or replies to it."""
    if facts.room.known and request.ghost not in facts.room.ghosts:
        return request  # the worker reports that the agent is not a member
    notice = replace(RoomNotice.in_reply(intent.command.name, request), asked=request)
    # With an open request, the command would have been a `Stop`.
    if intent.command is commands.CANCEL:
        return replace(notice, kind=NoticeKind.NOTHING_TO_CANCEL)
    if intent.command is commands.NOW:
        return replace(notice, kind=NoticeKind.NOW, refers_to=request.reply_to)
    if intent.command is commands.ISSUE:
        return _resolve_issue(facts, request)
    if intent.command is commands.ISSUES and (argument := facts.typed.parsed.calls[0].argument):
        if selection := issue_arguments.parse_selection(argument):
            return replace(notice, selection=selection)
        return typos.make_hint(facts, request.ghost, issue_arguments.offer_command(argument))
    if intent.command is commands.DROP:
        if request.attachments or drop_arguments.parse_command(request.text) is None:
            return typos.make_hint(facts, request.ghost, drop_texts.USAGE)
        return replace(notice, kind=NoticeKind.DROP, command=request)
    if intent.command in schedule_commands.COMMANDS:
        if is_creation(request.text):
            request.time_zone = await batch.lookups.time_zone(request.ghost, request.sender)
        return replace(notice, kind=NoticeKind.SCHEDULE, command=request)
    return notice


def _resolve_issue(facts: Facts, request: Mention) -> RoomNotice:
    """Return the notice that stores `!issue`, or a hint, after which an edit can correct it."""
    text = issue_arguments.restore_links(request.text, mentions.list_links(facts.message.content))
    arguments = issue_arguments.parse_command(text)
    if isinstance(arguments, str):
        return typos.make_hint(facts, request.ghost, arguments)
    if request.attachments:
        return typos.make_hint(facts, request.ghost, issue_replies.HAS_FILES)
    notice = RoomNotice.in_reply(NoticeKind.ISSUE, request)
    return replace(notice, command=replace(request, text=issue_arguments.normalise_command(text)))


async def _resolve_choice_and_issue(
    batch: Batch, facts: Facts, recipient: Recipient
) -> list[Classified]:
    """Return the request for `!project` or `!model`, and the `!issue` that waits for its result.

    Empty if the message is of another form.
    """
    parts = split_issue_command(facts.typed)
    if parts is None:
        return []
    card = await batch.cards.find(recipient.ghost)
    if card and card.agent_kind not in commands.ISSUE.agents:
        return []
    choices, command = parts
    intent = Request(choices.strip(), may_answer=False)
    request = await _compose_within_limits(batch, facts, recipient, intent)
    if not isinstance(request, Mention):
        return [request]
    same_lines = "\n" * choices.count("\n") + command  # a question names a line
    notice = _resolve_issue(facts, replace(request, text=same_lines))
    return [request, notice] if notice.command else [notice]


async def _resolve_retry(
    batch: Batch, facts: Facts, recipient: Recipient, intent: Command
) -> list[Classified]:
    """Return the repeated request with its confirmation, a schedule, a question or a refusal."""
    command = prompts.build_request(facts, recipient, intent, batch.rules)
    verdict = batch.policy.judge_mention(command, batch.now_s)
    if verdict is not command:
        return [verdict]
    if await retries.was_handled(batch, command):
        return []

    body = facts.event["content"].get("body", "").strip()
    # The command's text differs from the body if a mention was removed from it.
    is_named = command.text not in (body, correct_spelling(body))
    groups = await batch.store.find_retry_candidates(command, command.ghost if is_named else None)
    if not groups or retries.follows_new_request(batch, command):
        return [Refusal(command, Reason.NOTHING_TO_RETRY)]
    if len(groups) > 1:
        question = RoomNotice.in_reply(NoticeKind.RETRY_UNCLEAR, command)
        return [replace(question, named_jobs=tuple(group[0] for group in groups))]

    job_ids = groups[0]
    request = await repeat_jobs(batch, command, job_ids, visibility.sent_ms(facts.event))
    if isinstance(request, Refusal):
        return [request]
    if not is_creation(command.text):
        return [request, retries.make_confirmation(request, job_ids)]
    # `!retry at TIME` becomes a schedule.
    request.text = command.text
    request.time_zone = await batch.lookups.time_zone(request.ghost, request.sender)
    return [replace(RoomNotice.in_reply(NoticeKind.SCHEDULE, request), command=request)]


async def repeat_jobs(
    batch: Batch, command: Mention, job_ids: list[str], asked_ms: int
) -> Mention | Refusal:
    """Repeat the first job, with those of its follow-ups that may run, as far as they fit."""
    jobs = {job["job_id"]: job for job in await batch.store.read_requests(job_ids)}
    head = jobs.pop(job_ids[0], None) if job_ids else None
    request = await repeat_job(batch, command, head, asked_ms)
    if isinstance(request, Refusal):
        return request
    for job in jobs.values():
        if job["retried_by"]:
            continue
        follow_up = await repeat_job(batch, command, job, asked_ms)
        if isinstance(follow_up, Mention):
            joined = retries.add_follow_up(request, follow_up, batch.rules)
            if joined is None:
                break
            request = joined
    for job in await batch.store.read_unsent([job_ids[0], *request.retry_with]):
        for event_id in job["events"]:
            batch.policy.mark_admitted(event_id, job["ghost"], command.sender)
        message = await repeat_job(batch, command, job, asked_ms)
        if isinstance(message, Mention):
            request.unsent += (message,)
    return request


async def repeat_job(batch: Batch, command: Mention, job: Any, asked_ms: int) -> Mention | Refusal:
    """Return the request that repeats `job`, if its messages can be read and may run now."""
    if not job:
        return Refusal(command, Reason.NOTHING_TO_RETRY)
    if job["is_own_turn"]:
        request = retries.continue_own_turn(command, job)
        refusal = batch.policy.access_refusal(request.sender, request.room_id, request.ghost)
        return Refusal(command, refusal) if refusal else request
    parts = []
    for original in await retries.read_messages(batch, command, job, asked_ms):
        part = await _compose_again(batch, original, job["ghost"])
        if not isinstance(part, Mention):
            reason = part.reason if isinstance(part, Refusal) else Reason.NOTHING_TO_RETRY
            return Refusal(command, reason)
        parts.append(part)
    if not parts:
        return Refusal(command, Reason.NOTHING_TO_RETRY)
    return retries.join_requests(command, parts, job["job_id"])


async def _compose_again(batch: Batch, original: Facts, ghost: str) -> Classified:
    if refusal := access.find_refusal(original, ghost, batch.policy, batch.rules):
        return _refuse(batch, original.message.to(ghost, ""), refusal)
    intent = Request(original.text, may_answer=False)
    return await _compose_within_limits(batch, original, Recipient(ghost, Via.MENTION), intent)
