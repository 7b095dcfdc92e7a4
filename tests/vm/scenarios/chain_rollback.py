"""A later release of every service and back: each ledger is used with rows of both releases.

`chain_no_return` is about a release whose schema the installed one cannot use.
"""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
from datetime import timedelta

SERVICES = ("a2a-bridge", "a2a-gateway", "cowboy-scout", "cowboy-runner-scout")
SERVERS = ("postgresql", "matrix-synapse", "redis-cowboy")
MENTION = "corral-vm mention --work 0.1"


def change(release: str, services: tuple[str, ...] = SERVICES) -> None:
    """Another release under all services, none of which is asked to end what it does."""
    machine.succeed(f"corral-vm release {release}; corral-vm kill {' '.join(services)}")


def wait_for(units: tuple[str, ...]) -> None:
    for unit in units:
        machine.wait_for_unit(f"{unit}.service")


def of_later(release: str) -> None:
    """Whether the services run it; a drop-in that is not read would make all of this empty."""
    for unit in SERVICES:
        found = machine.get_unit_property(f"{unit}.service", "DropInPaths")
        assert ("release.conf" in found) is (release == "later"), f"{unit}: {found}"


with subtest("everything is up"):
    wait_for((*SERVERS, *SERVICES))
    machine.succeed(MENTION)

with subtest("a later release changes every schema, answers, and has a mention on the way"):
    change("--later 1")
    machine.succeed(MENTION)
    wait_for(SERVICES)
    of_later("later")
    machine.succeed(f"systemctl stop cowboy-runner-scout; {MENTION} --no-wait")
    machine.wait_until_succeeds("test $(corral-vm ledger | grep -c TurnRow) = 3")

with subtest("back: the installed release goes on with what the later one wrote"):
    change("", SERVICES[:3])
    machine.succeed("systemctl start cowboy-runner-scout")
    machine.succeed(MENTION)
    wait_for(SERVICES)
    of_later("installed")
    machine.wait_until_succeeds("corral doctor --timeout 200", timeout=timedelta(minutes=5))

with subtest("each mention has one answer, whichever releases it met"):
    machine.succeed("systemctl stop cowboy-scout cowboy-runner-scout")
    status, said = machine.execute("corral-vm chain")
    summary = json.loads(said)["summary"]
    assert status == 0, said
    assert (summary["asked"], summary["answered"], summary["notices"]) == (4, 4, 0), said

machine.shutdown()
