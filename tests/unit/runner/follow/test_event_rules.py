"""Which facts of a pull request cause nothing, a notice or a turn."""

import os
import signal
from dataclasses import replace

import pytest

from corral.bridge.matrix.markdown import to_html
from corral.core import crashpoints
from corral.runner.follow import event_rules, poller, record_store, texts, turns
from corral.runner.follow.event_rules import FixObstacle
from corral.runner.follow.records import Address, PullRecord
from corral.runner.follow.snapshots import ReadDepth, Snapshot, add_reviews
from corral.runner.forge.facts import Check, CheckState, Comment, Pull, ReviewVerdict
from corral.runner.forge.statuses.status import Facts, make_status
from corral.runner.protocol.messages import decode_event
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import PROJECT
from corral.runner.storage.spool import Spool

MINUTE = 60_000
NOW = 1_767_225_600_000
TIME = "2026-01-01T00:00:00Z"  # the same
ADDRESS = Address("owner", channel="chat", task="first", is_from_person=True)
RECORD = PullRecord("shop", "acme/shop", 7, "corral/1", "https://git.test/7", ADDRESS, NOW)
WRITERS = {"lead": True, "me": True, "robot": True, "visitor": False, "unsure": None}


def review(author, verdict, text="Why?"):
    verdict = ReviewVerdict(verdict)
    return Comment(f"{author} {verdict}", TIME, author, text, verdict, is_bot=author == "robot")


def see(states="", *comments, commit="a", on_base=False, **pull):
    facts = Facts(
        commit=commit,
        pull=replace(Pull(7, "", "open", commit, "main", has_conflict=False), **pull),
        checks=[Check(state, CheckState(state), state) for state in states.split()],
        comments=comments,
        writers=WRITERS,
        pushed=["a", "b"],
    )
    return add_reviews(Snapshot(make_status(facts), fails_on_base=on_base), facts, "me")


def decide(record, after_ms=MINUTE, *, may_fix=True):
    found = event_rules.find_due_event(record, NOW + after_ms, may_fix=may_fix)
    if found is None:
        return ""
    kinds = [event_rules.find_kind(condition) for condition in found.conditions]
    return " ".join(["turn" if found.starts_turn else "notice", *kinds, *found.obstacles])


CHANGES = review("lead", "changes requested")
APPROVAL = review("lead", "approved")
INLINE = Comment("inline", TIME, "lead", "Here", place="cart.py", review="lead commented")


@pytest.mark.parametrize(
    ("snapshot", "expected"),
    [
        (see("running"), ""),
        (see("skipped"), ""),
        (see("failed passed"), "turn failed"),
        (see("failed running"), ""),
        (see("failed waiting", has_conflict=True), "turn conflict failed"),
        (see("passed", has_conflict=True), "turn conflict"),
        (see("passed", has_conflict=None), ""),
        (see("passed superseded"), "notice passed"),
        (see("cancelled"), "notice cancelled"),
        (see("passed waiting"), "notice waiting"),
        (see("failed", state="merged"), "notice ended"),
        (see("passed", CHANGES), "turn review passed"),
        (see("", review("me", "commented")), "turn review"),
        (see("", review("lead", "commented", ""), INLINE), "turn review"),
        (see("", review("lead", "commented", ""), INLINE._replace(is_resolved=True)), ""),
        (see("", Comment("1", TIME, "lead", "Only a remark")), ""),
        (see("", review("lead", "dismissed")), ""),
        (see("", review("visitor", "changes requested"), review("visitor", "approved")), ""),
        (see("", review("robot", "changes requested"), review("unsure", "commented")), ""),
        (see("", CHANGES, APPROVAL), "notice approved"),
        (see("", APPROVAL, CHANGES), "turn review"),
        (see("failed", APPROVAL), "notice failed approved approved"),
        (see("failed", review("unsure", "approved")), "notice failed approved"),
        (see("failed", review("visitor", "approved")), "turn failed"),
        (see("failed", merges_itself=True), "notice failed auto_merge"),
        (see("failed", commit="c", has_conflict=True), "notice conflict failed others_commit"),
        (see("failed", CHANGES, commit="c"), "turn review"),
        (see("failed", on_base=True), "notice failed fails_on_base"),
    ],
)
def test_facts_cause_nothing_a_notice_or_a_turn(snapshot, expected):
    record = event_rules.apply_snapshot(RECORD, snapshot, NOW)
    assert decide(record) == expected
    assert decide(record, may_fix=False).startswith("notice") == bool(expected)
    assert not decide(event_rules.apply_snapshot(replace(RECORD, skips_past=True), snapshot, NOW))


