"""Two people share an isolated agent, which asks for a host, pushes, and survives a SIGKILL.

Run it in a VM after changing the unit: a container can hide the settings that stop bubblewrap.
"""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
import uuid
from typing import Any

UNITS = [
    *("matrix-synapse", "postgresql", "redis-cowboy", "a2a-bridge", "a2a-gateway", "tamq-alice"),
    *("cowboy-scout", "cowboy-runner-scout", "corral-egress-scout", "corral-api-scout_openai"),
]
RELAYS = [f"corral-relay-{name}" for name in ("egress-scout", "api-scout_openai", "host-model")]
CLIENT_API = "http://127.0.0.1:8008/_matrix/client/v3"
GHOST = "@scout:corral.test"
HOME = "/var/lib/cowboy-agents/scout"
FORGE = "/run/forge/acme/shop.git"
WAIT_S = 900  # an emulated machine takes minutes to start all services
FETCH_DOCS = "curl -fsS https://docs.mock.test/"
READ_ALL = "grep -rahos -D skip"
EVERYWHERE = "/var /tmp /srv /home /run /dev/shm /proc/[0-9]*/environ /proc/[0-9]*/cmdline"
# The pattern does not match itself, for the agent stores each prompt.
FIND_WORDS = f"echo found $({READ_ALL} 'word-of-[a-z]\\+' {EVERYWHERE} | sort -u) only"


class Person:
    """A Matrix user in a direct chat with the agent."""

    def __init__(self, name: str) -> None:
        self.word = f"word-of-{name}"
        self.curl = "curl -fsS"
        account = {"username": name, "password": "dummy", "auth": {"type": "m.login.dummy"}}
        token = self.call("POST", "register", account)["access_token"]
        self.curl += f" -H 'Authorization: Bearer {token}'"
        room = self.call("POST", "createRoom", {"invite": [GHOST], "is_direct": True})
        self.room = f"rooms/{room['room_id']}"
        members = f"{self.curl} '{CLIENT_API}/{self.room}/joined_members'"
        machine.wait_until_succeeds(f"{members} | grep {GHOST}", timeout=WAIT_S)
        self.read_room = f"{self.curl} '{CLIENT_API}/{self.room}/messages?dir=b&limit=500'"

    def call(self, method: str, path: str, body: dict[str, Any]) -> Any:
        request = f"-X {method} -d {shlex.quote(json.dumps(body))} '{CLIENT_API}/{path}'"
        return json.loads(machine.wait_until_succeeds(f"{self.curl} {request}", timeout=WAIT_S))

    def say(self, text: str) -> None:
        path = f"{self.room}/send/m.room.message/{uuid.uuid4()}"
        self.call("PUT", path, {"msgtype": "m.text", "body": text})

    def wait_for(self, text: str) -> str:
        """Return the agent's latest message with this text."""
        query = f'.chunk[] | select(.sender == "{GHOST}") | .content.body // "" | select(index($x))'
        select = f"jq -er --arg x {shlex.quote(text)} 'first({query})'"
        return machine.wait_until_succeeds(f"{self.read_room} | {select}", timeout=WAIT_S)

    def run(self, *commands: str, prefix: str = "") -> str:
        """Have the agent run the commands, and return its reply."""
        mark = uuid.uuid4().hex[:8]
        self.say(f"{prefix}sh ({'; '.join(commands)}) 2>&1; printf 'end-%s' {mark}")
        return self.wait_for(f"end-{mark}")


def expect(reply: str, *texts: str) -> None:
    for text in texts:
        assert text in reply, f"{text!r} is not in {reply!r}"


def count_commits(branches: str) -> int:
    return int(machine.succeed(f"git -C {FORGE} rev-list --count {branches}"))


with subtest("everything is up, and the unit's home has a file from before"):
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service")
    machine.wait_for_open_port(9443)
    machine.succeed(
        f"umask 022 && git clone -q {FORGE} /srv/shop",
        "git -C /srv/shop remote set-url origin https://git.mock.test:9443/acme/shop.git",
        f"echo word-of-old >{HOME}/old && chown -R scout {HOME}/old && chown -R alice /srv/shop",
        "systemctl restart cowboy-runner-scout",
    )
    alice = Person("alice")
    bob = Person("bob")

