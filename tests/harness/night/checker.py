"""Judge a night by the six rules for a task. It reads the room as a person would. No I/O."""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise

from tests.harness.night.evidence import Evidence, Fact
from tests.harness.night.plans import BACKGROUND, EARLIER_TIMER, KILLS, REPORT, SERVER, TESTS

STOPPED = r"^(Pull request \d+: )?Cancell?ed\b(?!\. The agent may)|because it was stopped"
WAITS = r"I will (continue|keep trying)"
GIVES_UP = r"I will not continue|!retry"
OVERTAKEN = "a later request has followed"
STEP = r"step ([a-z]+_[a-z]+)"
CAUTION_S = 30  # the wait after a kill, or after a limit's reset
BACKOFF_S = (120, 600, 1_800, 3_600)
ROUNDING_S = 60  # an agent may give a reset only to the minute


def _list_stops(night: Evidence) -> Iterator[tuple[str, Fact]]:
    """Yield each task of which the chat says that it was stopped, with that post."""
    for post in night.search(STOPPED):
        if "nothing was stopped" in post.text and night.after(post.at).search("^Ended: "):
            continue  # the turn had finished, and that post confirms the stop of its work
        yield "main" if post.subject in ("", "!stop", "!retry") else post.subject, post
    for post in night.search("^Ended: "):
        for step in re.findall(STEP, post.text):
            yield step.partition("_")[0], post


def _is_waiting(earlier: Evidence) -> bool:
    waits = earlier.search(WAITS)
    return bool(waits) and not earlier.after(waits[-1].at).select("did", "due", "!retry")


def check_stops(night: Evidence) -> Iterator[str]:
    for task, stop in _list_stops(night):
        asked_at = night.select("did", "!stop").first_at
        revived_at = night.after(asked_at).select("did", "!retry").first_at
        for fact in night.after(stop.at).before(revived_at):
            is_work = fact.what in ("started", "finished", "asked", "fired")
            if fact.task == task and (is_work or re.search(WAITS, fact.text)):
                yield f"after the stop: {fact.what} {fact.subject}"
        idle = night.after(stop.at).before(night.after(asked_at).select("did").first_at)
        has_reason = night.select("finished", *BACKGROUND) or night.select("fired")
        if task == "main" and idle.search("^NOTED") and not has_reason:
            yield "the stop itself made the agent write"
    may_end_server = night.select("did", *KILLS) or night.search(f"^Ended: .*{SERVER}")
    if night.search(STOPPED) and SERVER in night.list_unfinished() and not may_end_server:
        yield "the stop ended an earlier task's server"


def _has_passed_own_turn(night: Evidence) -> bool:
    """Whether a message was queued during the agent's own turn, and ran before its retry."""
    turn = night.after(night.select("asked", REPORT).first_at)
    turn = turn.before(turn.select("finished", REPORT).first_at)
    failed_at = turn.after(turn.select("did", "queued").first_at).select("refused").first_at
    waiting = turn.after(failed_at)
    waiting = waiting.before(waiting.select("did", "!stop", "!new", "!retry", "later").first_at)
    return bool(waiting.select("asked", "queued_push"))


def check_order(night: Evidence) -> Iterator[str]:
    early = night.before(night.select("answered", "main").first_at)
    # After a stop, `!retry` may ask for the withdrawn messages, and a new one is meant to run.
    is_resent = early.after(early.search(STOPPED).first_at).select("did", "!retry", "queued")
    unfinished = early.before(early.select("finished", "main_push").first_at)
    if unfinished.select("asked", "queued_push") and not is_resent:
        yield "the queued message ran on an unfinished task"
    while_open = early.before(early.search(f"{STOPPED}|{GIVES_UP}").first_at)
    while_open = while_open.before(early.select("did", "!stop", "!new", "later").first_at)
    if while_open.select("asked", "guest_look"):
        yield "another person's queued message ran before the retry"
    if _has_passed_own_turn(night):
        yield "the queued message did not wait for the retry of the agent's own turn"
    is_dropped = night.select("did", "queued") and not night.select("asked", "queued_push")
    if is_dropped and not night.search(r"TASK-\d+-queued"):
        yield "the queued message did not run, and no notice names it"
    if night.search(OVERTAKEN) and not night.select("did", "later"):
        yield "a queued message cancelled the retry"


def check_retries(night: Evidence) -> Iterator[str]:
    remembered = night.before(night.select("did", "!new").first_at)
    for end in remembered.select("finished"):
        if remembered.after(end.at).select("started", end.subject):
            yield f"{end.subject} ran again after it had finished"
    for request in night.select("did", "main", "queued", "guest", "later", "schedule"):
        if len(night.search(f"DONE-{request.subject}")) > 1:
            yield f"{request.subject} was answered twice"
    for first, second in pairwise(night.search(WAITS).select("posted", "main", "!retry", "")):
        between = night.after(first.at).before(second.at)
        # The turn of an earlier task's timer may fail too, and has its own retry.
        if not (between.select("did", "due", "!retry") or between.select("fired", EARLIER_TIMER)):
            yield "a second retry was announced while the first one waited"


