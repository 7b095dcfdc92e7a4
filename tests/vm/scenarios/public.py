"""A phone finds the homeserver, logs in over TLS and gets encrypted replies: on a new host, after a
SIGKILL of every service, and after a restore onto an empty host."""

# ruff: noqa: F821 - the driver defines the machines, subtest and start_all

import json
import shlex
from datetime import timedelta
from typing import Any

CLIENT = "/_matrix/client/v3"
PASSWORD = "alice's pässword"
BACKUP = "/var/backup/corral/*"
SIGNING_KEY = "sha256sum /var/lib/matrix-synapse/homeserver.signing.key"
STATE = "/var/lib/{a2a-*,cowboy*,matrix-synapse,postgresql/*,redis-cowboy}"
AGENTS = [f"cowboy-{part}{name}" for name in ("scout", "smith") for part in ("", "runner-")]
CORRAL = ["a2a-bridge", "a2a-gateway", "redis-cowboy", *AGENTS]
TRIGGERS = "cowboy-rotate.path a2a-bridge.socket"
SERVICES = ["nginx", "matrix-synapse", "postgresql", *CORRAL]
CA = "/run/ca/ca.pem"
ALERT = "/hooks/alerts", "-H 'Idempotency-Key: 1' -d 'disk full'"
ALERT_TOKEN = "the-token-of-the-alerts"


def request(path: str, options: str = "", token: str = "") -> tuple[int, str]:
    header = f"-H 'Authorization: Bearer {token}'" if token else ""
    curl = f"curl -sS --cacert {CA} --path-as-is -w '%{{http_code}}' {header} {options}"
    out = phone.succeed(f"{curl} {shlex.quote(f'https://server{path}')}")
    return int(out[-3:]), out[:-3]


def post(path: str, body: dict[str, Any]) -> tuple[int, str]:
    return request(path, f"--json {shlex.quote(json.dumps(body))}")


def log_in(user: str, password: str) -> str:
    identifier = {"type": "m.id.user", "user": user}
    body = {"type": "m.login.password", "identifier": identifier, "password": password}
    status, out = post(f"{CLIENT}/login", body)
    assert status == 200, out
    return str(json.loads(out)["access_token"])


def query_devices(token: str) -> str:
    """A command that prints the ids of the agents' encryption devices."""
    query = json.dumps({"device_keys": {"@scout:server": [], "@smith:server": []}})
    curl = f"curl -fsS --cacert {CA} -H 'Authorization: Bearer {token}' --json '{query}'"
    return f"{curl} https://server{CLIENT}/keys/query | jq -r '.device_keys[] | keys[]'"


def wait_until_healthy() -> None:
    server.wait_until_succeeds("corral doctor --timeout 200", timeout=timedelta(seconds=400))
    phone.wait_until_succeeds(f"curl -f --cacert {CA} https://server/_matrix/client/versions")


def start_proxy() -> None:
    server.succeed("mkdir /run/tls")
    for name in ("certificate.pem", "key.pem"):
        text = phone.succeed(f"cat /run/ca/{name}")
        server.succeed(f"echo {shlex.quote(text)} >/run/tls/{name}")
    server.succeed("chmod -R a+rX /run/tls; systemctl start nginx")
    wait_until_healthy()


def ask(agent: str, text: str) -> list[str]:
    """Everything that the agent has posted in the chat. All of it can be decrypted."""
    out = phone.succeed(
        f"echo {agent} {text} | nc -U /run/phone.socket", timeout=timedelta(seconds=400)
    )
    assert out, phone.succeed("journalctl -u phone")
    posted: list[str] = json.loads(out)
    assert posted.count(text.upper()) == 1, posted
    assert "m.room.encrypted" not in posted, posted
    return posted


with subtest("the host starts, and gets a certificate from the test CA"):
    start_all()
    phone.wait_for_unit("test-ca.service")
    server.wait_for_unit("corral-users.service")
    start_proxy()

with subtest("a phone discovers the homeserver, logs in and gets an encrypted reply"):
    client = f"corral-vm phone @alice:server {shlex.quote(PASSWORD)} /run/phone.socket"
    phone.succeed(f"systemd-run --unit=phone --setenv=SSL_CERT_FILE={CA} {client}")
    phone.wait_for_file("/run/phone.socket")
    ask("scout", "first")

