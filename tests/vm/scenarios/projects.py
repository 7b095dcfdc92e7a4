"""The hardened runner works on another user's projects, and that user can still use them."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
from datetime import timedelta

RUNNER = "cowboy-runner-scout.service"
HOME = "/var/lib/cowboy-agents/scout"
CHECKOUTS = f"{HOME}/channels/checkouts-scout/a2a"
SNAPSHOT = "find /srv/shop -printf '%p %U %n %C@\\n' | sort"
BARE = "'/srv/bare #1.git'"
COMMIT = "echo new >report.md && git commit -qam Update"
# Enough objects to need nearly every directory in .git/objects.
COMMIT_MANY = "for n in $(seq 600); do echo $n >$n; done && git add . && git commit -qm More"


def say(text: str) -> str:
    entry = machine.succeed(f"corral-vm send scout {shlex.quote(text)}").strip()
    return json.loads(machine.wait_until_succeeds(f"corral-vm reply scout {entry}"))["content"]


def run_in(project: str, command: str) -> str:
    reply = say(f"!project {project} sh ({command}) 2>&1; echo status $?")
    assert "status 0" in reply, reply
    return reply


def as_user(user: str, command: str) -> str:
    return f"cd / && runuser -u {user} -- env HOME=/home/{user} sh -c {shlex.quote(command)}"


def wait_for_finding(text: str) -> None:
    machine.wait_until_succeeds(
        f"(corral doctor || true) | grep -F '{text}'", timeout=timedelta(minutes=2)
    )


machine.wait_for_unit("cowboy-scout.service")
machine.wait_for_unit(RUNNER)
machine.succeed(
    "umask 022 && git init -q /srv/shop && cd /srv/shop && echo old > report.md && git add ."
    " && git -c user.name=Ann -c user.email=ann@example.org commit -qm Start && cd /srv"
    " && for name in private team plain wiki other; do cp -r shop $name; done"
    f" && git init -q --bare --shared=0660 {BARE} && git -C shop push -q {BARE} HEAD"
    " && git -C shop remote add origin https://127.0.0.1:1/shop.git"
    " && git -C team config core.sharedRepository group"
    " && chown -R ann:dev /srv/* && chmod -R g+w team plain wiki other && chmod 700 private/.git"
    " && find team wiki -type d -exec chmod g+s {} +",
    as_user("ann", "git config --global user.name Ann"),
    as_user("ann", "git config --global user.email ann@example.org"),
)
before = machine.succeed(SNAPSHOT)

with subtest("the clone is the agent's own, with the source's remote"):
    reply = run_in("shop", "test $(umask) = 0077")
    assert "in its own clone" in reply, reply
    assert machine.succeed(f"cat {CHECKOUTS}/shop-*/report.md") == "old\n"
    assert machine.succeed(f"find -L {CHECKOUTS} -user ann") == ""
    machine.succeed(f"grep -F https://127.0.0.1:1/shop.git {CHECKOUTS}/shop-*/.git/config")
    assert machine.succeed(SNAPSHOT) == before

with subtest("git finds the token for the remote, and a reply does not show it"):
    reply = run_in("shop", "echo url=$(git remote get-url origin) | git credential fill")
    assert "password=[redacted]" in reply, reply

with subtest("a login shell finds the agent's tools, and the system's"):
    machine.fail("command -v own-tool")
    run_in("shop", "bash -lc 'own-tool && git --version && command -v corral-vm'")

with subtest("the choice survives a restart"):
    machine.succeed(f"systemctl restart {RUNNER}")
    reply = say("!project")
    assert "works on **shop**" in reply, reply

with subtest("the agent commits and pushes, and the owner can still use the repository"):
    for project, path in (("team", "/srv/team"), ("bare", BARE), ("plain", "/srv/plain")):
        run_in(project, f"{COMMIT} && git push -q origin HEAD")
        show = f"cd {path} && git fsck && git log -1 --branches=corral --format='%s, %an %ae'"
        commit = machine.succeed(as_user("ann", show))
        assert commit == "Update, Agent scout scout@machine\n", commit
    for path in ("/srv/team", "/srv/plain"):
        machine.succeed(as_user("ann", f"cd {path} && {COMMIT_MANY}"))
    for path in ("/srv/team", BARE):
        delete = "git branch -D $(git branch --list 'corral/*')"
        machine.succeed(as_user("ann", f"cd {path} && git gc -q && {delete}"))

with subtest("git trusts only the projects, and only for the agent"):
    assert "dubious ownership" in run_in("team", "! git push /srv/other HEAD")
    assert "dubious ownership" in machine.fail(as_user("eve", "git -C /srv/team status 2>&1"))

with subtest("the group can change what the agent makes in a shared project"):
    run_in("wiki", f"mkdir notes && echo one >notes/new && echo mine >~/own && {COMMIT}")
    machine.succeed(as_user("ann", f"cd /srv/wiki/notes && echo two >>new && {COMMIT_MANY}"))
    machine.fail(as_user("eve", "echo three >>/srv/wiki/notes/new"))

with subtest("the agent's home and state stay private"):
    for path in (f"{HOME}/own", CHECKOUTS, "/var/lib/cowboy/scout"):
        machine.succeed(f"test -r {path}")
        machine.fail(as_user("ann", f"test -r {path}"))

with subtest("a project that cannot be read or written is named; only the readable one runs"):
    machine.succeed("chmod g-w /srv/wiki")
    run_in("wiki", "ls")
    notice = say("!project private sh touch ~/ran")
    assert "private cannot be read; ask the operator) Nothing ran" in notice, notice
    machine.fail(f"test -e {HOME}/ran")
    wait_for_finding("/srv/private/.git cannot be read")
    wait_for_finding("/srv/wiki cannot be written")
    machine.succeed("chmod g+w /srv/wiki && chmod 755 /srv/private/.git")
    for project in ("wiki", "private"):
        run_in(project, "true")

machine.shutdown()
