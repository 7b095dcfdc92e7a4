"""PASS needs a finished run that hit every service. A queued message is not lost."""

from dataclasses import replace

import pytest

from corral.demo.checker.evidence import Binding, Effect, Evidence, Happening, Sent
from corral.demo.main import RunEvidence, Settings, _check_evidence
from corral.demo.report.html_page import render
from corral.local.servers.supervisor import Event, Supervisor
from tests.unit.demo.checker import test_mentions, test_wakes
from tests.vm.programs.hits import count_hit_runs

HIT = Event(1, "bridge", "killed", in_flight=2)


@pytest.fixture
def check(tmp_path):
    def check(evidence, events=(HIT,)):
        supervisor = Supervisor(tmp_path)
        supervisor.timeline += events
        return _check_evidence(Settings(seed=1), evidence, [supervisor], ["bridge"])

    return check


def clean():
    return RunEvidence(Evidence(), test_wakes.clean(), test_mentions.clean())


def without_three_replies(unfinished):
    evidence = clean()
    evidence.inbound.sent.append(Sent(1, "chat", "1-0", "normal", Binding(), "said", "text", 1))
    del evidence.mentions.told[3]
    del evidence.wakes.shown[0]
    evidence.wakes.receipts[0] = replace(evidence.wakes.receipts[0], state="pending")
    for part in (evidence.inbound, evidence.wakes, evidence.mentions):
        part.unfinished = unfinished
    return evidence


def test_the_result_counts_the_kills_that_hit_work(check):
    reports = check(clean(), [HIT, replace(HIT, in_flight=0)])
    assert reports.verdict == ("PASS", "the guarantees hold")
    assert reports.as_dict()["kills"] == {"bridge": {"kills": 2, "in_flight": 1}}
    assert reports.page.headlines[-1][1] == "2 with SIGKILL, 1 of them with work in flight"


@pytest.mark.parametrize("events", [[], [replace(HIT, in_flight=0)], [replace(HIT, process="b")]])
def test_a_service_that_was_never_hit_is_no_pass(check, events):
    reports = check(clean(), events)
    assert not reports.ok
    assert reports.verdict[0] == "INCOMPLETE"
    assert reports.page.violations == ["not_hit: bridge: was never killed with work in flight"]


def test_the_messages_of_an_unfinished_run_are_open_and_not_lost(check):
    reports = check(without_three_replies("still working after 600 s"))
    assert not reports.ok
    assert reports.verdict == ("INCOMPLETE", "the run did not finish")
    assert reports.page.violations == ["unfinished: still working after 600 s"]
    assert sum("1 still open, 0 lost" in text for _, text in reports.page.headlines) == 3
    assert "the run did not finish" in render(reports.page)


@pytest.mark.parametrize(("unfinished", "verdict"), [("still working", "INCOMPLETE"), ("", "FAIL")])
def test_a_leftover_process_fails_only_a_finished_run(check, unfinished, verdict):
    evidence = clean()
    evidence.inbound.unfinished = unfinished
    evidence.inbound.leftovers = replace(evidence.inbound.leftovers, processes=["7 runner"])
    assert check(evidence).verdict[0] == verdict


def test_the_same_messages_are_lost_if_every_service_is_idle(check):
    reports = check(without_three_replies(""))
    assert reports.verdict[0] == "FAIL"
    assert sum(", 1 lost" in text for _, text in reports.page.headlines) == 3


@pytest.mark.parametrize("spoil", ["told_twice", "started_twice", "mixed_up", "uncertain"])
def test_an_unfinished_run_still_fails_on_a_broken_guarantee(check, spoil):
    evidence = without_three_replies("still working after 600 s")
    getattr(test_mentions, spoil)(evidence.mentions)
    assert check(evidence).verdict[0] == "FAIL"


@pytest.mark.parametrize(
    ("last", "kill_ms", "hits"),
    [("end", 99, 0), ("end", 150, 1), ("end", 210, 0), ("beat", 210, 1), ("beat", 900, 0)],
)
def test_a_recorded_kill_hit_a_run_only_while_the_agent_worked(last, kill_ms, hits):
    effects = [Effect("start", "t", 1, 100), Effect(last, "t", 1, 200)]
    kill = Happening(kill_ms, "runner", "killed", "", None, in_flight=9, lethal=True)
    assert count_hit_runs([kill], effects)["runner"] == hits
