"""The tutorial stays short, and the pages that link it count its commands correctly."""

import re

from tests.lint.repository import ROOT

TUTORIAL = ROOT / "docs/tutorial/first-pull-request.md"
COMMANDS_MAX = 8
NUMBERS = ("five", "six", "seven", "eight")


def list_commands():
    text = TUTORIAL.read_text().replace("\\\n", "")
    return "".join(re.findall(r"(?ms)^```sh\n(.*?)^```", text)).splitlines()


def test_the_tutorial_sets_a_check_and_rehearses_it():
    *_, start, rehearsal = list_commands()
    assert "--project-check shop=" in start
    assert rehearsal == "corral sandbox --project shop"


def test_each_page_states_the_tutorials_number_of_commands():
    count = len(list_commands())
    assert count <= COMMANDS_MAX
    for page in (TUTORIAL, ROOT / "README.md", ROOT / "docs/README.md"):
        (stated,) = re.findall(rf"({'|'.join(NUMBERS)}) commands", page.read_text().lower())
        assert NUMBERS.index(stated) + 5 == count, page
