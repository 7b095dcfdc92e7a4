"""A diff shows the changed lines of any file, and hides none."""

import difflib
import random

import pytest

from corral.runner.replies.diffs import compare


def diff_lines(old, new):
    return compare("\n".join(old), "\n".join(new))


@pytest.mark.parametrize("period", [1, 2, 120, 6000])
@pytest.mark.parametrize("changed", [[3000], [0, 5999], range(5, 6000, 50)])
def test_only_the_changed_lines_of_a_big_file_are_shown(period, changed):
    old = [f"line {n % period}" for n in range(6000)]
    new = ["new" if n in changed else line for n, line in enumerate(old)]
    shown = [line for line in diff_lines(old, new) if line[0] in "+-"]
    assert shown == [line for n in changed for line in (f"-{old[n]}", "+new")]


def test_the_format_is_a_unified_diff():
    old = [str(n) for n in range(60)]
    for new in ([], ["x"], old, [*old[:9], "a", "b", *old[9:30], *old[45:]]):
        assert diff_lines(old, new) == list(difflib.unified_diff(old, new, lineterm=""))[2:]


def test_applying_a_diff_gives_the_new_text():
    rng = random.Random(1)
    for _ in range(200):
        old, new = (rng.choices("ab", k=rng.randint(1, 40)) for _ in range(2))
        patched, at = [], 0
        for line in diff_lines(old, new):
            if line[0] == "@":
                start = int(line.split()[1][1:].partition(",")[0]) - 1
                patched, at = patched + old[at:start], start
            if line[0] in " -":
                assert old[at] == line[1:]
                at += 1
            if line[0] in " +":
                patched.append(line[1:])
        assert patched + old[at:] == new
