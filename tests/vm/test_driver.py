"""The test driver against a running VM."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest

from corral.local.servers import wait
from tests.vm import scenario
from tests.vm.image import ROOT
from tests.vm.machine import Machine
from tests.vm.sample import sample_host
from tests.vm.scenario import Run, Scenario, prove_units
from tests.vm.settled import Settled
from tests.vm.shell import MachineError

pytestmark = pytest.mark.timeout(600)
CLOCK_TOLERANCE_S = 60


def test_a_command_gives_its_status_and_output(sample: Machine) -> None:
    assert sample.execute("echo out; echo err >&2; exit 7") == (7, "out\n")
    assert sample.execute("false | true")[0] == 1  # pipefail, as with the other driver
    assert sample.execute("printf 'a\\0ü\\n\\n'") == (0, "a\0ü\n\n")
    assert sample.execute("sleep 60", timeout=timedelta(seconds=1))[0] == 124


def test_expectations_that_do_not_hold_are_told(sample: Machine) -> None:
    assert sample.succeed("echo 1", "echo 2") == "1\n2\n"
    sample.fail("false")
    with pytest.raises(MachineError, match="`echo why; exit 3` failed with status 3: why"):
        sample.succeed("echo why; exit 3")
    with pytest.raises(MachineError, match="`echo yes` succeeded, which it must not: yes"):
        sample.fail("echo yes")


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("nft list ruleset", "undeclared program nft"),
        ("bash -c 'openssl version' || true", "undeclared program openssl"),
        ("timeout 5 nft list ruleset", "undeclared program"),
        ("/usr/sbin/nft list ruleset", "/usr/sbin/nft, which does not exist on NixOS"),
        ("tar -c --directory=/usr/share/doc .", "/usr/share/doc, which does not exist on NixOS"),
    ],
)
def test_programs_and_paths_that_nixos_lacks_are_refused(
    sample: Machine, command: str, reason: str
) -> None:
    sample.succeed("/usr/bin/env /bin/sh -c hello; ls /var/lib /run/current-system/sw/bin")
    with pytest.raises(MachineError, match=reason):
        sample.fail(command)


def test_a_transient_unit_finds_no_programs(sample: Machine) -> None:
    assert "not found" in sample.succeed("systemd-run -qP sh -c 'ls || true' 2>&1 </dev/null")


def test_waiting_has_a_bound(sample: Machine) -> None:
    sample.succeed("rm -f /run/tries")
    sample.wait_until_succeeds("echo >>/run/tries; test $(wc -l </run/tries) -ge 3")
    sample.wait_until_fails("rm /run/tries")
    with pytest.raises(MachineError, match=r"waited 1 s for success of: echo no; false; .* no"):
        sample.wait_until_succeeds("echo no; false", timeout=timedelta(seconds=1))


def test_units_are_waited_for(sample: Machine) -> None:
    sample.wait_for_unit("sample.service")
    sample.require_unit_state("sample.service")
    assert sample.get_unit_property("sample.service", "User") == "sample"
    with pytest.raises(MachineError, match="no job is going to start it"):
        sample.wait_for_unit("no-such.service")
    sample.execute("systemd-run --service-type=oneshot --unit=broken false")  # never active
    with pytest.raises(MachineError, match=r"unit broken\.service failed"):
        sample.wait_for_unit("broken.service")


def test_the_host_is_in_the_machine(sample: Machine) -> None:
    assert sample.succeed("cat /etc/sample/file") == "of the host\n"
    assert sample.succeed("stat -c '%U %G %a' /etc/sample/file /run/sample /var/lib/sample") == (
        "sample sample 440\nsample sample 750\nsample sample 700\n"
    )
    assert sample.succeed("hello") == "hello\n"
    assert "adm" in sample.succeed("id -nG sample")
    sample.wait_for_file("/nix/store/0-sample/bin/date")


def test_the_hosts_kernel_variables_are_set(own_kernel: Machine) -> None:
    assert own_kernel.succeed("cat /proc/sys/vm/overcommit_memory") == "1\n"


def test_the_units_are_proven(sample: Machine) -> None:
    prove_units(sample, sample_host())
    unit = "/etc/systemd/system/sample.service"
    sample.succeed(f"cp {unit} /run/unit; echo '# changed' >>{unit}")
    try:
        with pytest.raises(MachineError, match="is not what was rendered"):
            prove_units(sample, sample_host())
    finally:
        sample.succeed(f"cp /run/unit {unit}; systemctl daemon-reload")
    prove_units(sample, sample_host())


def test_an_override_of_a_unit_is_no_proof(sample: Machine) -> None:
    folder = "/run/systemd/system/sample.service.d"
    sample.succeed(f"mkdir -p {folder}; printf '[Service]\\nNice=5\\n' >{folder}/x.conf")
    sample.succeed("systemctl daemon-reload")
    try:
        with pytest.raises(MachineError, match=r"runs another sample\.service"):
            prove_units(sample, sample_host())
    finally:
        sample.succeed(f"rm -r {folder}; systemctl daemon-reload")


def test_the_network_cable_can_be_cut(own_kernel: Machine) -> None:
    own_kernel.succeed("ip link set eth0 up")
    own_kernel.wait_until_succeeds("grep -q 1 /sys/class/net/eth0/carrier")
    own_kernel.block()
    own_kernel.wait_until_succeeds("grep -q 0 /sys/class/net/eth0/carrier")
    own_kernel.unblock()
    own_kernel.wait_until_succeeds("grep -q 1 /sys/class/net/eth0/carrier")


def test_a_power_failure_loses_what_was_not_written(own_kernel: Machine) -> None:
    own_kernel.succeed(
        "echo kept >/var/kept; sync /var/kept; echo lost >/var/lost; echo >/run/lost"
    )
    own_kernel.crash()
    assert not own_kernel.booted
    own_kernel.start()
    assert own_kernel.succeed("cat /var/kept") == "kept\n"
    assert own_kernel.execute("cat /var/lost")[1] == ""
    own_kernel.fail("test -e /run/lost")


def test_a_killed_container_keeps_what_was_written_and_nothing_of_its_memory(
    contained: Machine,
) -> None:
    contained.succeed("echo kept >/var/kept; echo >/run/lost")
    contained.crash()
    assert not contained.booted
    contained.start()
    assert contained.succeed("cat /var/kept") == "kept\n"
    contained.fail("test -e /run/lost")


def test_a_full_disk_of_a_container_is_not_this_computers(contained: Machine) -> None:
    contained.fail("fallocate -l 2G /var/ballast")
    with pytest.raises(MachineError, match="alone has no network"):
        contained.block()


def test_a_frozen_machine_goes_on_where_it_was(sample_run: Run, tmp_path: Path) -> None:
    kept = tmp_path / "kept"
    kept.mkdir()
    hardware = sample_run.hardware["machine"]
    first = Machine("machine", hardware, tmp_path / "one")
    try:
        first.succeed("echo memory >/run/here; echo disk >/var/here")
        first.freeze(kept)
    finally:
        first.release()
    for name in ("two", "three"):
        again = Machine("machine", hardware, tmp_path / name, frozen=Settled(kept))
        try:
            assert again.succeed("cat /run/here /var/here") == "memory\ndisk\n"
            assert abs(int(again.succeed("date +%s")) - time.time()) < CLOCK_TOLERANCE_S
            again.succeed("echo changed >/var/here; sync")  # which the next one must not see
        finally:
            again.release()


STRAY = """
import sys
from tests.vm.conftest import sample_scenario
from tests.vm.scenario import prepared

