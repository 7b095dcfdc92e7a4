"""The checker of seeded nights passes a good night, and finds each way to break a rule."""

import pytest

from tests.harness.night import checker, plans
from tests.harness.night.evidence import Evidence, Fact

NOTICE = "posted main Usage limit reached. I will continue at 3"
WAIT = f"did main; refused limit 9000; {NOTICE}"
DUE = f"{WAIT}; did due 9030"
STOP = f"{WAIT}; did !stop; posted main Canceled by you."
PUSH = "asked main_push; started main_push; finished main_push"
END = f"{PUSH}; answered main; posted main DONE-main"
LATE = f"did main; started main_tests; {END}; finished main_tests"
TIMER = "fired earlier_timer"


def judge(story):
    facts = [Fact(at, *line.split(" ", 2)) for at, line in enumerate(story.split("; "), 1)]
    return checker.list_violations(Evidence(facts))


@pytest.mark.parametrize(
    "story",
    [
        f"did queued; {DUE}; {END}; asked queued_push; posted queued DONE-queued",
        f"started earlier_server; {STOP}; finished earlier_server",
        f"{STOP}; did !retry; {END}",
        f"{LATE}; heard main_tests",
        f"{LATE}; posted main `step main_tests` has ended.",
        "did main; set main_timer; did restart; posted main Its background work was running",
        "did main; started main_build; did restart; posted main because a command was running",
    ],
)
def test_a_good_night_breaks_no_rule(story):
    assert judge(story) == []


@pytest.mark.parametrize(
    ("rule", "reason", "story"),
    [
        (1, "finished main_tests", f"{STOP}; finished main_tests"),
        (1, "asked main_push", f"{STOP}; asked main_push"),
        (1, "asked main_push", f"posted !stop Ended: `step main_tests`.; {END}"),
        (1, "fired main_timer", f"{STOP}; fired main_timer"),
        (1, checker.TIMER_REVIVES_TASK, f"{STOP}; {TIMER}; {END}"),
        (1, "asked main_push", f"{STOP}; asked main_push; {TIMER}; {END}"),
        (1, "asked main_push", f"did !stop; posted main Canceled by you.; {TIMER}; {END}"),
        (1, "finished main_tests", f"started main_tests; {STOP}; {TIMER}; finished main_tests"),
        (1, "made the agent write", f"{STOP}; posted main NOTED-6"),
        (1, "earlier task's server", f"started earlier_server; {STOP}"),
        (2, "unfinished task", f"{WAIT}; asked queued_push; {END}"),
        (2, "unfinished task", f"{STOP}; asked queued_push"),
        (2, "another person's", f"{WAIT}; asked guest_look; {END}"),
        (2, "cancelled the retry", f"posted main a later request has followed it; {END}"),
        (2, "no notice names it", f"did queued; {STOP}"),
        (3, "ran again", f"{PUSH}; {END}"),
        (3, "answered twice", f"did main; {END}; did !retry; posted main DONE-main"),
        (3, "second retry", f"{WAIT}; did edit; {NOTICE}; {END}"),
        (4, "nobody learnt", LATE),
        (4, "nobody learnt", f"started main_tests; {END}; did restart"),
        (5, "fits no failure", f"{WAIT}; did due 33; {END}"),
        (5, "fits no failure", f"{WAIT}; did due 9900; {END}"),
        (5, "fits no failure", f"refused outage; did due 31; {END}"),
        (5, "never pushed", "did main; started main_preview; halted main_preview; did restart"),
        (5, "queued was never answered", f"did queued; {END}; asked queued_push"),
        (5, "after the tests", f"{LATE}; heard main_tests; asked main_report"),
        (6, "untrue", f"{END}; did restart; posted main Its background work was stopped"),
        (6, "called finished", f"started main_a; posted main Finished: ran `step main_a`.; {END}"),
        (6, "posted twice", f"{STOP}; posted main Canceled by you."),
        (6, "neither kept", f"{WAIT}; did !new"),
    ],
)
def test_bad_evidence_breaks_its_rule(rule, reason, story):
    violations = judge(story)
    assert {number for number, _ in violations} == {rule}
    assert any(reason in text for _, text in violations)


def test_a_seed_repeats_and_waits_for_at_most_one_shared_kill():
    for seed in range(100):
        plan = plans.draw_plan(seed)
        assert plan == plans.draw_plan(seed)
        assert sum(event in plans.SHARED_KILLS for event in plan.events) <= 1
