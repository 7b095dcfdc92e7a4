"""The operator is told when a failed backup or a restart loop begins, and when it ends."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
from datetime import timedelta

CURL = "curl -sSfg 'http://[::1]:8118/_matrix/client/v3"
RUNNER = "cowboy-runner-scout.service"
VARIABLES = "/run/scout.env"
ACCOUNT = {"username": "operator", "password": "a-password", "auth": {"type": "m.login.dummy"}}

with subtest("the operator accepts the agent's invitation"):
    machine.wait_for_unit("a2a-bridge.service", timeout=timedelta(minutes=5))
    registered = machine.wait_until_succeeds(f"{CURL}/register' -d '{json.dumps(ACCOUNT)}'")
    auth = f"-H 'Authorization: Bearer {json.loads(registered)['access_token']}'"
    invited = f"{CURL}/sync?timeout='$RANDOM {auth} | jq -er '.rooms.invite | keys[0]'"
    room = machine.wait_until_succeeds(invited, timeout=timedelta(minutes=2)).strip()
    machine.succeed(f"{CURL}/join/{room}' {auth} -d '{{}}'")
    notified = f"{CURL}/notifications' {auth} | jq -r '.notifications[].event.content.body'"

with subtest("a backup fails"):
    machine.succeed("mount -t tmpfs -o size=4k full /var/backup/corral")
    machine.fail("systemctl start corral-backup")
    machine.wait_until_succeeds(
        f"{notified} | grep 'Fault: corral-backup.service'", timeout=timedelta(minutes=2)
    )

with subtest("after a kill of the bridge, a backup succeeds"):
    machine.succeed("corral-vm kill --all a2a-bridge", "umount /var/backup/corral")
    machine.wait_for_unit("a2a-bridge.service")
    machine.succeed("systemctl start corral-backup")
    machine.wait_until_succeeds(
        f"{notified} | grep 'Resolved: corral-backup'", timeout=timedelta(minutes=2)
    )
    # Synapse can take longer than `alert_after_s` to start, which is an alert of its own.
    alerts = machine.succeed(notified)
    assert alerts.count(": corral-backup.service") == 2, alerts
    print(alerts)

with subtest("a few kills are no fault"):
    for _ in range(3):
        machine.succeed(f"corral-vm kill {RUNNER}")
    assert RUNNER not in machine.succeed("corral check-host")

with subtest("a missing environment file causes a restart loop, which alerts"):
    machine.wait_for_unit(RUNNER)
    machine.succeed(f"rm {VARIABLES}; corral-vm kill {RUNNER}")
    machine.wait_until_succeeds(f"test $(systemctl show -P NRestarts {RUNNER}) -ge 10")
    machine.succeed("systemctl start corral-check-host")
    machine.wait_until_succeeds(
        f"{notified} | grep 'Fault: {RUNNER}: keeps failing'", timeout=timedelta(minutes=2)
    )

with subtest("with the file back, the runner starts and the alert ends"):
    machine.succeed(f"touch {VARIABLES}")
    machine.wait_for_unit(RUNNER)
    resolved = f"corral check-host; {notified} | grep 'Resolved: {RUNNER}'"
    machine.wait_until_succeeds(resolved, timeout=timedelta(minutes=5))

with subtest("a unit that starts but never stays up is in a restart loop too"):
    machine.succeed("systemd-run --unit=corral-flapping -p Restart=always -p RestartSec=0 sleep 3")
    machine.wait_until_succeeds("test $(systemctl show -P NRestarts corral-flapping) -ge 10")
    machine.succeed("systemctl start corral-check-host")
    machine.wait_until_succeeds(
        f"{notified} | grep 'Fault: corral-flapping'", timeout=timedelta(minutes=2)
    )

machine.shutdown()
