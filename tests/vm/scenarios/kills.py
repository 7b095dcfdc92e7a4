"""SIGKILL of the daemon, the runner, Redis, all of them: during a run, and at random."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import os
import random
from datetime import timedelta

SEED = int(os.environ.get("CORRAL_SEED", "1"))
DAEMON, RUNNER, REDIS = "cowboy-scout", "cowboy-runner-scout", "redis-cowboy"
VICTIMS = ([DAEMON], [RUNNER], [REDIS], [DAEMON, REDIS], [DAEMON, RUNNER], [DAEMON, RUNNER, REDIS])
RECORD = "/var/lib/corral-vm/record"
EFFECTS = "/var/lib/cowboy-agents/scout/effects.jsonl"
MESSAGES = 60
SENT_WITHIN_S = 15
WORK_S = 5
COUNT_STARTS = f"grep -c '\"start\"' {EFFECTS}"

rng = random.Random(SEED)
print(f"CORRAL_SEED={SEED}")


def wait_for_sent(count: int) -> None:
    machine.wait_until_succeeds(
        f"test $(cat {RECORD}/sent.jsonl | wc -l) -ge {count}", timeout=timedelta(minutes=10)
    )


def kill_during_a_run(units: list[str]) -> None:
    """Send a message, kill the units once the agent starts on it, and wait for its answer."""
    starts = int(machine.succeed(COUNT_STARTS))
    one = f"--count 1 --plain --sources {rng.choice(['a2a', 'chat'])} --seconds 0.1"
    send = f"systemd-run corral-vm client {one} --work {WORK_S} --allow-notice"
    # The guest polls, because the driver's polls can be further apart than a run is long.
    started = f"until test $({COUNT_STARTS}) -gt {starts}; do sleep 0.1; done"
    kill = f"corral-vm kill {rng.choice(['', '--all '])}{' '.join(units)}"
    machine.succeed(f"{send} && {started} && {kill}", timeout=timedelta(minutes=15))
    machine.wait_for_file(f"{RECORD}/answered", timeout=timedelta(minutes=10))
    machine.succeed(f"rm {RECORD}/answered")


with subtest("everything is up"):
    for unit in (DAEMON, RUNNER, REDIS):
        machine.wait_for_unit(f"{unit}.service")

with subtest("the runner is killed while an agent works: that is told, and not begun again"):
    machine.succeed(f"mkdir -p {RECORD}; touch {RECORD}/sent.jsonl")
    long = "--count 1 --plain --sources a2a --seconds 0.1 --work 60 --allow-notice"
    machine.succeed(f"systemd-run --unit=waits corral-vm client --seed {SEED + 1} {long}")
    machine.wait_until_succeeds(f"grep -q '\"start\"' {EFFECTS}")
    machine.succeed(f"corral-vm kill {RUNNER}")
    machine.wait_for_file(f"{RECORD}/answered", timeout=timedelta(minutes=10))
    machine.succeed(f"rm {RECORD}/answered")

with subtest("kills with work in flight"):
    for units in rng.sample(VICTIMS, len(VICTIMS)):
        kill_during_a_run(units)

with subtest("kills while messages flow"):
    earlier = 1 + len(VICTIMS)
    client = f"corral-vm client --seed {SEED} --count {MESSAGES} --seconds {SENT_WITHIN_S}"
    machine.succeed(f"systemd-run --unit=client {client}")
    victims = [*VICTIMS, *rng.choices(VICTIMS, k=2)]
    rng.shuffle(victims)
    for number, units in enumerate(victims, start=1):
        wait_for_sent(earlier + rng.randrange(number * MESSAGES // (len(victims) + 1)))
        whom = rng.choice(["", "--all "])
        machine.succeed(f"corral-vm kill {whom}{' '.join(units)}")

with subtest("every message is answered once"):
    machine.wait_for_file(f"{RECORD}/answered", timeout=timedelta(minutes=10))
    assert machine.get_unit_property("client.service", "Result") == "success"

with subtest("what was sent, seen, done and remembered agrees"):
    machine.succeed(f"systemctl stop {DAEMON} {RUNNER}")
    status, said = machine.execute("corral-vm judge")
    print(said)
    summary = json.loads(said)["summary"]
    assert status == 0, said
    assert summary["sent"] > MESSAGES
    assert summary["interrupted"] >= 1
    assert (summary["lost"], summary["duplicated"], summary["order_violations"]) == (0, 0, 0)
    assert summary["kills"] >= len(victims)
    hits = json.loads(said)["hits"]
    for unit, process in ((DAEMON, "daemon"), (RUNNER, "runner"), (REDIS, "redis")):
        assert hits.get(process, 0) >= sum(unit in units for units in VICTIMS), said

with subtest("Redis replayed its append-only file without an error"):
    journal = machine.succeed(f"journalctl --no-pager -o cat -u {REDIS}")
    assert "DB loaded from append only file" in journal, journal
    assert "CRITICAL" not in journal, journal

machine.shutdown()
