"""Latency baseline: a bot that echoes each message and stores nothing.

    python -m tests.bench.bridge.echo_bot PORT HOMESERVER_URL

It is an appservice, or with port 0 an ordinary account that registers itself and syncs.
"""

import asyncio
import sys
import uuid
from urllib.parse import quote

import aiohttp
from aiohttp import web

from corral.local.servers.matrix_client import Person

USER = "@bare:corral.test"
TOKEN = "token-of-the-bare-bot"


def registration(port):
    return {
        "id": "bare", "url": f"http://127.0.0.1:{port}", "as_token": TOKEN, "hs_token": TOKEN,
        "sender_localpart": "bare", "rate_limited": False,
        "namespaces": {"users": [{"exclusive": True, "regex": USER}]},
    }  # fmt: skip


async def handle(http, homeserver, event):
    room = f"{homeserver}/_matrix/client/v3/rooms/{quote(event['room_id'])}"
    if event["content"].get("membership") == "invite":
        await (await http.post(f"{room}/join", json={})).read()
    elif event["type"] == "m.room.message" and event["sender"] != USER:
        reply = {
            "msgtype": "m.notice",
            "body": event["content"]["body"].removeprefix(f"{USER} "),
            "m.relates_to": {"m.in_reply_to": {"event_id": event["event_id"]}},
        }
        await (await http.put(f"{room}/send/m.room.message/{uuid.uuid4()}", json=reply)).read()


async def sync(homeserver):
    async with Person(homeserver, "bare") as account:
        await account.register()
    headers, query = {"Authorization": f"Bearer {account.token}"}, {"timeout": "30000"}
    async with aiohttp.ClientSession(headers=headers) as http, asyncio.TaskGroup() as group:
        while True:
            news = await (
                await http.get(f"{homeserver}/_matrix/client/v3/sync", params=query)
            ).json()
            query["since"], rooms = news["next_batch"], news.get("rooms", {})
            for section, part in (("invite", "invite_state"), ("join", "timeline")):
                for room_id, room in rooms.get(section, {}).items():
                    for event in room[part]["events"]:
                        group.create_task(handle(http, homeserver, event | {"room_id": room_id}))


async def serve(port, homeserver):
    headers = {"Authorization": f"Bearer {TOKEN}"}

    async def transaction(request):
        for event in (await request.json())["events"]:
            group.create_task(handle(http, homeserver, event))
        return web.json_response({})

    app = web.Application()
    app.router.add_put("/_matrix/app/v1/transactions/{id}", transaction)
    runner = web.AppRunner(app, access_log=None)
    await runner.setup()
    async with aiohttp.ClientSession(headers=headers) as http, asyncio.TaskGroup() as group:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        await asyncio.Event().wait()


if __name__ == "__main__":
    port, url = int(sys.argv[1]), sys.argv[2]
    asyncio.run(serve(port, url) if port else sync(url))
