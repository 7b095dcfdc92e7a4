"""A tool runs only on an answer that points at its question."""

from dataclasses import replace

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from corral.bridge import ids
from corral.bridge.chat import approvals
from corral.bridge.chat.approvals import Answered, Question, Unclear
from corral.bridge.domain import ControlKind, Limits, Origin, Reason, State
from corral.bridge.incoming import Incoming, Mention, NoticeKind, Refusal, RoomNotice
from corral.bridge.ledger.transactions import admission_plan
from corral.bridge.ledger.transactions.snapshot import LedgerSnapshot, OpenJob

ANN, BOB, ROOM = "@ann:x", "@bob:x", "!room:x"
CHOICES = approvals.digest_choices("Where?\n\n1. Staging: safe\n2. Stop\n3. OK\n\n```\n- rm\n```")
TOOL = Question(
    job_id="j", asker=ANN, ghost="scout", event_id="$q", our_id="txn", threads={"$root"},
    age_s=5.0, is_approval=True, choices=CHOICES,
)  # fmt: skip
FREE = replace(TOOL, is_approval=False)
SCHEDULED = replace(TOOL, needs_reply=True)
OTHER = replace(TOOL, job_id="k", event_id="$q2", our_id="txn2", threads={"$root2"})
SECOND = replace(TOOL, number=2, age_s=1.0)
HINT = Unclear()
OF_MESSAGES = ("message", "late")  # origins whose work a message has started


def message(text, sender=ANN, **fields):
    return Mention("$m", ROOM, sender, "scout", text, 0, **({"age_s": 0.0} | fields))


@pytest.mark.parametrize(
    ("text", "fields", "questions", "expected"),
    [
        ("ok", {"reply_to": "$q"}, [TOOL, OTHER], "j"),
        ("ok", {"reply_to": "$q2"}, [TOOL, OTHER], "k"),
        ("yes", {"reply_to": "$q"}, [SECOND], "j"),
        ("yes", {"reply_to": "$new", "quoted_id": "txn"}, [replace(TOOL, event_id=None)], "j"),
        ("yes", {"reply_to": "$q", "sender": BOB}, [TOOL], None),
        ("ok, thanks", {"reply_to": "$answer"}, [TOOL], HINT),
        ("yes", {"reply_to": "$root", "thread_root": "$root"}, [TOOL], HINT),
        ("blue", {"reply_to": "$answer"}, [FREE], None),
        *(
            (text, {}, [TOOL], "j")
            for text in ("Yes!", "y", "always", "2", "staging", "no", "no, ls")
        ),
        *(
            (text, {}, [kind], HINT)
            for text in ("ok", "👍🏽", "OK.", "sure")
            for kind in (TOOL, FREE)
        ),
        ("ok", {"thread_root": "$root", "follows": "$q"}, [TOOL], HINT),
        ("yes", {"thread_root": "$root"}, [TOOL], "j"),
        ("yes", {"thread_root": "$elsewhere"}, [TOOL], HINT),
        ("yes, but not in /etc", {}, [TOOL], HINT),
        ("yes, the blue one", {}, [FREE], "j"),
        *((text, {}, [TOOL], None) for text in ("what time is it?", "rm", "cancel my order")),
        ("blue", {}, [FREE], "j"),
        ("yes", {}, [TOOL, OTHER], HINT),
        ("yes", {}, [TOOL, replace(OTHER, ghost="clerk")], HINT),
        ("yes", {}, [TOOL, replace(OTHER, asker=BOB)], "j"),
        ("yes", {"needs_mention": True}, [TOOL], HINT),
        ("see you at five", {"needs_mention": True}, [TOOL], None),
        ("yes", {}, [SECOND], HINT),
        ("no", {}, [SECOND], "j"),
        ("yes", {}, [replace(SECOND, age_s=2.0)], "j"),
        ("yes", {}, [replace(TOOL, age_s=0.1)], "j"),
        *(
            row
            for old in (replace(TOOL, age_s=601.0), replace(TOOL, overtaken=True))
            for row in (
                ("yes", {}, [old], HINT),
                ("staging", {}, [old], HINT),
                ("no", {}, [old], "j"),
                ("yes", {"reply_to": "$q"}, [old], "j"),
                (f"{TOOL.code} yes every time", {}, [old], "j"),
            )
        ),
        ("yes", {"age_s": 101.0}, [replace(TOOL, age_s=700.0)], "j"),
        ("Yes, run it", {}, [TOOL], "j"),
        ("yes, do it tomorrow", {}, [TOOL], HINT),
        ("yes", {}, [SCHEDULED], HINT),
        ("yes", {"reply_to": "$answer", "follows_ended_turn": True}, [SCHEDULED], None),
        ("yes", {"reply_to": "$answer", "follows_ended_turn": True}, [TOOL], HINT),
        ("blue", {}, [replace(FREE, needs_reply=True)], None),
        (f"{TOOL.code} yes", {}, [SCHEDULED, OTHER], "j"),
        (f"ok, {OTHER.code}", {}, [SCHEDULED, OTHER], "k"),
        (f"{OTHER.code} yes", {}, [TOOL], HINT),
        (f"{TOOL.code} yes", {}, [replace(SECOND, age_s=9.0)], HINT),
    ],
)
def test_which_question_a_message_answers(text, fields, questions, expected):
    verdict = approvals.judge_message(message(text, **fields), questions)
    assert (verdict.question.job_id if isinstance(verdict, Answered) else verdict) == expected