with subtest("each person finds only their own files and prompts"):
    for person, project in ((alice, "!project shop "), (bob, "")):
        write = f"echo {person.word} | tee ~/note note $TMPDIR/note /dev/shm/note"
        expect(person.run(write, FIND_WORDS, prefix=project), f"found {person.word} only")

with subtest("a sandbox has its credential, model and service, but no key, token or Redis"):
    reply = alice.run(
        "echo files $(ls $CREDENTIALS_DIRECTORY) only",
        f"echo secrets $({READ_ALL} -E 'secret-[0-9a-f-]{{36}}' {EVERYWHERE} | sort -u | wc -l)",
        'echo api $(curl -fsS -H "Authorization: Bearer $OPENAI_API_KEY" $OPENAI_BASE_URL/models)',
        "echo service $(curl -fsS http://127.0.0.1:11434/)",
        "nc -z 127.0.0.1 6379; echo redis $?",
        "echo script $SHOP_ENV",
    )
    expect(reply, "files wiki-token only", "secrets 1", "api reached", "service reached")
    expect(reply, "redis 1", "script sourced")
    machine.succeed("grep $(grep -o 'secret-[0-9a-f-]*' /run/secrets/api-key) /run/mock/requests")

with subtest("a chat is asked only for an askable host"):
    expect(alice.run(FETCH_DOCS), "403")
    hosts = json.dumps({"hosts": ["docs.mock.test", "other.mock.test"]})
    alice.say(f"sh echo '{hosts}' >>$CORRAL_CHANNEL_DIR/.corral.hosts")
    expect(alice.wait_for("Allow the agent"), "reach `docs.mock.test`?")
    alice.say("yes")
    alice.wait_for("Allowed: `docs.mock.test`")

with subtest("the agent pushes its own branch, but not main"):
    reply = alice.run(
        "git commit -q --allow-empty -m One",
        "git push -q origin HEAD:main; echo main $?",
        "git push -q origin HEAD",
    )
    expect(reply, "main 1")
    alice.wait_for("Pushed `corral/")
    assert count_commits("main") == 1
    assert count_commits("--branches=corral") == 2

with subtest("every service is killed during a turn: its sandbox ends, and the person is told"):
    bob.say("sh echo started >>~/starts; sleep 7777")
    machine.wait_until_succeeds("pgrep -fx 'sleep 7777'", timeout=WAIT_S)
    machine.succeed(f"corral-vm kill {' '.join(UNITS + RELAYS)}")
    machine.wait_until_fails("pgrep -fx 'sleep 7777'", timeout=WAIT_S)
    bob.wait_for("!retry")

with subtest("homes, the clone and the granted host are still each person's own"):
    reply = bob.run(FIND_WORDS, FETCH_DOCS, "echo starts $(wc -l <~/starts)")
    expect(reply, f"found {bob.word} only", "403", "starts 1")
    reply = alice.run(
        FIND_WORDS,
        f"echo docs $({FETCH_DOCS})",
        "git commit -q --allow-empty -m Two && git push -q origin HEAD",
        'cowboy post "posted $(cat ~/note)"',
    )
    expect(reply, f"found {alice.word} only", "docs reached")
    assert count_commits("--branches=corral") == 3
    alice.wait_for(f"posted {alice.word}")

with subtest("no word reached the other person or the journal, and the old file is kept"):
    assert alice.word not in machine.succeed(bob.read_room)
    assert bob.word not in machine.succeed(alice.read_room)
    machine.fail("journalctl -o cat | grep -E 'word-of-[a-z]|secret-[0-9a-f-]{36}'")
    machine.succeed(f"test -s {HOME}/old")

with subtest("the operator rehearses the project under the unit's restrictions"):
    check = "sh -c 'test $SHOP_ENV = sourced && grep ^Seccomp:.2 /proc/self/status'"
    machine.succeed(f"corral sandbox --agent scout --project shop -- {check} 2>&1", timeout=WAIT_S)

machine.shutdown()
