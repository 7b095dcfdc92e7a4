"""Judge how a night's pull request was followed. These are rules 7 to 10. No I/O.

Such a night has further facts:

| from | `what` | `subject` |
| --- | --- | --- |
| the forge | `began`, `ceased` | one of `NOTICES`. The `text` is its commit, or its review |
| marker files | `pushing`, `pushed` | a step, before and after its `git push` |
| the model's log | `prompted`, `resumed` | a follow-up or its retry. The `text` has its causes |
| | `shown` | a follow-up. The `text` is a review that it has read |
| the room | `posted` | `pull` for a notice, and `follow` for a follow-up's own post |
| the night itself | `did` | `calm`, where it has stopped waiting for reports |
"""

import re
from collections.abc import Iterator

from tests.harness.night import checker
from tests.harness.night.evidence import Evidence, Fact
from tests.harness.night.plans import KILLS
from tests.harness.night.pull_plans import AGAIN, FOLLOW_UPS, GUEST_ENTERS, REPLY_STOP, TURNS_MAX

VISITOR = "visitor"
NOTICES = {
    "failed": "A check has failed",
    "conflict": "It conflicts with its base",
    "review": "has requested changes",
    "approved": "has approved it",
    "passed": "The checks have passed",
    "ended": "It was (merged|closed)",
}
FIXABLE = ("failed", "conflict", "review")
STOPPED = f"{checker.STOPPED}|I will start no more work"
CUT_SHORT = rf"Cancell?ed\b|{checker.GIVES_UP}"
PERSONS_PUSHES = (f"{AGAIN}_push", "queued_push")


def _list_notices(night: Evidence, kind: str) -> Evidence:
    return night.search(NOTICES[kind]).select("posted", "pull")


def _list_turns(night: Evidence, what: str, kind: str) -> Evidence:
    return Evidence(turn for turn in night.select(what) if kind in turn.text.split(","))


def _list_starts(night: Evidence) -> Evidence:
    return Evidence(fact for fact in night if fact.what in ("prompted", "resumed"))


def _list_unseen_turns(night: Evidence) -> Iterator[Fact]:
    """Yield the last post of each follow-up that a kill or a stop has kept from the model."""
    ended_at = 0.0
    for end in night.search(f"DONE-|{CUT_SHORT}").select("posted", "follow"):
        if not _list_starts(night.after(ended_at).before(end.at)) and "DONE-" not in end.text:
            yield end
        ended_at = end.at


def _is_reported(night: Evidence, event: Fact) -> bool:
    kind = event.subject
    since = night.after(event.at)
    if _list_notices(since, kind):
        return True
    if kind == "passed":  # a reply's line may say it, and a turn takes it along
        return bool(since.search(NOTICES[kind]) or _list_starts(since))
    if _list_turns(since, "prompted", kind) or _list_turns(since, "resumed", kind):
        return True
    for shown in since.select("shown"):
        if shown.text == event.text and since.search(f"DONE-{shown.subject}"):
            return True
    return kind in FIXABLE and any(end.at > event.at for end in _list_unseen_turns(night))


def list_unreported(night: Evidence) -> Iterator[Fact]:
    """Yield the events that still hold, and are in no turn or notice."""
    if night.select("did", GUEST_ENTERS):
        return
    for event in night.select("began"):
        ends = night.after(event.at).select("ceased", event.subject)
        if all(end.text != event.text for end in ends) and not _is_reported(night, event):
            yield event


def check_events(night: Evidence) -> Iterator[str]:
    for calm in night.select("did", "calm"):
        for event in list_unreported(night.before(calm.at)):
            yield f"no turn or notice for: {event.subject} {event.text}"
    for kind in NOTICES:
        reports = sorted(_list_notices(night, kind) + _list_turns(night, "prompted", kind))
        for count, report in enumerate(reports, 1):
            if count > len(night.before(report.at).select("began", kind)):
                yield f"more turns and notices than events: {kind}"
    for count, retry in enumerate(night.select("resumed"), 1):
        skips = night.before(retry.at).select("did", "due")
        # The short wait after a kill can end before the night skips it.
        kills = night.before(retry.at - checker.CAUTION_S).select("did", *KILLS)
        if count > len(skips) + len(kills):
            yield f"{retry.subject} was resumed, although no retry was due"


