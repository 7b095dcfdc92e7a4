"""A backup while all runs, a host that lost everything, a restore: each mention has one answer.

Synapse is somebody else's, and stays. What an agent had begun before the backup is never begun
again; what was begun after it may be, and is named.
"""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
from collections import Counter
from datetime import timedelta
from typing import Any

SERVERS = ["postgresql", "matrix-synapse", "redis-cowboy"]
SERVICES = ["cowboy-runner-scout", "cowboy-scout", "a2a-gateway", "a2a-bridge"]
LOST = [
    *("/var/lib/a2a-bridge", "/var/lib/a2a-gateway", "/var/lib/a2a-gateway-tokens"),
    *("/var/lib/cowboy", "/var/lib/redis-cowboy", "/var/lib/postgresql/*"),
    "/run/cowboy-runner",
]
EFFECTS = "/var/lib/cowboy-agents/scout/effects.jsonl"
KEPT, DAMAGED = "/var/backup/kept", "/var/backup/damaged"
LEDGER = "cowboy-scout/ledger.db"
PATIENT = "--timeout 200"  # an emulated machine starts programs slowly
WORK_S = 5
# What the agent had ended and begun before the backup; one more waits behind the latter.
ENDED, BEGUN = 1, 2
ASKED = 6
# The run that is to be under way during the backup stands still, however slow the machine is.
RUN = "-u scout -f 'scripted.py$'"
HOLD = (
    f"until test $(grep -c '\"start\"' {EFFECTS}) = {BEGUN}; do sleep 0.1; done; pkill -STOP {RUN}"
)


def effects(event: str) -> Counter[str]:
    """How often each turn was begun, or ended, by what the agent itself noted."""
    lines = [json.loads(line) for line in machine.succeed(f"cat {EFFECTS}").splitlines()]
    return Counter(one["turn"] for one in lines if one["ev"] == event)


def said(command: str) -> Any:
    """The JSON that root's command prints; it ends with 0."""
    status, out = machine.execute(f"{command} --json 2>/run/said", timeout=timedelta(minutes=10))
    assert status == 0, f"{command}: {status}: {out} {machine.execute('cat /run/said')[1]}"
    return json.loads(out)


def refused(command: str, reason: str) -> None:
    """The command fails, and says why: a denial for another reason proves nothing."""
    status, out = machine.execute(f"({command}) 2>&1", timeout=timedelta(minutes=10))
    assert status != 0, f"`{command}` was not refused: {out}"
    assert reason in out, f"`{command}` failed for another reason: {out}"


with subtest("everything is up, and mentions are answered"):
    for unit in (*SERVERS, *SERVICES):
        machine.wait_for_unit(f"{unit}.service")
    machine.succeed(f"corral-vm mention --count {ENDED} --work 0.1")

with subtest("a backup, while one mention is worked on, and one waits behind it"):
    machine.succeed(f"systemd-run --quiet --setenv=PATH bash -c {shlex.quote(HOLD)}")
    machine.succeed(f"corral-vm mention --count 2 --work {WORK_S} --no-wait --allow-notice")
    machine.wait_until_succeeds(f"ps -o stat= -p $(pgrep -o {RUN}) | grep ^T")
    made = said(f"corral backup {KEPT}")
    before = effects("start")
    # Else the scenario shows less than it says: the machine was slower than the agent.
    assert (len(before), len(effects("end"))) == (BEGUN, ENDED), before
    assert made["one_moment"], made
    assert machine.succeed(f"find {KEPT} -perm /077") == ""
    refused(f"corral backup {KEPT}", "is not empty")
    refused(f"corral restore {KEPT}", "cowboy-scout a2a-gateway a2a-bridge: still running")

with subtest("what waited is answered, and one that is said after the backup"):
    machine.succeed(f"pkill -CONT {RUN}; corral-vm mention --work 0.1")
    assert len(effects("end")) == 4

