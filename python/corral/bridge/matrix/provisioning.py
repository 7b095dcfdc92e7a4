"""Create declared users on Synapse, each with a direct chat with every agent that they may use.

Each step first checks what exists, so a run that was killed, or that follows a restore, can simply
be repeated. With `declared_users`, the ledger records a new user before the account is created.
"""

import asyncio
import hmac
import time
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

from aiohttp import ClientSession, ClientTimeout
from mautrix.api import Method
from mautrix.errors import MatrixConnectionError
from pydantic import BaseModel, ConfigDict

from corral.bridge.errors import LedgerError
from corral.bridge.ledger.database import Target
from corral.bridge.ledger.operators import declared as ledger
from corral.bridge.matrix.api import Api, HomeserverError, read_optional
from corral.bridge.matrix.directory import ALERTS_ROOM_NAME, DECLARED_CHAT
from corral.bridge.matrix.fields import as_dict, as_list
from corral.bridge.settings import BridgeSettings
from corral.core.backoff import Backoff
from corral.core.errors import ConfigError, UnavailableError
from corral.core.files import read_secret
from corral.core.http.client import open_session

CLIENT: Final = "_matrix/client/v3"
REGISTER: Final = "_synapse/admin/v1/register"
RETRY_DELAY_MAX_S: Final = 15.0
TOPIC: Final = "A direct chat with an agent. Just write to it; !help lists the commands."
ENCRYPTION: Final = {"type": "m.room.encryption", "content": {"algorithm": "m.megolm.v1.aes-sha2"}}

Members = dict[str, str]  # membership by user id


class DeclaredUser(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)

    password_file: Path
    admin: bool = False


class DeclaredUsers(BaseModel):
    """The file that `a2a-bridge create-users` reads. `users` is keyed by localpart."""

    model_config = ConfigDict(extra="forbid", frozen=True)

    registration_secret_file: Path
    users: dict[str, DeclaredUser]


async def create_users(
    settings: BridgeSettings, declared: DeclaredUsers, timeout_s: float
) -> list[str]:
    """Return a line for each change. A restarting homeserver is retried for `timeout_s`."""
    deadline_s = time.monotonic() + timeout_s
    backoff = Backoff(0.5, RETRY_DELAY_MAX_S)
    async with open_session(ClientTimeout(total=settings.request_timeout_s)) as session:
        provisioner = _Provisioner(settings, declared, session)
        while True:
            try:
                await provisioner.run()
            except (HomeserverError, LedgerError, MatrixConnectionError, TimeoutError) as error:
                if time.monotonic() >= deadline_s:
                    raise UnavailableError(
                        f"could not create the users on {settings.homeserver_url}: {error!r}",
                        hint="run a2a-bridge doctor",
                    ) from None
                await asyncio.sleep(backoff.next_s())
            else:
                return provisioner.changes


