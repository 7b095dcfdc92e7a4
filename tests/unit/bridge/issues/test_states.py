"""Each way in which a task can wait or end has its state, and only proof makes it ready."""

import pytest

from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp
from corral.bridge.ledger.issue_tasks.states import OpenJob, Section, State, judge
from corral.core.wire.pulls import Checks, Lifecycle, Place, Standing
from tests.harness.bridge.issue_facts import EARLIER, LATER, NOW, make_facts, make_pull

WAITS = {"state": "waiting"}
RUNS = {"state": "running"}
BUDGET_STOP = {"own_wait": "budget", "started_at": EARLIER, "paused_at": NOW}
CLOSED = {"forge": {"is_issue_closed": True}}
READY = {"pull": make_pull()}


def pull(**changes):
    return {"pull": make_pull(**changes)}


def placed(standing, **more):
    return pull(place=Place(group="g", project="shop", base="main", standing=standing, **more))


CASES = [
    (WAITS, "queued", "waits for its turn"),
    (WAITS | {"wait_cause": "limit"}, "paused", "usage limit is reached"),
    (WAITS | {"wait_cause": "credit"}, "held", "no credit"),
    (WAITS | {"wait_cause": "budget"}, "budget", "a daily budget"),
    (RUNS | BUDGET_STOP | {"own_wait_until": LATER, "job": OpenJob()}, "budget", "at 10:00"),
    (WAITS | {"own_wait": "blocker", "blockers": ["14"]}, "blocked", "waits for issue 14"),
    (WAITS | {"own_wait": "blocker", "blockers": ["1"], "is_in_cycle": True}, "blocked_cycle", ""),
    (RUNS, "running", "running"),
    (RUNS | {"job": OpenJob(retry_at=LATER, awaits_limit=True)}, "retry", "10:00 (UTC), because"),
    (RUNS | {"job": OpenJob(wait_cause="offline")}, "offline", "the agent is offline"),
    (RUNS | {"job": OpenJob(is_held=True)}, "held", "for the operator"),
    (RUNS | {"job": OpenJob(asks=True)}, "question", "your answer"),
    (RUNS | {"job": OpenJob(asks=True, asks_approval=True)}, "approval", "your approval"),
    (RUNS | {"job": OpenJob(asks=True), "reason": "stopped"}, "stopping", "stopping"),
    ({"outcome": "asks", "job": OpenJob()}, "running", "running"),
    ({"outcome": "asks"}, "asks", "a question"),
    ({"outcome": "no_change"}, "no_change", "no change needed"),
    ({"outcome": "failed"}, "gave_up", "it gave up"),
    ({"outcome": "of a later release"}, "replied", "without a pull request"),
    ({"reason": "task_cap"}, "capped", "its cost cap"),
    ({"reason": "run_failed", "outcome": "no_change"}, "failed", "it failed"),
    ({"reason": "task_lost"}, "unknown", "it may have a pull request"),
    ({"reason": "task_timeout", "pull_check": "none"}, "failed", "it timed out"),
    ({"reason": "expired"}, "not_started", "for a week"),
    ({"reason": "has_pull"}, "skipped", "not started"),
    ({"reason": "stopped"}, "stopped", "stopped"),
    ({"reason": "dropped"}, "dropped", "dropped"),
    ({"reason": "unlabelled"}, "withdrawn", "its label was removed"),
    ({"outcome": "asks"} | CLOSED, "issue_closed", "the issue is closed"),
    (READY | CLOSED, "issue_closed", "pull request 101 is still open"),
    (READY, "ready", "pull request 101 is ready"),
    (READY | {"outcome": "asks"}, "asks", "101 is unfinished"),
    (READY | {"outcome": "failed"}, "gave_up", "101 is unfinished"),
    (READY | {"reason": "task_cap"}, "capped", "101 is unfinished"),
    (READY | {"reason": "task_cap", "reply_reason": "answered"}, "ready", "is ready"),
    (READY | {"reply_reason": "run_failed"}, "failed", "101 is unfinished"),
    (READY | {"reason": "stopped"}, "unfinished", "101 is unfinished"),
    (READY | {"pull_check": "found"}, "unknown", "whether it has finished is unknown"),
    (READY | {"forge": {"follow_up": FollowUp.DUE}}, "running", "being worked on"),
    (READY | {"forge": {"follow_up": FollowUp.ASKS}}, "question", "your answer"),
    ({"pull_number": 7}, "unchecked", "has not been read"),
    (pull(checks=Checks.NONE), "unchecked", "is unchecked"),
    (pull(checks=Checks.UNKNOWN), "unchecked", "cannot be read"),
    (pull(has_conflict=None), "unchecked", "may conflict"),
    (pull(has_requested_changes=None), "unchecked", "its reviews"),
    (pull(checks=Checks.PENDING), "checking", "its checks"),
    (pull(checks=Checks.FAILED), "checks_failed", "fails a check"),
    (pull(checks=Checks.NOT_RUN), "checks_not_run", "did not run"),
    (pull(has_conflict=True), "conflict", "its base"),
    (pull(has_requested_changes=True), "changes_requested", "requested change"),
    (pull(is_draft=True), "draft", "a draft"),
    (placed(Standing.CONFLICTS, order=(31,), conflicts_with=(31, 40)), "clash", "request 31"),
    (placed(Standing.BREAKS, breaks_with=(31,)), "clash", "together with pull request 31"),
    (placed(Standing.AWAITS_PARENT, parent=31), "stacked", "waits for pull request 31"),
    (pull(lifecycle=Lifecycle.MERGED) | CLOSED | {"reason": "task_cap"}, "merged", "is merged"),
    (pull(lifecycle=Lifecycle.CLOSED), "rejected", "without a merge"),
]


@pytest.mark.parametrize(("changes", "state", "words"), CASES)
def test_a_task_has_its_state_in_words_without_content(changes, state, words):
    texts = dict.fromkeys(("title", "outcome_line", "reply_start", "stopped_by"), "secret")
    status = judge(make_facts(**changes, **texts), NOW)
    assert status.state == state
    assert words in status.words
    assert "secret" not in status.words


def test_every_state_has_a_case_and_only_one_is_ready():
    assert {state for _, state, _ in CASES} == set(State)
    assert [state for state in State if state.section is Section.READY] == [State.READY]
