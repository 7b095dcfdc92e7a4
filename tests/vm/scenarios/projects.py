"""The hardened runner clones a repository that another user owns, and leaves it untouched."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex

RUNNER = "cowboy-runner-scout.service"
CHECKOUTS = "/var/lib/cowboy-agents/scout/channels/checkouts-scout/a2a"
SNAPSHOT = "find /srv/shop -printf '%p %U %n %C@\\n' | sort"


def say(text: str) -> str:
    entry = machine.succeed(f"corral-vm send scout {shlex.quote(text)}").strip()
    return json.loads(machine.wait_until_succeeds(f"corral-vm reply scout {entry}"))["content"]


machine.wait_for_unit("cowboy-scout.service")
machine.wait_for_unit(RUNNER)
machine.succeed(
    "umask 022 && git init -q /srv/shop && cd /srv/shop && echo old > report.md && git add ."
    " && git -c user.name=Ann -c user.email=ann@example.org commit -qm Start"
    " && git remote add origin https://example.org/shop.git"
    " && cp -r /srv/shop /srv/private && chmod 700 /srv/private"
    " && chown -R 4242:4242 /srv/shop /srv/private"
)
before = machine.succeed(SNAPSHOT)

with subtest("the clone is the agent's own, with the source's remote"):
    reply = say("!project shop one")
    assert "in its own clone" in reply, reply
    assert reply.endswith("one;"), reply
    assert machine.succeed(f"cat {CHECKOUTS}/shop-*/report.md") == "old\n"
    assert machine.succeed(f"find {CHECKOUTS} -uid 4242") == ""
    machine.succeed(f"grep -F https://example.org/shop.git {CHECKOUTS}/shop-*/.git/config")
    assert machine.succeed(SNAPSHOT) == before

with subtest("a repository that the agent's user cannot read gets a notice"):
    notice = say("!project private one")
    assert "could not be cloned" in notice, notice

with subtest("the choice survives a restart"):
    machine.succeed(f"systemctl restart {RUNNER}")
    reply = say("!project")
    assert "works on **shop**" in reply, reply

machine.shutdown()
