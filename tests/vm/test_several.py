"""Two running VMs of one scenario: their network and their joint snapshot."""

from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from tests.vm import scenario
from tests.vm.qemu import Hardware
from tests.vm.sample import sample_host
from tests.vm.scenario import Scenario
from tests.vm.settled import Settled, settled

pytestmark = pytest.mark.timeout(900)
BOOTING = "booting a machine"
SCRIPT = """
from datetime import timedelta

start_all()
LISTENS = "nc -z -w 5 {} 7000"

with subtest("each is reached by its name, at its address"):
    for one in machines:
        one.execute("systemctl is-active listener || systemd-run --unit=listener nc -lk 7000")
    left.wait_until_succeeds(LISTENS.format("right"), timeout=timedelta(minutes=1))
    right.wait_until_succeeds(LISTENS.format("192.168.1.1"), timeout=timedelta(minutes=1))

with subtest("they go on where they were, each from its own disk"):
    for one in machines:
        assert one.succeed("cat /proc/sys/kernel/hostname") == f"{one.name}\\n"
        one.fail("test -e /var/here")
        one.succeed("echo changed >/var/here; sync")

with subtest("a cable is cut, and mended"):
    left.block()
    right.fail(LISTENS.format("left"))
    left.unblock()
    right.wait_until_succeeds(LISTENS.format("left"), timeout=timedelta(minutes=1))

with subtest("one loses its power; the other goes on, and finds it again"):
    right.crash()
    left.fail(LISTENS.format("right"))
    right.start()
    right.succeed("cat /var/here; systemd-run --unit=listener nc -lk 7000")
    left.wait_until_succeeds(LISTENS.format("right"), timeout=timedelta(minutes=1))
"""


def test_two_machines_have_a_network_and_are_frozen_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def kept_here(
        hardware: Mapping[str, Hardware], _cache: Path, make: Callable[[dict[str, Path]], None]
    ) -> dict[str, Settled]:
        return settled(hardware, tmp_path / "cache", make)

    monkeypatch.setattr(scenario, "settled", kept_here)
    (tmp_path / "cache").mkdir()
    script = tmp_path / "pair.py"
    script.write_text(SCRIPT, encoding="utf-8")
    hosts = {"left": sample_host(), "right": sample_host()}
    pair = Scenario("pair", script, hosts, reports=tmp_path / "reports")
    first: list[str] = []
    assert scenario.run(pair, 1, first.append) is None, first
    assert any(BOOTING in line for line in first)
    again: list[str] = []
    assert scenario.run(pair, 2, again.append) is None, again
    assert not any(BOOTING in line for line in again)
