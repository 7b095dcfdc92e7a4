"""Assemble the accounts of one bridge process."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from corral.bridge import periodic
from corral.bridge.account.chats import DirectChats
from corral.bridge.account.discovery import discover_homeserver
from corral.bridge.account.earlier_replies import mark_answered
from corral.bridge.account.session import SQL, Account, add_account
from corral.bridge.account.sync import AccountSync, KeyReceiver
from corral.bridge.account.timeline import Event
from corral.bridge.intake.parsing.events import Invite
from corral.bridge.ledger.database import Ledger
from corral.bridge.settings import BridgeSettings
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.errors import UnavailableError

RETRY_MAX_S: Final = 30.0

_log = logs.get("bridge.account")


async def locate_homeserver(
    settings: BridgeSettings, ledger: Ledger, *, discover: bool
) -> BridgeSettings:
    """Fill in `homeserver_url`. The last known one serves while discovery fails."""
    if settings.homeserver_url:
        return settings
    user_ids = [agent.account for agent in settings.agents.values()]
    url = await ledger.fetchval(SQL["homeserver_url"], user_ids)
    try:
        if discover or url is None:
            url = await discover_homeserver(settings.server_name)
    except UnavailableError:
        if url is None:
            raise
    return settings.model_copy(update={"homeserver_url": url})


async def record_accounts(settings: BridgeSettings, ledger: Ledger) -> BridgeSettings:
    """Wait until the homeserver is known and each account has its row in the ledger."""

    async def record() -> bool:
        nonlocal settings
        try:
            settings = await locate_homeserver(settings, ledger, discover=True)
        except UnavailableError as error:
            _log.warning(f"{error.message}; retrying", code=error.code, hint=error.hint)
            return False
        for agent in settings.agents.values():
            await add_account(ledger, agent.account or "", settings.homeserver_url)
        return True

    if settings.has_accounts:
        await periodic.retry(record, Backoff(0.2, RETRY_MAX_S))
    return settings


@dataclass
class AccountIntake:
    """The accounts' syncs and direct chats, which the active process runs."""

    settings: BridgeSettings
    ledger: Ledger
    accounts: Mapping[str, Account]
    devices: Mapping[str, KeyReceiver]
    admit: Callable[[Sequence[Event]], Awaitable[None]]
    invited: Callable[[Sequence[Invite]], None]
    _work: list[tuple[AccountSync, DirectChats]] = field(default_factory=list)

    def __post_init__(self) -> None:
        settings = self.settings
        ledger = self.ledger
        for agent, account in self.accounts.items():
            sync = AccountSync(
                agent=agent,
                account=account,
                homeserver_url=settings.homeserver_url,
                ledger=ledger,
                admit=partial(self._admit_events, account),
                invited=self.invited,
                device=self.devices.get(agent),
            )
            chats = DirectChats(account, ledger, settings.list_people(agent), settings.encryption)
            self._work.append((sync, chats))

    async def _admit_events(self, reader: Account, events: Sequence[Event]) -> None:
        await mark_answered(events, reader, self.accounts)
        await self.admit(events)

    async def run(self, active: asyncio.Event) -> None:
        async with asyncio.TaskGroup() as group:
            for sync, chats in self._work:
                group.create_task(sync.run(active))
                group.create_task(chats.run(sync.synced))

    async def explain_unready(self) -> str | None:
        """An outage leaves the bridge ready once it has a position: no message is lost then."""
        for sync, chats in self._work:
            if sync.account.problem:
                return sync.account.problem
            if sync.was_displaced:
                return "first_sync"
            if sync.synced.is_set():
                if not chats.tried.is_set():
                    return "first_sync"
            elif not sync.tried.is_set() or not await self._has_position(sync.account):
                return "first_sync"
        return None

    async def _has_position(self, account: Account) -> bool:
        row = await self.ledger.fetchrow(SQL["account"], account.user_id)
        return row is not None and row["position"] is not None

    async def wait_until_tried(self) -> None:
        """Until then, the ledger has the accounts' problems from before this start."""
        for sync, _ in self._work:
            await sync.tried.wait()

    def may_invite(self, agent: str) -> bool:
        """The first attempt to sync finds out whether invitations wait for the account's keys."""
        is_tried = any(sync.agent == agent and sync.tried.is_set() for sync, _ in self._work)
        return is_tried and self.accounts[agent].may_invite.is_set()

    def list_warnings(self) -> list[str]:
        return ["sync_failing"] if any(sync.is_failing for sync, _ in self._work) else []
