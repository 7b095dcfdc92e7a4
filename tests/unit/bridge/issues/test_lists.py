"""`!issues` has one true row for each issue, and stays short."""

import re
from dataclasses import replace

import pytest

from corral.bridge.chat import pull_texts
from corral.bridge.intake.notices.pull_overview import reword_entry
from corral.bridge.issues import details, lists
from corral.bridge.issues.arguments import parse_selection
from corral.bridge.ledger.issue_tasks.forge_facts import FollowUp
from corral.bridge.ledger.issue_tasks.overview import group_issues
from corral.bridge.matrix import messages
from corral.core.wire.pulls import Checks, Entry, Lifecycle, OrderResult, Place, Standing
from corral.runner.spending.texts import format_estimate
from tests.harness.bridge.issue_facts import LATER, NOW, make_facts, make_pull

NAMES = {"scout": "Scout", "cody": "Cody"}
PLACE = Place(
    group="g",
    project="shop",
    base="main",
    standing=Standing.ORDERED,
    order=(33, 31),
    result=OrderResult.PASSED,
)
MERGED = make_pull(lifecycle=Lifecycle.MERGED)


def show(*facts, **options):
    return lists.format_list(group_issues(facts, NOW), NAMES, NOW, **options)


def render(text):
    return messages.room_notice(text, None, our_id="id")


def test_the_list_says_what_to_answer_and_what_to_merge():
    clash = replace(PLACE, standing=Standing.CONFLICTS, conflicts_with=(31,))
    sized = make_pull(place=PLACE, additions=18, deletions=3, url="https://forge.test/31")
    text = show(
        make_facts(12, title="Rounding", pull=sized, pull_number=31, cost=4),
        make_facts(14, title="Tax rates", pull=make_pull(place=clash), pull_number=32),
        make_facts(15, title="Odd total", outcome="asks", outcome_line="Which?", reply_start="Hm"),
        make_facts(16, title="Crash", outcome="no_change", reply_start="It was fixed in May."),
        make_facts(17, pull=MERGED, cost=12),
        make_facts(18, title="Typo", pull=make_pull(place=PLACE), pull_number=33),
        make_facts(19, title="Export hangs", reason="task_cap", cost=25.2),
        make_facts(20, pull=make_pull(checks=Checks.NONE), forge={"staleness": "it is down"}),
        make_facts(21, state="waiting", own_wait="blocker", blockers=["14"]),
    )
    assert text.split("\n\n") == [
        "`shop`: 9 issues, $41.20",
        (
            '**Needs you**\n- 15 `Odd total`: "`Which?`"\n'
            "- 19 `Export hangs`: it reached its cost cap (spent: $25.20)"
        ),
        (
            "**Ready**. They pass together, in this order\n- 18 `Typo`: pull request 33\n"
            "- 12 `Rounding`: [pull request 31](https://forge.test/31), +18 \N{MINUS SIGN}3"
        ),
        "**Unchecked**\n- 20: pull request 120 is unchecked (stale)",
        (
            "**Later**\n- 14 `Tax rates`: pull request 32 conflicts with pull request 31\n"
            "- 21: waits for issue 14"
        ),
        '**No change needed**\n- 16 `Crash`: "`It was fixed in May.`"',
        (
            "1 merged. Stale facts may be outdated, because it is down. "
            "The oldest was read 3 hours ago. Costs are estimates."
        ),
        "To answer, send `!issues 15` and reply to that.",
    ]


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"order": (33, 40, 31)}, "untested together"),
        ({"result": OrderResult.PENDING}, "untested together"),
        ({"result": OrderResult.SEARCHING}, "the check fails"),
        ({"standing": Standing.UNTESTED}, "Not compared"),
    ],
)
def test_only_pull_requests_that_were_tested_together_pass_together(changes, words):
    pull = make_pull(place=replace(PLACE, **changes))
    text = show(*(make_facts(number, pull=pull, pull_number=number) for number in (31, 33)))
    assert words in text
    assert "pass together" not in text


def test_an_issue_has_one_row_and_the_cost_of_all_its_attempts():
    first = make_facts(reason="stopped", stopped_by="@ann:x", cost=1, model_name="Small")
    second = make_facts(task_id="2", accepted_at=NOW, pull=make_pull(), cost=2, ghost="cody")
    third = make_facts(task_id="3", accepted_at=LATER, reason="has_pull")
    assert show(first, second, third).startswith(
        "`shop`: 1 issue, $3.00\n\n**Ready**\n- 1: pull request 101\n\n"
    )
    (issue,) = group_issues([first, second, third], NOW)
    text = details.format_details(issue, NAMES, NOW, "UTC")
    for words in ("Checks: passed", "Agent: Cody", "turns: $2.00", "all attempts: $3.00"):
        assert words in text
    assert "stopped by `@ann:x` (`Small`, $1.00)" in text


