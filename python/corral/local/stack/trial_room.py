"""The account `you` of `corral up --bridge`, and its room with the agents.

Both belong to the user, who may change the password or remove an agent. So each agent is invited
once, and no failure here stops the deployment.
"""

import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final
from urllib.parse import quote

from corral.core import files
from corral.core.errors import CorralError
from corral.local.notes import print_warning
from corral.local.servers import wait
from corral.local.servers.matrix_client import (
    ADMIN_API,
    SERVER_TROUBLE,
    TROUBLE,
    MatrixError,
    Person,
)
from corral.local.servers.ports import LOOPBACK
from corral.local.servers.redis import write_private
from corral.local.servers.synapse import SHARED_SECRET_FILE
from corral.local.stack import invitations
from corral.local.stack.bridge import PERSON, SERVER_NAME, SYNAPSE, BridgeStack, room_alias

TOKEN_FILE: Final = invitations.TOKEN_FILE
JOIN_TIMEOUT_S: Final = 60.0


async def set_up(stack: BridgeStack) -> bool:
    """Invite the agents that are new. Return whether this created the account."""
    created = False
    try:
        invited = invitations.list_invited(stack)
        if new := [ghost for ghost in stack.ghosts if ghost not in invited]:
            if not invited:
                created = await _create_account(stack)
            await _invite_once(stack, new, may_create=not invited)
            invitations.record_invited(stack, invited + new)
    except (CorralError, *TROUBLE) as error:
        _warn(error)
    return created


async def _create_account(stack: BridgeStack) -> bool:
    """Register `you` and store its token. Return False if the account exists already."""
    async with Person(stack.homeserver.url, PERSON) as person:
        try:
            token = await _register(person, stack.base, PERSON, stack.facts["password"])
        except MatrixError as error:
            if error.errcode != "M_USER_IN_USE":
                raise
            return False
    write_private(stack.base / TOKEN_FILE, token)
    return True


async def _invite_once(stack: BridgeStack, ghosts: list[str], *, may_create: bool) -> None:
    """A refusal is final, unlike an outage, which raises an error."""
    try:
        async with open_session(stack.base) as person:
            if may_create:
                await _free_alias(person)
            if room_id := await find_room(person):
                members = await person.members(room_id)
                for ghost in ghosts:
                    if ghost not in members:
                        await person.invite(room_id, ghost)
            elif may_create:
                name = room_alias(PERSON).removeprefix("#").partition(":")[0]
                room_id = await person.create_room("Try the bridge", ghosts, room_alias_name=name)
            else:
                return
            await wait_for_joins(person, room_id, ghosts)
    except MatrixError as error:
        if error.status >= SERVER_TROUBLE:
            raise
        _warn(error)


async def _free_alias(person: Person) -> None:
    """Synapse stores the alias first. After a kill, it can name a room that nobody has joined."""
    if room_id := await find_room(person):
        try:
            await person.members(room_id)
        except MatrixError as error:
            if error.status != 403:
                raise
            await person.call("DELETE", f"/directory/room/{quote(room_alias(PERSON))}")


def _warn(error: Exception) -> None:
    message = f"could not set up the room 'Try the bridge': {error}"
    print_warning(f"{message}; invite the agents yourself")


async def find_room(person: Person) -> str | None:
    try:
        entry = await person.call("GET", f"/directory/room/{quote(room_alias(PERSON))}")
    except MatrixError as error:
        if error.status != 404:
            raise
        return None
    return str(entry["room_id"])


async def wait_for_joins(person: Person, room_id: str, ghosts: list[str]) -> None:
    """Wait until the ghosts have accepted or declined their invitations."""

    async def decided() -> bool:
        members = await person.members(room_id)
        return all(members.get(ghost) != "invite" for ghost in ghosts)

    await wait.until_async(decided, JOIN_TIMEOUT_S, f"{' and '.join(ghosts)} to join")


@asynccontextmanager
async def open_session(directory: Path) -> AsyncIterator[Person]:
    """Log in as `you`. The token is kept, so that the account does not collect devices."""
    facts = files.read_config(directory / "facts.json")
    file = directory / TOKEN_FILE
    url = f"http://{LOOPBACK}:{facts['synapse_port']}"
    user_id = f"@{PERSON}:{SERVER_NAME}"
    token = file.read_text(encoding="ascii").strip() if file.exists() else ""
    async with Person(url, PERSON, user_id, token) as person:
        if not await _is_logged_in(person):
            person.token = ""
            await _log_in(person, directory, facts["password"])
            with suppress(OSError):
                write_private(file, person.token)
        yield person


async def _is_logged_in(person: Person) -> bool:
    try:
        await person.call("GET", "/account/whoami")
    except MatrixError as error:
        if error.status != 401:
            raise
        return False
    return True


async def _log_in(person: Person, directory: Path, password: str) -> None:
    """If the password has changed, a new administrator gets the token. Its password is not kept."""
    try:
        await person.login(password)
    except MatrixError as error:
        if error.status >= SERVER_TROUBLE:
            raise
        name = f"corral-admin-{secrets.token_hex(4)}"
        token = await _register(person, directory, name, secrets.token_hex(24), admin=True)
        admin = replace(person, token=token, api=ADMIN_API)
        login = await admin.call("POST", f"/users/{quote(person.user_id)}/login", {})
        person.token = login["access_token"]


async def _register(
    client: Person, directory: Path, name: str, password: str, *, admin: bool = False
) -> str:
    """Create an account over the client's connection, and return its token."""
    secret = files.read_secret(directory / SYNAPSE / SHARED_SECRET_FILE)
    account = replace(client, localpart=name)
    await account.register_with_secret(secret, password, admin=admin)
    return account.token
