"""`corral-vm say`: mention an agent on a host where no Matrix client is available."""

import asyncio
import secrets
import subprocess

from corral.core.errors import CorralError, UnavailableError
from corral.local.saying.conversation import Conversation
from corral.local.servers import wait
from corral.local.servers.matrix_client import Person, unless_down
from tests.vm.programs import place, record

SESSIONS = "say"
REGISTER = "matrix-synapse-register_new_matrix_user"  # as NixOS has it


def run(agent: str, text: str, timeout_s: float) -> int:
    """Prints the agent's words as they come; 0 with the last of them."""
    homeserver = place.bridge()
    ghosts = {ghost[1:].partition(":")[0]: ghost for ghost in homeserver.ghosts}
    agent = agent or next(iter(ghosts))
    if agent not in ghosts:
        print(f"corral-vm: no agent {agent} is in rooms here, but {', '.join(ghosts)}")  # noqa: T201
        return 64
    print(f"{ghosts[agent]} is asked …", flush=True)  # noqa: T201
    try:
        asyncio.run(_say(homeserver.url, ghosts[agent], text, timeout_s))
    except (CorralError, TimeoutError) as error:
        print(f"corral-vm: {error}; corral doctor says what is wrong")  # noqa: T201
        return 69 if type(error) is UnavailableError else 1
    return 0


def _register(name: str, password: str) -> None:
    register = [REGISTER, "--no-admin", "-u", name, "-p", password]
    made = subprocess.run(register, capture_output=True, text=True, check=False)
    if made.returncode != 0:
        why = (made.stderr or made.stdout).strip().rpartition("\n")[2]
        raise UnavailableError(f"could not register a user: {why}", hint="check matrix-synapse")


async def _room(person: Person, ghost: str) -> str:
    """Reuse the session and the room, because Synapse rate-limits logins and invitations."""
    for known in record.lines(SESSIONS):
        person.user_id, person.token = known["user_id"], known["token"]
        if known["ghost"] == ghost:
            return str(known["room_id"])
    if not person.token:
        password = secrets.token_hex(16)
        await asyncio.to_thread(_register, person.localpart, password)
        await person.login(password)
    room_id = await person.create_room("", [ghost])
    session = {"user_id": person.user_id, "token": person.token}
    record.append(SESSIONS, session | {"ghost": ghost, "room_id": room_id})
    return room_id


async def _say(url: str, ghost: str, text: str, timeout_s: float) -> None:
    agent, _, server_name = ghost[1:].partition(":")
    async with Person(url, f"user-{secrets.token_hex(4)}") as person:
        room_id = await _room(person, ghost)
        await wait.until_async(
            lambda: unless_down(person.joined(room_id, [ghost])), timeout_s, f"{ghost} to join"
        )
        talk = Conversation(person, room_id, None, False, timeout_s, agent, server_name)
        await talk.hold(text)
