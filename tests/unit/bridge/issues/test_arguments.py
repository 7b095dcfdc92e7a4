"""What may follow `!issue`."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from corral.bridge.chat.room_text import read_room_text, split_issue_command
from corral.bridge.issues.arguments import TOO_MANY, USAGE, parse_command, restore_links
from corral.core.chat.spelling import correct_spelling

SHOP = "https://forge.example:3000/team/shop"


def parse(text):
    """Return each number's instructions, or the question."""
    message = correct_spelling(f"! Issue{text}")
    assert read_room_text(message).command.name == "issue"
    arguments = parse_command(message)
    if isinstance(arguments, str):
        return arguments
    assert all(reference.may_be_in(SHOP) for reference in arguments.issues)
    return {reference.number: text for reference, text in arguments.issues.items()}


def test_a_list_can_be_written_in_many_ways():
    texts = [
        ": 12 13 14",
        "\u200e 12 13 14",
        "`12` 13 14",
        "#12, #13,14 and 12.",
        " 12-14",
        " #12 \u2013 #14!",
        " 12 to 14 please",
        " 12\u202614",
        "\uff1a\uff11\uff12\u3001\uff03\uff11\uff13\u3000\uff11\uff14\u3002",
        "\u00a012\u202f13 \u200e14\u200f",
        "\r\n- 12\r\n* #13\r\n\u2022\t14\r\n",
        "\n1. #12\n2) 13\n3.#14\n4. ",
        "\n- [ ] **#12**\n- [x] `13`\n- \\#14",
        "\n```\n12\n13\n14\n```",
        "\na) 12\n\U0001f449 13\nthen 14 \U0001f64f",
        " 12\n!issue 13\n!issue 14",
        " team/shop#12 Shop#13-14",
        f" [Fix [the] cart]({SHOP}/issues/12), [#13]({SHOP}/issues/13) ({SHOP}/issues/14).",
        f" {SHOP}/issues/12#issuecomment-4,<{SHOP.upper()}/-/issues/13/> {SHOP[8:]}/issues/14",
        f" {SHOP}/-/work_items/12?tab=1,13 14",
    ]
    assert {text: parse(text) for text in texts} == {
        text: {12: "", 13: "", 14: ""} for text in texts
    }


def test_each_lines_text_goes_to_its_own_issues():
    cases = {
        " #901: fix the rounding\n#902: add tests": {901: "fix the rounding", 902: "add tests"},
        "\n1. **#5:** a\n   b\n2. 6 7 \u2013 c.\n3. 8": {5: "a\n   b", 6: "c.", 7: "c.", 8: ""},
        " 12\n15 : see 7: run `git add .`\nin .": {12: "", 15: "see 7: run `git add .`\nin ."},
        " 12,\n15: a": {12: "a", 15: "a"},
        " 12\n15\n: a": {12: "a", 15: "a"},
        " 12:\n1. a\n2. b\n\n```\n404: c\n```": {12: "1. a\n2. b\n\n```\n404: c\n```"},
        "\n```\n12: a\n13: b\n```\n14: c": {12: "a", 13: "b", 14: "c"},
        " 12: a\n12: b": {12: "a\n\nb"},
        f" {SHOP}/issues/12#note_3: at 10:30": {12: "at 10:30"},
    }
    assert {text: parse(text) for text in cases} == cases


def test_what_is_ambiguous_gets_a_question():
    texts = [
        *(" 0", " 1.5", " 12 add 3 tests", " 12#3", " " + "9" * 10, " " + "1" * 5000, " 901-3"),
        *(
            " 12:15",
            " 12. 15",
            " 1 - #12",
            " 12-15-18",
            " 12 ~~13~~",
            " 12 or 13",
            " 12\nadd tests",
        ),
        *(" 1: a, 2: b", " #1: a #2: b", " 1: a\n2 b", " 1: a\n902. b", " 1: a\n2: b\n\nBe brief"),
        f" [#12]({SHOP}/issues/13)",
        f" 12 {SHOP}/wiki/13",
        " 12: a\n!model haiku",
        *(". 12", "=12", "\n- 12: retry on\n  - 404"),
        *(" 12: retry on\n- 404\n- 500", " 12:\n* 404: log it", f" 12: as in:\n{SHOP}/issues/13"),
    ]
    assert [text for text in texts if "?" not in str(parse(text))] == []
    assert "Is 902 in line 2 an issue" in parse(" 901: a\n902 b")
    assert parse("") == parse(":") == USAGE