def test_events_wait_for_what_may_still_come():
    slow = event_rules.apply_snapshot(RECORD, see("failed running"), NOW)
    assert [decide(slow, 30 * MINUTE - 1), decide(slow, 30 * MINUTE)] == ["", "turn failed"]
    both = event_rules.apply_snapshot(RECORD, see("failed", CHANGES), NOW)
    assert [decide(both, MINUTE - 1), decide(both)] == ["", "turn failed review"]
    assert decide(replace(both, shown_comments=[CHANGES.id]), 0) == "turn failed"
    assert not decide(event_rules.apply_snapshot(RECORD, see("passed"), NOW), 0)


def test_an_approval_shares_its_notice_with_checks_that_are_settling():
    record = event_rules.apply_snapshot(RECORD, see("passed", APPROVAL), NOW)
    assert [decide(record, 0), decide(record, event_rules.SETTLE_MS)] == [
        "",
        "notice approved passed",
    ]
    assert decide(event_rules.apply_snapshot(RECORD, see("failed running", APPROVAL), NOW), 0)


@pytest.mark.parametrize(
    ("author", "text", "starts_turn"),
    [
        ("lead", "/corral rename it", True),
        ("lead", "/corral-x, not /corral", False),
        ("visitor", "/corral rename it", False),
        ("robot", "/corral rename it", False),
    ],
)
def test_a_writers_corral_comment_is_a_review(author, text, starts_turn):
    comment = Comment("comment 1", TIME, author, text, is_bot=author == "robot")
    assert bool(see("", comment).reviews) == starts_turn
    assert bool(decide(event_rules.apply_snapshot(RECORD, see("", comment), NOW))) == starts_turn


def test_a_notice_names_the_remedy_for_an_unknown_reviewer():
    snapshot = see("failed")
    pending = event_rules.PendingEvent(["failed:a"])
    record = PullRecord("shop", "r", 1, "corral/a", "https://git.test/1", Address("shared"), 0)
    assert "admin rights" not in texts.format_notice(record, snapshot, pending)
    snapshot = replace(snapshot, has_unverified_reviewer=True)
    assert "admin rights" in texts.format_notice(record, snapshot, pending)


def test_a_visitors_reply_inside_a_writers_review_causes_nothing():
    """Gitea makes a reply part of the review that it answers."""
    empty = review("lead", "commented", "")
    reply = INLINE._replace(id="reply", author="visitor")
    shown = replace(RECORD, shown_comments=[INLINE.id])
    assert not decide(event_rules.apply_snapshot(shown, see("", empty, INLINE, reply), NOW))


@pytest.mark.parametrize("has_conflict", [False, True])
def test_the_past_stays_silent_when_the_forge_compares_late(has_conflict):
    record = event_rules.apply_snapshot(
        replace(RECORD, skips_past=True), see("passed", has_conflict=None), NOW
    )
    record = event_rules.apply_snapshot(record, see("passed", has_conflict=has_conflict), NOW)
    assert not decide(record)
    assert decide(
        event_rules.apply_snapshot(record, see("passed", has_conflict=not has_conflict), NOW)
    )


def test_only_a_persons_pull_request_gets_turns_and_only_five():
    record = event_rules.apply_snapshot(RECORD, see("failed"), NOW)
    assert decide(replace(record, turn_count=4)) == "turn failed"
    assert decide(replace(record, turn_count=5)) == f"notice failed {FixObstacle.TURN_LIMIT}"
    webhook = replace(record, address=replace(ADDRESS, is_from_person=False))
    assert decide(webhook) == f"notice failed {FixObstacle.NO_PERSON}"


def test_a_change_is_read_whole_once_more_and_then_only_its_checks(monkeypatch):
    record = event_rules.apply_snapshot(replace(RECORD, skips_past=True), see("passed"), NOW)
    depths = []
    for read_s, now_s in ((0, 30), (30, 60), (90, 120)):
        monkeypatch.setattr(poller, "wall_ms", lambda now_s=now_s: NOW + now_s * 1000)
        depths.append(poller._find_due_depth(replace(record, read_ms=NOW + read_s * 1000)))
    assert depths == [ReadDepth.ALL, ReadDepth.CHECKS, ReadDepth.NOTHING]
    late = event_rules.apply_snapshot(
        replace(RECORD, read_ms=NOW + MINUTE), see(updated=TIME), NOW + MINUTE
    )
    assert poller._find_due_depth(late) is ReadDepth.CHECKS
    assert (
        poller._find_due_depth(replace(late, changed_ms=NOW + MINUTE + 1)) is ReadDepth.ALL
    )  # a push


