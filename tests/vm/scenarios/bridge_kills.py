"""SIGKILL of bridge, PostgreSQL and Synapse, during a task and at random: one answer each."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import os
import random
from datetime import timedelta
from typing import Any

SEED = int(os.environ.get("CORRAL_SEED", "1"))
BRIDGE, LEDGER, SYNAPSE = "a2a-bridge", "postgresql", "matrix-synapse"
UNITS = (BRIDGE, LEDGER, SYNAPSE, "echo-agent", "a2a-bridge-registration")
ALWAYS = ([BRIDGE], [LEDGER], [SYNAPSE], [BRIDGE, LEDGER, SYNAPSE])
MORE = ([BRIDGE], [LEDGER], [BRIDGE, LEDGER])
RECORD = "/var/lib/corral-vm/record"
MENTIONS, ROOMS = 30, 3
SENT_WITHIN_S = 15
TOTAL = len(ALWAYS) + MENTIONS
WORK_S = 5
CALLS = "/var/lib/echo-agent/calls.jsonl"
COUNT_STARTS = f"grep '\"started\"' {CALLS} | wc -l"

rng = random.Random(SEED)
print(f"CORRAL_SEED={SEED}")


def wait_for_mentions(count: int) -> None:
    machine.wait_until_succeeds(f"test $(cat {RECORD}/mentioned.jsonl | wc -l) -ge {count}")


def read_lines(path: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in machine.succeed(f"cat {path}").splitlines()]


def kill_during_a_task(units: list[str]) -> None:
    """Send a mention, kill the units once the agent starts on it, and wait for its answer."""
    starts = len(read_starts())
    send = f"corral-vm mention --seconds 0 --words 'after {WORK_S}' --no-wait"
    # The guest polls, because the driver's polls can be further apart than a task is long.
    started = f"until test $({COUNT_STARTS}) -gt {starts}; do sleep 0.1; done"
    kill = f"corral-vm kill {rng.choice(['', '--all '])}{' '.join(units)}"
    machine.succeed(f"{send} && {started} && {kill}", timeout=timedelta(minutes=15))
    machine.succeed(
        "corral-vm mention --count 0", f"rm {RECORD}/answered", timeout=timedelta(minutes=15)
    )


def read_starts() -> list[int]:
    """When the agent started each task, by its own log."""
    return [call["at_ms"] for call in read_lines(CALLS) if call["did"] == "started"]


with subtest("everything is up"):
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service")

with subtest("kills with work in flight"):
    machine.wait_for_file(CALLS)
    for units in rng.sample(ALWAYS, len(ALWAYS)):
        kill_during_a_task(units)
    started_ms = read_starts()
    kills = read_lines(f"{RECORD}/happened.jsonl")
    assert len(kills) == sum(map(len, ALWAYS)), kills
    for killed in kills:
        assert any(0 <= killed["at_ms"] - at_ms < WORK_S * 1000 for at_ms in started_ms), killed

with subtest("kills while mentions flow"):
    flow = f"--seed {SEED} --count {MENTIONS} --seconds {SENT_WITHIN_S} --rooms {ROOMS}"
    machine.succeed(f"systemd-run --unit=client corral-vm mention {flow}")
    victims = [*ALWAYS, *rng.choices(MORE, k=2)]
    rng.shuffle(victims)
    for number, units in enumerate(victims, start=1):
        wait_for_mentions(len(ALWAYS) + rng.randrange(number * MENTIONS // (len(victims) + 1)))
        whom = rng.choice(["", "--all "])
        machine.succeed(f"corral-vm kill {whom}{' '.join(units)}")

with subtest("every mention is answered"):
    machine.wait_for_file(f"{RECORD}/answered", timeout=timedelta(minutes=10))
    assert machine.get_unit_property("client.service", "Result") == "success"

with subtest("what was said, answered and done agrees: each once"):
    status, said = machine.execute("corral-vm rooms")
    print(said)
    report = json.loads(said)
    assert status == 0, said
    assert (report["mentions"], report["answered"]) == (TOTAL, TOTAL)
    assert report["begun"] == TOTAL

with subtest("all units are green, the ledger has nothing open or uncertain"):
    machine.wait_until_succeeds(
        "test $(systemctl is-system-running) = running", timeout=timedelta(minutes=5)
    )
    for unit in UNITS:
        machine.require_unit_state(f"{unit}.service")
    machine.wait_until_succeeds("a2a-bridge doctor", timeout=timedelta(minutes=5))
    assert json.loads(machine.succeed("a2a-bridge jobs list --json")) == {"jobs": []}
    listed = machine.succeed("a2a-bridge jobs list --state delivered --limit 1000 --json")
    assert len(json.loads(listed)["jobs"]) == TOTAL

with subtest("the database is started again more often than nixpkgs' unit would allow"):
    for _ in range(5):
        machine.succeed(f"corral-vm kill {LEDGER}")
        machine.wait_for_unit(f"{LEDGER}.service")
    machine.succeed("corral-vm mention")

with subtest("a host with the bridge alone has `corral`, too"):
    machine.succeed("corral backup /var/backup/corral/monday")
    machine.succeed("corral restore --check /var/backup/corral/monday")

machine.shutdown()
