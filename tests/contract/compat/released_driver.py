"""Let the newest release finish the open work in a store, and print what it has done as JSON.

It runs with that release's code and tests on the path, and imports nothing of today's.
Usage: released_driver.py DSN FOLDER
"""

import asyncio
import json
import random
import sys
from pathlib import Path

from corral.runner.spending.account import Account

from corral.bridge.ledger.database import Target
from corral.local.servers.wait import until_async
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT, InProcessBridge
from tests.contract.bridge.ledger.issue_night import DUE, EXPIRE, OPEN, Runner

PATIENCE_S = 60
EVENTS_SKIPPED = 1000  # the stub numbers its events, and the ledger has the earlier stub's ids
OWED = "SELECT job_id FROM bridge_delegations WHERE cancel_due_at IS NOT NULL"


async def run_bridge(dsn):
    """Its agent has forgotten all earlier tasks, and finishes each new one."""
    async with InProcessBridge(Target(dsn)).open() as chat:
        for _ in range(EVENTS_SKIPPED):
            chat.server.add(None, SCOUT, "m.dummy", {})
        runner = Runner(chat.agent, random.Random(0))
        runner.scripts = ["task 0"]

        async def is_idle():
            await chat.ledger.execute(DUE)
            return not await chat.ledger.fetch(f"{OPEN} UNION ALL {OWED}")

        await chat.ledger.execute(EXPIRE)
        await chat.start(order="conversation", scout={"idempotent": True})
        await until_async(is_idle, PATIENCE_S, "the open work to end")
        posts = [event for event in chat.server.timeline(DIRECT) if event["sender"] == SCOUT]
        await chat.write("!issues", room=DIRECT)
        assert await chat.ask("reply hello", room=DIRECT) == "answered"
        await until_async(is_idle, PATIENCE_S, "the replies")
    starts = [
        {"issue": run.sent.chat.issue.number, "context_id": run.sent.context_id}
        for run in runner.runs.values()
    ]
    return {"posts": [post["content"].get("body", "") for post in posts], "starts": starts}


async def read_totals(folder):
    """Return each task's cost in micros, at one micro for an output token."""

    async def price(usage):
        return usage.output_tokens, True

    totals = {}
    for journal in folder.glob("*.calls"):
        account = Account(journal.with_suffix(""), price, None)
        await account.update()
        totals[journal.stem] = account.total.micros
    return totals


async def main(dsn, folder):
    seen = await run_bridge(dsn)
    return seen | {"totals": await read_totals(Path(folder))}


if __name__ == "__main__":
    Path(sys.argv[2], "seen.json").write_text(json.dumps(asyncio.run(main(*sys.argv[1:]))))
