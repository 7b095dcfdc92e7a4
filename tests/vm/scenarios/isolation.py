"""Two people share an isolated agent, which asks for a host, pushes, follows, and survives kills.

Run it in a VM after changing the unit: a container can hide the settings that stop bubblewrap.
"""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
import uuid
from datetime import timedelta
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
WAIT = timedelta(minutes=15)  # an emulated machine takes minutes to start all services
REHEARSE = "corral sandbox --agent scout --project shop --"
CONTROL_FORGE = "curl -fsSk -X POST https://127.0.0.1:9443"
SYSTEM = machine.succeed("readlink -f /run/current-system").strip()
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
        machine.wait_until_succeeds(f"{members} | grep {GHOST}", timeout=WAIT)
        self.read_room = f"{self.curl} '{CLIENT_API}/{self.room}/messages?dir=b&limit=500'"

    def call(self, method: str, path: str, body: dict[str, Any]) -> Any:
        request = f"-X {method} -d {shlex.quote(json.dumps(body))} '{CLIENT_API}/{path}'"
        return json.loads(machine.wait_until_succeeds(f"{self.curl} {request}", timeout=WAIT))

    def say(self, text: str) -> None:
        path = f"{self.room}/send/m.room.message/{uuid.uuid4()}"
        self.call("PUT", path, {"msgtype": "m.text", "body": text})

    def wait_for(self, text: str) -> str:
        """Return the agent's latest message with this text."""
        query = f'.chunk[] | select(.sender == "{GHOST}") | .content.body // "" | select(index($x))'
        select = f"jq -er --arg x {shlex.quote(text)} 'first({query})'"
        return machine.wait_until_succeeds(f"{self.read_room} | {select}", timeout=WAIT)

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


def count_posts(person: Person, text: str) -> int:
    events = json.loads(machine.succeed(person.read_room))["chunk"]
    posts = [event["content"] for event in events if event["sender"] == GHOST]
    return sum(text in post.get("body", "") for post in posts if "m.new_content" not in post)


with subtest("everything is up, and the rehearsal names the missing project"):
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service")
    machine.wait_for_open_port(9443)
    expect(machine.fail(f"{REHEARSE} true 2>&1", timeout=WAIT), "/srv/shop is not a directory")

with subtest("once it is cloned, the rehearsal asks for a restart; the unit's home has a file"):
    machine.succeed(
        f"umask 022 && git clone -q {FORGE} /srv/shop",
        "git -C /srv/shop remote set-url origin https://git.mock.test:9443/acme/shop.git",
        f"echo word-of-old >{HOME}/old && chown -R scout {HOME}/old && chown -R alice /srv/shop",
    )
    restart = "systemctl restart cowboy-runner-scout"
    expect(machine.succeed(f"{REHEARSE} true", timeout=WAIT), "the token or remote", restart)
    machine.succeed(restart)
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

with subtest("a sandbox can name a nested one as Nix does, and `cowboy` ignores PYTHONPATH"):
    reply = alice.run(
        "echo host $(bwrap --unshare-user --unshare-uts --hostname nested --ro-bind / / uname -n)",
        "mkdir ~/python && echo 'raise ImportError' | tee ~/python/json.py >~/python/re.py",
        "PYTHONPATH=~/python cowboy post 'from a dev shell'; echo post $?",
    )
    expect(reply, "host nested", "post 0")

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
    machine.wait_until_succeeds("pgrep -fx 'sleep 7777'", timeout=WAIT)
    machine.succeed(f"corral-vm kill {' '.join(UNITS + RELAYS)}")
    machine.wait_until_fails("pgrep -fx 'sleep 7777'", timeout=WAIT)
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

with subtest("a review starts one turn, through a switch and a SIGKILL of every service"):
    steps = "sh cowboy pr show | grep basket; git commit -q --allow-empty -m Three && git push -q"
    reply = alice.run("cowboy pr open --title Basket --body Two", f"echo '{steps}' >~/next-steps")
    expect(reply, "/acme/shop/pull/1")
    alice.say("!pulls")
    expect(alice.wait_for("Open pull requests:"), "/acme/shop/pull/1")
    machine.succeed("systemctl kill --signal=STOP a2a-bridge", f"{CONTROL_FORGE}/review")
    switch = f"{SYSTEM}/specialisation/changed/bin/switch-to-configuration test 2>&1"
    machine.succeed(switch, timeout=WAIT)
    # The runner has issued the event, and the stopped bridge cannot have started its turn.
    is_issued = f"find {HOME} -name '*.json' | xargs grep -ls '\"issued\": *{{\"' | grep ."
    machine.wait_until_succeeds(is_issued, timeout=WAIT)
    machine.succeed(f"corral-vm kill {' '.join(UNITS + RELAYS)}")
    alice.wait_for("Rename the basket.")
    assert count_commits("--branches=corral") == 4
    alice.say("!pulls")
    alice.wait_for("It has a requested change.")
    expect(alice.run("echo system $SYSTEM"), "system changed")
    assert count_posts(alice, "Rename the basket.") == 1
    assert count_posts(alice, "No person has sent this message") == 0  # a second turn's echo

with subtest("the agent is told which host of a check's log the proxy refuses"):
    machine.succeed(f"{CONTROL_FORGE}/failure")
    expect(alice.run("cowboy pr show"), "could not download the log from other.mock.test")

with subtest("no word reached the other person or the journal, and the old file is kept"):
    assert alice.word not in machine.succeed(bob.read_room)
    assert bob.word not in machine.succeed(alice.read_room)
    machine.fail("journalctl -o cat | grep -E 'word-of-[a-z]|secret-[0-9a-f-]{36}'")
    machine.succeed(f"test -s {HOME}/old")

with subtest("the operator rehearses the project under the unit's restrictions"):
    check = "sh -c 'test $SHOP_ENV = sourced && grep ^Seccomp:.2 /proc/self/status'"
    expect(machine.succeed(f"{REHEARSE} {check} 2>&1", timeout=WAIT), "All passed.")

machine.shutdown()