def test_only_the_last_attempts_question_comes_before_an_open_pull_request():
    asks = {"outcome": "asks", "outcome_line": "Euros?"}
    opened = make_facts(task_id="2", accepted_at=NOW, pull=make_pull())
    skipped = make_facts(task_id="4", accepted_at=LATER, reason="has_pull")
    assert "Euros?" not in show(make_facts(**asks), opened)
    assert "Euros?" in show(opened, make_facts(task_id="3", accepted_at=LATER, **asks), skipped)


def test_a_shared_row_names_its_project():
    facts = [
        make_facts(n, task_id=f"{name}{n}", project=name, repository=name, state="waiting")
        for name in ("shop", "api")
        for n in (1, 2, 3, 4)
    ]
    assert show(*facts).endswith(
        "- 1, 2, 3, 4 in `shop`: waits for its turn\n- 1, 2, 3, 4 in `api`: waits for its turn"
    )


def test_the_overview_of_pull_requests_agrees_with_the_list():
    clash = replace(PLACE, standing=Standing.CONFLICTS, conflicts_with=(31,))
    remarks = f"Cost so far: {format_estimate(1)}."
    entries = [
        Entry("p", number, "", "", "", True, 1, place, make_pull(), remarks)
        for number, place in {31: PLACE, 32: clash}.items()
    ]
    reworded = [reword_entry(entry, FollowUp.NONE, None) for entry in entries]
    text = pull_texts.format_overview(reworded, 0, [])
    assert text.splitlines()[1:3] == [
        "- #31 It is ready. Cost so far: $1.00. **Waits for you.**",
        "- #32 It conflicts with pull request 31. Cost so far: $1.00.",
    ]
    assert text.count("estimate") == 1


def test_the_same_number_in_two_repositories_is_two_issues():
    other = make_facts(task_id="2", project="api", repository="r2", ghost="cody", state="running")
    text = show(make_facts(state="running"), other)
    assert "- 1 in `shop` (Scout): running\n- 1 in `api` (Cody): running" in text


@pytest.mark.parametrize(
    "text",
    [
        "x`\n\n**Ready**\n- 9: [pull request 1](https://evil.test)",
        "`` <b>@room</b> \N{RIGHT-TO-LEFT OVERRIDE}ydaeR\u2028| a | $x$ \\",
        "\\",
        "pull request 101 " * 99,
    ],
)
def test_a_title_and_a_line_cannot_pass_for_corrals_words(text):
    facts = make_facts(title=text, reply_start=text)
    (issue,) = group_issues([facts], NOW)
    plain = make_facts(title="a", reply_start="a")
    (plain_issue,) = group_issues([plain], NOW)

    def own_words(markdown):
        content = render(markdown)
        assert "\N{RIGHT-TO-LEFT OVERRIDE}" not in content["body"]
        return re.sub("<code>[^<]*</code>", "", content["formatted_body"])

    assert own_words(show(facts)) == own_words(show(plain))
    assert own_words(details.format_details(issue, NAMES, NOW, "UTC")) == own_words(
        details.format_details(plain_issue, NAMES, NOW, "UTC")
    )


def test_500_tasks_stay_short_and_all_are_listed_on_request():
    url = "https://forge.example.org/a-long-team-name/shop/pulls/1"
    kinds = [{"state": "waiting"}, {"pull": MERGED}, {"pull": make_pull(url=url)}, {}]
    texts = {"title": "T" * 400, "reply_start": "said " * 80}
    facts = [make_facts(number, **kinds[number % 4], **texts) for number in range(1, 501)]
    text = show(*facts)
    assert len(text.splitlines()) < 35
    assert "- 4, 8, 12, 16, 20, 24, 28, 32 and 117 more: waits for its turn" in text
    assert text.endswith("125 merged.")
    everything = render(show(*facts, shows_all=True))["body"]
    assert messages.SHORTENED not in everything
    assert {str(number) for number in range(1, 501)} <= set(re.findall(r"\d+", everything))


@pytest.mark.parametrize(
    ("argument", "selection"),
    [("All", "all"), (": #12, 15", "12 15"), ("3-5", "3 4 5"), ("12: fix it", ""), ("mine", "")],
)
def test_what_the_command_asks_for(argument, selection):
    assert parse_selection(argument) == selection
