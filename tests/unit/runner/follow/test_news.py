"""Which facts of a pull request cause nothing, a notice or a turn."""

import os
import signal

import pytest

from corral.bridge.matrix.markdown import to_html
from corral.core import crashpoints
from corral.runner.follow import news, poller, shelf, texts, turns
from corral.runner.follow.news import Obstacle
from corral.runner.follow.records import Address, Followed
from corral.runner.follow.views import Depth, View, add_reviews
from corral.runner.forge.facts import Check, CheckState, Comment, Pull, Verdict
from corral.runner.forge.status import Facts, make_status
from corral.runner.protocol.messages import decode_event
from corral.runner.storage.directories import Channel
from corral.runner.storage.records import PROJECT
from corral.runner.storage.spool import Spool

MINUTE = 60_000
NOW = 1_767_225_600_000
TIME = "2026-01-01T00:00:00Z"  # the same
ADDRESS = Address("owner", channel="chat", task="first", is_persons=True)
RECORD = Followed("shop", "acme/shop", 7, "corral/1", "https://git.test/7", ADDRESS, NOW)
WRITERS = {"lead": True, "me": True, "robot": True, "visitor": False, "unsure": None}


def review(author, verdict, text="Why?"):
    verdict = Verdict(verdict)
    return Comment(f"{author} {verdict}", TIME, author, text, verdict, is_bot=author == "robot")


def see(states="", *comments, commit="a", on_base=False, **pull):
    facts = Facts(
        commit=commit,
        pull=Pull(7, "", "open", commit, "main", has_conflict=False)._replace(**pull),
        checks=[Check(state, CheckState(state), state) for state in states.split()],
        comments=comments,
        writers=WRITERS,
        pushed=["a", "b"],
    )
    return add_reviews(View(make_status(facts), fails_on_base=on_base), facts, "me")


def decide(record, after_ms=MINUTE, *, may_fix=True):
    found = news.find_news(record, NOW + after_ms, may_fix=may_fix)
    if found is None:
        return ""
    kinds = [news.find_kind(condition) for condition in found.conditions]
    return " ".join(["turn" if found.starts_turn else "notice", *kinds, *found.obstacles])


CHANGES = review("lead", "changes requested")
APPROVAL = review("lead", "approved")
INLINE = Comment("inline", TIME, "lead", "Here", place="cart.py", review="lead commented")


