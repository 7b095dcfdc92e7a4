"""Tell the operator once whom the access defaults shut out of a ledger of release 0.1 or 0.2.

Up to release 0.10, such a ledger admitted every server or every bridged network, as its row in
`bridge_access` says. That row is cleared in the transaction that queues the alert.
"""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from corral.bridge.alerts.operator_room import SQL
from corral.bridge.ledger.database import Ledger
from corral.bridge.limits import Policy
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.ports import AuthFailed, Limited, Unreachable
from corral.bridge.settings import BridgeSettings
from corral.core import logs
from corral.core.text import join_first

NAMED_MAX: Final = 10

_log = logs.get("bridge.alerts")


@dataclass
class LostAccess:
    """The comparison of a ledger's former defaults with the present ones."""

    settings: BridgeSettings
    ledger: Ledger
    directory: RoomDirectory

    async def report(self) -> bool:
        """Log the result, and queue it as an alert. Return False if it must be tried again."""
        former = await self.ledger.fetchrow(SQL["former_access"])
        if former is None:
            return True
        lost = await self._find_users(was_open=former["open_by_default"])
        if lost is None:
            return False
        text = "\n\n".join(self._describe(setting, users) for setting, users in lost.items())
        if text:
            _log.warning("earlier users have lost access", code="access_lost", hint=text)
        async with self.ledger.connection() as database, database.transaction():
            is_first = await database.fetchval(SQL["end_former_access"])
            if is_first and text and self.settings.operator:
                await database.execute(SQL["add_message"], "alert-access-lost", text)
        return True

    async def _find_users(self, *, was_open: bool) -> dict[str, set[str]] | None:
        """Return the users by the setting that admits them, or None if a room cannot be read."""
        policy = self.settings.intake_policy()
        lost: dict[str, set[str]] = {}
        for ghost, sender, room_id in await self.ledger.fetch(SQL["earlier_users"]):
            if ghost not in self.settings.agents or policy.unwelcome(sender, room_id):
                continue
            if policy.bridged and policy.bridged.is_doubtful(sender):
                room = await self.directory.get(room_id)
                if isinstance(room, Unreachable | Limited | AuthFailed):
                    return None
                is_remote = isinstance(room, Room) and room.portal.is_remote(sender)
                policy.bridged.record(sender, room_id, remote=is_remote)
            if setting := self._find_setting(policy, ghost, sender, room_id, was_open=was_open):
                lost.setdefault(setting, set()).add(sender)
        return lost

    def _find_setting(
        self, policy: Policy, ghost: str, sender: str, room_id: str, *, was_open: bool
    ) -> str | None:
        """Return the setting that admits a user whom only a changed default refuses."""
        agent = self.settings.agents[ghost]
        if not policy.agent_senders[ghost].allows(sender):
            return "allowed_senders" if was_open and not agent.allowed_senders else None
        if policy.bridged and policy.bridged.excludes(sender, room_id, ghost):
            return "allowed_senders" if self.settings.exclude_bridged_users is None else None
        if was_open and not agent.allowed_inviters and not policy.default_inviters.allows(sender):
            return "allowed_inviters"
        return None

    def _describe(self, setting: str, users: Collection[str]) -> str:
        names = join_first([f"`{user}`" for user in sorted(users)[:NAMED_MAX]], len(users))
        action = "use" if setting == "allowed_senders" else "invite"
        text = (
            f"Since the upgrade, {names} can no longer {action} the agents: other servers and "
            f"bridged networks are not admitted by default. To admit them, list them in `{setting}`"
        )
        if setting in self.settings.unset_access:
            text += f", with `@*:{self.settings.server_name}` for this server's users"
        return f"{text}."
