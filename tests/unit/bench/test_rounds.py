"""A benchmark says when its rounds disagree, and what `--quick` leaves out."""

import argparse
import json

import pytest

from tests.bench.figures import compare_series, parse_options, take_median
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


def test_series_is_judged_by_its_thirds_and_not_by_single_requests():
    theirs = [10] * 9
    with_outlier = compare_series([12, 90, 12, 12, 12, 12, 12, 12, 12], theirs)
    drifting = compare_series([12, 12, 12, 12, 12, 12, 20, 20, 20], theirs)
    assert with_outlier == drifting == 1.2
    assert not with_outlier.disagrees()
    assert drifting.rounds == (1.2, 1.2, 2.0)
    assert drifting.disagrees()
    assert compare_series([1, 3], [1, 1]).rounds == (1, 3)


@pytest.mark.parametrize(
    ("arguments", "rounds"), [([], 11), (["--quick"], 3), (["--rounds", "11", "--quick"], 11)]
)
def test_quick_changes_only_the_defaults(arguments, rounds):
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=11)
    assert parse_options(parser, arguments, {"rounds": 3}).rounds == rounds


def test_check_says_when_it_had_nothing_to_check(capsys):
    assert finish(argparse.Namespace(json=True, check=True), {"bounds": {}}, print) == 0
    assert "no figure with a limit was measured" in capsys.readouterr().err


def test_json_has_the_rounds(capsys):
    report([0.9, 1.5, 1.0], as_json=True)
    figures = json.loads(capsys.readouterr().out)
    assert figures["ratio"] == 1.0
    assert figures["bounds"]["of the baseline"]["rounds"] == [0.9, 1.5, 1.0]
    assert figures["bounds"]["of the baseline"]["rounds_disagree"] is True


def test_report_names_what_was_left_out(capsys):
    report([1.0, 1.0], left_to_full_run=["kills", "a large ledger"])
    assert "Left to the full run: kills; a large ledger." in capsys.readouterr().out