@dataclass
class _Provisioner:
    settings: BridgeSettings
    declared: DeclaredUsers
    session: ClientSession
    changes: list[str] = field(default_factory=list)
    tokens: dict[str, str] = field(default_factory=dict)  # open logins, by user id

    async def run(self) -> None:
        """A user who cannot be created does not hold up the others."""
        rooms = {agent: await self._list_rooms(agent) for agent in self.settings.agents}
        errors = []
        for localpart, user in self.declared.users.items():
            try:
                await self._provision(localpart, user, rooms)
            except ConfigError as error:
                errors.append(f"{localpart}: {error}")
        if errors:
            raise ConfigError("; ".join(errors))

    async def _provision(
        self, localpart: str, user: DeclaredUser, rooms: dict[str, dict[str, Members]]
    ) -> None:
        """Create the user and their missing chats, and accept the invitations on their behalf."""
        user_id = self._user_id(localpart)
        exists = user.password_file.exists()
        password = read_secret(user.password_file, allow_empty=True) if exists else ""
        is_new = not await self._has_profile(user_id)
        if is_new and not password:
            raise ConfigError("the password file is missing or empty")
        if self.settings.declared_users is not None:
            await self._record(user_id, rooms, is_new=is_new)
        if is_new:
            await self._register(localpart, password, admin=user.admin)

        invitations = {}
        for agent in self._usable_agents(user_id):
            ghost = self._ghost_id(agent)
            chats = {
                room_id: members
                for room_id, members in rooms[agent].items()
                if members.keys() == {ghost, user_id} and not await self._is_alerts(room_id, ghost)
            }
            if not chats:
                room_id = await self._create_chat(ghost, user_id)
                invitations[room_id] = ghost
            for room_id, members in chats.items():
                if members[user_id] == "invite":
                    invitations[room_id] = ghost

        if invitations and user_id not in self.tokens and password:
            await self._log_in(user_id, password)
        # Without a login, the user accepts the invitations in a client.
        if token := self.tokens.get(user_id):
            await self._accept(user_id, token, invitations)
            await self._request(Method.POST, f"{CLIENT}/logout", {}, token=token)
            del self.tokens[user_id]

    async def _is_alerts(self, room_id: str, ghost: str) -> bool:
        """An alert at first boot can open that room before the chat. It is not encrypted."""
        path = f"{CLIENT}/rooms/{quote(room_id, safe='')}/state/m.room.name"
        name = await read_optional(self._request(Method.GET, path, ghost=ghost))
        return as_dict(name).get("name") == ALERTS_ROOM_NAME

    async def _record(
        self, user_id: str, rooms: dict[str, dict[str, Members]], *, is_new: bool
    ) -> None:
        """Release 0.3 kept no record. A user to whom it gave a chat counts as created by it."""
        target = Target(self.settings.database.get_secret_value(), self.settings.database_pooled)
        if is_new or user_id not in await ledger.read_users(target):
            created = is_new or await self._has_declared_chat(user_id, rooms)
            await ledger.record_user(target, user_id, created=created)

    async def _has_declared_chat(self, user_id: str, rooms: dict[str, dict[str, Members]]) -> bool:
        for agent, members_by_room in rooms.items():
            ghost = self._ghost_id(agent)
            for room_id, members in members_by_room.items():
                if members.keys() != {ghost, user_id}:
                    continue
                path = f"{CLIENT}/rooms/{quote(room_id, safe='')}/state/m.room.create"
                if (await self._request(Method.GET, path, ghost=ghost)).get(DECLARED_CHAT):
                    return True
        return False

    def _usable_agents(self, user_id: str) -> list[str]:
        """An agent that is limited to listed rooms cannot be used in a new one."""
        policy = self.settings.intake_policy()
        new_room = f"!new:{self.settings.server_name}"
        if policy.unwelcome(user_id, new_room):
            return []
        agents = self.settings.agents
        return [agent for agent in agents if not policy.access_refusal(user_id, new_room, agent)]

    async def _register(self, localpart: str, password: str, *, admin: bool) -> None:
        nonce = (await self._request(Method.GET, REGISTER))["nonce"]
        signed = "\0".join((nonce, localpart, password, "admin" if admin else "notadmin"))
        secret = read_secret(self.declared.registration_secret_file)
        body = {"nonce": nonce, "username": localpart, "password": password, "admin": admin}
        body["mac"] = hmac.new(secret.encode(), signed.encode(), "sha1").hexdigest()
        try:
            login = await self._request(Method.POST, REGISTER, body)
        except HomeserverError as error:
            if error.errcode == "M_USER_IN_USE":  # a deactivated user has no profile
                return
            if error.http_status in (400, 403) and "nonce" not in error.said:
                raise ConfigError(f"Synapse refused the registration: {error.said}") from None
            raise
        self.tokens[login["user_id"]] = login["access_token"]
        self.changes.append(f"created {login['user_id']}")

    async def _log_in(self, user_id: str, password: str) -> None:
        """Add the user's token to `tokens`. A refused login is no error, and adds none."""
        identifier = {"type": "m.id.user", "user": user_id}
        body = {"type": "m.login.password", "identifier": identifier, "password": password}
        try:
            login = await self._request(Method.POST, f"{CLIENT}/login", body)
        except HomeserverError as error:
            if error.http_status >= 500:
                raise
        else:
            self.tokens[user_id] = login["access_token"]

    async def _list_rooms(self, agent: str) -> dict[str, Members]:
        """Former members count, so that a user who left a chat is not invited again."""
        ghost = self._ghost_id(agent)
        rooms = {}
        joined = await self._request(Method.GET, f"{CLIENT}/joined_rooms", ghost=ghost)
        for room_id in as_list(joined.get("joined_rooms")):
            path = f"{CLIENT}/rooms/{quote(room_id, safe='')}/members"
            response = await self._request(Method.GET, path, ghost=ghost)
            events = as_list(response.get("chunk"))
            rooms[room_id] = {
                event["state_key"]: event["content"]["membership"] for event in events
            }
        return rooms

    async def _create_chat(self, ghost: str, user_id: str) -> str:
        body = describe_direct_chat(
            user_id, {DECLARED_CHAT: True}, is_encrypted=self.settings.encryption
        )
        room = await self._request(Method.POST, f"{CLIENT}/createRoom", body, ghost=ghost)
        self.changes.append(f"created a chat of {user_id} with {ghost}")
        return str(room["room_id"])

    async def _accept(self, user_id: str, token: str, invitations: dict[str, str]) -> None:
        """Mark the rooms as direct first: a repeated run finds only open invitations."""
        path = f"{CLIENT}/user/{quote(user_id, safe='')}/account_data/m.direct"
        direct = as_dict(await read_optional(self._request(Method.GET, path, token=token)))
        for room_id, ghost in invitations.items():
            direct[ghost] = list(dict.fromkeys([*as_list(direct.get(ghost)), room_id]))
        await self._request(Method.PUT, path, direct, token=token)
        for room_id in invitations:
            path = f"{CLIENT}/rooms/{quote(room_id, safe='')}/join"
            await self._request(Method.POST, path, {}, token=token)

    def _user_id(self, localpart: str) -> str:
        return f"@{localpart}:{self.settings.server_name}"

    def _ghost_id(self, agent: str) -> str:
        return self._user_id(self.settings.localpart(agent))

    async def _has_profile(self, user_id: str) -> bool:
        try:
            await self._request(Method.GET, f"{CLIENT}/profile/{quote(user_id, safe='')}")
        except HomeserverError as error:
            if error.http_status != 404:  # Synapse's 404 here can have the code M_UNKNOWN
                raise
            return False
        return True

    async def _request(
        self,
        method: Method,
        path: str,
        body: dict[str, Any] | None = None,
        *,
        token: str = "",
        ghost: str = "",
    ) -> dict[str, Any]:
        """Send a request with a user's token, or else as the appservice or one of its ghosts."""
        token = token or self.settings.as_token.get_secret_value()
        identity = {"user_id": ghost} if ghost else {}
        api = Api(self.settings.homeserver_url, token, self.session, identity)
        return as_dict(await api.request(method, path, body))


def describe_direct_chat(
    person: str, marker: dict[str, Any], *, is_encrypted: bool
) -> dict[str, Any]:
    """Return the body of `createRoom`. `marker` goes into the creation event."""
    return {
        "preset": "trusted_private_chat",
        "is_direct": True,
        "invite": [person],
        "topic": TOPIC,
        "creation_content": marker,
        "initial_state": [ENCRYPTION] if is_encrypted else [],
    }
