"""A later release whose schemas the installed one cannot use: it refuses them, and says so."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
from datetime import timedelta

SERVICES = ("a2a-bridge", "a2a-gateway", "cowboy-scout", "cowboy-runner-scout")
SERVERS = ("postgresql", "matrix-synapse", "redis-cowboy")
LEDGERS = {
    "a2a-gateway": "schema is version",
    "cowboy-scout": "schema is version",
    "a2a-bridge": "too new for this release",
}
MENTION = "corral-vm mention --work 0.1"


def wait_for(units: tuple[str, ...]) -> None:
    for unit in units:
        machine.wait_for_unit(f"{unit}.service")


with subtest("a release that leaves the installed one no way back"):
    wait_for((*SERVERS, *SERVICES))
    machine.succeed(f"corral-vm release --later 2 --unusable; corral-vm kill {' '.join(SERVICES)}")
    machine.succeed(MENTION)
    wait_for(SERVICES)

with subtest("the installed release refuses those schemas, and each service says so"):
    machine.succeed("corral-vm release; systemctl restart --no-block " + " ".join(SERVICES))
    for unit, reason in LEDGERS.items():
        machine.wait_until_succeeds(f"journalctl --no-pager -u {unit} -o cat | grep '{reason}'")
    status, said = machine.execute("a2a-bridge doctor --json")
    found = [one for one in json.loads(said)["checks"] if one["code"] == "schema_wrong"]
    assert status == 1, said
    assert len(found) == 1, said
    machine.succeed(f"{MENTION} --no-wait")

with subtest("forward again: what was said meanwhile is answered"):
    # The installed release's programs cannot look into these ledgers: the room shows the ends.
    machine.succeed("corral-vm release --later 2 --unusable")
    machine.succeed("systemctl restart " + " ".join(SERVICES), timeout=timedelta(minutes=5))
    machine.succeed(MENTION)

with subtest("control: a notice does not pass as a reply"):
    machine.succeed("corral-vm mention --work 120 --no-wait")
    machine.wait_until_succeeds(
        "test $(grep -c '\"start\"' /var/lib/cowboy-agents/scout/effects.jsonl) = 4"
    )
    machine.succeed("corral-vm kill cowboy-runner-scout")
    assert "said-3 did not get the agent's reply" in machine.fail("corral-vm mention --count 0")

machine.shutdown()
