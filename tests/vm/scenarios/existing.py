"""Corral is added to a host that is in use, changed, and removed. The host's services keep working
and keep their data, and every switch returns."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
import uuid
from datetime import timedelta
from typing import Any

GIVEN = "/var/lib/given"
CURL = f"curl -fsS --cacert {GIVEN}/certificate.pem"
CLIENT = "https://localhost/_matrix/client/v3"
ADMIN = "http://127.0.0.1:8008/_synapse/admin/v1"
DOCTOR = f"SSL_CERT_FILE={GIVEN}/certificate.pem corral doctor --timeout 200"
TAKE_PORT = (
    "import signal, socket; "
    "held = socket.create_server(('::', 5432), family=socket.AF_INET6, dualstack_ipv6=True); "
    "open('/run/port-taken', 'w'); signal.pause()"
)
STARTING = "MESSAGE_ID=7d4958e842da4a758f6c1cdc7b36dcc5"  # the wording differs between builds
HOME = "/var/lib/cowboy-agents/scout"
SECRETS = "/var/lib/cowboy/secrets"
RUNNER_PID = "systemctl show --value -p MainPID cowboy-runner-scout"
IS_DRAINING = "(cowboy status scout || true) | grep 'A restart is pending'"
SYSTEM = machine.succeed("readlink -f /run/current-system").strip()
tokens: dict[str, str] = {}
orders: list[str] = []


def switch_command(specialisation: str = "", action: str = "test") -> str:
    system = f"{SYSTEM}/specialisation/{specialisation}" if specialisation else SYSTEM
    return f"{system}/bin/switch-to-configuration {action} 2>&1"


def sql(user: str, statement: str) -> str:
    return f"cd /; runuser -u {user} -- psql -Atc {shlex.quote(statement)}"


def curl(user: str, url: str, body: dict[str, Any] | None = None, method: str = "POST") -> str:
    data = "" if body is None else f"-X {method} --json {shlex.quote(json.dumps(body))}"
    header = f"-H 'Authorization: Bearer {tokens[user]}'" if user else ""
    return f"{CURL} {header} {data} {shlex.quote(url)}"


def login_command(user: str, password: str) -> str:
    identifier = {"type": "m.id.user", "user": user}
    body = {"type": "m.login.password", "identifier": identifier, "password": password}
    return curl("", f"{CLIENT}/login", body)


def log_in(user: str, password: str) -> None:
    tokens[user] = json.loads(machine.succeed(login_command(user, password)))["access_token"]


def register(user: str, role: str = "--no-admin") -> None:
    machine.succeed(f"matrix-synapse-register_new_matrix_user {role} -u {user} -p {user}-password")
    log_in(user, f"{user}-password")


def say(user: str, room: str, text: str) -> None:
    url = f"{CLIENT}/rooms/{room}/send/m.room.message/{uuid.uuid4().hex}"
    machine.succeed(curl(user, url, {"msgtype": "m.text", "body": text}, "PUT"))


def read_command(user: str, room: str) -> str:
    history = curl(user, f"{CLIENT}/rooms/{room}/messages?dir=b&limit=100")
    return f"{history} | jq -r '.chunk[].content.body // empty'"


def wait_for_text(user: str, room: str, text: str) -> None:
    machine.wait_until_succeeds(
        f"{read_command(user, room)} | grep -F '{text}'", timeout=timedelta(minutes=2)
    )


def find_chat(user: str, agent: str) -> str:
    direct = machine.succeed(curl(user, f"{CLIENT}/user/@{user}:localhost/account_data/m.direct"))
    return str(json.loads(direct)[f"@{agent}:localhost"][0])


def assert_answers(user: str, agent: str = "scout") -> None:
    room, probe = find_chat(user, agent), f"probe {uuid.uuid4().hex}"
    say(user, room, probe)
    wait_for_text(user, room, probe.upper())


def hold_turn(text: str) -> None:
    machine.succeed(f"rm -f {HOME}/held; touch {HOME}/hold")
    say("alice", find_chat("alice", "scout"), text)
    machine.wait_for_file(f"{HOME}/held")


def assert_switch_waits(specialisation: str, held: str) -> None:
    """The held turn finishes, and the next runner answers a message that arrives meanwhile."""
    pid, carols_chat = machine.succeed(RUNNER_PID).strip(), find_chat("carol", "scout")
    switch = f"{switch_command(specialisation)}; echo $? >/run/switched"
    machine.succeed(f"rm -f /run/switched; systemd-run /bin/sh -c {shlex.quote(switch)}")
    machine.wait_until_succeeds(IS_DRAINING, timeout=timedelta(seconds=200))
    say("carol", carols_chat, f"behind {held}")
    machine.wait_until_succeeds(
        "cowboy turns list scout | grep received", timeout=timedelta(minutes=2)
    )
    machine.succeed(f"test $({RUNNER_PID}) = {pid}; rm {HOME}/hold")
    assert (
        machine.wait_until_succeeds("grep . /run/switched", timeout=timedelta(seconds=400)) == "0\n"
    )
    wait_for_text("alice", find_chat("alice", "scout"), held.upper())
    wait_for_text("carol", carols_chat, f"BEHIND {held.upper()}")
    assert machine.succeed(RUNNER_PID).strip() != pid


def deliver(hook: str) -> str:
    header = f"-H 'Authorization: Bearer the-token-of-the-{hook}'"
    return f"{CURL} {header} -d 'news of {hook}' https://localhost/hooks/{hook} 2>&1"


def assert_host_works() -> None:
    for unit in ("shop", "matrix-synapse", "nginx"):
        machine.wait_for_unit(f"{unit}.service", timeout=timedelta(minutes=2))
    assert machine.succeed(f"{CURL} --resolve shop.test:443:127.0.0.1 https://shop.test") == "open"
    orders.append(f"item-{len(orders)}")
    machine.succeed(sql("shop", f"INSERT INTO orders VALUES ('{orders[-1]}')"))
    assert machine.succeed(sql("shop", "TABLE orders")).split() == orders
    machine.wait_until_succeeds(f"{CURL} https://localhost/_matrix/federation/v1/version")
    say("carol", diary, orders[-1])
    assert machine.succeed(read_command("carol", diary)).split() == orders[::-1]
    register(f"user-{len(orders)}")  # with the operator's registration secret


def read_doctor() -> dict[str, dict[str, str]]:
    lines = json.loads(machine.execute(f"{DOCTOR} --json")[1])["lines"]
    return {line["what"]: line for line in lines if line["service"] == "public"}


with subtest("the host is in use, and its cluster is older than the C library"):
    machine.wait_for_unit("multi-user.target")
    register("carol")
    diary = json.loads(machine.succeed(curl("carol", f"{CLIENT}/createRoom", {})))["room_id"]
    assert_host_works()
    outdate = "UPDATE pg_database SET datcollversion = '2.0' WHERE datname = 'template1'"
    machine.succeed(sql("postgres", outdate))
    assert "collation version" in machine.fail(f"{sql('postgres', 'CREATE DATABASE copy')} 2>&1")

with subtest("Corral is enabled: new and existing users get answers, and the host works"):
    machine.succeed(f"echo first >{GIVEN}/key")
    machine.succeed(switch_command("corral"), timeout=timedelta(seconds=400))
    assert_host_works()
    for name in ("alice", "bob"):
        log_in(name, f"{name}-password")
    for name in ("alice", "bob", "carol"):
        assert_answers(name)
    assert_answers("alice", "smith")

with subtest("a schedule follows the host's time zone"):
    assert "Asia/Tokyo" in machine.succeed("a2a-bridge schedules list")

with subtest("a missing secret stops only its webhook, until the file is there"):
    machine.succeed(deliver("alerts"))
    assert "503" in machine.fail(deliver("late"))
    assert f"{GIVEN}/late is missing" in machine.fail(DOCTOR)
    machine.succeed(f"echo the-token-of-the-late >{GIVEN}/late")
    machine.succeed(switch_command("corral"), timeout=timedelta(seconds=400))
    machine.wait_until_succeeds(deliver("late"), timeout=timedelta(minutes=2))
    wait_for_text("alice", find_chat("alice", "scout"), "NEWS OF LATE")

with subtest("doctor checks what a phone needs"):
    machine.wait_until_succeeds(DOCTOR, timeout=timedelta(minutes=5))
    assert read_doctor()["certificate localhost"]["text"] == "expires in 30 days"
    machine.succeed("systemctl stop nginx")
    found = read_doctor()
    for what in ("nginx.service", "certificate localhost", "/.well-known/matrix/client"):
        assert found[what]["level"] == "bad", found
    assert "systemctl restart nginx.service" in found["nginx.service"]["hint"]
    machine.succeed("systemctl start nginx")

with subtest("PostgreSQL cannot start: the switch names it, and its restarts are paced"):
    machine.succeed("systemctl stop postgresql.target postgresql", timeout=timedelta(minutes=5))
    machine.succeed(f'systemd-run --unit=squatter $(command -v python3) -c "{TAKE_PORT}"')
    machine.wait_for_file("/run/port-taken")
    since = machine.succeed("date +%s").strip()
    status, output = machine.execute(switch_command("corral"), timeout=timedelta(minutes=5))
    assert (status, "postgresql." in output) == (4, True), output
    starts = f"journalctl -q --since=@{since} -o short-unix UNIT=postgresql.service {STARTING}"
    machine.wait_until_succeeds(f"test $({starts} | wc -l) -gt 8", timeout=timedelta(minutes=2))
    times = [float(line.split()[0]) for line in machine.succeed(starts).splitlines()]
    assert times[-1] - times[-4] >= 3, times

with subtest("PostgreSQL returns by itself, and the next switch starts its applications"):
    machine.succeed("systemctl stop squatter")
    machine.wait_until_succeeds(
        "systemctl is-active postgresql.target", timeout=timedelta(minutes=2)
    )
    machine.succeed(switch_command("corral"), timeout=timedelta(seconds=400))
    assert_host_works()

with subtest("a switch that starts the bridge and a broken PostgreSQL returns, and names both"):
    cluster = machine.succeed(sql("postgres", "SHOW data_directory")).strip()
    machine.succeed(sql("postgres", "ALTER SYSTEM SET shared_preload_libraries = mistyped"))
    # The jobs of a switch that changes these units. A specialisation would cost Nix more memory.
    changed = "a2a-bridge corral-users postgresql.target postgresql"
    machine.succeed(f"systemctl stop {changed}", timeout=timedelta(minutes=5))
    start = f"systemctl start multi-user.target {changed} 2>&1"
    status, output = machine.execute(start, timeout=timedelta(seconds=280))
    assert status == 1, output
    for unit in ("postgresql.service", "a2a-bridge.service"):
        assert unit in output, output
    machine.succeed("journalctl -u a2a-bridge | grep 'database unavailable for 10 s'")

with subtest("with the setting corrected, both come back by themselves"):
    machine.succeed(f"sed -i /mistyped/d {cluster}/postgresql.auto.conf")
    machine.wait_until_succeeds(
        "systemctl is-active postgresql.target", timeout=timedelta(minutes=2)
    )
    machine.wait_for_unit("a2a-bridge.service", timeout=timedelta(minutes=2))
    machine.succeed(switch_command("corral"), timeout=timedelta(seconds=400))
    assert_host_works()
    assert_answers("alice")

with subtest("a killed PostgreSQL comes back, with its applications"):
    machine.succeed("corral-vm kill --all postgresql")
    machine.wait_until_succeeds(sql("shop", "SELECT"), timeout=timedelta(minutes=2))
    machine.wait_until_succeeds(
        'test -z "$(systemctl list-jobs --no-legend)"', timeout=timedelta(minutes=5)
    )
    assert_host_works()
    assert_answers("alice")

with subtest("a password that an admin resets, as the guide says, survives a changed file"):
    register("admin", "--admin")
    reset = {"new_password": "reset"}
    machine.succeed(curl("admin", f"{ADMIN}/reset_password/@alice:localhost", reset))
    machine.succeed(f"echo changed >{GIVEN}/alice; systemctl restart corral-users")
    machine.fail(login_command("alice", "changed"))
    log_in("alice", "reset")

with subtest("a switch that restarts no runner drains nothing"):
    hold_turn("old key")
    machine.succeed(switch_command("corral"), timeout=timedelta(seconds=200))
    for action in ("check", "dry-activate"):
        machine.succeed(switch_command("trimmed", action), timeout=timedelta(seconds=200))
    machine.fail(IS_DRAINING)

with subtest("the command in the waiting message cancels the switch, and nothing restarts"):
    rebuild = "nixos-rebuild-switch-to-configuration"
    identify = f"{RUNNER_PID}; readlink /run/current-system"
    before = machine.succeed(identify)
    machine.succeed(f"systemd-run --collect --unit={rebuild} {switch_command('trimmed')}")
    read_hint = f"journalctl -o cat -u {rebuild} | grep -o 'systemctl stop .*'"
    machine.succeed(machine.wait_until_succeeds(read_hint, timeout=timedelta(seconds=200)).strip())
    machine.wait_until_fails(IS_DRAINING, timeout=timedelta(minutes=2))
    assert machine.succeed(identify) == before

with subtest("a switch that changes a runner's key or unit lets its turn finish"):
    machine.succeed(f"echo second >{GIVEN}/key")
    assert_switch_waits("corral", "old key")
    hold_turn("old unit")
    assert_switch_waits("trimmed", "old unit")

with subtest("a removed user loses the agents only if Corral created them"):
    bobs_chat = find_chat("bob", "scout")
    say("bob", bobs_chat, "still here")
    assert_answers("alice")
    assert_answers("carol")
    history = machine.succeed(read_command("bob", bobs_chat))
    assert ("PROBE" in history, "STILL HERE" in history) == (True, False), history

with subtest("the chat of a removed agent gets one notice"):
    smiths_chat = find_chat("alice", "smith")
    for text in ("anybody there", "hello"):
        say("alice", smiths_chat, text)
    wait_for_text("alice", smiths_chat, "has been removed")
    assert_answers("alice")
    assert machine.succeed(read_command("alice", smiths_chat)).count("has been removed") == 1

with subtest("the secrets' disk is full: adding an agent fails, and the rollback works"):
    machine.succeed(
        f"cp -a {SECRETS} /run/kept; rm /run/kept/*smith*",
        f"mount -t tmpfs -o size=1m,mode=0700 none {SECRETS}; cp -a /run/kept/. {SECRETS}",
    )
    machine.fail(f"cat /dev/zero >{SECRETS}/ballast")
    status, output = machine.execute(switch_command("corral"), timeout=timedelta(minutes=5))
    assert (status, "cowboy-secrets.service" in output) == (4, True), output
    machine.succeed(switch_command("trimmed"), timeout=timedelta(seconds=400))
    assert_answers("alice")

with subtest("without a rollback, old and new agents answer once there is space"):
    assert machine.execute(switch_command("corral"), timeout=timedelta(minutes=5))[0] == 4
    machine.succeed(f"rm {SECRETS}/ballast")
    assert_answers("alice")
    assert_answers("alice", "smith")
    assert "Permission denied" not in machine.succeed("journalctl -u cowboy-rotate")

with subtest("an admin deactivates an account, as the guide says"):
    machine.succeed(curl("admin", f"{ADMIN}/deactivate/@bob:localhost", {}))
    machine.fail(login_command("bob", "bob-password"))

with subtest("Corral is disabled: the host works, and has all of its data"):
    machine.succeed(switch_command(), timeout=timedelta(seconds=400))
    machine.fail("systemctl is-active a2a-bridge redis-cowboy")
    assert_host_works()
    log_in("alice", "reset")

machine.shutdown()