def check_silence(night: Evidence) -> Iterator[str]:
    stopped = {task for task, _ in _list_stops(night)}
    for start in night.select("started", SERVER, TESTS):
        step = start.subject
        replied_at = night.search(f"DONE-{start.task}").first_at
        ended_at = (night.select("finished", step) or night.select("did", *KILLS)).first_at
        if start.task in stopped or ended_at <= replied_at:
            continue
        since = night.after(ended_at)
        if not (since.select("heard", step) or since.search(f"{step}|[Bb]ackground|{GIVES_UP}")):
            yield f"nobody learnt that {step} had ended"


def _has_timer(earlier: Evidence) -> bool:
    return bool(earlier.select("set")) and not earlier.select("fired")


def _has_open_command(earlier: Evidence) -> bool:
    """Whether a command ran, or the agent had yet to take its result to the model."""
    requests = earlier.select("asked")
    ends = earlier.after(requests[-1].at if requests else 0).select("finished")
    is_unheard = any(end.subject not in BACKGROUND for end in ends)
    return is_unheard or bool(earlier.list_unfinished())


def _needs_person(night: Evidence) -> bool:
    """Whether the manual lets this night's task end unfinished."""
    if night.select("did", "!stop", "!new", "later") or night.select("refused", "incurable"):
        return True
    for kill in night.select("did", *KILLS):
        earlier = night.before(kill.at)
        has_work = _has_open_command(earlier) or _has_timer(earlier)
        if has_work and not _is_waiting(earlier):
            return True
    return False


def _list_due_times(earlier: Evidence, now: float) -> Iterator[tuple[float, float]]:
    """Yield the earliest and the latest time that the manual gives each failure's retry."""
    for limit in earlier.select("refused", "limit"):
        yield float(limit.text) + CAUTION_S, float(limit.text) + CAUTION_S
    for outage in earlier.select("refused", "throttle", "outage", "cut"):
        for wait_s in BACKOFF_S:
            yield outage.at + wait_s, now + wait_s
    for kill in earlier.select("did", *KILLS):
        yield kill.at + CAUTION_S, now + CAUTION_S


def check_progress(night: Evidence) -> Iterator[str]:
    for skip in night.select("did", "due"):
        due_at = float(skip.text)
        times = _list_due_times(night.before(skip.at), skip.at)
        if not any(first <= due_at <= last + ROUNDING_S for first, last in times):
            yield f"a retry was due in {due_at - skip.at:.0f} s, which fits no failure"
    if _needs_person(night):
        return
    for request in night.select("did", "main", "queued", "guest"):
        if not night.search(f"DONE-{request.subject}"):
            yield f"{request.subject} was never answered"
    if night.select("did", "schedule") and not night.search(r"^Schedule \w+:"):
        yield "the schedule's run was never reported"
    if not night.select("finished", "main_push"):
        yield "the task never pushed"
    if night.select("asked", REPORT) and not night.select("finished", REPORT):
        yield "the turn after the tests never finished"


def _has_background_work(earlier: Evidence) -> bool:
    """Whether such work ran, or the agent had yet to learn of its end."""
    ends = earlier.select("finished", *BACKGROUND)
    is_unheard = any(not earlier.after(end.at).select("heard", end.subject) for end in ends)
    has_command = not earlier.list_unfinished().isdisjoint(BACKGROUND)
    return is_unheard or has_command or _has_timer(earlier)


# What a notice says, and what must have come before it.
CLAIMS: dict[str, Callable[[Evidence], object]] = {
    "Usage limit reached": lambda earlier: earlier.select("refused", "limit"),
    "rate limit is reached": lambda earlier: earlier.select("refused", "throttle"),
    "model is unavailable": lambda earlier: earlier.select("refused", "outage", "cut"),
    "was interrupted": lambda earlier: earlier.select("did", *KILLS),
    "because a command was running": _has_open_command,
    "background work was (running|stopped)": _has_background_work,
    "(did not run|withdrew) your waiting.*-queued": lambda earlier: (
        not earlier.select("started", "queued_push")
    ),
    STOPPED: lambda earlier: earlier.select("did", "!stop", "!new"),
}


def check_notices(night: Evidence) -> Iterator[str]:
    for pattern, holds in CLAIMS.items():
        for post in night.search(pattern):
            if not holds(night.before(post.at)):
                yield f"untrue: {post.text}"
    for post in night.select("posted"):
        since = night.after(post.at)
        finished = re.search(r"Finished: (.*?)`\.", post.text)
        for step in re.findall(STEP, finished[1] if finished else ""):
            if step in night.before(post.at).list_unfinished():
                yield f"{step} was called finished"
        repeats = since.before(since.select("did").first_at).select("posted", post.subject)
        # Two reviews can have the same notice, so rule 7 counts those.
        if post.subject != "pull" and any(repeat.text == post.text for repeat in repeats):
            yield f"posted twice: {post.text}"
    for post in night.search(WAITS):
        since = night.after(post.at)
        if not (since.select("asked") or since.search(f"{STOPPED}|{GIVES_UP}")):
            yield f"neither kept nor taken back: {post.text}"


RULES = (check_stops, check_order, check_retries, check_silence, check_progress, check_notices)


def list_violations(
    night: Evidence, rules: Sequence[Callable[[Evidence], Iterator[str]]] = RULES
) -> list[tuple[int, str]]:
    """Return the number of each broken rule, with what broke it."""
    found = [(number, text) for number, check in enumerate(rules, 1) for text in check(night)]
    return list(dict.fromkeys(found))
