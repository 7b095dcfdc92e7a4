"""The worker's access to room state, downloads and typing indicators."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Self, cast

from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.activity import Activity
from corral.bridge.matrix.directory import MAX_AGE_S, Room, RoomDirectory
from corral.bridge.ports import Forbidden, Rooms

if TYPE_CHECKING:  # mautrix is slow to import
    from corral.bridge.account.session import Account
    from corral.bridge.matrix.client import MatrixRooms


@dataclass(frozen=True, slots=True)
class Homeserver:
    client: "MatrixRooms"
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

    def find_account(self, ghost: str) -> "Account | None":
        """Return the agent's ordinary Matrix account, if it has one."""
        account = self.client.options.accounts.get(ghost) if self.rules.has_accounts else None
        return cast("Account | None", account)

    async def check_ownership(self, ghost: str) -> str | None:
        """Return a code if another deployment has, or may have, the agent's account."""
        account = self.find_account(ghost)
        return await account.check_ownership() if account else None

    @classmethod
    def send_only(cls, rooms: Rooms) -> Self:
        """For a program that gives the worker only a `Rooms`: every room's state is unknown."""
        client: Any = _SendOnly(rooms)
        rules = RoomRules(message_age_max_s=0, attachment_max_bytes=0, encryption=True)
        return cls(client, cast(RoomDirectory, client), Activity(client), rules, lambda: False)


@dataclass(frozen=True, slots=True)
class _SendOnly:
    """Both client and directory. It refuses every request that `Rooms` does not have."""

    rooms: Rooms

    async def get(self, *_: object) -> Room:
        return Room(known=False)

    async def time_zone(self, *_: object) -> None:
        return None

    def invalidate(self, _room_id: str) -> None:
        pass

    async def send(self, *event: Any) -> object:
        return await self.rooms.send(*event)

    async def find(self, *search: Any) -> object:
        return await self.rooms.find(*search[:3])

    async def upload(self, *file: Any) -> object:
        return await self.rooms.upload(*file[:4])

    def __getattr__(self, _name: str) -> object:
        async def refuse(*_: object) -> Forbidden:
            return Forbidden("m_unrecognized")

        return refuse
