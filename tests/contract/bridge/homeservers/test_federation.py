"""An encrypted chat with a person on a second Synapse, across a kill of the bridge."""

import asyncio
import dataclasses
import subprocess

import pytest

from corral.bridge import crashpoints
from corral.local.servers import synapse
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack import bridge as bridge_stack
from tests.contract.bridge.conversation.deployment import Deployment
from tests.contract.bridge.homeservers.conftest import scratch_folder
from tests.harness.bridge.encrypted_stack import Member, encryption_on, secret_text
from tests.harness.bridge.homeserver import OPEN_REGISTRATION
from tests.harness.bridge.nio_person import shown


def federate(server, folder, names):
    """Add a TLS listener on the port in the server's name, and allow only these peers."""
    client = {"port": server.port, "resources": [{"names": ["client"]}]}
    port = int(server.server_name.partition(":")[2])
    federation = {"port": port, "tls": True, "resources": [{"names": ["federation"]}]}
    settings = {
        "listeners": [
            {"type": "http", "bind_addresses": [LOOPBACK]} | listener
            for listener in (client, federation)
        ],
        "tls_certificate_path": str(folder / "tls.crt"),
        "tls_private_key_path": str(folder / "tls.key"),
        "federation_verify_certificates": False,
        "federation_domain_whitelist": names,
        "ip_range_whitelist": [LOOPBACK, "::1"],
    }
    server.options = dataclasses.replace(server.options, settings=settings)
    server.write()


def make_certificate(folder):
    command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost"
    files = ["-keyout", folder / "tls.key", "-out", folder / "tls.crt"]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)


@pytest.mark.timeout(600)
async def test_an_encrypted_chat_across_servers_survives_a_kill(monkeypatch):
    # Synapse ignores ip_range_whitelist for a server name that is an IP address.
    home, away = names = [f"localhost:{free_port()}" for _ in range(2)]
    monkeypatch.setattr(bridge_stack, "SERVER_NAME", home)
    ghost = f"@echo:{home}"
    with scratch_folder() as folder:
        make_certificate(folder)
        bridge = Deployment(folder, encryption=True, welcome=False, allowed_senders=[f"@*:{away}"])
        other = synapse.Synapse(
            folder / "away", synapse.Options(server_name=away, overrides=OPEN_REGISTRATION)
        )
        for server in (bridge.stack.homeserver, other):
            federate(server, folder, names)
        await asyncio.to_thread(other.start)
        try:
            async with bridge.running(), Member(other.url, "alice", folder) as alice:
                room_id = await alice.room(ghost, initial_state=encryption_on())
                texts = [secret_text() for _ in range(3)]
                for text, point in zip(texts, (None, crashpoints.REPLY_SENT, None), strict=True):
                    if point:
                        await bridge.killed.arm(point)
                    asked = await alice.say(room_id, text)
                    await alice.sees(room_id, ghost, text)
                    await bridge.settled(asked)
                assert [shown(event)["body"] for event in alice.messages(room_id, ghost)] == texts
                assert bridge.prompts() == texts
                assert bridge.killed.kills() == [crashpoints.REPLY_SENT]
                async with alice.raw() as server_view:
                    stored = str(await server_view.history(room_id))
                assert not any(text in stored for text in texts)
        finally:
            other.kill()
