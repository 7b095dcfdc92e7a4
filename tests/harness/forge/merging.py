"""A runner with real sandboxes follows pull requests on a mock, and a person merges them."""

from corral.bridge.chat.pull_texts import format_overview
from corral.core.clock import wall_ms
from corral.core.wire.pulls import OrderResult, Standing
from corral.local.servers.wait import until_async
from corral.runner.checks import order_watch
from corral.runner.checks.runs import CheckRunner
from corral.runner.follow import poller, request_budget
from corral.runner.follow.records import Address, PullRecord
from tests.unit.runner.turns.test_follow_ups import Chat

WAIT_S = 240.0
# A file `*.needs` names others. The check fails if one of those has the content `gone`.
CHECK = 'for name in $(cat *.needs); do test "$(cat $name)" != gone || exit 1; done'
_UNFINISHED = (OrderResult.PENDING, OrderResult.SEARCHING)


class Merging(Chat):
    """Ada's pull requests. `runs` has each commit on which the check has run."""

    def __init__(self, runner, mock, monkeypatch, check=CHECK):
        super().__init__(runner, mock, clock=None)
        self.check = check
        self.runs = []
        run = CheckRunner.run

        async def note_run(check_runner, project, home, repository, commit):
            self.runs.append(commit)
            return await run(check_runner, project, home, repository, commit)

        monkeypatch.setattr(CheckRunner, "run", note_run)
        monkeypatch.setattr(order_watch, "SETTLE_S", 1.0)
        monkeypatch.setattr(request_budget, "BURST_MAX", 10**6)
        for name in ("SOON_S", "ACTIVE_INTERVAL_S", "QUIET_INTERVAL_S", "CUT_SHORT_INTERVAL_S"):
            monkeypatch.setattr(poller, name, 1.0)

    @property
    def follower(self):
        return self.runner._starter._acp_sources["a2a"].follower

    async def restart(self):
        project = {"path": str(self.shop.home / "shop"), "follow": "fix"}
        if self.check:
            project["check"] = self.check
        await self.runner.start(
            projects={"shop": project},
            default_project="shop",
            env_files=[self.shop.home / "secrets"],
            late_output=True,
        )
        self.runner.list_missing()  # as at a runner's start, this reads the token

    def open_pull(self, files, parent=None):
        """Open a pull request as if a turn had, and return its number."""
        mock = self.mock
        branch = f"corral/{len(mock.pulls) + 1}"
        base = mock.get_pull(parent).branch if parent else "main"
        mock.git("update-ref", f"refs/heads/{branch}", base)
        mock.add_commit(branch, files)
        number = mock.add_pull(branch)
        mock.get_pull(number).base = base
        address = Address("owner", channel="general", sender="ada", is_from_person=True)
        record = PullRecord("shop", mock.repository, number, branch, mock.url, address, wall_ms())
        self.follower._store.save(record)
        self.follower._poll_soon("shop")
        return number

    def merge(self, number, *, squashes):
        mock = self.mock
        head = mock.read_branch(mock.get_pull(number).branch)
        tree = mock.git("merge-tree", "--write-tree", "main", head)
        parents = ["-p", "main"] if squashes else ["-p", "main", "-p", head]
        commit = mock.git("commit-tree", tree, *parents, "-m", f"Merge {number}")
        mock.git("update-ref", "refs/heads/main", commit)
        mock.end_pull(number, "merged")

    async def wait_for_places(self, is_awaited):
        """Return the text of `!pulls`, once it has an outcome whose places, by number, fit."""

        async def read_if_awaited():
            entries = (await self.list_pulls("ada")).pulls
            places = {entry.number: entry.place for entry in entries}
            if all(map(_is_settled, places.values())) and is_awaited(places):
                return format_overview(entries, 0, [])
            return None

        return await until_async(read_if_awaited, WAIT_S, "the merge order")

    async def wait_for_order(self, *numbers):
        return await self.wait_for_places(
            lambda places: {place.order for place in places.values()} == {numbers}
        )


def _is_settled(place):
    if place is None or place.result in _UNFINISHED:
        return False
    return place.standing not in (Standing.UNTESTED, Standing.NOT_READY)