with subtest(
    "the host loses everything but Synapse; its secrets are made anew, others than before"
):
    machine.succeed(
        f"systemctl stop cowboy-rotate.path {' '.join(SERVICES)}", timeout=timedelta(minutes=5)
    )
    machine.succeed("systemctl stop redis-cowboy postgresql", timeout=timedelta(minutes=5))
    machine.succeed(f"rm -r {' '.join(LOST)}; systemd-tmpfiles --create 2>&1")
    machine.succeed("systemctl restart cowboy-secrets")
    secret = "secrets/redis-operator"
    machine.fail(f"cmp -s {KEPT}/{secret} /var/lib/cowboy/{secret}")
    machine.succeed("corral-vm mention --work 0.1 --no-wait")

with subtest("a backup with one other byte is refused, by the file's name"):
    machine.succeed(f"cp -a {KEPT} {DAMAGED}")
    flip = "import sys; f = open(sys.argv[1], 'r+b'); f.seek(2000); b = f.read(1)[0];"
    flip += " f.seek(2000); f.write(bytes([b ^ 1]))"
    machine.succeed(f'python3 -c "{flip}" {DAMAGED}/{LEDGER}')
    refused(f"corral restore {DAMAGED}", f"{DAMAGED}/{LEDGER} is damaged")
    refused(f"corral restore --check {DAMAGED}", f"{DAMAGED}/{LEDGER} is damaged")
    machine.fail("ls /var/lib/a2a-gateway")

with subtest("everything is put back, and started as the program says"):
    for verb in ("start", "restart"):  # as the how-to says
        machine.succeed(f"systemctl {verb} postgresql-setup", timeout=timedelta(minutes=5))
    machine.succeed(f"touch {KEPT}/incomplete")  # as the timer marks one with unreadable files
    said(f"corral restore --check {KEPT}")
    said(f"corral restore {KEPT}")
    # As whoever was interrupted in the middle does it again.
    refused(f"corral restore {KEPT}", "state already exists")
    following = said(f"corral restore --replace {KEPT}")["next"]
    machine.succeed(f"cmp {KEPT}/{secret} /var/lib/cowboy/{secret}")
    for command in following[:-1]:
        machine.succeed(command, timeout=timedelta(minutes=10))
    machine.require_unit_state("cowboy-rotate.path")
    # None is blocked: what Redis has seen is in the ledger of the same moment.
    machine.wait_until_succeeds("cowboy status scout", timeout=timedelta(minutes=5))
    machine.wait_until_succeeds(f"{following[-1]} {PATIENT}", timeout=timedelta(minutes=5))

with subtest("every mention has its end, and what was said after the backup is found again"):
    machine.succeed("corral-vm mention --work 0.1")
    # The turn that ran during the backup has no result in the restored ledgers.
    for state, count in (("delivered", ASKED - 1), ("ambiguous", 1)):
        listed = f"a2a-bridge jobs list --state {state} --json | grep -c '\"job_id\"'"
        machine.wait_until_succeeds(f"test $({listed}) = {count}", timeout=timedelta(minutes=5))

with subtest("what was begun before the backup was begun once; what was begun after it, named"):
    starts = effects("start")
    again = {turn: count for turn, count in starts.items() if count > 1}
    assert {turn: starts[turn] for turn in before} == dict.fromkeys(before, 1), starts
    # What waited and what came after the backup may be begun again: as another turn,
    # or the former in its own if cowboy had it already. Nothing else is.
    print(f"begun again, as after any restore: {again}; {sum(starts.values())} begun")
    assert len(again) <= 1, starts
    assert sum(starts.values()) <= ASKED + 2, starts

with subtest("each mention has one visible answer, or one notice, and nothing is on the way"):
    machine.succeed("systemctl stop cowboy-scout cowboy-runner-scout")
    out = machine.execute("corral-vm chain")[1]
    report = json.loads(out)
    print(out)
    # What was said after the backup is found later than what was said after the restore.
    allowed = ["mention_order", *(["mention_started_twice"] if again else [])]
    assert [one for one in report["violations"] if one["rule"] not in allowed] == [], out
    summary = report["summary"]
    assert summary["started_twice"] == len(again), out
    assert summary["asked"] == ASKED == summary["answered"] + summary["notices"], out
    assert summary["notices"] <= 1, out

with subtest("all is green again"):
    machine.succeed("systemctl start cowboy-runner-scout cowboy-scout")
    machine.wait_until_succeeds(f"corral doctor {PATIENT}", timeout=timedelta(minutes=5))

machine.shutdown()
