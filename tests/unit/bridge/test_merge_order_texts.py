"""What `!pulls` says about the merge order, after the report has crossed the wire."""

import json
from dataclasses import replace

from corral.bridge.chat.pull_texts import format_overview
from corral.core.wire import pulls
from corral.core.wire.pulls import Entry, OrderResult, Place, Standing

PLACE = Place(group="g", project="shop", base="main", order=(1, 3), result=OrderResult.PASSED)


def make_entry(number, standing, **facts):
    place = replace(PLACE, standing=standing, **facts)
    return Entry(f"pull{number}", number, "", "", "", needs_person=True, age_s=1, place=place)


def show(entries):
    report = pulls.decode_report(pulls.encode_report(entries))
    return format_overview(report.pulls, report.left_out, [])


def test_each_clashing_pair_has_one_line():
    text = show(
        [
            make_entry(1, Standing.ORDERED, conflicts_with=(2,)),
            make_entry(2, Standing.CONFLICTS, conflicts_with=(1,)),
            make_entry(3, Standing.ORDERED),
            make_entry(4, Standing.BREAKS, breaks_with=(3,)),
            make_entry(5, Standing.AWAITS_PARENT, parent=4),
            make_entry(6, Standing.NOT_READY),
            make_entry(7, Standing.BREAKS, breaks_with=(1, 3)),
        ]
    )
    assert text.split("\n\n")[1].split("\n- ") == [
        "Merging into `main` of `shop`:",
        "These merge cleanly in this order: #1, #3. The check passes on the result.",
        "#1 and #2 conflict with each other.",
        "#3 and #4 fail the check together, so #4 is left out.",
        "#5 waits for #4, on which it is stacked.",
        "#7 fails the check together with #1, #3, so it is left out.",
        "Not ready: #6.",
    ]


def test_a_long_list_keeps_the_compared_ones():
    newer = [make_entry(number, Standing.OVER_LIMIT) for number in range(90, 30, -1)]
    text = show([*newer, make_entry(4, Standing.BREAKS, breaks_with=(3,))])
    assert "#3 and #4 fail the check together" in text
    assert "Untested, because only the 30 oldest are compared: #42, #43" in text


def test_a_later_releases_values_are_no_pass():
    report = json.loads(pulls.encode_report([make_entry(1, Standing.ORDERED)]))
    report["pulls"][0]["place"] |= {"standing": "new", "result": "new"}
    [entry] = pulls.decode_report(json.dumps(report)).pulls
    assert (entry.place.standing, entry.place.result) == (Standing.UNTESTED, OrderResult.NONE)
