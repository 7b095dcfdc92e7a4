"""Replicated servers on loopback: Redis under three Sentinels, PostgreSQL with a standby.

The methods block. A server dies with the thread that started it, so use a long-lived thread.
"""

import contextlib
import os
import shutil
import subprocess

import redis

from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.postgres import SUPERUSER, PostgresServer
from corral.local.servers.process import ServerProcess
from corral.local.servers.redis import RedisServer
from corral.local.servers.redis_client import blocking_client
from corral.local.servers.tether import tethered
from tests.harness.postgres import FAST

PATIENCE_S = 90
NAME = "corral"
SENTINEL_PASSWORD = "made-up-sentinel-password"
FAILOVERS = int(os.environ.get("CORRAL_FAILOVERS", "20"))


def certificates(folder, ca_options="-addext keyUsage=keyCertSign", names=f"IP:{LOOPBACK}"):
    """Create `ca.crt`, and `node.crt` and `node.key` for `names`. Return Redis' TLS settings."""
    folder.mkdir()
    common = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    leaf = f"-addext subjectAltName={names} -addext basicConstraints=CA:FALSE"
    for name, extra in (
        ("ca", ca_options),
        ("node", f"-CA ca.crt -CAkey ca.key {leaf}"),
    ):
        words = f"{common} -subj /CN={name} -keyout {name}.key -out {name}.crt {extra}".split()
        subprocess.run(words, cwd=folder, check=True, capture_output=True)
    return {
        "tls-ca-cert-file": folder / "ca.crt",
        "tls-cert-file": folder / "node.crt",
        "tls-key-file": folder / "node.key",
        "tls-replication": "yes",
    }


def call(server, *words):
    with server.client() as client:
        return client.execute_command(*words)


def _listen(port, tls):
    return {"bind": LOOPBACK, **({"port": 0, "tls-port": port, **tls} if tls else {"port": port})}


class SentinelServer(ServerProcess):
    def __init__(self, directory, primary, tls):
        super().__init__(directory)
        self.port, self.binary = free_port(), primary.binary
        settings = {
            **_listen(self.port, tls),
            "unixsocket": directory / "sock",
            "requirepass": SENTINEL_PASSWORD,
            "sentinel monitor": f"{NAME} {LOOPBACK} {primary.port} 2",
            "sentinel auth-user": f"{NAME} {primary.admin.username}",
            "sentinel auth-pass": f"{NAME} {primary.admin.password}",
            # After a failover, a Sentinel may wait 1 s before it connects to the new primary. If
            # that counts as down, the other Sentinels' votes on the old one start another failover.
            "sentinel down-after-milliseconds": f"{NAME} 2500",
            "sentinel failover-timeout": f"{NAME} 2000",
        }
        directory.mkdir()
        (directory / "conf").write_text("".join(f"{k} {v}\n" for k, v in settings.items()))

    def start(self):
        argv = [str(self.binary), str(self.directory / "conf"), "--sentinel"]
        self._spawn(tethered(argv), self.directory / "log")

    def view(self):
        """The primary as this Sentinel sees it, once it knows the replica and its two peers."""
        client = blocking_client(self.directory / "sock", "default", SENTINEL_PASSWORD, protocol=2)
        with client, contextlib.suppress(redis.RedisError):
            state = client.sentinel_masters()[NAME]
            if state["num-other-sentinels"] == 2 and state["num-slaves"]:
                return state["port"]
        return None


class ReplicatedRedis:
    """A primary, a replica and three Sentinels, with the generated ACL."""

    def __init__(self, folder, binary, acl, tls=None, replicas=1):
        self.nodes, self.sentinels, self.tls = [], [], tls
        self.folder = folder
        for name in ("one", "two", "three")[: replicas + 1]:
            node = RedisServer(folder / name, binary, acl=acl)
            node.port = free_port()
            self.nodes.append(node)
            node.admin = self.nodes[0].admin
            node._settings = {
                **_listen(node.port, tls),
                "masteruser": node.admin.username,
                "masterauth": node.admin.password,
                "repl-diskless-sync-delay": 0,
            }
        self.primary, self.replica, *self.spares = self.nodes

    @property
    def url(self):
        hosts = ",".join(f"{LOOPBACK}:{one.port}" for one in self.sentinels)
        return f"{'rediss' if self.tls else 'redis'}+sentinel://{hosts}/{NAME}"

    def start(self):
        self.primary.start()
        self.start_replica()
        for spare in self.spares:  # it confirms writes, but is never promoted
            spare._settings["replicaof"] = f"{LOOPBACK} {self.primary.port}"
            spare._settings["replica-priority"] = 0
            spare.start()
        for n in range(3):
            self.sentinels.append(SentinelServer(self.folder / f"s{n}", self.primary, self.tls))
            self.sentinels[-1].start()
        self._until_agreed()

    def start_replica(self):
        self.replica._settings["replicaof"] = f"{LOOPBACK} {self.primary.port}"
        self.replica.start()
        wait.until(
            lambda: call(self.primary, "INFO").get("slave0", {}).get("state") == "online",
            PATIENCE_S,
            "the replica to catch up",
        )

    def _until_agreed(self):
        wait.until(
            lambda: all(one.view() == self.primary.port for one in self.sentinels if one.running),
            PATIENCE_S,
            "the Sentinels to agree on the primary",
        )

    def cut_replication(self):
        """From now on, a failover loses whatever the primary accepts."""
        call(self.replica, "CONFIG", "SET", "masterauth", "wrong")
        call(self.replica, "CLIENT", "KILL", "TYPE", "master")

    def fail_over(self):
        """SIGKILL the primary, and wait for the Sentinels to promote the replica."""
        self.primary.kill()
        self.primary, self.replica = self.replica, self.primary
        self._until_agreed()

    def switch_over(self):
        """A planned failover. The old primary stays up, and what it accepts meanwhile is lost."""
        sock = self.sentinels[0].directory / "sock"
        with blocking_client(sock, "default", SENTINEL_PASSWORD, protocol=2) as client:
            client.execute_command("SENTINEL", "FAILOVER", NAME)
        self.primary, self.replica = self.replica, self.primary
        self._until_agreed()

    def stop(self):
        for server in (*self.sentinels, *self.nodes):
            if server.running:
                server.kill()


class PostgresNode(PostgresServer):
    """A server on a loopback port. As a primary, it commits only with a synchronous standby."""

    def __init__(self, directory, binaries):
        self.port = free_port()
        settings = {
            "listen_addresses": LOOPBACK,
            "port": str(self.port),
            "synchronous_standby_names": "*",
        }
        super().__init__(directory, binaries, settings=FAST | settings)

    def dsn(self, database="postgres"):
        return f"postgresql://{SUPERUSER}@{LOOPBACK}:{self.port}/{database}?sslmode=disable"

    def _tool(self, name, *words):
        return self._run([str(self._bin / name), *map(str, words)])

    def _responds(self):
        self._must_run(f"see {self.log_file}")
        return self._tool("pg_isready", "-d", self.dsn()).returncode == 0

    def follow(self, primary):
        """Start as a new standby of `primary`."""
        self.prepare()
        shutil.rmtree(self.data)
        done = self._tool("pg_basebackup", "-d", primary.dsn(), "-D", self.data, "-RNc", "fast")
        assert done.returncode == 0, done.stderr
        self.start()

    def promote(self):
        done = self._tool("pg_ctl", "promote", "-D", self.data)
        assert done.returncode == 0, done.stderr