with subtest("a user has chats only with the agents that they may use"):
    bob = log_in("bob", "bob")
    _, direct = request(f"{CLIENT}/user/@bob:server/account_data/m.direct", token=bob)
    assert list(json.loads(direct)) == ["@scout:server"], direct

with subtest("the admin API, federation and registration are closed"):
    admin = "/_synapse/admin/v1/server_version"
    fetch = f"import urllib.request as r; r.urlopen('http://127.0.0.1:8008{admin}')"
    server.succeed(f'python3 -c "{fetch}"')
    disguised = "/_synapse/admin/v2/users/..%2F..%2F..%2F..%2F_matrix%2Fclient%2Fa"
    for path in (admin, disguised, "/_matrix/federation/v1/version"):
        assert request(path)[0] == 404, path
    status, out = post(f"{CLIENT}/register", {"username": "eve", "password": "eve"})
    assert (status, "disabled" in out) == (403, True), out

with subtest("after a SIGKILL of every service, the phone gets a reply in the same chat"):
    server.succeed(f"corral-vm kill --all {' '.join(SERVICES)}")
    wait_until_healthy()
    server.succeed("systemctl restart corral-users")
    assert "FIRST" in ask("scout", "second")

with subtest("a webhook that arrives while the bridge is down is answered in the user's chat"):
    assert request(*ALERT, "a-wrong-token")[0] == 401
    server.succeed("systemctl stop a2a-bridge")
    status, out = request(*ALERT, ALERT_TOKEN)
    assert status == 202, out
    assert sum("DISK FULL" in text for text in ask("smith", "after")) == 1

with subtest("a scheduled backup, with an upload that is larger than nginx's default limit"):
    digest = phone.succeed("head -c 11000000 /dev/urandom | tee /run/upload | sha256sum")
    _, out = request("/_matrix/media/v3/upload", "--data-binary @/run/upload", bob)
    media = json.loads(out)["content_uri"].removeprefix("mxc://")
    server.succeed("systemctl start corral-backup", timeout=timedelta(minutes=10))
    signing_key = server.succeed(SIGNING_KEY)
    # The backup lacks this chat's room key, and the phone will keep using it.
    ask("smith", "lost")
    phone.succeed(f"{query_devices(bob)} >/run/old-devices")

with subtest("the host loses all of its state, boots empty, and is restored"):
    server.succeed(f"systemctl stop {TRIGGERS} {' '.join(SERVICES)}", timeout=timedelta(minutes=5))
    # The directories are empty and belong to root, as impermanence creates them.
    server.succeed(f"set -- {STATE}; rm -r $@; mkdir -m 0755 $@")
    server.shutdown()
    server.start()
    server.wait_for_unit("corral-users.service")
    assert server.succeed(SIGNING_KEY) != signing_key

    server.succeed(f"systemctl stop {TRIGGERS} {' '.join(CORRAL)}", timeout=timedelta(minutes=5))
    assert "matrix-synapse" in server.fail(f"corral restore --replace {BACKUP} 2>&1")
    server.succeed("systemctl stop matrix-synapse", timeout=timedelta(minutes=5))
    commands = json.loads(server.succeed(f"corral restore --replace --json {BACKUP}"))["next"]
    server.succeed(*commands[:-1], timeout=timedelta(minutes=10))
    start_proxy()

with subtest("the phone is still logged in, and has its chats, uploads and agents back"):
    server.succeed("systemctl restart corral-users")
    old = "grep -cFf /run/old-devices"
    phone.wait_until_succeeds(
        f"test $({query_devices(bob)} | {old}) = 0", timeout=timedelta(minutes=2)
    )
    assert {"FIRST", "SECOND"} <= set(ask("scout", "third"))
    ask("smith", "fourth")
    assert "duplicate" in request(*ALERT, ALERT_TOKEN)[1]
    assert request(f"/_matrix/client/v1/media/download/{media}", "-o /run/download", bob)[0] == 200
    assert phone.succeed("sha256sum </run/download") == digest
    assert server.succeed(SIGNING_KEY) == signing_key
    log_in("alice", PASSWORD)

server.shutdown()
phone.shutdown()