def test_a_number_that_heads_a_part_of_the_text_is_reported():
    texts = ["a 13: b", "a\nTicket 13: b", "a\n## GH-13: b", "a, 13 - b", "a ``` b\n#13 c"]
    assert {parse_command(f"!issue 12: {text}").mentioned for text in texts} == {(13,)}
    assert parse_command("!issue 12: at 10:30, 3 - 1, v1.2: `x[4:]`").mentioned == ()


def test_fifty_issues_are_the_limit():
    assert len(parse(" 1-50 50")) == 50
    assert parse(" 1-50\n51") == parse(" 1-999999999") == TOO_MANY


@pytest.mark.parametrize("place", [f"{SHOP}2/issues/", "forge.example/team/shop/issues/", "hop#"])
def test_a_link_names_its_repository(place):
    (reference,) = parse_command(f"!issue {place}12").issues
    assert not reference.may_be_in(SHOP)


def test_a_link_that_only_the_html_has_counts():
    links = [(f"{SHOP}/issues/12", "the cart"), (f"{SHOP}/issues/1", "1"), (SHOP, "shop")]
    restored = restore_links("!issue the cart, 13, 1: shop", links)
    assert restored == f"!issue [the cart]({SHOP}/issues/12), 13, [1]({SHOP}/issues/1): shop"
    assert restore_links(restored, links) == restored


def test_only_a_project_or_a_model_may_come_before_it():
    split = split_issue_command(read_room_text("!project shop\r\n!model Haiku\n! Issue: 5"))
    assert split == ("!project shop\r\n!model Haiku\n", "!issue: 5")
    others = ["!mode plan\n!issue 5", "!model\n!issue 5", "!project a\n!new !issue 5"]
    assert not any(split_issue_command(read_room_text(text)) for text in others)


ITEMS = ["{}", "#{}", "team/shop#{}", f"{SHOP}/issues/{{}}", f"[x]({SHOP}/issues/{{}}#top)"]
GLUE = [
    " ",
    ", ",
    ": ",
    ":",
    "\n",
    "\r\n- ",
    "\n\n",
    " - ",
    ". ",
    ") ",
    " fix ",
    "\n```\n",
    "\n1. ",
]


@given(st.lists(st.tuples(st.sampled_from(ITEMS), st.sampled_from(GLUE)), max_size=6))
def test_no_number_or_link_is_dropped_in_silence(parts):
    numbers = range(901, 901 + 2 * len(parts), 2)
    text = "".join(
        item.format(one) + glue for one, (item, glue) in zip(numbers, parts, strict=True)
    )
    arguments = parse_command(f"!issue {text}")
    if isinstance(arguments, str):
        assert arguments.startswith("Nothing was started")
        return
    taken = {reference.number for reference in arguments.issues}
    passed_on = set(map(int, re.findall(r"\d+", " ".join(arguments.issues.values()))))
    for number, (item, _) in zip(numbers, parts, strict=True):
        assert number in {*taken, *(passed_on if item == "{}" else arguments.mentioned)}
    assert taken <= set(range(901, numbers.stop))


def test_anyway_applies_to_the_issues_before_it():
    cases = {
        "5 anyway": {5},
        "#5, 6 **Anyway**!": {5, 6},
        "5,\n6 anyway: add tests": {5, 6},
        "\n- 5\n- 6 (anyway) - add tests\n- 7": {6},
        f"{SHOP}/issues/5 anyway.": {5},
        "5: do it anyway": set(),
    }
    for text, numbers in cases.items():
        assert {one.number for one in parse_command(f"!issue {text}").anyway} == numbers, text
    assert parse(" 5 anyway: add tests") == {5: "add tests"}
    for text in ("anyway", "5 anyway 6", "5 anywayish", "5 not anyway"):
        assert "Nothing was started" in parse_command(f"!issue {text}")
