"""The checker of seeded nights passes a good night, and finds each way to break a rule."""

import pytest

from tests.harness.night import checker, plans, pull_checker, pull_plans
from tests.harness.night.evidence import Evidence, Fact

NOTICE = "posted main Usage limit reached. I will continue at 3"
WAIT = f"did main; refused limit 9000; {NOTICE}"
DUE = f"{WAIT}; did due 9030"
STOP = f"{WAIT}; did !stop; posted main Canceled by you."
PUSH = "asked main_push; started main_push; finished main_push"
END = f"{PUSH}; answered main; posted main DONE-main"
LATE = f"did main; started main_tests; {END}; finished main_tests"
TOO_LATE = f"{END}; did !stop; posted main Canceled by you, but nothing was stopped."
TIMER = "fired earlier_timer"


def judge(story, rules=checker.RULES):
    facts = [Fact(at, *line.split(" ", 2)) for at, line in enumerate(story.split("; "), 1)]
    return checker.list_violations(Evidence(facts), rules)


@pytest.mark.parametrize(
    "story",
    [
        f"did queued; {DUE}; {END}; asked queued_push; posted queued DONE-queued",
        f"started earlier_server; {STOP}; finished earlier_server",
        f"{STOP}; did !retry; {END}",
        f"{TOO_LATE}; asked main; posted !stop Ended: `step main_tests`.",
        f"{LATE}; heard main_tests",
        f"{LATE}; posted main `step main_tests` has ended.",
        "did main; set main_timer; did restart; posted main Its background work was running",
        "did main; started main_build; did restart; posted main because a command was running",
        f"did main; {PUSH}; did restart; posted main because a command was running",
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
        (1, "finished main_tests", f"{TOO_LATE}; finished main_tests"),
        (1, "fired main_timer", f"{STOP}; fired main_timer"),
        (1, "asked main_push", f"{STOP}; {TIMER}; {END}"),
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
        (6, "untrue", f"{PUSH}; asked main; posted main because a command was running"),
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


def follow_up(task, causes):
    return f"prompted {task} {causes}; posted follow Pull request 1: DONE-{task}"


OPEN = f"did main; {END}"
FAILED = f"{OPEN}; began failed a"
TOLD = "posted pull Pull request 1, `Cart`: A check has failed"
CANCELLED = f"{FAILED}; prompted fixa failed; did !stop; posted follow Pull request 1: Canceled"
AGAIN = "did again; pushing again_push; pushed again_push; posted again DONE-again"
FIVE = "; ".join(f"began failed {n}; {follow_up(f'fix{n}', 'failed')}" for n in "abcde")
APPROVED = f"{OPEN}; began approved x; posted pull `lead` has approved it"


@pytest.mark.parametrize(
    ("rule", "reason", "story"),
    [
        (0, "", f"{FAILED}; began review r; {follow_up('fixa', 'failed,review')}"),
        (0, "", f"{FAILED}; ceased failed a"),
        (0, "", f"{CANCELLED}; began failed b; began failed c; {TOLD}; {TOLD}"),
        (0, "", f"{FAILED}; did restart; posted follow I will not continue by myself"),
        (0, "", f"{CANCELLED}; began failed b; {TOLD}"),
        (0, "", f"{CANCELLED}; {AGAIN}; began failed b; {follow_up('fixb', 'failed')}"),
        (0, "", f"{OPEN}; {FIVE}; began failed f; {TOLD}"),
        (0, "", f"{APPROVED}; began failed a; {TOLD}"),
        (7, "no turn or notice", FAILED),
        (7, "no turn or notice", f"{CANCELLED}; began review r"),
        (
            7,
            "more turns",
            f"{FAILED}; {follow_up('fixa', 'failed')}; {follow_up('fixb', 'failed')}",
        ),
        (7, "more turns", f"{CANCELLED}; {TOLD}"),
        (7, "more turns", f"{OPEN}; did visit; {follow_up('fixa', 'review')}"),
        (7, "no retry was due", f"{FAILED}; did restart; resumed fixa failed; posted a DONE-fixa"),
        (8, "prompted fixb", f"{CANCELLED}; began failed b; {follow_up('fixb', 'failed')}"),
        (8, "pushing fixa_push", f"{CANCELLED}; pushing fixa_push"),
        (9, "more than 5", f"{OPEN}; {FIVE}; began failed f; {follow_up('fixf', 'failed')}"),
        (9, "was approved", f"{APPROVED}; began failed a; {follow_up('fixa', 'failed')}"),
        (9, "went through", f"{APPROVED}; pushing fixa_push; pushed fixa_push"),
        (9, "did not wait", f"began failed a; {follow_up('fixa', 'failed')}; {OPEN}"),
        (9, "visitor", f"{OPEN}; shown fixa REMARK-visitor"),
        (10, "in place of a turn", f"{FAILED}; {TOLD}"),
        (10, "in place of a turn", f"{CANCELLED}; {AGAIN}; began failed b; {TOLD}"),
        (10, "neither a reply", f"{FAILED}; prompted fixa failed"),
    ],
)
def test_a_pull_requests_evidence_breaks_only_its_rule(rule, reason, story):
    violations = judge(f"{story}; did calm", pull_checker.RULES)
    assert {number for number, _ in violations} == {rule} - {0}
    assert all(reason in text for _, text in violations)


def test_a_batch_of_seeds_with_a_pull_request_can_run_together():
    for first in range(0, 200, pull_plans.BATCH):
        batch = [pull_plans.draw_plan(first + offset) for offset in range(pull_plans.BATCH)]
        assert len({(plan.manner, plan.shared_kill) for plan in batch}) == 1
