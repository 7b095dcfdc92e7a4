"""Upgrade a release's running `corral up` and roll it back, by the steps in the manual."""

import asyncio
import json
import signal
import urllib.request
from collections import Counter

import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from tests.contract.compat.releases import read_version, sample_since
from tests.contract.compat.test_stores import ask, release  # noqa: F401
from tests.contract.local.kit import WAIT_S, Shell, visible_replies
from tests.harness.bridge.homeserver import ready_to_start

# The agent shouts. While the file `hold` exists, it does not finish.
AGENT = ("sh", "-c", "touch started; while test -e hold; do sleep 0.1; done; tr a-z A-Z")
FLAGS = (
    *("--bridge", "--webhook", "ci=Triage.", "--schedule", "yearly=cron 0 0 29 2 * Report."),
    *("--bridge-setting", "order=room"),  # so that everything queues behind one request
    *("--bridge-setting", "schedule_interval_min_s=1", "--", *AGENT),
)


class Webhook:
    """A sender, which keeps the URL and the secret that it was given."""

    def __init__(self, base):
        port = json.loads((base / "facts.json").read_text())["webhook_port"]
        self.url = f"http://127.0.0.1:{port}/hooks/ci"
        self.secret = (base / "webhook_secret").read_text()

    def deliver(self, text):
        headers = {"Authorization": f"Bearer {self.secret}", "Idempotency-Key": text}
        request = urllib.request.Request(self.url, text.encode(), headers)  # noqa: S310
        with urllib.request.urlopen(request, timeout=WAIT_S) as response:  # noqa: S310
            return response.read().decode()


async def leave_work(shell, webhook):
    """One running request. A request, a delivery and a schedule's run are queued behind it."""
    (shell.folder / "started").unlink()
    (shell.folder / "hold").touch()
    async with shell.room() as (person, room_id):
        await ask(person, room_id, "running")
        await wait.until_true((shell.folder / "started").exists, WAIT_S, "the run")
        await ask(person, room_id, "queued")
        webhook.deliver("old-build")
        await ask(person, room_id, "!schedule every 5s tick")


def wait_for_requests(shell, count, *filters):
    def listed():
        return json.loads(shell.run("messages", *filters, "--json").stdout)["messages"]

    wait.until(lambda: len(listed()) == count, WAIT_S, f"{count} requests with {filters}")


async def count_posts(shell, **least):
    """Wait until the agent's posts contain each word that often, and return the counts."""
    async with shell.room() as (person, room_id):

        async def count():
            texts = {}
            for event in await person.history(room_id):
                relation = event["content"].get("m.relates_to", {})
                edited = relation.get("rel_type") == "m.replace"
                texts[(relation if edited else event)["event_id"]] = shown(event)
            words = Counter(word for text in texts.values() for word in set(text.split()))
            counts = {word: words[word.upper().replace("_", "-")] for word in least}
            return counts if all(counts[word] >= least[word] for word in least) else None

        return await wait.until_async(count, WAIT_S, f"the posts {least}")


async def read_replies(shell):
    async with shell.room() as room:
        return await visible_replies(*room)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.3"), indirect=True)
def test_a_request_a_schedule_and_a_webhook_finish_and_the_backup_rolls_back(
    release,  # noqa: F811
    reachable,
):
    ready_to_start()
    version = read_version(release)
    new = Shell(reachable)
    old = Shell(reachable, new.env | {"PYTHONPATH": release})
    assert version in old.run("--version").stdout
    base, backup = old.deployment("--bridge"), reachable / "backup"
    with old.up(*FLAGS) as process:
        assert old.say("before") == "BEFORE"
        wait_for_requests(old, 1, "--state", "answered")
        backing_up = new if version == "0.3.0" else old  # 0.3 cannot back up `corral up`
        backing_up.run("backup", "--dir", str(base), str(backup))
        webhook = Webhook(base)
        asyncio.run(leave_work(old, webhook))
        wait_for_requests(old, 3, "--state", "queued")
        process.send_signal(signal.SIGINT)
        process.wait(WAIT_S)
    (reachable / "hold").unlink()

    with new.up(*FLAGS):
        assert "duplicate" in webhook.deliver("old-build")
        webhook.deliver("new-build")
        # The second tick became due after the upgrade.
        counts = asyncio.run(count_posts(new, queued=1, old_build=1, new_build=1, tick=2))
        assert (counts["queued"], counts["old_build"], counts["new_build"]) == (1, 1, 1)
        replies = asyncio.run(read_replies(new))
        (notice,) = replies["@scout running"]
        assert "interrupted" in notice
        assert replies["@scout queued"] == ["QUEUED"]
        assert new.run("doctor").stdout.endswith(" 0 failed\n")

    new.run("restore", "--dir", str(base), "--replace", str(backup))
    with old.up(*FLAGS):
        assert old.say("back") == "BACK"
        webhook.deliver("last-build")
        counts = asyncio.run(count_posts(old, before=1, last_build=1, queued=0))
        assert counts == {"before": 1, "last_build": 1, "queued": 0}
        assert old.run("doctor").stdout.endswith(" 0 failed\n")
