"""The worker's access to room state, downloads and typing indicators."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, cast

from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.activity import Activity
from corral.bridge.matrix.directory import MAX_AGE_S, RoomDirectory

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.account.session import Account
    from corral.bridge.matrix.client import MatrixRooms


@dataclass(frozen=True, slots=True)
class Homeserver:
    client: MatrixRooms
    directory: RoomDirectory
    activity: Activity
    rules: RoomRules
    follows_rooms: Callable[[], bool]  # transactions keep this process's directory current
    access: Policy | None = None  # checked again before a call, and while a question is open

    @property
    def cache_age_s(self) -> float:
        """How old a room's cached state may be."""
        return MAX_AGE_S if self.follows_rooms() else 0.0

    def has_spare_rate(self, ghost: str) -> bool:
        """Whether progress may be posted without delaying an answer."""
        return not self.rules.has_accounts or self.client.has_spare_rate(ghost)

    def find_account(self, ghost: str) -> Account | None:
        """Return the agent's ordinary Matrix account, if it has one."""
        account = self.client.options.accounts.get(ghost) if self.rules.has_accounts else None
        return cast("Account | None", account)

    async def check_ownership(self, ghost: str) -> str | None:
        """Return a code if another deployment has, or may have, the agent's account."""
        account = self.find_account(ghost)
        return await account.check_ownership() if account else None
