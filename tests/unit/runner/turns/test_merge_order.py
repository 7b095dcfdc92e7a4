"""A runner says in which order pull requests merge, with real sandboxes on a mock of GitHub."""

import subprocess

import pytest

from corral.core.wire.pulls import Standing
from tests.harness.forge.merging import CHECK, Merging
from tests.unit.runner.turns.test_project_tokens import mock

__all__ = ["mock"]
pytestmark = pytest.mark.suite("full")


@pytest.mark.parametrize("squashes", [False, True])
async def test_both_clashing_pairs_are_named_and_the_order_leaves_the_base_green(
    runner, mock, monkeypatch, tmp_path, squashes
):
    mock.add_commit("main", {"price": "1\n", "tax": "here\n", "base.needs": "price\n"})
    merging = Merging(runner, mock, monkeypatch)
    await merging.open()
    for files in (
        {"price": "2\n"},
        {"price": "3\n"},
        {"tax": "gone\n"},
        {"cart.needs": "tax\n"},
        {"search": "new\n"},
    ):
        merging.open_pull(files)

    text = await merging.wait_for_order(1, 3, 5)
    assert text.count("The checks have passed. It has no conflict with its base.") == 5
    assert text.split("\n\n")[1].split("\n- ") == [
        "Merging into `main` of `shop`:",
        "These merge cleanly in this order: #1, #3, #5. The check passes on the result.",
        "#1 and #2 conflict with each other.",
        "#3 and #4 fail the check together, so #4 is left out.",
    ]
    assert not any(record.turn_events for record in merging.follower._store.records.values())

    runs = list(merging.runs)
    merging.merge(1, squashes=squashes)
    assert "#2 conflicts with its base." in await merging.wait_for_order(3, 5)
    await merging.restart()
    merging.merge(3, squashes=squashes)
    assert "The check passes on the result." in await merging.wait_for_order(5)
    merging.merge(5, squashes=squashes)
    mock.end_pull(2, "closed")
    text = await merging.wait_for_places(lambda places: list(places) == [4])
    assert "#3 and #4 fail the check together" in text
    assert merging.runs == runs
    subprocess.run(["git", "clone", "-q", mock.bare, tmp_path / "merged"], check=True)
    subprocess.run(["/bin/sh", "-c", CHECK], cwd=tmp_path / "merged", check=True)


async def test_conflicts_need_no_check_and_follow_the_current_commits(runner, mock, monkeypatch):
    mock.add_commit("main", {"price": "1\n"})
    merging = Merging(runner, mock, monkeypatch, check="")
    await merging.open()
    merging.open_pull({"price": "2\n"})
    merging.open_pull({"price": "3\n"})
    merging.open_pull({"cart": "new\n"}, parent=2)

    text = await merging.wait_for_order(1)
    assert "The result is untested, because the project has no `check`." in text
    assert "#1 and #2 conflict with each other." in text
    assert "#3 waits for #2, on which it is stacked." in text

    mock.add_commit("corral/1", {"price": "1\n", "search": "new\n"})
    assert "each other" not in await merging.wait_for_order(1, 2, 3)

    mock.add_commit("main", {"search": "other\n"})
    await merging.wait_for_places(lambda places: places[1].standing is Standing.CONFLICTS_WITH_BASE)
    assert not merging.runs