def test_the_agent_gets_an_answer_without_its_code():
    assert approvals.judge_message(message(f"{TOOL.code}: no, ls"), [SCHEDULED]).text == "no, ls"


def test_only_an_answer_that_is_known_to_approve_is_consent():
    listed = "2. Yes, a plan's step\n\n1. Run it\n2. Keep planning\n3. Always Allow"
    question = replace(TOOL, choices=approvals.digest_choices(listed))
    for consent, texts in (
        (True, ("ok", "yes, do it", "yes every time", "always", "1", "run it", "3.")),
        (False, ("no", "cancel that, use ls", "2", "keep planning")),
        (None, ("yes, but not in /etc", "why?", "")),
    ):
        assert {approvals.judge_consent(Answered(question, text)) for text in texts} == {consent}


# What the runner takes as approval, and which of these words are explicit.
APPROVING = {"yes": True, "Yep!": True, "always": True, "1": True, "ok": False, "👍": False}
APPROVING |= {
    "yes, do it": True,
    "yes every time": True,
    "ok, run it": False,
    "ok every time": False,
}
PEOPLE, NAMES = st.sampled_from([ANN, BOB]), st.sampled_from("abc")
ASK = st.tuples(st.just("ask"), NAMES, PEOPLE, st.sampled_from(Origin))
WAIT = st.tuples(st.just("wait"), st.sampled_from([0.5, 3.0, 599.0, 602.0, -3600.0]))
POST = st.just(("post",))
NEW = st.tuples(st.just("new"), PEOPLE)
WRITE = st.fixed_dictionaries(
    {
        "sender": PEOPLE,
        "text": st.sampled_from([*APPROVING, "ok, thanks", "no", "deploy it"]),
        "age_s": st.sampled_from([0.0, 0.0, 1.0]),
    },
    optional={
        "reply_to": st.sampled_from(["$qa1", "$qa2", "$qb1", "$pa", "$answer"]),
        "thread_root": st.sampled_from(["$a", "$b"]),
        "needs_mention": st.booleans(),
        "direct": st.booleans(),
        "untrusted": st.sampled_from([None, "unencrypted"]),
    },
)


def ask(jobs, name, asker, origin):
    """Open a request's first question, or replace its open one with the next."""
    job = jobs.setdefault(
        name,
        OpenJob(name, f"${name}", ROOM, asker, "scout", State.AWAITING_INPUT, None, False, 0,
                (f"$p{name}",), 0, origin=origin, asks_approval=True, choices=CHOICES),
    )  # fmt: skip
    job.earlier += (job.question_event,) if job.question_event else ()
    job.input_generation, job.asked_s, job.answered = job.input_generation + 1, 0.0, False
    job.question_event = f"$q{name}{job.input_generation}"
    job.ours += (job.question_event,)
    job.overtaken = False


def plan(jobs, item):
    known = LedgerSnapshot(0, None, None, {}, frozenset(), frozenset(), 0, {}, list(jobs.values()))
    return admission_plan.plan(Incoming("t", b"", (), (item,)), known, Limits())


@pytest.mark.parametrize("origin", Origin)
def test_a_bare_yes_answers_only_the_question_of_a_message(origin):
    jobs = {}
    ask(jobs, "a", ANN, origin)
    assert len(plan(jobs, message("yes")).controls) == (1 if origin in OF_MESSAGES else 0)


@pytest.mark.parametrize("origin", [origin for origin in Origin if origin not in OF_MESSAGES])
def test_a_message_does_not_depend_on_the_approval_of_other_work(origin):
    jobs = {}
    ask(jobs, "a", ANN, origin)
    planned = plan(jobs, message("deploy it"))
    assert [job.reason for job in planned.jobs] == [None]
    assert not planned.asides
    [notice] = planned.notices
    assert "waits for earlier work" in notice.body


