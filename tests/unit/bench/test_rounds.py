"""A benchmark says when its rounds disagree, and what `--quick` leaves out."""

import argparse
import json

import pytest

from tests.bench.figures import take_median
from tests.bench.report import finish, judged, show_bounds

BOUNDS = {"of the baseline": (("ratio",), 0.7, 0.6, True)}


def report(rounds, *, as_json=False, **more):
    figures = {"ratio": take_median(rounds), **more}
    figures["bounds"] = judged(figures, BOUNDS)
    options = argparse.Namespace(json=as_json, check=True)
    return finish(options, figures, lambda shown: show_bounds(shown["bounds"]))


@pytest.mark.parametrize(("rounds", "status"), [([0.91, 1.0, 1.1], 0), ([0.5, 0.52, 0.51], 1)])
def test_rounds_that_agree_give_a_plain_verdict(rounds, status, capsys):
    assert report(rounds) == status
    printed = capsys.readouterr()
    assert "round" not in printed.out
    assert not printed.err


@pytest.mark.parametrize(
    ("rounds", "status", "verdict", "doubt"),
    [
        ([0.9, 1.11, 1.0], 0, "pass", "rounds disagree: 0.90 to 1.11"),
        ([0.2, 0.5, 0.4], 1, "failure", "rounds disagree: 0.20 to 0.50"),
        ([0.59, 0.61, 0.62], 0, "pass", "rounds disagree: 0.59 to 0.62"),
        ([0.58, 0.59, 0.61], 1, "failure", "rounds disagree: 0.58 to 0.61"),
        ([0.8], 0, "pass", "only one round"),
    ],
)
def test_unproven_verdict_follows_the_median_and_says_so(rounds, status, verdict, doubt, capsys):
    assert report(rounds) == status
    printed = capsys.readouterr()
    (row,) = [line for line in printed.out.splitlines() if line.startswith("of the baseline")]
    assert row.endswith(f"({doubt})")
    assert printed.err == f'check: the {verdict} of "of the baseline" is not proven ({doubt})\n'


def test_json_has_the_rounds(capsys):
    report([0.9, 1.5, 1.0], as_json=True)
    figures = json.loads(capsys.readouterr().out)
    assert figures["ratio"] == 1.0
    assert figures["bounds"]["of the baseline"]["rounds"] == [0.9, 1.5, 1.0]
    assert figures["bounds"]["of the baseline"]["rounds_disagree"] is True


def test_report_names_what_was_left_out(capsys):
    report([1.0, 1.0], left_to_full_run=["kills", "a large ledger"])
    assert "Left to the full run: kills, a large ledger." in capsys.readouterr().out
