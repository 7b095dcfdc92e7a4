"""SIGKILL of the daemon, the runner, Redis, all of them, at random while clients send."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import os
import random

SEED = int(os.environ.get("CORRAL_SEED", "1"))
DAEMON, RUNNER, REDIS = "cowboy-scout", "cowboy-runner-scout", "redis-cowboy"
VICTIMS = ([DAEMON], [RUNNER], [REDIS], [DAEMON, REDIS], [DAEMON, RUNNER], [DAEMON, RUNNER, REDIS])
RECORD = "/var/lib/corral-vm/record"
EFFECTS = "/var/lib/cowboy-agents/scout/effects.jsonl"
MESSAGES = 60
SENT_WITHIN_S = 15

rng = random.Random(SEED)
print(f"CORRAL_SEED={SEED}")


def wait_for_sent(count: int) -> None:
    machine.wait_until_succeeds(f"test $(cat {RECORD}/sent.jsonl | wc -l) -ge {count}", timeout=600)


with subtest("everything is up"):
    for unit in (DAEMON, RUNNER, REDIS):
        machine.wait_for_unit(f"{unit}.service")

with subtest("the runner is killed while an agent works: that is told, and not begun again"):
    machine.succeed(f"mkdir -p {RECORD}; touch {RECORD}/sent.jsonl")
    long = "--count 1 --plain --sources a2a --seconds 0.1 --work 60 --allow-notice"
    machine.succeed(f"systemd-run --unit=waits corral-vm client --seed {SEED + 1} {long}")
    machine.wait_until_succeeds(f"grep -q '\"start\"' {EFFECTS}")
    machine.succeed(f"corral-vm kill {RUNNER}")
    machine.wait_for_file(f"{RECORD}/answered", timeout=600)
    machine.succeed(f"rm {RECORD}/answered")

with subtest("kills while messages flow"):
    client = f"corral-vm client --seed {SEED} --count {MESSAGES} --seconds {SENT_WITHIN_S}"
    machine.succeed(f"systemd-run --unit=client {client}")
    victims = [*VICTIMS, *rng.choices(VICTIMS, k=2)]
    rng.shuffle(victims)
    for number, units in enumerate(victims, start=1):
        wait_for_sent(rng.randrange(number * MESSAGES // (len(victims) + 1)))
        whom = rng.choice(["", "--all "])
        machine.succeed(f"corral-vm kill {whom}{' '.join(units)}")

with subtest("every message is answered once"):
    machine.wait_for_file(f"{RECORD}/answered", timeout=600)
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

with subtest("Redis replayed its append-only file without an error"):
    journal = machine.succeed(f"journalctl --no-pager -o cat -u {REDIS}")
    assert "DB loaded from append only file" in journal, journal
    assert "CRITICAL" not in journal, journal

machine.shutdown()