with prepared(sample_scenario(contained=sys.argv[1] == "contained"), 1) as run:
    machine = run.names()["machine"]
    machine.succeed("systemd-run --service-type=exec --unit=stray sleep 7654321")
    print("stray", machine._power.process.pid, flush=True)
    sys.stdin.read()
"""


@pytest.mark.parametrize("kind", ["own_kernel", "contained"])
def test_a_killed_driver_leaves_no_machine(kind: str, request: pytest.FixtureRequest) -> None:
    request.getfixturevalue(kind)  # the image is built; skips where there are no containers
    with subprocess.Popen(
        [sys.executable, "-P", "-c", STRAY, kind],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=os.environ | {"PYTHONPATH": f"{ROOT / 'python'}:{ROOT}"},
    ) as driver:
        assert driver.stdout is not None
        line = next(line for line in driver.stdout if line.startswith(b"stray "))
        pid = int(line.split()[1])
        assert "corral-vm-" in Path(f"/proc/{pid}/cmdline").read_text()
        assert kind != "contained" or _runs("7654321")
        driver.send_signal(signal.SIGKILL)
        driver.wait()
    wait.until(lambda: not Path(f"/proc/{pid}").exists(), 30, "the end of the machine")
    wait.until(lambda: not _runs("7654321"), 30, "the end of its programs")


def _runs(word: str) -> bool:
    """Whether a program of this computer, or of a container on it, has this argument."""
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):  # it ended
            if file.read_bytes().endswith(f"sleep\0{word}\0".encode()):
                return True
    return False


def test_a_failed_subtest_fails_the_scenario(contained: Machine, tmp_path: Path) -> None:
    script = tmp_path / "failing.py"
    script.write_text('with subtest("fails"):\n    machine.succeed("logger planted; false")\n')
    failing = Scenario("failing", script, {"machine": sample_host()}, False, True, tmp_path)
    assert scenario.run(failing, 17) == tmp_path / "failing-17"
    assert "planted" in (tmp_path / "failing-17/journal.txt").read_text()
