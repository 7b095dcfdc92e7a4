"""Routine operations: the Redis procedure, secret rotation, a missing token and backups."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import shlex
import uuid
from datetime import timedelta

REGISTRATION = "a2a-bridge-registration"
UNITS = ["matrix-synapse", "cowboy-scout", "cowboy-runner-scout", "a2a-gateway", "a2a-bridge"]
PROCEDURE = """
. /run/cowboy/operator-redis.env
r() { ip netns exec cowboy-ns redis-cli -u "$REDIS_URL" "$@"; }
stream=$(jq -r '.sources["shell"].stream' /etc/cowboy/scout/sources.json)
group=cowboy
"""


def step(command: str) -> str:
    return f"bash -c {shlex.quote(PROCEDURE + command)}"


def pid(unit: str) -> str:
    return machine.get_unit_property(f"{unit}.service", "MainPID")


def assert_answers() -> None:
    machine.wait_until_succeeds(
        'test -z "$(systemctl list-jobs --no-legend)"', timeout=timedelta(minutes=5)
    )
    for unit in UNITS:
        machine.wait_for_unit(f"{unit}.service", timeout=timedelta(minutes=5))
    probe = uuid.uuid4().hex
    output = machine.succeed(f"corral-vm say {probe}")
    assert output.endswith(f": {probe}\n"), output


with subtest("the bridge finds a Synapse on [::1], and repeated use hits no login limit"):
    for _ in range(6):
        assert_answers()

with subtest("control: with the agent stopped, a probe gets no reply"):
    machine.succeed("systemctl stop cowboy-scout")
    assert "an answer" in machine.fail("corral-vm say --timeout 3 hello")
    machine.succeed("systemctl start cowboy-scout")

with subtest("the five steps of the operator's redis-cli procedure work"):
    script = "until test -e ~/go; do sleep 0.2; done; echo finished"
    entry = machine.succeed(step(f"r XADD $stream '*' content '{script}' channel c")).strip()
    machine.wait_until_succeeds(
        step(f'r XPENDING "$stream" "$group" | grep {entry}'), timeout=timedelta(minutes=1)
    )
    assert "harness-shell" in machine.succeed(step('r XPENDING "$stream" "$group" - + 10'))
    assert script in machine.succeed(step(f'r XRANGE "$stream" {entry} {entry}'))
    machine.succeed("touch /var/lib/cowboy-agents/scout/go")
    machine.wait_until_succeeds(step('r XRANGE "scout:shell:outbox" - + COUNT 20 | grep finished'))
    machine.succeed(step("""r XADD "$stream" '*' content 'touch ~/again'"""))
    machine.wait_for_file("/var/lib/cowboy-agents/scout/again")
    assert machine.succeed(step("echo $REDIS_URL")) == "redis://127.0.0.1:6379\n"

with subtest("the backup unit keeps one verified backup, and any other unit can make one"):
    machine.succeed("mkdir /var/backup/corral/2020-01-01T00-00-00.000Z")
    machine.succeed("systemctl start corral-backup")
    (kept,) = machine.succeed("ls -A /var/backup/corral").split()
    for file in ("bridge/ledger.dump", "tamq-alice/queue.db", "bridge-tokens/encryption-key"):
        machine.succeed(f"test -s /var/backup/corral/{kept}/{file}")
    machine.succeed(
        "systemd-run --wait -E PATH=/none $(command -v corral) backup /var/manual-backup"
    )

with subtest("an unchanged registration does not restart Synapse"):
    synapse, runner = pid("matrix-synapse"), pid("cowboy-runner-scout")
    machine.succeed(f"systemctl restart {REGISTRATION}")
    assert_answers()
    assert pid("matrix-synapse") == synapse

with subtest("without the token, Synapse runs and restarts; the bridge returns with the file"):
    machine.succeed("mv /run/secrets/as-token /run/secrets/away")
    machine.fail(f"systemctl restart {REGISTRATION}")
    assert pid("matrix-synapse") == synapse
    machine.succeed(f"rm /run/{REGISTRATION}/registration.yaml")  # as after a reboot
    machine.succeed("systemctl restart matrix-synapse", timeout=timedelta(minutes=5))
    synapse = pid("matrix-synapse")
    machine.succeed("mv /run/secrets/away /run/secrets/as-token")
    assert_answers()
    assert pid("matrix-synapse") == synapse

with subtest("Synapse also starts if there has never been a registration"):
    machine.succeed("mv /run/secrets/as-token /run/secrets/away")
    machine.fail(f"systemctl restart {REGISTRATION}")
    machine.succeed(f"rm /run/{REGISTRATION}/* /var/lib/matrix-synapse/{REGISTRATION}.yaml")
    machine.succeed("systemctl restart matrix-synapse", timeout=timedelta(minutes=5))
    machine.succeed("mv /run/secrets/away /run/secrets/as-token")
    machine.wait_for_file(f"/run/{REGISTRATION}/registration.yaml")
    assert_answers()

with subtest("doctor reports rotated secrets, and the next activation applies them"):
    machine.succeed("systemctl stop cowboy-rotate.path")
    machine.succeed("new-secrets as-token gateway-token redis-agent")
    report = machine.fail("corral doctor --timeout 200")
    for name in ("as-token changed", "gateway-token changed", "redis-agent differs"):
        assert name in report, report
    machine.succeed("systemctl start multi-user.target")
    assert_answers()

with subtest("a service that restarts after a crash applies them too"):
    machine.succeed("systemctl stop cowboy-rotate.path")
    stale = f"test -e /proc/{pid('redis-cowboy')} -o -e /proc/{pid('matrix-synapse')}"
    machine.succeed("new-secrets as-token gateway-token redis-agent")
    machine.succeed("corral-vm kill cowboy-scout a2a-bridge")
    machine.wait_until_fails(stale, timeout=timedelta(minutes=2))
    assert_answers()
    machine.wait_until_succeeds("corral doctor --timeout 200", timeout=timedelta(minutes=5))
    assert pid("cowboy-runner-scout") == runner

machine.shutdown()
