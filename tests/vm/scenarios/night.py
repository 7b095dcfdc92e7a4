"""The agent of the template `pull-requests` does an issue through a SIGKILL of every service, and
stops another at its cap."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
import uuid
from datetime import timedelta
from typing import Any

UNITS = [
    *("matrix-synapse", "postgresql", "redis-cowboy", "a2a-bridge", "a2a-gateway", "cowboy-claude"),
    *("cowboy-runner-claude", "corral-egress-claude", "corral-api-claude_anthropic"),
]
CLIENT_API = "http://127.0.0.1:8008/_matrix/client/v3"
GHOST = "@claude:corral.test"
FORGE = "/run/forge/acme/shop.git"
CONTROL_FORGE = "curl -fsSk -X POST https://127.0.0.1:9443"
WAIT = timedelta(minutes=15)  # an emulated machine takes minutes to start all services


def call(method: str, path: str, body: dict[str, Any], token: str = "") -> Any:
    header = f"-H 'Authorization: Bearer {token}'" if token else ""
    request = f"-X {method} -d {shlex.quote(json.dumps(body))} '{CLIENT_API}/{path}'"
    return json.loads(machine.wait_until_succeeds(f"curl -fsS {header} {request}", timeout=WAIT))


class Chat:
    """The template's user, in an unencrypted direct chat with the agent."""

    def __init__(self) -> None:
        identifier = {"type": "m.id.user", "user": "alice"}
        login = {"type": "m.login.password", "identifier": identifier, "password": "dummy-password"}
        self.token = call("POST", "login", login)["access_token"]
        room = call("POST", "createRoom", {"invite": [GHOST], "is_direct": True}, self.token)
        self.room = f"rooms/{room['room_id']}"
        self.get = f"curl -fsS -H 'Authorization: Bearer {self.token}' '{CLIENT_API}/{self.room}'"
        machine.wait_until_succeeds(f"{self.get}/joined_members | grep {GHOST}", timeout=WAIT)

    def say(self, text: str) -> None:
        path = f"{self.room}/send/m.room.message/{uuid.uuid4()}"
        call("PUT", path, {"msgtype": "m.text", "body": text}, self.token)

    def wait_for(self, text: str) -> str:
        """Return the agent's latest message with this text."""
        query = f'.chunk[] | select(.sender == "{GHOST}") | .content.body // "" | select(index($x))'
        select = f"jq -er --arg x {shlex.quote(text)} 'first({query})'"
        read = f"{self.get}'/messages?dir=b&limit=500'"
        return machine.wait_until_succeeds(f"{read} | {select}", timeout=WAIT)


def read_forge() -> Any:
    return json.loads(machine.succeed(f"{CONTROL_FORGE}/state"))


def list_model_calls() -> list[str]:
    """Return the issue of each call."""
    return machine.succeed("cut -d ' ' -f 1 /run/model/calls").split()


with subtest("the operator clones the original, and the template's user logs in"):
    for unit in (*UNITS, "corral-users"):
        machine.wait_for_unit(f"{unit}.service", timeout=WAIT)
    machine.wait_for_open_port(9443)
    machine.succeed(
        f"umask 022 && git clone -q {FORGE} /srv/shop",
        "git -C /srv/shop remote set-url origin https://git.mock.test:9443/acme/shop.git",
        "systemctl restart cowboy-runner-claude",
        f"{CONTROL_FORGE}/issue",
        f"{CONTROL_FORGE}/issue",
    )
    chat = Chat()

with subtest("every service is killed between the hand-over and the task's start"):
    machine.succeed(f"{CONTROL_FORGE}/hold-git")
    chat.say("!issue 1")
    chat.wait_for("Taken, in")
    machine.wait_until_succeeds(f"{CONTROL_FORGE}/state | jq -e '.held > 0'", timeout=WAIT)
    machine.succeed(f"corral-vm kill {' '.join(UNITS)} corral-relay-egress-claude")
    assert list_model_calls() == []
    machine.succeed(f"{CONTROL_FORGE}/release-git")

with subtest("the task opens one pull request, in the reviewed mode, with the real key"):
    assert "/acme/shop/pull/" in chat.wait_for("Summary for")
    reply = chat.wait_for("proxied ")
    assert "mode auto" in reply, reply
    (branch,) = read_forge()["pulls"]
    assert machine.succeed(f"git -C {FORGE} show {branch}:NOTES") == "Rename the basket\n"
    assert list_model_calls() == ["1", "1"]
    machine.succeed(
        "grep $(grep -o 'secret-[0-9a-f-]*' /run/secrets/anthropic-key) /run/model/calls"
    )

with subtest("its sandbox reached the forge neither through the proxy nor past it"):
    assert "proxied curl" in reply, reply
    assert "403" in reply, reply
    assert "direct 7" in reply, reply
    assert "/from-sandbox" not in read_forge()["paths"]

with subtest("a second task stops at its cap of 25, after three calls of 10"):
    chat.say("!issue 2")
    summary = chat.wait_for("it reached its cost cap")
    assert "$30.0" in summary, summary
    assert list_model_calls() == ["1", "1", "2", "2", "2"]
    assert read_forge()["pulls"] == [branch]

machine.shutdown()
