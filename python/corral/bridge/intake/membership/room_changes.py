"""React to room state: a ghost or a guest has come, encryption is on, or the room was upgraded."""

from dataclasses import dataclass
from typing import Any

from corral.bridge import ids
from corral.bridge.incoming import NoticeKind, RoomNotice
from corral.bridge.intake.membership import guests
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.limits import Policy, RoomRules
from corral.bridge.matrix.fields import as_dict, as_id


@dataclass(frozen=True)
class RoomChanges:
    """Turns events with valid ids into notices, each of which is stored once per room."""

    ghosts: Ghosts
    policy: Policy
    rules: RoomRules
    lookups: Lookups

    async def notices(self, event: dict[str, Any], position: int = 0) -> list[RoomNotice]:
        if not self.policy.rooms.allows(event["room_id"]):
            return []
        match event.get("type"):
            case "m.room.member":
                return [*await self._on_arrival(event, position), *await self._on_join(event)]
            case "m.room.encryption" | "m.room.encrypted":
                return await self._on_encryption(event["room_id"])
            case "m.room.tombstone" if event.get("state_key") == "":
                return await self._on_upgrade(event)
        return []

    async def _on_join(self, event: dict[str, Any]) -> list[RoomNotice]:
        """A joining ghost takes over an upgraded room's conversation, or may post a welcome."""
        ghost = self.ghosts.by_user.get(event["sender"])
        room_id = event["room_id"]
        before = as_dict(event, "unsigned", "prev_content").get("membership")
        after = as_dict(event, "content").get("membership")
        if before == "join" or after != "join":
            return []
        if ghost is None:
            return await self._welcome_guest(room_id, event["sender"])
        encrypted = await self._on_encryption(room_id)
        if old_room := await self.lookups.predecessor(ghost, room_id):
            return [
                *encrypted,
                _make_notice(NoticeKind.MOVED, room_id, ghost, context_key=old_room),
            ]
        # A declared user has no device yet, and an account is alone in a chat that it opens.
        declared = before is None and (
            self.rules.has_accounts or await self.lookups.is_declared_chat(ghost, room_id)
        )
        welcome = self.rules.welcome and not encrypted and not declared
        kind = NoticeKind.WELCOME if welcome else NoticeKind.JOINED
        return [*encrypted, _make_notice(kind, room_id, ghost)]

    async def _welcome_guest(self, room_id: str, person: str) -> list[RoomNotice]:
        """Greet the person who has accepted an account's invitation to a direct chat."""
        if not (self.rules.has_accounts and self.rules.welcome):
            return []
        room = await self.lookups.room(room_id)
        if not room.ghosts:
            return []
        ghost = room.ghosts[0]
        account, invited = await self.lookups.read_chat_opener(ghost, room_id)
        if invited == person and self.ghosts.by_user.get(str(account)) == ghost:
            return [_make_notice(NoticeKind.WELCOME, room_id, ghost)]
        return []

    async def _on_arrival(self, event: dict[str, Any], position: int) -> list[RoomNotice]:
        """End the conversations of a direct chat, so that a newcomer cannot ask about them."""
        if not guests.is_arrival(event) or as_id(event["state_key"]) in self.ghosts.by_user:
            return []
        room_id = event["room_id"]
        room = await self.lookups.room(room_id)
        ignored = {*self.ghosts.by_user, *room.portal.service_members}
        is_person = as_id(event.get("state_key")) not in (None, *ignored)
        if not is_person or not room.ghosts or room.members_min > guests.MEMBERS_MAX:
            return []
        members = await self.lookups.members(room.ghosts[0], room_id)
        if members and not guests.ends_privacy(event, members, ignored):
            return []
        # Without member events the count decides: the ghosts, one person and the newcomer.
        if not members and room.members_min > len(room.ghosts) + 2:
            return []
        return [
            RoomNotice(
                ids.room_notice(NoticeKind.GUEST, event["event_id"], ghost),
                NoticeKind.GUEST,
                room_id,
                ghost,
                position=position,
            )
            for ghost in room.ghosts
        ]

    async def _on_encryption(self, room_id: str) -> list[RoomNotice]:
        """Return the notice that the room is encrypted, if the bridge's encryption is off."""
        if self.rules.encryption:
            return []
        room = await self.lookups.room(room_id)
        if not room.encrypted:
            return []
        notice_id = ids.room_notice(NoticeKind.ENCRYPTED, room_id, "")  # one for all ghosts
        return [RoomNotice(notice_id, NoticeKind.ENCRYPTED, room_id, room.ghosts[0])]

    async def _on_upgrade(self, event: dict[str, Any]) -> list[RoomNotice]:
        """An upgrade counts as an invitation to the new room by the person who made it."""
        new_room = as_id(as_dict(event, "content").get("replacement_room"))
        sender = event["sender"]
        if new_room is None:
            return []
        return [
            _make_notice(NoticeKind.FOLLOW, new_room, ghost, sender=sender)
            for ghost in (await self.lookups.room(event["room_id"])).ghosts
            if self.policy.may_invite(sender, new_room, ghost)
        ]


def _make_notice(kind: NoticeKind, room_id: str, ghost: str, **fields: Any) -> RoomNotice:
    return RoomNotice(ids.room_notice(kind, room_id, ghost), kind, room_id, ghost, **fields)