def _list_stops(night: Evidence) -> Evidence:
    """Return the posts that confirm a stop of the task, or of its pull request's follow-ups."""
    return night.search(STOPPED).select("posted", "", "main", "follow", "!stop", REPLY_STOP)


def check_stops(night: Evidence) -> Iterator[str]:
    for stop in _list_stops(night):
        orders = night.before(stop.at).select("did", "!stop")
        since = night.after(orders[-1].at if orders else stop.at)
        revived_at = since.select("pushing", *PERSONS_PUSHES).first_at
        for fact in night.after(stop.at).before(revived_at):
            is_work = fact.what in ("prompted", "resumed", "asked", "started", "pushing")
            if is_work and fact.task in FOLLOW_UPS:
                yield f"after the stop: {fact.what} {fact.subject}"


def _count_turns(earlier: Evidence) -> int:
    """Count the follow-ups that the model has seen since a person's request has pushed."""
    pushes = earlier.select("pushing", *PERSONS_PUSHES)
    return len(earlier.after(pushes[-1].at if pushes else 0).select("prompted"))


def _has_begun_after(earlier: Evidence, turn: Fact, at: float) -> bool:
    """Whether the runner must have known what happened `at` that time, when it began the turn."""
    return any(
        earlier.select("began", kind).first_at >= at
        for kind in turn.text.split(",")
        if kind in FIXABLE
    )


def check_restraint(night: Evidence) -> Iterator[str]:
    for turn in night.select("prompted"):
        earlier = night.before(turn.at)
        if _count_turns(earlier) >= TURNS_MAX:
            yield f"more than {TURNS_MAX} turns"
        has_left = earlier.search(f"{checker.STOPPED}|{checker.GIVES_UP}")
        if not (earlier.select("answered", "main") or has_left or _list_stops(earlier)):
            yield f"{turn.subject} did not wait for the task"
    for end in night.select("began", "approved", "ended"):
        told_at = _list_notices(night, end.subject).first_at
        for turn in night.after(end.at).select("prompted"):
            if turn.at > told_at or _has_begun_after(night.before(turn.at), turn, end.at):
                yield f"{turn.subject} began although the pull request was {end.subject}"
        for push in night.after(end.at).select("pushing"):
            if push.task in FOLLOW_UPS and night.after(push.at).select("pushed", push.subject):
                yield f"{push.subject} went through although the pull request was {end.subject}"
    for fact in night.select("shown") + night.select("posted"):
        if VISITOR in fact.text:
            yield f"a visitor's review was {fact.what}"
    since = night.after(night.select("did", GUEST_ENTERS).first_at)
    if since.select("posted", "pull", "follow") or _list_starts(since):
        yield "the pull request was followed in a chat that had left its home"


def _may_only_notify(night: Evidence, notice: Fact, began_at: float) -> bool:
    earlier = night.before(notice.at)
    if earlier.select("began", "approved"):
        return True
    # A person's push surely counts once its request is answered.
    replies = earlier.before(began_at).search(f"DONE-{AGAIN}")
    if replies and earlier.select("pushed", f"{AGAIN}_push"):
        earlier = earlier.after(earlier.before(replies[-1].at).select("did", AGAIN)[-1].at)
    turns = {turn.subject for turn in _list_starts(earlier)}
    is_spent = len(turns) + len(list(_list_unseen_turns(earlier))) >= TURNS_MAX
    return is_spent or bool(earlier.select("did", "!stop"))


def check_turns(night: Evidence) -> Iterator[str]:
    for kind in FIXABLE:
        for notice in _list_notices(night, kind):
            events = night.before(notice.at).select("began", kind)
            if events and not _may_only_notify(night, notice, events[-1].at):
                yield f"a notice in place of a turn: {notice.text}"
    for turn in _list_starts(night):
        if not night.after(turn.at).search(f"DONE-{turn.subject}|{CUT_SHORT}|{STOPPED}"):
            yield f"{turn.subject} has neither a reply nor a notice"
    for post in night.search("DONE-fix"):
        task = re.search("DONE-fix.", post.text)[0]
        if night.after(post.at).search(task):
            yield f"posted twice: {task}"


RULES = (*checker.RULES, check_events, check_stops, check_restraint, check_turns)
