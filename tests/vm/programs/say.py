"""A new user of this host's Synapse mentions an agent, and sees what comes back.

For a host of one's own, where no Matrix client is at hand: it does what a person would do there.
"""

import asyncio
import secrets
import subprocess

from corral.core.errors import CorralError
from corral.local.say import Conversation
from corral.local.servers import wait
from corral.local.servers.matrix_client import Person, unless_down
from tests.vm.programs import place

REGISTER = "matrix-synapse-register_new_matrix_user"  # as NixOS has it


def run(agent: str, text: str, timeout_s: float) -> int:
    """Prints the agent's words as they come; 0 with the last of them."""
    homeserver = place.bridge()
    ghosts = {ghost[1:].partition(":")[0]: ghost for ghost in homeserver.ghosts}
    agent = agent or next(iter(ghosts))
    if agent not in ghosts:
        print(f"corral-vm: no agent {agent} is in rooms here, but {', '.join(ghosts)}")  # noqa: T201
        return 64
    name, password = f"somebody-{secrets.token_hex(4)}", secrets.token_hex(16)
    register = [REGISTER, "--no-admin", "-u", name, "-p", password]
    made = subprocess.run(register, capture_output=True, text=True, check=False)
    if made.returncode != 0:
        why = (made.stderr or made.stdout).strip().rpartition("\n")[2]
        print(f"{why}\ncorral-vm: no user could be made: does matrix-synapse run?")  # noqa: T201
        return 69
    print(f"{ghosts[agent]} is asked …", flush=True)  # noqa: T201
    try:
        asyncio.run(_say(homeserver.url, name, password, ghosts[agent], text, timeout_s))
    except (CorralError, TimeoutError) as error:
        print(f"corral-vm: {error}; corral doctor says what is wrong")  # noqa: T201
        return 1
    return 0


async def _say(url: str, name: str, password: str, ghost: str, text: str, timeout_s: float) -> None:
    agent, _, server_name = ghost[1:].partition(":")
    async with Person(url, name) as person:
        await person.login(password)
        room_id = await person.create_room("", [ghost])
        await wait.until_async(
            lambda: unless_down(person.joined(room_id, [ghost])), timeout_s, f"{ghost} to join"
        )
        talk = Conversation(person, room_id, None, False, timeout_s, agent, server_name)
        await talk.hold(text)
