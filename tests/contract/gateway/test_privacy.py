"""A client cannot list, answer or cancel another's tasks, and the store cannot confirm a guess."""

import contextlib
import sqlite3

import aiohttp
import pytest

from corral.core.wire import a2a
from tests.contract.gateway.kit import CLIENTS, gateway

pytestmark = pytest.mark.suite("quick")


async def call(folder, client, method, **params):
    headers = {"Authorization": f"Bearer {CLIENTS[client]}", a2a.VERSION_HEADER: "1.0"}
    body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
    async with (
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(folder / "socket"))) as http,
        http.post("http://localhost/a2a/scout", json=body, headers=headers) as response,
    ):
        return await response.json()


async def send(folder, client, text, **fields):
    message = {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": text}], **fields}
    return await call(folder, client, "SendMessage", message=message)


async def test_another_client_can_neither_see_nor_change_a_task(tmp_path):
    async with gateway(tmp_path):
        task = (await send(tmp_path, "ann", "ask which?"))["result"]["task"]
        listed = (await call(tmp_path, "bob", "ListTasks"))["result"]
        assert (listed["tasks"], listed["totalSize"]) == ([], 0)
        for response in (
            await send(tmp_path, "bob", "say this one", taskId=task["id"]),
            await call(tmp_path, "bob", "CancelTask", id=task["id"]),
        ):
            assert "no such task" in response["error"]["message"]
        after = await call(tmp_path, "ann", "GetTask", id=task["id"])
        assert after["result"]["status"] == task["status"]


async def test_the_same_text_has_another_fingerprint_for_each_token(tmp_path):
    async with gateway(tmp_path):
        for client in CLIENTS:
            await send(tmp_path, client, "say yes")
    with contextlib.closing(sqlite3.connect(tmp_path / "gateway.db")) as conn:
        anns, bobs = conn.execute("SELECT fingerprint FROM messages WHERE role = 'user'")
    assert anns != bobs