def open_store(folder):
    made = record_store.RecordStore(folder / "pulls", Spool("scout", "a2a", folder))
    made.resume()
    return made


def list_spooled(folder):
    """The daemon takes each turn id once."""
    events = [decode_event(path.read_bytes()) for path in folder.glob("late-*/a2a/*.json")]
    return [event.result for _, event in sorted({one.turn: one for one in events}.items())]


def poll(records, snapshot, *, may_fix=False):
    record = records.save(
        event_rules.apply_snapshot(records.records.get(RECORD.key, RECORD), snapshot, NOW)
    )
    if found := event_rules.find_due_event(record, NOW + MINUTE, may_fix=may_fix):
        records.report(record, found)


@pytest.fixture
def quiet_spool(monkeypatch):
    monkeypatch.setattr(Spool, "_send_oldest", lambda _: None)
    monkeypatch.setattr(record_store, "wall_ms", lambda: NOW)


@pytest.mark.usefixtures("quiet_spool")
def test_a_condition_is_news_once_while_it_holds_and_rings_once_for_a_status(tmp_path):
    records = open_store(tmp_path)
    first, second = review("lead", "commented"), review("lead", "commented")._replace(id="2")
    title = "`[x](https://evil.test) <b>@room"
    for snapshot in (
        see("passed"),
        see("passed", has_conflict=None),
        see("passed", has_conflict=True),
        see("passed", has_conflict=None),
        see("passed", has_conflict=True),
        see("passed"),
        see("running", review("me", "commented"), commit="b"),
        see("running", first, commit="b"),
        see("running", first, second, commit="b"),
        see(state="merged", title=title),
    ):
        poll(records, snapshot)
    results = list_spooled(tmp_path)
    told = [result.reply.decode().split(": ")[1].split(".")[0][:16] for result in results]
    passed, reviewed = "The checks have ", "`lead` has revie"
    assert told[:6] == [passed, "It conflicts wit", passed, "`me` has reviewe", reviewed, reviewed]
    assert [result.facts["pull_event"]["rings"] for result in results] == [1, 1, 1, 0, 1, 0, 0]
    assert "<code>'[x](https://evil.test) &lt;b&gt;@room</code>" in to_html(
        results[-1].reply.decode()
    )
    assert not open_store(tmp_path).records


@pytest.mark.usefixtures("quiet_spool")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("point", [record_store.RECORDED, record_store.SPOOLED])
@pytest.mark.parametrize("later", [see("failed"), see("failed", CHANGES)])
def test_an_event_is_sent_once_after_a_kill(tmp_path, point, later):
    if not (pid := os.fork()):
        try:
            crashpoints.arm(point)
            poll(open_store(tmp_path), see("failed"))
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    poll(open_store(tmp_path), later)
    text = b"".join(result.reply for result in list_spooled(tmp_path))
    assert text.count(b"A check has failed") == 1
    assert text.count(b"requested changes") == len(later.reviews)


@pytest.mark.usefixtures("quiet_spool")
def test_a_job_runs_only_for_what_still_holds_and_allows_a_turn(tmp_path):
    records = open_store(tmp_path)

    def start(issued, seen):
        poll(records, issued, may_fix=True)
        record = records.save(event_rules.apply_snapshot(records.records[RECORD.key], seen, NOW))
        prompt = turns.start_turn(records, record, list(record.turn_events)[-1])
        return prompt.decode(), records.records[RECORD.key]

    prompt, record = start(see("failed"), see("running", commit="b"))
    assert (prompt, decide(record), record.turn_count) == ("", "", 0)
    prompt, record = start(see("failed", commit="b"), see("failed", APPROVAL, commit="b"))
    assert (prompt, decide(record)) == ("", "notice failed approved approved")
    prompt, record = start(see("failed", CHANGES), see("running", CHANGES, title="EVIL"))
    assert prompt == texts.format_prompt(record, [f"review:{CHANGES.id}"])
    assert "EVIL" not in prompt
    assert (decide(record), record.turn_count) == ("", 1)


def test_a_conversation_that_release_0_9_has_expired_gets_its_project_again(tmp_path):
    channel = Channel(tmp_path, "follow-up")
    turns.prepare_conversation(channel, RECORD)
    channel.remove_records(PROJECT)
    turns.prepare_conversation(channel, RECORD)
    assert channel.read_record(PROJECT).get("name") == "shop"
