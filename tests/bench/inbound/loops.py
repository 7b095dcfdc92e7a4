"""Baseline consumer loops for cowboy: `python -m tests.bench.inbound.loops bare|naive|spawn`.

`bare` is the upper limit for a client: it pipelines reads, replies and acknowledgements, and stores
nothing. `naive` adds a simple ledger: an insert before the reply and an update after it, committed
separately for each message. `spawn COMMAND…` pipes each message through a new process, and stores
nothing.
"""

import asyncio
import os
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis.asyncio

GROUP = "cowboy"
CONSUMER = "loop"
RUNS_CONCURRENT = 4  # the default of `turns_concurrent_max`
SQL = Path(__file__).with_name("naive.sql")


def connection_options() -> dict[str, Any]:
    return {
        "unix_socket_path": os.environ["BENCH_SOCKET"],
        "username": os.environ["BENCH_USERNAME"],
        "password": os.environ["BENCH_PASSWORD"],
        "socket_timeout": None,
    }


class Ledger:
    """A row per message, a commit per change."""

    def __init__(self, path: str) -> None:
        self._conn = sqlite3.connect(path, isolation_level=None)
        for statement in SQL.read_text().split(";")[:3]:
            self._conn.execute(statement)
        self._insert, self._finish = SQL.read_text().split(";")[3:5]

    def received(self, entry: bytes, content: bytes) -> None:
        self._conn.execute(self._insert, (entry, content))

    def done(self, entry: bytes, answer: bytes) -> None:
        self._conn.execute(self._finish, (answer, entry))


async def serve(ledger: Ledger | None) -> None:
    """Answer each message with itself, until killed."""
    inbox, outbox = os.environ["BENCH_INBOX"], os.environ["BENCH_OUTBOX"]
    count = int(os.environ["BENCH_READ_COUNT"])
    connection: Any = redis.asyncio.Redis(**connection_options(), single_connection_client=True)
    await connection.xgroup_create(inbox, GROUP, "0", mkstream=True)
    while True:
        read = await connection.xreadgroup(GROUP, CONSUMER, {inbox: ">"}, count=count, block=2000)
        entries = _entries(read)
        if not entries:
            continue
        for entry, fields in entries if ledger else ():
            _received(ledger, entry, fields[b"content"])
        async with connection.pipeline(transaction=False) as pipe:
            for entry, fields in entries:
                pipe.xadd(outbox, {"content": fields[b"content"], "in_reply_to": entry})
                pipe.xack(inbox, GROUP, entry)
            answers = await pipe.execute()
        for (entry, _), answer in zip(entries, answers[::2], strict=True) if ledger else ():
            _done(ledger, entry, answer)


def spawn_each(command: list[str]) -> None:
    """Reply to each message with the command's output, until killed."""
    inbox, outbox = os.environ["BENCH_INBOX"], os.environ["BENCH_OUTBOX"]
    count = int(os.environ["BENCH_READ_COUNT"])
    client: Any = redis.Redis(**connection_options())
    client.xgroup_create(inbox, GROUP, "0", mkstream=True)

    def reply(entry: bytes, content: bytes) -> None:
        output = subprocess.run(command, input=content, stdout=subprocess.PIPE, check=True).stdout
        with client.pipeline(transaction=False) as pipe:
            pipe.xadd(outbox, {"content": output, "in_reply_to": entry})
            pipe.xack(inbox, GROUP, entry)
            pipe.execute()

    with ThreadPoolExecutor(RUNS_CONCURRENT) as pool:
        while True:
            read = client.xreadgroup(GROUP, CONSUMER, {inbox: ">"}, count=count, block=2000)
            for entry, fields in _entries(read):
                pool.submit(reply, entry, fields[b"content"])


def _received(ledger: Ledger | None, entry: bytes, content: bytes) -> None:
    if ledger is not None:
        ledger.received(entry, content)


def _done(ledger: Ledger | None, entry: bytes, answer: bytes) -> None:
    if ledger is not None:
        ledger.done(entry, answer)


def _entries(read: Any) -> list[tuple[bytes, dict[bytes, bytes]]]:
    """Of a reply over RESP2 or RESP3."""
    if not read:
        return []
    found: Any = next(iter(read.values()))[0] if isinstance(read, dict) else read[0][1]
    return list(found)


def main() -> None:
    if sys.argv[1] == "spawn":
        spawn_each(sys.argv[2:])
    ledger = Ledger(os.environ["BENCH_LEDGER"]) if sys.argv[1] == "naive" else None
    asyncio.run(serve(ledger))


if __name__ == "__main__":
    main()
