"""A run that exceeds its memory or task limit gets a notice, and the runner survives."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex

RUNNER = "cowboy-runner-scout.service"


def run(script: str) -> str:
    entry = machine.succeed(f"corral-vm send scout {shlex.quote(script)}").strip()
    return json.loads(machine.wait_until_succeeds(f"corral-vm reply scout {entry}"))["content"]


with subtest("the kernel has the limits"):
    machine.wait_for_unit("cowboy-scout.service")
    machine.wait_for_unit(RUNNER)
    group = f"/sys/fs/cgroup/system.slice/{RUNNER}"
    limits = machine.succeed(f"cd {group}; cat memory.max pids.max cpu.max").splitlines()
    assert limits == [str(200 * 1024 * 1024), "32", "90000 100000"], limits

for limit, script in (
    ("memory limit", "exec dd if=/dev/zero of=/dev/null bs=300M count=1"),
    # Each of these processes is smaller than the runner.
    ("memory limit", "for _ in {1..16}; do dd if=/dev/zero of=/dev/null bs=16M & done; wait -n"),
    ("task limit", "for _ in {1..64}; do sleep 600 & done"),
):
    with subtest(f"the notice names the {limit}, and the next run works"):
        notice = run(script)
        assert limit in notice, notice
        assert run("echo fine").strip() == "fine"
        assert machine.get_unit_property(RUNNER, "NRestarts") == "0"

with subtest("shared memory is private, and a run that fills it leaves room for the next"):
    output = run(
        "head -c 190M /dev/zero 2>&1 >/dev/shm/left; ipcmk -M 1M; stat -c %s /dev/shm/left"
    )
    assert "No space left on device" in output, output
    assert output.split()[-1] == str(50 * 1024 * 1024), output
    assert machine.succeed("ls -A /dev/shm; tail -n +2 /proc/sysvipc/shm") == ""
    assert run("dd if=/dev/zero of=/dev/null bs=40M count=1; echo fine").strip() == "fine"
    machine.succeed(f"systemctl restart {RUNNER}")
    assert run("ls -A /dev/shm; tail -n +2 /proc/sysvipc/shm; echo empty").strip() == "empty"

machine.shutdown()
