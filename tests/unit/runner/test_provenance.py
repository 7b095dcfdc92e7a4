"""Conversations in one directory that start and stop faster than file timestamps advance."""

import pytest

from corral.runner.projects.attachments.provenance import Activity, Provenance
from corral.runner.storage.directories import Channel


@pytest.mark.parametrize(
    "steps",
    [
        "+ann +bob write -bob",
        "+ann +bob write -bob -ann",
        "+bob write -bob +ann",
        "+bob write -bob +ann -ann",
        "+ann -ann +bob write",
        "+ann -ann +bob write -bob",
    ],
)
def test_a_file_that_bob_has_written_is_never_sent_to_ann(tmp_path, steps):
    channels, report = tmp_path / "channels", tmp_path / "report"
    channels.mkdir()

    def open_conversation(name, activity):
        return Provenance(Channel(channels, name), tmp_path, channels, activity)

    for _ in range(20):
        activity = Activity()
        people = {name: open_conversation(name, activity) for name in ("ann", "bob")}
        for step in steps.split():
            if step == "write":
                report.unlink(missing_ok=True)
                report.write_text("private")
            else:
                people[step[1:]].set_working(working=step[0] == "+")
        restarted = open_conversation("ann", Activity())
        restarted.restore()
        for ann in (people["ann"], restarted):
            assert ann.find_objection(report, report.stat().st_ctime_ns) is not None