@pytest.mark.parametrize(
    ("view", "expected"),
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
def test_facts_cause_nothing_a_notice_or_a_turn(view, expected):
    record = news.observe(RECORD, view, NOW)
    assert decide(record) == expected
    assert decide(record, may_fix=False).startswith("notice") == bool(expected)
    assert not decide(news.observe(RECORD._replace(skips_past=True), view, NOW))


def test_events_wait_for_what_may_still_come():
    slow = news.observe(RECORD, see("failed running"), NOW)
    assert [decide(slow, 30 * MINUTE - 1), decide(slow, 30 * MINUTE)] == ["", "turn failed"]
    both = news.observe(RECORD, see("failed", CHANGES), NOW)
    assert [decide(both, MINUTE - 1), decide(both)] == ["", "turn failed review"]
    assert decide(both._replace(shown=[CHANGES.id]), 0) == "turn failed"
    assert not decide(news.observe(RECORD, see("passed"), NOW), 0)


def test_an_approval_shares_its_notice_with_checks_that_are_settling():
    record = news.observe(RECORD, see("passed", APPROVAL), NOW)
    assert [decide(record, 0), decide(record, news.SETTLE_MS)] == ["", "notice approved passed"]
    assert decide(news.observe(RECORD, see("failed running", APPROVAL), NOW), 0)


def test_a_visitors_reply_inside_a_writers_review_causes_nothing():
    """Gitea makes a reply part of the review that it answers."""
    empty = review("lead", "commented", "")
    reply = INLINE._replace(id="reply", author="visitor")
    shown = RECORD._replace(shown=[INLINE.id])
    assert not decide(news.observe(shown, see("", empty, INLINE, reply), NOW))


@pytest.mark.parametrize("has_conflict", [False, True])
def test_the_past_stays_silent_when_the_forge_compares_late(has_conflict):
    record = news.observe(RECORD._replace(skips_past=True), see("passed", has_conflict=None), NOW)
    record = news.observe(record, see("passed", has_conflict=has_conflict), NOW)
    assert not decide(record)
    assert decide(news.observe(record, see("passed", has_conflict=not has_conflict), NOW))


def test_only_a_persons_pull_request_gets_turns_and_only_five():
    record = news.observe(RECORD, see("failed"), NOW)
    assert decide(record._replace(turn_count=4)) == "turn failed"
    assert decide(record._replace(turn_count=5)) == f"notice failed {Obstacle.TURN_LIMIT}"
    webhook = record._replace(address=ADDRESS._replace(is_persons=False))
    assert decide(webhook) == f"notice failed {Obstacle.NO_PERSON}"


def test_a_change_is_read_whole_once_more_and_then_only_its_checks(monkeypatch):
    record = news.observe(RECORD._replace(skips_past=True), see("passed"), NOW)
    depths = []
    for read_s, now_s in ((0, 30), (30, 60), (90, 120)):
        monkeypatch.setattr(poller, "wall_ms", lambda now_s=now_s: NOW + now_s * 1000)
        depths.append(poller._find_depth(record._replace(read_ms=NOW + read_s * 1000)))
    assert depths == [Depth.ALL, Depth.CHECKS, Depth.NOTHING]
    late = news.observe(RECORD._replace(read_ms=NOW + MINUTE), see(updated=TIME), NOW + MINUTE)
    assert poller._find_depth(late) is Depth.CHECKS
    assert poller._find_depth(late._replace(changed_ms=NOW + MINUTE + 1)) is Depth.ALL  # a push


def open_shelf(folder):
    made = shelf.Shelf(folder / "pulls", Spool("scout", "a2a", folder))
    made.resume()
    return made


def list_spooled(folder):
    """The daemon takes each turn id once."""
    events = [decode_event(path.read_bytes()) for path in folder.glob("late-*/a2a/*.json")]
    return [event.result for _, event in sorted({one.turn: one for one in events}.items())]


def poll(records, view, *, may_fix=False):
    record = records.save(news.observe(records.records.get(RECORD.key, RECORD), view, NOW))
    if found := news.find_news(record, NOW + MINUTE, may_fix=may_fix):
        records.report(record, found)


@pytest.fixture
def quiet_spool(monkeypatch):
    monkeypatch.setattr(Spool, "_send_oldest", lambda _: None)
    monkeypatch.setattr(shelf, "wall_ms", lambda: NOW)


@pytest.mark.usefixtures("quiet_spool")
def test_a_condition_is_news_once_while_it_holds_and_rings_once_for_a_status(tmp_path):
    records = open_shelf(tmp_path)
    first, second = review("lead", "commented"), review("lead", "commented")._replace(id="2")
    title = "`[x](https://evil.test) <b>@room"
    for view in (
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
        poll(records, view)
    results = list_spooled(tmp_path)
    told = [result.reply.decode().split(": ")[1].split(".")[0][:16] for result in results]
    passed, reviewed = "The checks have ", "`lead` has revie"
    assert told[:6] == [passed, "It conflicts wit", passed, "`me` has reviewe", reviewed, reviewed]
    assert ['"rings":true' in result.pull_event for result in results] == [1, 1, 1, 0, 1, 0, 0]
    assert "<code>'[x](https://evil.test) &lt;b&gt;@room</code>" in to_html(
        results[-1].reply.decode()
    )
    assert not open_shelf(tmp_path).records


@pytest.mark.usefixtures("quiet_spool")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@pytest.mark.parametrize("point", [shelf.RECORDED, shelf.SPOOLED])
@pytest.mark.parametrize("later", [see("failed"), see("failed", CHANGES)])
def test_an_event_is_sent_once_after_a_kill(tmp_path, point, later):
    if not (pid := os.fork()):
        try:
            crashpoints.arm(point)
            poll(open_shelf(tmp_path), see("failed"))
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    poll(open_shelf(tmp_path), later)
    text = b"".join(result.reply for result in list_spooled(tmp_path))
    assert text.count(b"A check has failed") == 1
    assert text.count(b"requested changes") == len(later.reviews)


@pytest.mark.usefixtures("quiet_spool")
def test_a_job_runs_only_for_what_still_holds_and_allows_a_turn(tmp_path):
    records = open_shelf(tmp_path)

    def start(issued, seen):
        poll(records, issued, may_fix=True)
        record = records.save(news.observe(records.records[RECORD.key], seen, NOW))
        prompt = turns.start_turn(records, record, list(record.issued)[-1])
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
