"""What may follow `!issue`."""

import pytest

from corral.bridge.issues.arguments import TOO_MANY, USAGE, parse_command
from corral.core.chat.spelling import correct_spelling

SHOP = "https://forge.example:3000/team/shop"


@pytest.mark.parametrize(
    ("text", "numbers", "instructions"),
    [
        ("12 15 18", [12, 15, 18], ""),
        ("#12, #15,18 and 12.", [12, 15, 18], ""),
        ("12\n15 : see 7: run `git add .`\nin .", [12, 15], "see 7: run `git add .`\nin ."),
        ("12:15", [12], "15"),
        (f"{SHOP}/issues/12: 13", [12], "13"),
        (f"{SHOP}/issues/12#issuecomment-4,<{SHOP.upper()}/-/issues/3/>", [12, 3], ""),
        (f"{SHOP}/-/work_items/5?tab=1 6", [5, 6], ""),
    ],
)
def test_numbers_and_links_come_before_the_instructions(text, numbers, instructions):
    arguments = parse_command(correct_spelling(f"! Issue {text}"))
    assert [reference.number for reference in arguments.references] == numbers
    assert arguments.instructions == instructions
    assert all(reference.may_be_in(SHOP) for reference in arguments.references)


@pytest.mark.parametrize(
    "text",
    [
        "",
        ": fix",
        "0",
        "12-15",
        "1.5",
        "12 add 3 tests",
        "12#3",
        "9" * 10,
        "1" * 20,
        f"{SHOP}/pulls/3",
    ],
)
def test_anything_else_starts_nothing(text):
    assert parse_command(f"!issue {text}") == USAGE


def test_fifty_issues_are_the_limit():
    fifty = " ".join(map(str, range(1, 51)))
    assert len(parse_command(f"!issue {fifty} 50").references) == 50
    assert parse_command(f"!issue {fifty} 51") == TOO_MANY


@pytest.mark.parametrize("url", [f"{SHOP}2", f"{SHOP}/x", "https://forge.example/team/shop"])
def test_a_link_names_its_repository(url):
    (reference,) = parse_command(f"!issue {url}/issues/12").references
    assert not reference.may_be_in(SHOP)
