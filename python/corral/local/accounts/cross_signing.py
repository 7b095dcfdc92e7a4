"""Get a person's consent to replace an account's cross-signing keys, and wait for the result.

Only the running bridge can see the keys, and a service has no terminal. So a command leaves its
plan in a file, the start moves it into the ledger, and the bridge holds its invitations until the
command has written the answer there.
"""

import asyncio
import contextlib
import json
import os
import select
import sys
import time
from collections.abc import AsyncIterator, Collection, Mapping
from datetime import timedelta
from pathlib import Path
from typing import Any, Final

from corral.bridge.account.signing import APPROVAL_WAIT, SQL, SigningState, explain_unsigned
from corral.bridge.connection import Connection
from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Target, connection, faults_named, migrate
from corral.core import files
from corral.local.config.accounts import list_accounts
from corral.local.servers import wait
from corral.local.servers.redis import write_private
from corral.local.terminal import has_terminal as has_terminal  # noqa: PLC0414

PLAN_FILE: Final = "cross-signing.json"
ANSWER_WAIT_S: Final = 600.0
QUESTION_HOLD: Final = timedelta(minutes=15)  # covers the bridge's start and ANSWER_WAIT_S
POLL_S: Final = 0.2
QUESTION: Final = """
{user_id} already has cross-signing keys, from a Matrix app or another deployment.
With them, apps mark the agent's answers as unverified, and some cannot read them.
Corral can replace the keys. That cannot be undone: the account's other sessions become
unverified, and its contacts see that its identity changed. Agree only if the agent alone uses it.
Replace the cross-signing keys of {user_id}? [y/N] """


def store_plan(directory: Path, *, replace: Collection[str], ask: Collection[str]) -> None:
    """Tell the next start which accounts have consent, and about which somebody can be asked."""
    write_private(directory / PLAN_FILE, json.dumps({"replace": [*replace], "ask": [*ask]}))


async def apply_plan(directory: Path) -> None:
    """Call this before the bridge starts. A plan serves one start."""
    path = directory / PLAN_FILE
    plan = await asyncio.to_thread(_read_optional, path)
    if not plan:
        return
    async with _open_ledger(directory) as ledger:
        await migrate(ledger)
        for user_id in (await _read_accounts(directory)).values():
            hold = QUESTION_HOLD if user_id in plan["ask"] else None
            await ledger.execute(SQL["add"], user_id)
            await ledger.execute(SQL["prepare"], user_id, user_id in plan["replace"], hold)
    await asyncio.to_thread(path.unlink)


async def settle_keys(directory: Path) -> bool:
    """Ask the planned questions, and wait for approvals. Return whether invitations had waited."""
    accounts = await _read_accounts(directory)
    if not accounts:
        return False
    deadline_s = time.monotonic() + ANSWER_WAIT_S
    async with _open_ledger(directory) as ledger:
        rows = await _read_rows(ledger, accounts)
        held = {agent: row for agent, row in rows.items() if row["is_held"]}
        for row in held.values():
            if row["state"] == SigningState.KEPT and await _ask_consent(row["user_id"], deadline_s):
                await ledger.execute(
                    SQL["consent"], row["user_id"], row["foreign_key"], APPROVAL_WAIT
                )
        await ledger.execute(SQL["end_question"], list(accounts.values()))
        await _follow_replacements(ledger, {agent: accounts[agent] for agent in held})
    return bool(held)


def settle_service(directory: Path) -> bool:
    """Like `settle_keys`. Ctrl-C answers no, or ends the wait for an approval."""

    async def end_questions() -> None:
        accounts = await _read_accounts(directory)
        async with _open_ledger(directory) as ledger:
            await ledger.execute(SQL["end_question"], list(accounts.values()))

    try:
        return asyncio.run(settle_keys(directory))
    except KeyboardInterrupt:
        _print("")
        asyncio.run(end_questions())
        return True


async def list_next_steps(directory: Path) -> list[str]:
    """Return the lines that say what to do about a running deployment's unsigned devices."""
    lines = []
    accounts = await _read_accounts(directory)
    if accounts:
        with contextlib.suppress(LedgerError):  # `corral status` reports it
            async with _open_ledger(directory) as ledger:
                for agent, row in (await _read_rows(ledger, accounts)).items():
                    if advice := explain_unsigned(agent, row):
                        lines += [f"{row['user_id']} {advice.text}.", f"  Next step: {advice.hint}"]
    return lines


def _read_optional(path: Path) -> Mapping[str, Any]:
    return files.read_config(path) if os.access(path, os.F_OK) else {}


async def _read_accounts(directory: Path) -> dict[str, str]:
    """Return the bridge's accounts by agent, or none if it does not encrypt."""
    settings = await asyncio.to_thread(_read_optional, directory / "bridge.json")
    return list_accounts(settings) if settings.get("encryption") else {}


async def _follow_replacements(ledger: Connection, accounts: dict[str, str]) -> None:
    """The hold ends with the outcome, or after `APPROVAL_WAIT`."""
    shown = set()
    while accounts:
        for agent, row in (await _read_rows(ledger, accounts)).items():
            if not row["is_held"]:
                del accounts[agent]
                if row["state"] == SigningState.SIGNED:
                    _print(f"The device of {row['user_id']} is now cross-signed.")
            elif agent not in shown and (advice := explain_unsigned(agent, row)):
                shown.add(agent)
                _print(f"To replace the keys, {advice.hint}.\nWaiting up to ten minutes …")
        await wait.at(time.monotonic() + POLL_S)


async def _ask_consent(user_id: str, deadline_s: float) -> bool:
    """It polls, because a thread that reads would outlast Ctrl-C."""
    if not has_terminal():
        return False
    _print(QUESTION.format(user_id=user_id), end="")
    while time.monotonic() < deadline_s:
        readable, _, _ = select.select([sys.stdin], [], [], 0)
        if readable:
            return os.read(sys.stdin.fileno(), 4_096).strip().lower() in (b"y", b"yes")
        await wait.at(time.monotonic() + POLL_S)
    _print("\nNo answer, so the keys are kept.")
    return False


async def _read_rows(ledger: Connection, accounts: Mapping[str, str]) -> dict[str, Any]:
    rows = {agent: await ledger.fetchrow(SQL["read"], user) for agent, user in accounts.items()}
    return {agent: row for agent, row in rows.items() if row is not None}


@contextlib.asynccontextmanager
async def _open_ledger(directory: Path) -> AsyncIterator[Any]:
    dsn = await asyncio.to_thread(files.read_secret, directory / "database")
    async with connection(Target(dsn)) as ledger:
        with faults_named():
            yield ledger


def _print(text: str, end: str = "\n") -> None:
    print(text, end=end, file=sys.stderr, flush=True)