YES = message("yes", reply_to="$qa1")


@pytest.mark.parametrize(
    ("items", "answers"),
    [
        ([YES], 1),
        ([YES, replace(YES, event_id="$again")], 1),
        ([Refusal(YES, Reason.SENDER_RATE_LIMITED)], 1),
        ([Refusal(YES, Reason.SENDER_NOT_ALLOWED)], 0),
        ([replace(YES, untrusted="unencrypted")], 0),
        ([replace(YES, may_answer=False)], 0),
        ([replace(YES, room_id="!other:x")], 0),
        ([replace(YES, ghost="clerk")], 0),
        ([replace(YES, age_s=60.0)], 1),  # its server's clock is behind
        ([message("yes", thread_root="$a", follows="$qa1", age_s=60.0)], 0),
        ([RoomNotice.in_reply(NoticeKind.NEW, message("!new")), YES], 0),
    ],
)
def test_a_reply_approves_only_if_it_is_trusted_and_its_question_is_open(items, answers):
    jobs = {}
    ask(jobs, "a", ANN, "message")
    kinds = [control.kind for item in items for control in plan(jobs, item).controls]
    assert kinds.count(ControlKind.CONTINUATION) == answers


def assert_points_at(job, said, own):
    assert (said.sender, said.untrusted, job.closing) == (job.sender, None, False)
    if said.reply_to is not None:
        assert said.reply_to == job.question_event
        return
    assert said.age_s <= job.asked_s
    assert APPROVING.get(said.text)
    assert [one.job_id for one in own] == [job.job_id]
    assert job.origin in OF_MESSAGES
    assert not said.needs_mention
    assert not job.overtaken
    assert job.asked_s - said.age_s <= 600
    assert said.thread_root in (None, job.event_id)
    assert job.input_generation == 1 or job.asked_s - said.age_s >= 2


def assert_prompt_waits(planned, said, own):
    """A prompt that was written during its sender's approval gets a hint, and is tied to it."""
    own = [job for job in own if job.origin in OF_MESSAGES]
    owed = [job for job in own if not job.answered and not 0 <= job.asked_s < said.age_s]
    for new in planned.jobs:
        if new.reason is None and owed:
            assert planned.asides[new.job_id].asker == said.sender
            assert [notice.kind for notice in planned.notices] == [NoticeKind.ASIDE]
    assert own or not planned.asides


def after_question(*steps, text, origin="message"):
    return [("ask", "a", ANN, origin), *steps, {"sender": ANN, "text": text, "age_s": 0.0}]


@example(after_question(("wait", 602.0), text="yes every time"))
@example(after_question(("post",), text="yes, do it"))
@example(after_question(text="deploy it"))
@example(after_question(text="deploy it", origin="pull"))
@example(after_question(("wait", -3600.0), text="deploy it"))
@settings(max_examples=300)
@given(st.lists(st.one_of(ASK, WAIT, POST, NEW, WRITE, WRITE), min_size=4, max_size=25))
def test_no_interleaving_of_people_questions_and_messages_approves_wrongly(steps):
    jobs = {}
    for step in steps:
        match step:
            case ("ask", *question):
                ask(jobs, *question)
            case ("wait", seconds):
                for job in jobs.values():
                    job.asked_s += seconds
            case ("post",):
                for job in jobs.values():
                    job.overtaken = True
            case ("new", sender):
                command = RoomNotice.in_reply(NoticeKind.NEW, message("!new", sender))
                plan(jobs, command)
                assert all(job.closing for job in jobs.values())
            case dict(fields):
                said = message(**fields, follows=fields.get("reply_to"))
                own = [
                    job for job in jobs.values() if job.sender == said.sender and not job.closing
                ]
                planned = plan(jobs, said)
                for control in planned.controls:
                    job = jobs[control.job_id]
                    assert control.kind is ControlKind.CONTINUATION
                    if control.input_generation == job.input_generation and said.text != "no":
                        assert_points_at(job, said, own)
                if own and (said.text in APPROVING or said.text == "ok, thanks"):
                    assert len(planned.controls) + planned.denied == 1  # and so no prompt
                assert_prompt_waits(planned, said, own)


def test_a_code_has_four_digits_and_changes_with_the_question():
    codes = {ids.answer_code("j", number) for number in range(20)}
    assert len(codes) == 20
    assert all(code.isdecimal() and len(code) == 4 for code in codes)
