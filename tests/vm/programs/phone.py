"""`corral-vm phone`: a Matrix client that knows only a user id and a password, and stays logged in.

A connection to its socket sends `AGENT TEXT`. The client writes TEXT into its direct chat with
AGENT, waits for the same text in capitals, and responds with everything that the agent has posted.
With `--no-wait AGENT TEXT`, it only writes. With `--read AGENT TEXT`, it only waits for that line.
"""

import asyncio
import json
import secrets
from urllib.parse import quote

import aiohttp

from corral.local.servers import wait
from corral.local.servers.encrypting_client import EncryptingPerson
from corral.local.servers.matrix_client import Person, shown, unless_down

TIMEOUT_S = 300


class Phone(EncryptingPerson):
    def __init__(self, person):
        super().__init__(person)
        self.devices = {}

    async def find_chat(self, agent):
        ghost = f"@{agent}:{self.user_id.partition(':')[2]}"
        direct = await self.call("GET", f"/user/{quote(self.user_id)}/account_data/m.direct")
        (room_id,) = direct[ghost]
        return ghost, room_id

    async def write(self, agent, text):
        ghost, room_id = await self.find_chat(agent)
        await self.state(room_id, "m.room.encryption")
        self.encrypted_rooms.add(room_id)
        # Like a real client, it starts a new session only when the other side's devices change.
        keys = await self.call("POST", "/keys/query", {"device_keys": {ghost: []}})
        if self.devices.get(ghost) != (devices := set(keys["device_keys"][ghost])):
            self.devices[ghost] = devices
            self._outbound.pop(room_id, None)
        txn = secrets.token_hex(8)  # makes the retry after a rate limit idempotent
        await wait.until_async(
            lambda: unless_down(self.say(room_id, text, txn=txn)), TIMEOUT_S, f"{text} to be sent"
        )
        return ghost, room_id

    async def ask(self, agent, text):
        await self.write(agent, text)
        return await self.wait_for_post(agent, text.upper())

    async def wait_for_post(self, agent, text):
        ghost, room_id = await self.find_chat(agent)

        async def replies():
            await self.sync()
            events = [event for event in await self.history(room_id) if event["sender"] == ghost]
            texts = [shown(event) or event["type"] for event in events if event["content"]]
            return texts if any(text in post.splitlines() for post in texts) else None

        return await wait.until_async(lambda: unless_down(replies()), TIMEOUT_S, text)


def run(user_id, password, socket):
    return asyncio.run(_serve(user_id, password, socket))


async def _serve(user_id, password, socket):
    localpart, _, server_name = user_id[1:].partition(":")
    async with aiohttp.request("GET", f"https://{server_name}/.well-known/matrix/client") as found:
        url = (await found.json())["m.homeserver"]["base_url"].rstrip("/")
    async with Person(url, localpart) as person:
        await person.login(password)

    async def respond(reader, writer):
        try:
            line = (await reader.readline()).decode().strip()
            act = phone.ask
            if line.startswith("--"):
                flag, line = line.split(" ", 1)
                act = {"--no-wait": phone.write, "--read": phone.wait_for_post}[flag]
            agent, text = line.split(" ", 1)
            writer.write(json.dumps(await act(agent, text)).encode())
        finally:
            writer.close()

    async with Phone(person) as phone:
        await phone.publish_keys()
        await (await asyncio.start_unix_server(respond, socket)).serve_forever()
